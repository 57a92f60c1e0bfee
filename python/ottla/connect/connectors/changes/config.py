"""The settings common to the CDC sources, with Debezium's names."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cache
from typing import Annotated

from ottla._common.expressions import InvalidExpression, Pattern
from ottla._schemas.logical import UNAVAILABLE
from ottla.connect.api import Json, Schema, Setting
from ottla.connect.connectors.changes.envelope import C, Table, TableId, topic_name
from ottla.connect.connectors.changes.types import Modes
from ottla.connect.connectors.changes.unsupported import UNSUPPORTED
from ottla.connect.settings import other_tls_keys

_SEPARATOR = r"(?<!\\),(?!\d*\})"  # an unescaped comma, except in a regex quantifier such as `{1,3}`
_TLS = (
    "use database.sslmode (PostgreSQL), database.ssl.mode (MySQL), mongodb.ssl.enabled, cassandra.ssl.ca, "
    "or tcps in database.url (Oracle)"
)
_MASK = "use column.exclude.list, or the transforms ExtractNewRecordState and MaskField"
_DROP = "drop the fields with the transforms ExtractNewRecordState (MongoDB: ExtractNewDocumentState) and ReplaceField"
_FILTER = "exclude the whole table, or drop the records with ottla.SqlTransform or ottla.PythonTransform"


def list_expression(text: str) -> str:
    """Join the entries of an include or exclude list into one expression."""
    parts = (part.strip().replace(r"\,", ",") for part in re.split(_SEPARATOR, text))
    return "|".join(f"(?:{part})" for part in parts)


@cache
def list_pattern(text: str) -> Pattern:
    """Compile an include or exclude list, for `fullmatch`."""
    return Pattern(list_expression(text), flags="i")


def _check_names(text: str) -> str | None:
    try:
        list_pattern(text)
    except InvalidExpression as error:
        return f"Not a list of regular expressions: {error}"
    return None


def names(what: str) -> Setting:
    """Create the setting for an include or exclude list."""
    how = "Comma-separated regular expressions, each matched against the whole name."
    return Setting(f"{what}. {how}", group="Tables", check=_check_names)


def plain_names(listed: str | None) -> list[str]:
    """Return the entries of an include list that are literal names rather than patterns."""
    entries = (re.sub(r"\\\.|\[\.]", ".", entry.strip()) for entry in (listed or "").split(","))
    return [entry for entry in entries if re.fullmatch(r"[\w-]+(\.[\w-]+)?", entry)]


def unmatched(listed: str | None, found: Sequence[object]) -> list[str]:
    """Return the entries of an include list that match none of the names in `found`."""
    entries = (entry.strip() for entry in re.split(_SEPARATOR, listed or "") if entry.strip())
    return [entry for entry in entries if not any(list_pattern(entry).fullmatch(str(name)) for name in found)]


def _check_key_columns(text: str) -> str | None:
    for entry in filter(str.strip, text.split(";")):
        table, _, columns = entry.rpartition(":")
        if not table.strip() or not columns.strip():
            return "Expected TABLE:COLUMN,COLUMN;TABLE:COLUMN"
        if problem := _check_names(table) or _check_names(columns):
            return problem
    return None


def is_listed(name: str, include: str | None, exclude: str | None) -> bool:
    if include and not list_pattern(include).fullmatch(name):
        return False
    return not (exclude and list_pattern(exclude).fullmatch(name))


@dataclass(frozen=True, kw_only=True)
class ChangesConfig:
    rejected_keys = (
        (r"column\.(mask\.hash|mask\..*|truncate\..*)", _MASK),  # the name of a hash setting ends in its secret salt
        (r"(field|column)\.(in|ex)clude\.list$", _DROP),
        (r"cursor\.pipeline$|skipped\.operations$", _FILTER),
        (
            r"(database|schema|table|collection|column|field)\.(black|white)list$",
            "use *.exclude.list or *.include.list",
        ),
        (r"snapshot\.(select\.statement|collection\.filter)\.overrides$|snapshot\.include\.collection\.list$", _FILTER),
        (r"gtid\.source\.(in|ex)cludes$|log\.mining\.(username|clientid)\.(in|ex)clude\.list$", _FILTER),
        other_tls_keys("database|driver|mongodb|cassandra", _TLS),
    )
    unsupported = UNSUPPORTED
    reports_unknown = True
    captured_rows = "untyped"
    """Whether all rows of a topic have one schema, for the choice of a default converter."""
    topic_prefix: Annotated[str, Setting("A name for this server. Topics are named PREFIX.DATABASE.TABLE.")]
    topic_delimiter: Annotated[str, Setting("The separator between the parts of a topic name.")] = "."
    heartbeat_interval_ms: Annotated[
        int, Setting("How often to write a record to the heartbeat topic. 0 writes none.", minimum=0)
    ] = 0
    topic_heartbeat_prefix: Annotated[str | None, Setting("The heartbeat topic's name before topic.prefix.")] = None
    heartbeat_topics_prefix: Annotated[str, Setting("An older name of topic.heartbeat.prefix.")] = (
        "__debezium-heartbeat"
    )
    snapshot_mode: Annotated[
        str,
        Setting(
            "initial: take a snapshot, then stream changes. initial_only: snapshot only. no_data (never, schema_only): "
            "changes only. when_needed: take a new snapshot if the server's log no longer has the stored position. "
            "always: take a snapshot at every startup.",
            choices=("initial", "initial_only", "no_data", "never", "schema_only", "when_needed", "always"),
        ),
    ] = "initial"
    max_batch_size: Annotated[int, Setting("Approximate maximum number of records per poll.", minimum=1)] = 2048
    tombstones_on_delete: Annotated[bool, Setting("Write a tombstone after each deletion.")] = True

    @property
    def partition(self) -> Json:
        return {"server": self.topic_prefix}

    def topic(self, *parts: str) -> str:
        """Return the name of the topic for a table, or for another stream such as `transaction`."""
        return topic_name(self.topic_delimiter.join((self.topic_prefix, *parts)))

    @property
    def takes_snapshot(self) -> bool:
        return self.snapshot_mode not in ("no_data", "never", "schema_only")


@dataclass(frozen=True, kw_only=True)
class SignalsConfig(ChangesConfig):
    """The settings of the sources that have incremental snapshots and transaction metadata."""

    signal_data_collection: Annotated[
        str | None, Setting("The table or collection of signals, as SCHEMA.NAME, with id, type and data.")
    ] = None
    incremental_snapshot_chunk_size: Annotated[int, Setting("Number of rows per snapshot chunk.", minimum=1)] = 2048
    provide_transaction_metadata: Annotated[
        bool, Setting("Number the changes of each transaction, and write its BEGIN and END to a topic.")
    ] = False
    topic_transaction: Annotated[str, Setting("The transaction topic's name after topic.prefix.")] = "transaction"

    @property
    def lists(self) -> dict[str, str]:
        """The include and exclude lists that select tables, by field name."""
        kinds = ("database", "schema", "table", "collection")
        fields = (f"{kind}_{side}_list" for kind in kinds for side in ("include", "exclude"))
        return {name: text for name in fields if (text := getattr(self, name, None))}

    def has_signals(self, table: TableId) -> bool:
        return str(table) == self.signal_data_collection

    def wants(self, table: TableId) -> bool:
        return self.has_signals(table) or self.selects(table, self.lists)

    def selects(self, table: TableId, lists: Json) -> bool:
        """Return whether `lists`, which may be those of an earlier configuration, select a table."""
        subjects = {"database": table.database, "schema": table.database, "table": str(table), "collection": str(table)}
        return all(
            is_listed(name, lists.get(f"{kind}_include_list"), lists.get(f"{kind}_exclude_list"))
            for kind, name in subjects.items()
        )


@dataclass(frozen=True, kw_only=True)
class TablesConfig(ChangesConfig):
    captured_rows = "typed"
    table_include_list: Annotated[str | None, names("The tables to read, as SCHEMA.TABLE")] = None
    table_exclude_list: Annotated[str | None, names("The tables to exclude, as SCHEMA.TABLE")] = None
    column_include_list: Annotated[str | None, names("The columns to read, as SCHEMA.TABLE.COLUMN")] = None
    column_exclude_list: Annotated[str | None, names("The columns to exclude, as SCHEMA.TABLE.COLUMN")] = None
    skipped_operations: Annotated[
        tuple[str, ...],
        Setting(
            "Operations to skip: create, update, delete, truncate. none by default under Ottla's connector names.",
            choices=("c", "u", "d", "t", "none"),
        ),
    ] = ("t",)
    decimal_handling_mode: Annotated[
        str, Setting("How decimals are written.", choices=("precise", "double", "string"))
    ] = "precise"
    time_precision_mode: Annotated[
        str,
        Setting(
            "How dates and times are written: as Debezium's types, as Connect's types, or as strings.",
            choices=("adaptive", "adaptive_time_microseconds", "connect", "isostring", "microseconds", "nanoseconds"),
        ),
    ] = "adaptive"
    schema_constraints: Annotated[
        bool,
        Setting(
            "Put the columns' NOT NULL and defaults into the schemas, as Debezium does. Otherwise only key columns are "
            "required, so that a new column is a compatible change. False by default under Ottla's connector names."
        ),
    ] = True

    @property
    def modes(self) -> Modes:
        return Modes(self.decimal_handling_mode, self.time_precision_mode, names_digits=not self.schema_constraints)

    @property
    def streaming_mark(self) -> str | None:
        """`source.snapshot` of a streamed change. Debezium leaves it to the converter to fill in the default."""
        return None if self.schema_constraints else "false"

    def wants(self, table: TableId) -> bool:
        return is_listed(str(table), self.table_include_list, self.table_exclude_list)

    def wants_column(self, table: TableId, column: str) -> bool:
        return is_listed(f"{table}.{column}", self.column_include_list, self.column_exclude_list)


@dataclass(frozen=True, kw_only=True)
class LogConfig(SignalsConfig, TablesConfig):
    """The settings that the MySQL and PostgreSQL sources share."""

    message_key_columns: Annotated[
        str | None,
        Setting(
            "Key columns in place of the primary key, as regular expressions: SCHEMA.TABLE:COLUMN,COLUMN;...",
            check=_check_key_columns,
        ),
    ] = None
    binary_handling_mode: Annotated[
        str, Setting("How binary columns are written.", choices=("bytes", "base64", "base64-url-safe", "hex"))
    ] = "bytes"
    unavailable_value_placeholder: Annotated[
        str, Setting("The value of a large column that an update did not change and the log omits.")
    ] = UNAVAILABLE
    schema_name_adjustment_mode: Annotated[
        str, Setting("avro: replace characters that Avro does not allow in schema names.", choices=("none", "avro"))
    ] = "none"
    skip_messages_without_change: Annotated[bool, Setting("Skip updates that change no captured column.")] = False
    snapshot_on_column_change: Annotated[
        bool,
        Setting(
            "Read a table again when a change of its columns gives its rows values that the log lacks, as a renamed "
            "column or a new one with a default does. True by default under Ottla's connector names."
        ),
    ] = False
    heartbeat_action_query: Annotated[str | None, Setting("A statement to run at each heartbeat.")] = None

    @property
    def modes(self) -> Modes:
        return replace(super().modes, binary=self.binary_handling_mode)

    def wants_column(self, table: TableId, column: str) -> bool:
        return self.has_signals(table) or super().wants_column(table, column)

    def table(self, table: TableId, layout: Sequence[C], identity: tuple[str, ...], source: Schema) -> Table[C]:
        """Describe a table from all its columns and its primary key."""
        key: dict[str, None] = {}
        for entry in filter(str.strip, (self.message_key_columns or "").split(";")):
            tables, _, columns = entry.rpartition(":")
            if is_listed(str(table), tables, None):
                for wanted in re.split(_SEPARATOR, columns):
                    key |= dict.fromkeys(column.name for column in layout if is_listed(column.name, wanted, None))
        excluded = {column.name for column in layout if not self.wants_column(table, column.name)}
        hidden = frozenset(excluded & {*key, *identity})
        return Table(
            table,
            tuple(column for column in layout if column.name not in excluded - hidden),
            tuple(key) or identity,
            self.topic_prefix,
            source,
            layout=tuple(layout),
            identity=identity,
            hidden=hidden,
            name=self.topic(*table),
            has_avro_names=self.schema_name_adjustment_mode == "avro",
            has_constraints=self.schema_constraints,
        )
