"""The configuration of the SQL sinks, with the names of Confluent's and Aiven's JDBC sinks."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated
from urllib.parse import SplitResult, urlsplit

from ottla.connect.api import ConfigError, Secret, Setting
from ottla.connect.paths import url_paths

_INSERT_MODE = Setting("How a row is written.", choices=("INSERT", "UPSERT", "UPDATE"), any_case=True)
_PK_MODE = Setting(
    "Where the primary key comes from. kafka: topic, partition and offset.",
    choices=("none", "kafka", "record_key", "record_value"),
)
_DELETE = Setting("With pk.mode=record_key, a tombstone or a deletion in Debezium's envelope deletes the row.")
_CREATE = Setting("Create missing tables.")
_EVOLVE = Setting("Add missing columns.")


@dataclass(frozen=True, kw_only=True)
class JdbcConfig:
    refused = ((r"field\.(in|ex)clude\.list$|fields\.blacklist$", "use fields.whitelist"),)
    connection_url: Annotated[
        Secret, Setting("postgresql://HOST:PORT/DATABASE or mysql://...; a jdbc: prefix is allowed.", paths=url_paths)
    ]
    connection_user: Annotated[str | None, Setting("The user.")] = None
    connection_password: Annotated[Secret | None, Setting("The user's password.")] = None
    table_name_format: Annotated[str, Setting("[SCHEMA.]TABLE; ${topic} is the topic, with _ for dots.")] = "${topic}"
    insert_mode: Annotated[str, _INSERT_MODE] = "INSERT"
    pk_mode: Annotated[str, _PK_MODE] = "none"
    pk_fields: Annotated[tuple[str, ...], Setting("The columns of the key; all fields if it is empty.")] = ()
    fields_whitelist: Annotated[tuple[str, ...], Setting("The fields of the value to write; all if it is empty.")] = ()
    delete_enabled: Annotated[bool, _DELETE] = False
    auto_create: Annotated[bool, _CREATE] = False
    auto_evolve: Annotated[bool, _EVOLVE] = False
    offsets_table: Annotated[
        str | None, Setting("A table that stores offsets in the same transaction as the rows, for exactly-once writes.")
    ] = None

    def __post_init__(self) -> None:
        try:
            is_valid = self.url.scheme in ("postgresql", "postgres", "mysql", "mariadb") and self.url.port != 0
        except ValueError:
            is_valid = False
        if not is_valid:
            raise ConfigError("connection.url", "connection.url must be postgresql://HOST:PORT/DATABASE or mysql://...")
        if self.pk_mode == "none" and self.insert_mode.upper() != "INSERT":
            raise ConfigError("pk.mode", f"insert.mode={self.insert_mode} needs a key: set pk.mode")
        if self.pk_mode == "kafka" and len(self.pk_fields) not in (0, 3):
            raise ConfigError("pk.fields", "pk.mode=kafka needs three pk.fields: for topic, partition and offset")

    @property
    def url(self) -> SplitResult:
        return urlsplit(self.connection_url.reveal().removeprefix("jdbc:"))


@dataclass(frozen=True, kw_only=True)
class UpsertConfig(JdbcConfig):
    """The configuration of `SqlSink`, whose defaults make the table mirror the topic."""

    insert_mode: Annotated[str, _INSERT_MODE] = "UPSERT"
    pk_mode: Annotated[str, _PK_MODE] = "record_key"
    delete_enabled: Annotated[bool, _DELETE] = True
    auto_create: Annotated[bool, _CREATE] = True
    auto_evolve: Annotated[bool, _EVOLVE] = True
