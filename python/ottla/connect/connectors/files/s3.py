"""The sink for S3 and for S3-compatible stores that support conditional writes. Requires `ottla[s3]`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Annotated, Any, Final

from ottla._objects.cloud import CloudStore
from ottla._objects.probe import probe
from ottla._objects.store import ConditionFailed, ObjectMissing, StoreError, StoreRejected
from ottla.connect.api import ConnectError, RetriableError, Secret, Setting
from ottla.connect.connectors.files.config import EXTRACTOR, NULL_VALUES, FilesConfig
from ottla.connect.connectors.files.task import FilesTask
from ottla.connect.connectors.files.writers import FilesConnector
from ottla.connect.connectors.http_sink import check_url
from ottla.connect.host_logins import s3_options
from ottla.connect.settings import other_security_keys

_REMEDIES: Final = {
    "InvalidBucketName": "check s3.bucket.name",
    "NoSuchBucket": "create the bucket, or check s3.bucket.name",
    "InvalidAccessKeyId": "check aws.access.key.id",
    "SignatureDoesNotMatch": "check aws.secret.access.key",
    "AccessDenied": "set an aws.access.key.id that may list the bucket, and get, put and delete below topics.dir",
    "AuthorizationHeaderMalformed": "check s3.region",
    "NotImplemented": "use a store.url that supports conditional writes, ranges and copying",
    "QuotaExceeded": "raise the quota of s3.bucket.name, or delete objects",
    "StorageFull": "free space in the store of s3.bucket.name",
}


@dataclass(frozen=True, kw_only=True)
class S3Config(FilesConfig):
    rejected_keys = (
        (r"s3\.ssea?\..*", "remove it, and set the default encryption of the bucket"),
        other_security_keys("use aws.access.key.id and aws.secret.access.key, or the worker's AWS_* variables"),
    )
    s3_bucket_name: Annotated[str, Setting("The bucket.")]
    s3_region: Annotated[str | None, Setting("The bucket's region. Default: AWS_REGION, or us-east-1.")] = None
    store_url: Annotated[
        str | None, Setting("The URL of an S3-compatible store other than Amazon S3.", check=check_url)
    ] = None
    aws_access_key_id: Annotated[
        str | None, Setting("The access key. Default, unless store.url is set: AWS_ACCESS_KEY_ID, or the IAM role.")
    ] = None
    aws_secret_access_key: Annotated[Secret | None, Setting("The secret access key.")] = None
    topics_dir: Annotated[str, Setting("The prefix of all objects.")] = "topics"

    def __post_init__(self) -> None:
        super().__post_init__()
        self.store_options()

    def store_options(self) -> dict[str, Any]:
        key_id, secret = self.aws_access_key_id, self.aws_secret_access_key
        return s3_options(url=self.store_url, region=self.s3_region, key_id=key_id, secret=secret)


@dataclass(frozen=True, kw_only=True)
class ConfluentS3Config(S3Config):
    is_compatible = True
    behavior_on_null_values: Annotated[str, NULL_VALUES] = "fail"
    timestamp_extractor: Annotated[str | None, EXTRACTOR] = "Wallclock"


@contextmanager
def _explained(*ignored: type[StoreError]) -> Iterator[None]:
    try:
        yield
    except StoreRejected as error:
        raise ConnectError(f"{error}: {_REMEDIES.get(error.code, 'check the credentials')}") from error
    except StoreError as error:
        if not isinstance(error, ignored):
            raise RetriableError(f"S3 (store.url, s3.region) cannot be used now: {error}") from error


class Bucket:
    """A `Store` on an S3 bucket."""

    def __init__(self, config: S3Config, timeout_s: int = 120) -> None:
        url = f"s3://{config.s3_bucket_name}/{config.topics_dir.strip('/')}".rstrip("/")
        self._store = CloudStore(url, timeout_s=timeout_s, options=config.store_options())

    def close(self) -> None:
        pass

    def probe(self) -> None:
        """Test the conditional writes that keep two tasks from committing the same records."""
        with _explained():
            probe(self._store)

    def names(self, directory: str) -> list[str]:
        with _explained(), self._store.explained("list", directory):
            listed = self._store.native.list_with_delimiter(directory)
            return [found["path"].rpartition("/")[2] for found in listed["objects"]]

    def read(self, path: str) -> bytes:
        with _explained():
            return bytes(self._store.get(path).content)

    def write(self, path: str, content: bytes) -> None:
        with _explained():
            self._store.put(path, content)

    def create(self, path: str, content: bytes) -> None:
        with _explained(ConditionFailed):
            self._store.replace(path, content, None)

    def move(self, source: str, target: str) -> None:
        with _explained(ObjectMissing), self._store.explained("move", source):
            self._store.native.rename(source, target)

    def delete(self, path: str) -> None:
        with _explained():
            self._store.delete(path)


class S3Task(FilesTask[S3Config]):
    def make_store(self) -> Bucket:
        (bucket := Bucket(self.config)).probe()
        return bucket


class S3Sink(FilesConnector[S3Config]):
    """Writes records to Parquet, Avro or JSON objects in S3, exactly once."""

    config_type = S3Config
    task_type = S3Task

    def open_store(self, timeout_s: int) -> Bucket:
        return Bucket(self.config, timeout_s)


class ConfluentS3Sink(S3Sink):
    """Writes records to objects in S3, with the defaults of Confluent's connector."""

    config_type = ConfluentS3Config
