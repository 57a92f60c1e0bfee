"""The settings of the Iceberg sink."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from functools import cached_property
from typing import Annotated, Any

from ottla._http.credentials import Credentials
from ottla._objects.opening import open_store
from ottla._objects.store import Store
from ottla._schemas.logical import UNAVAILABLE
from ottla.connect.api import ConfigError, Secret, Setting
from ottla.connect.connectors.http_sink import check_url
from ottla.connect.connectors.upserts import ON_KEY_CHANGE, Placeholder
from ottla.connect.host_logins import s3_options
from ottla.connect.paths import local_path
from ottla.connect.settings import other_security_keys, texts_of


def _directory(location: str) -> Iterator[str]:
    if location.startswith("file://"):
        yield location.removeprefix("file://")


def _check_topics(topics: tuple[str, ...]) -> str | None:
    return None if len(topics) == 1 else "a table holds one topic: create a connector for each"


@dataclass(frozen=True, kw_only=True)
class IcebergConfig:
    rejected_keys = (other_security_keys("use aws.access.key.id, catalog.bearer.auth.* and catalog.ssl.truststore.*"),)
    topics: Annotated[tuple[str, ...], Setting("The topic.", check=_check_topics)]
    location: Annotated[
        str,
        Setting("The table's own directory: file:///PATH, s3://BUCKET/PREFIX, gs://... or az://...", paths=_directory),
    ]
    upsert: Annotated[bool, Setting("Keep only the last value of each key, and apply change events.")] = False
    commit_interval_ms: Annotated[int, Setting("Maximum time that a record waits for its commit.", minimum=0)] = 2_000
    max_bytes: Annotated[int, Setting("Number of buffered bytes at which a commit begins.", minimum=1)] = 128 << 20
    target_file_bytes: Annotated[int, Setting("Maximum size of a file that compaction writes.", minimum=1)] = 64 << 20
    snapshots_max: Annotated[int, Setting("Number of snapshots to keep, besides tagged ones.", minimum=1)] = 100
    delete_delay_ms: Annotated[
        int, Setting("Minimum time that a file outlives its last snapshot, for running queries.", minimum=0)
    ] = 600_000
    on_data_loss: Annotated[
        str, Setting("The response to a recreated topic, or to deleted unread records.", choices=("fail", "continue"))
    ] = "fail"
    on_key_change: Annotated[str, ON_KEY_CHANGE] = "fail"
    unavailable_value_placeholder: Annotated[
        str, Setting("What change events hold instead of an unchanged large value.")
    ] = UNAVAILABLE
    store_url: Annotated[
        str | None, Setting("The URL of an S3-compatible store. Default: AWS_ENDPOINT_URL.", check=check_url)
    ] = None
    s3_region: Annotated[str | None, Setting("The bucket's region. Default: AWS_REGION, or us-east-1.")] = None
    aws_access_key_id: Annotated[
        str | None, Setting("The access key. Default, unless store.url is set: AWS_ACCESS_KEY_ID, or the IAM role.")
    ] = None
    aws_secret_access_key: Annotated[Secret | None, Setting("The secret access key.")] = None
    catalog_url: Annotated[str | None, Setting("A REST catalog. Without one, the location describes the table.")] = None
    catalog_table: Annotated[str | None, Setting("NAMESPACE.NAME in the catalog. Default: default.TOPIC.")] = None
    catalog_warehouse: Annotated[str | None, Setting("The catalog's warehouse.")] = None
    catalog_prefix: Annotated[str | None, Setting("The prefix of the catalog's routes, if it reports none.")] = None
    catalog_bearer_auth_token: Annotated[Secret | None, Setting("A static bearer token for the catalog.")] = None
    catalog_bearer_auth_issuer_endpoint_url: Annotated[str | None, Setting("The OAuth 2 token endpoint.")] = None
    catalog_bearer_auth_client_id: Annotated[str | None, Setting("The OAuth client id.")] = None
    catalog_bearer_auth_client_secret: Annotated[Secret | None, Setting("The OAuth client secret.")] = None
    catalog_bearer_auth_scope: Annotated[str | None, Setting("The scope to request with a token.")] = None
    catalog_ssl_truststore_location: Annotated[
        str | None, Setting("The trusted CAs (PEM, PKCS#12 or JKS). By default, the system's.", paths=local_path)
    ] = None
    catalog_ssl_truststore_password: Annotated[Secret | None, Setting("The trust store's password.")] = None

    def __post_init__(self) -> None:
        if self.location.startswith("file://") and not self.location.startswith("file:///"):
            raise ConfigError("location", "location must have an absolute path after file://, as in file:///data/t")
        if self._s3_options and not self.location.startswith("s3://"):
            raise ConfigError("location", "store.url, s3.region and aws.* need a location that begins with s3://")
        try:
            self.store()
        except ValueError as error:
            raise ConfigError("location", f"location is invalid: {error}") from None
        if self.catalog_url is None:
            for name in texts_of(self):
                if name.startswith("catalog."):
                    raise ConfigError(name, f"{name} has no effect without a catalog: set catalog.url, or remove it")
        elif not self.catalog_url.startswith(("http://", "https://")) or "@" in self.catalog_url:
            raise ConfigError("catalog.url", "catalog.url must begin with http:// or https://, and hold no password")
        if len(self.identifier) < 2 or not all(self.identifier):
            raise ConfigError("catalog.table", f"catalog.table must be NAMESPACE.NAME, not {self.catalog_table!r}")
        self.credentials()

    @cached_property
    def identifier(self) -> list[str]:
        """The levels of the table's namespace in the catalog, followed by its name."""
        return (self.catalog_table or "default." + self.topics[0].replace(".", "_").replace("-", "_")).split(".")

    @cached_property
    def _s3_options(self) -> dict[str, Any]:
        key_id, secret = self.aws_access_key_id, self.aws_secret_access_key
        return s3_options(url=self.store_url, region=self.s3_region, key_id=key_id, secret=secret)

    @cached_property
    def placeholder(self) -> Placeholder:
        return Placeholder(self.unavailable_value_placeholder)

    def store(self) -> Store:
        return open_store(self.location, options=self._s3_options)

    def credentials(self) -> Credentials:
        """Load the catalog's login and trust store, or raise `InvalidConfig`."""
        return Credentials({name.removeprefix("catalog."): text for name, text in texts_of(self).items()})
