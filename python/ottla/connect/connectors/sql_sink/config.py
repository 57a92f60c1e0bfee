"""The configuration of the SQL sinks, with the names of Confluent's and Aiven's JDBC sinks."""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Annotated, ClassVar, Final
from urllib.parse import SplitResult, parse_qsl, urlsplit

from ottla._schemas.logical import UNAVAILABLE
from ottla.connect.api import ConfigError, Secret, Setting
from ottla.connect.connectors.upserts import Placeholder
from ottla.connect.paths import url_paths
from ottla.connect.settings import other_tls_keys

LIBPQ_OPTIONS: Final = ("sslmode", "sslrootcert", "sslcert", "sslkey", "channel_binding", "require_auth")
"""The options of a PostgreSQL URL that are passed to libpq."""
_MYSQL_OPTIONS: Final = ("sslMode", "sslCa")
_LIBPQ_FLAGS: Final = ("ssl",)
_MYSQL_FLAGS: Final = ("useSSL", "requireSSL", "verifyServerCertificate")
_PROTECTION: Final = re.compile(r"ssl|tls|cert|store|auth|gss|channel|peer|^(host|port)|socket$", re.IGNORECASE)
"""The options that decide where the password goes, and who can read it on the way."""
_OTHER_TLS_KEYS = other_tls_keys("connection", "set TLS in the options of connection.url")
_INSERT_MODE = Setting("How a row is written.", choices=("INSERT", "UPSERT", "UPDATE"), any_case=True)
_PK_MODE = Setting(
    "Where the primary key comes from. kafka: topic, partition and offset.",
    choices=("none", "kafka", "record_key", "record_value"),
)
_DELETE = Setting("With pk.mode=record_key, a tombstone or a deletion in Debezium's envelope deletes the row.")
_CREATE = Setting("Create missing tables.")
_EVOLVE = Setting("Add missing columns, widen those that would change a value, or add a companion column for it.")


@dataclass(frozen=True, kw_only=True)
class JdbcConfig:
    rejected_keys: ClassVar[tuple[tuple[str, str], ...]] = (
        (r"field\.(in|ex)clude\.list$|fields\.blacklist$", "use fields.whitelist"),
        _OTHER_TLS_KEYS,
    )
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
    key_change_notes: Annotated[
        str,
        Setting(
            "memory: without the table ottla_key_changes, accept that a restart inside a key change can lose rows.",
            choices=("table", "memory"),
        ),
    ] = "table"
    unavailable_value_placeholder: Annotated[
        str, Setting("The source's placeholder for an unchanged large value. Such a column keeps its value.")
    ] = UNAVAILABLE

    def __post_init__(self) -> None:
        try:
            is_valid = self.url.scheme in ("postgresql", "postgres", "mysql", "mariadb") and self.url.port != 0
        except ValueError:
            is_valid = False
        if not is_valid:
            raise ConfigError("connection.url", "connection.url must be postgresql://HOST:PORT/DATABASE or mysql://...")
        self._check_url_options()
        if self.pk_mode == "none" and self.insert_mode.upper() != "INSERT":
            raise ConfigError("pk.mode", f"insert.mode={self.insert_mode} needs a key: set pk.mode")
        if self.pk_mode == "kafka" and len(self.pk_fields) not in (0, 3):
            raise ConfigError("pk.fields", "pk.mode=kafka needs three pk.fields: for topic, partition and offset")

    def _check_url_options(self) -> None:
        """Reject a security option that the sink would ignore. The drivers spell them in many ways."""
        is_libpq = self.url.scheme.startswith("postgres")
        options, flags = (LIBPQ_OPTIONS, _LIBPQ_FLAGS) if is_libpq else (_MYSQL_OPTIONS, _MYSQL_FLAGS)
        for name, text in parse_qsl(self.url.query, keep_blank_values=True):
            if name in flags and text not in ("true", "false"):
                raise ConfigError("connection.url", f"the option {name} of connection.url must be true or false")
            if name not in (*options, *flags) and text != "false" and _PROTECTION.search(name):
                raise ConfigError(
                    "connection.url",
                    f"the option {name[:40]} of connection.url is not supported, and ignoring it could expose the "
                    f"password: remove it, or use {', '.join(options)}",
                )

    def table_of(self, topic: str) -> str:
        name = self.table_name_format.replace("${topic}", topic.replace(".", "_"))
        return name.lower() if self.lowers_names else name

    def is_written(self, topic: str, field: str) -> bool:
        """Return whether a field of the value becomes a column."""
        return not self.fields_whitelist or field in self.fields_whitelist

    def is_skipped(self, *, is_truncation: bool) -> bool:
        """Return whether a deletion or truncation is dropped, instead of being applied or rejected."""
        return False

    @property
    def lowers_names(self) -> bool:
        return False

    @cached_property
    def is_mysql(self) -> bool:
        return self.url.scheme in ("mysql", "mariadb")

    @cached_property
    def placeholder(self) -> Placeholder:
        return Placeholder(self.unavailable_value_placeholder)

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


