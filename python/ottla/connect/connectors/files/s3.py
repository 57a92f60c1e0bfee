"""The sink for S3 and for S3-compatible stores that support conditional writes. Requires `ottla[s3]`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Annotated, Any, Final

from obstore import exceptions
from obstore.store import S3Store

from ottla.connect.api import ConnectError, Connector, RetriableError, Secret, Setting
from ottla.connect.connectors.files.config import EXTRACTOR, NULL_VALUES, FilesConfig
from ottla.connect.connectors.files.task import FilesTask

_REMEDIES: Final = {
    "NoSuchBucket": "create the bucket, or check s3.bucket.name",
    "InvalidAccessKeyId": "check aws.access.key.id",
    "SignatureDoesNotMatch": "check aws.secret.access.key",
    "AccessDenied": "let aws.access.key.id list the bucket, and get, put and delete objects below topics.dir",
    "AuthorizationHeaderMalformed": "check s3.region",
    "NotImplemented": "use a store.url that supports conditional writes (If-None-Match) and copying",
    "QuotaExceeded": "raise the quota of s3.bucket.name, or delete objects",
    "StorageFull": "free space in the store of s3.bucket.name",
}


@dataclass(frozen=True, kw_only=True)
class S3Config(FilesConfig):
    refused = ((r"s3\.ssea?\..*", "remove it, and set the default encryption of the bucket"),)
    s3_bucket_name: Annotated[str, Setting("The bucket.")]
    s3_region: Annotated[str | None, Setting("The bucket's region. Default: AWS_REGION, or us-east-1.")] = None
    store_url: Annotated[str | None, Setting("The URL of an S3-compatible store other than Amazon S3.")] = None
    aws_access_key_id: Annotated[
        str | None, Setting("The access key. Default: AWS_ACCESS_KEY_ID, or the host's IAM role.")
    ] = None
    aws_secret_access_key: Annotated[Secret | None, Setting("The secret access key.")] = None
    topics_dir: Annotated[str, Setting("The prefix of all objects.")] = "topics"


@dataclass(frozen=True, kw_only=True)
class ConfluentS3Config(S3Config):
    behavior_on_null_values: Annotated[str, NULL_VALUES] = "fail"
    timestamp_extractor: Annotated[str | None, EXTRACTOR] = "Wallclock"


@contextmanager
def _explained(*ignored: type[Exception]) -> Iterator[None]:
    try:
        yield
    except (exceptions.BaseError, FileNotFoundError) as error:
        for code, remedy in _REMEDIES.items():
            if f"{code}</Code>" in str(error):
                raise ConnectError(f"S3 responded with {code}: {remedy}") from error
        if not isinstance(error, ignored):
            reason = str(error).partition("Debug source")[0].rstrip()
            raise RetriableError(f"S3 (store.url, s3.region) cannot be used now: {reason}") from error


class Bucket:
    """A `Store` on an S3 bucket."""

    def __init__(self, config: S3Config) -> None:
        options: dict[str, Any] = {
            "prefix": config.topics_dir.strip("/"),
            "region": config.s3_region,
            "endpoint": config.store_url,
            "access_key_id": config.aws_access_key_id,
            "secret_access_key": config.aws_secret_access_key and config.aws_secret_access_key.reveal(),
            "client_options": {"allow_http": True, "timeout": "120s"},
            "retry_config": {"max_retries": 2},
        }
        self._store = S3Store(config.s3_bucket_name, **{name: value for name, value in options.items() if value})

    def names(self, directory: str) -> list[str]:
        with _explained():
            return [found["path"].rpartition("/")[2] for found in self._store.list_with_delimiter(directory)["objects"]]

    def read(self, path: str) -> bytes:
        with _explained():
            return bytes(self._store.get(path).bytes())

    def write(self, path: str, content: bytes) -> None:
        with _explained():
            # A task killed during a multipart upload would leave parts behind, which S3 charges for.
            self._store.put(path, content, use_multipart=False)

    def create(self, path: str, content: bytes) -> None:
        with _explained(exceptions.AlreadyExistsError):
            self._store.put(path, content, mode="create")

    def move(self, source: str, target: str) -> None:
        with _explained(FileNotFoundError):
            self._store.rename(source, target)

    def delete(self, path: str) -> None:
        with _explained(FileNotFoundError):
            self._store.delete(path)


class S3Task(FilesTask[S3Config]):
    def make_store(self) -> Bucket:
        return Bucket(self.config)


class S3Sink(Connector[S3Config]):
    """Writes records to Parquet, Avro or JSON objects in S3, exactly once."""

    config_type = S3Config
    task_type = S3Task


class ConfluentS3Sink(S3Sink):
    """Writes records to objects in S3, with the defaults of Confluent's connector."""

    config_type = ConfluentS3Config