@dataclass(frozen=True, kw_only=True)
class DebeziumJdbcConfig(JdbcConfig):
    """The configuration of Debezium's JDBC sink. Its names fill the fields of `JdbcConfig`."""

    rejected_keys = ((r"fields\.blacklist$", "use field.exclude.list"), _OTHER_TLS_KEYS)
    reports_unknown: ClassVar = True
    unsupported: ClassVar = {
        **dict.fromkeys(("collection.naming.strategy", "table.naming.strategy", "column.naming.strategy"), ()),
        **dict.fromkeys(("use.time.zone", "database.time_zone"), ("UTC",)),
    }
    connection_user: Annotated[str | None, Setting("The user.", name="connection.username")] = None
    pk_mode: Annotated[str, replace(_PK_MODE, name="primary.key.mode")] = "none"
    pk_fields: Annotated[tuple[str, ...], Setting("The key's columns; all if empty.", name="primary.key.fields")] = ()
    collection_name_format: Annotated[str | None, Setting("The newer name of table.name.format.")] = None
    schema_evolution: Annotated[
        str, Setting("basic: create tables, and add or widen columns.", choices=("none", "basic", "validate-only"))
    ] = "none"
    truncate_enabled: Annotated[bool, Setting("Apply truncations, instead of skipping them.")] = False
    quote_identifiers: Annotated[bool, Setting("Keep the case of names in PostgreSQL, instead of lowering it.")] = False
    field_include_list: Annotated[tuple[str, ...], Setting("The fields to write, as FIELD or TOPIC:FIELD.")] = ()
    field_exclude_list: Annotated[tuple[str, ...], Setting("The fields to exclude, as FIELD or TOPIC:FIELD.")] = ()

    def __post_init__(self) -> None:
        if self.pk_mode == "none" and self.insert_mode.upper() != "INSERT":
            raise ConfigError("primary.key.mode", f"insert.mode={self.insert_mode} needs a key: set primary.key.mode")
        super().__post_init__()
        evolves = self.schema_evolution == "basic"
        object.__setattr__(self, "table_name_format", self.collection_name_format or self.table_name_format)
        object.__setattr__(self, "auto_create", evolves)
        object.__setattr__(self, "auto_evolve", evolves)

    def is_written(self, topic: str, field: str) -> bool:
        names = {field, f"{topic}:{field}"}
        is_included = not self.field_include_list or not names.isdisjoint(self.field_include_list)
        return is_included and names.isdisjoint(self.field_exclude_list)

    def is_skipped(self, *, is_truncation: bool) -> bool:
        return not (self.truncate_enabled if is_truncation else self.delete_enabled)

    @property
    def lowers_names(self) -> bool:
        return not self.quote_identifiers and self.url.scheme.startswith("postgres")
