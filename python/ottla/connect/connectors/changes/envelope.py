"""Debezium's envelope for row changes: before, after, source, op."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from operator import itemgetter
from typing import Any, Final, Generic, Literal, NamedTuple, Protocol, TypeVar

import msgspec

from ottla.connect.api import INT64, STRING, Header, Json, Schema, SourceRecord, optional, struct

Row = Mapping[str, Any]
"""Values by column, as the driver returns them."""
Operation = Literal["r", "c", "u", "d", "t"]
"""Read by the snapshot, created, updated, deleted, truncated."""
Converter = Callable[[Any], Any]
Shortcut = tuple[type, Converter]
"""A type of driver values, and a function that does the work of a column's `convert` and of `JsonConverter` for them.

It returns what `msgspec.json` writes as the converter would with decimals in base64, or raises an exception.
"""
Advance = Callable[[Any, int], Any]
"""Returns a row's `source`, from what a run of rows shares and from the row's own position.

The result is a new dictionary, or a new `msgspec.Struct`, which is faster to build and to write.
"""

UNAVAILABLE: Final = "__debezium_unavailable_value"
"""The placeholder for a large value that an update did not change and the database log therefore omits."""
VERSION: Final = "ottla"
NEW_KEY: Final = "__debezium.newkey"
OLD_KEY: Final = "__debezium.oldkey"
TRANSACTION: Final = optional(
    struct({"id": STRING, "total_order": INT64, "data_collection_order": INT64}, name="event.block", version=1)
)
_MARKS: Final = "true,first,first_in_data_collection,last_in_data_collection,last,false,incremental"
_new: Final = object.__new__


def named(schema: Schema, name: str, **parameters: str) -> Schema:
    """Give a schema a Debezium name, as in `named(STRING, "data.Json")`."""
    return replace(schema, name="io.debezium." + name, version=1, parameters=parameters)


def source_schema(package: str, **own: Schema) -> Schema:
    """Return the schema of `source`: the common fields, then the connector-specific ones."""
    shared = {
        "version": STRING,
        "connector": STRING,
        "name": STRING,
        "ts_ms": INT64,
        "snapshot": optional(named(STRING, "data.Enum", allowed=_MARKS), default="false"),
        "db": STRING,
        "sequence": optional(STRING),
        "ts_us": optional(INT64),
        "ts_ns": optional(INT64),
    }
    return struct(shared | own, name=f"io.debezium.connector.{package}.Source", version=1)


def source_of(connector: str, prefix: str, db: str, ts_ms: int, *, snapshot: bool = False, **own: Any) -> Json:
    """Return a value of `source_schema`. `ts_ms` is the time of the change in the database."""
    shared = {"version": VERSION, "connector": connector, "name": prefix, "ts_ms": ts_ms}
    return {**shared, "snapshot": "true" if snapshot else None, "db": db, "sequence": None, **times(ts_ms), **own}


def as_dict(source: Any) -> Json:
    """Return the result of `Advance` as a dictionary."""
    return source if type(source) is dict else msgspec.structs.asdict(source)


def times(ts_ms: int) -> dict[str, int]:
    return {"ts_ms": ts_ms, "ts_us": ts_ms * 1000, "ts_ns": ts_ms * 1_000_000}


def envelope_schema(topic: str, row: Schema, source: Schema) -> Schema:
    fields = {"before": row, "after": row, "source": source, "transaction": TRANSACTION, "op": STRING}
    return struct(fields | dict.fromkeys(times(0), optional(INT64)), name=topic + ".Envelope", version=2)


def topic_name(name: str) -> str:
    """Replace characters that are invalid in a topic name with `_`."""
    return "".join(c if c.isascii() and (c.isalnum() or c in "._-") else "_" for c in name)


class TableId(NamedTuple):
    """A qualified table name. `database` is the schema in PostgreSQL and Oracle, and the keyspace in Cassandra."""

    database: str
    table: str

    def __str__(self) -> str:
        return f"{self.database}.{self.table}"


class ColumnLike(Protocol):
    @property
    def name(self) -> str: ...
    @property
    def schema(self) -> Schema: ...
    @property
    def convert(self) -> Converter | None:
        """The function from a driver value (or null) to a schema value. None if no conversion is needed."""

    @property
    def shortcut(self) -> Shortcut | None: ...


class PlainColumn(NamedTuple):
    name: str
    schema: Schema
    convert: Converter | None
    shortcut: Shortcut | None = None


C = TypeVar("C", bound=ColumnLike)


@dataclass(frozen=True)
class Table(Generic[C]):
    """A table with its captured columns. `key` names the columns of the record key, and may be empty."""

    id: TableId
    columns: tuple[C, ...]
    key: tuple[str, ...]
    prefix: str
    """`topic.prefix`, the prefix of topic and schema names."""
    source: Schema
    layout: tuple[C, ...] = ()
    """All columns in table order, including excluded ones."""
    identity: tuple[str, ...] = ()
    """The primary key, which differs from `key` with `message.key.columns`."""
    hidden: frozenset[str] = frozenset()
    """Excluded columns that are read because a key needs them."""
    name: str = ""
    """The topic's name, if it is not PREFIX.DATABASE.TABLE."""
    has_avro_names: bool = False

    @cached_property
    def topic(self) -> str:
        return self.name or topic_name(f"{self.prefix}.{self.id}")

    @cached_property
    def namespace(self) -> str:
        """The prefix of the schemas' names."""
        return re.sub(r"-|(?:^|(?<=\.))(?=\d)", "_", self.topic) if self.has_avro_names else self.topic

    @cached_property
    def partition(self) -> Json:
        return {"server": self.prefix}

    @cached_property
    def by_name(self) -> dict[str, C]:
        return {column.name: column for column in self.columns}

    @cached_property
    def key_schema(self) -> Schema | None:
        if not self.key:
            return None
        return struct({name: self.by_name[name].schema for name in self.key}, name=self.namespace + ".Key")

    @cached_property
    def value_schema(self) -> Schema:
        fields = {column.name: column.schema for column in self.columns if column.name not in self.hidden}
        row = struct(fields, name=self.namespace + ".Value")
        return envelope_schema(self.namespace, optional(row), self.source)

    @cached_property
    def converters(self) -> list[tuple[str, Converter]]:
        return [(column.name, column.convert) for column in self.columns if column.convert is not None]

    @cached_property
    def serializers(self) -> dict[Any, Any]:
        """The functions that `ChangeBatch` has compiled for this table, by converters."""
        return {}

    @cached_property
    def key_values(self) -> Callable[[Sequence[Any]], Any]:
        """The function from the values of all `columns` to those of the key, for comparisons."""
        return itemgetter(*map(list(self.by_name).index, self.key)) if self.key else lambda _: None

    def row(self, values: Iterable[Any] | None) -> Any:
        """Name the values of all `columns`. None stays None."""
        return None if values is None else dict(zip(self.by_name, values))  # noqa: B905  the keyword is slow

    def identity_of(self, row: Row) -> tuple[Any, ...]:
        """Return the unconverted values of the primary key."""
        return tuple([row[name] for name in self.identity])

    def convert(self, row: Row | None) -> dict[str, Any] | None:
        """Convert a row to its schema. Unknown columns are dropped, and missing ones are null."""
        if row is None:
            return None
        made = {name: row.get(name) for name in self.by_name}
        for name, convert in self.converters:
            made[name] = convert(made[name])
        return made

    def key_of(self, row: Row | None) -> dict[str, Any] | None:
        """Return the record key of a converted row."""
        key = self.key
        if not key or row is None:
            return None
        return {key[0]: row[key[0]]} if len(key) == 1 else {name: row[name] for name in key}

    def shown(self, row: Row | None) -> Row | None:
        """Return a converted row without its `hidden` columns."""
        return {k: v for k, v in row.items() if k not in self.hidden} if self.hidden and row is not None else row


@dataclass(frozen=True)
class Change:
    """A change to one row."""

    table: Table[Any]
    operation: Operation
    before: Row | None
    after: Row | None
    source: Json


def records_of(change: Change, *, now_ms: int, offset: Json, tombstones: bool) -> list[SourceRecord]:
    """Return the record for a change, followed by a tombstone for a deletion.

    A key change becomes a deletion and a creation, marked with Debezium's headers.
    """
    table, blank = change.table, blank_envelope(now_ms) | {"source": change.source}

    def record(operation: Operation | None, key: Any, before: Any, after: Any, *headers: Header) -> SourceRecord:
        value = blank | {"before": table.shown(before), "after": table.shown(after), "op": operation}
        return SourceRecord(
            topic=table.topic,
            key=key,
            key_schema=None if key is None else table.key_schema,
            value=value if operation else None,
            value_schema=table.value_schema if operation else None,
            headers=headers,
            source_partition=table.partition,
            source_offset=offset,
        )

    def deletion(*headers: Header) -> list[SourceRecord]:
        deleted = record("d", old_key, before, None, *headers)
        return [deleted, record(None, old_key, None, None, *headers)] if tombstones else [deleted]

    before, after = table.convert(change.before), table.convert(change.after)
    old_key, new_key = table.key_of(before), table.key_of(after)
    if before is not None and after is not None and old_key != new_key:
        created = record("c", new_key, None, after, Header(OLD_KEY, old_key, table.key_schema))
        return [*deletion(Header(NEW_KEY, new_key, table.key_schema)), created]
    return deletion() if change.operation == "d" else [record(change.operation, new_key, before, after)]


def blank_envelope(now_ms: int) -> dict[str, Any]:
    """Return an envelope with only its times. Copying it is faster than building one for each record."""
    return {"before": None, "after": None, "source": None, "transaction": None, "op": "r", **times(now_ms)}


def row_record(table: Table[Any], value: dict[str, Any], offset: Json) -> SourceRecord:
    """Return the record for an envelope whose `after` has exactly the table's columns, and convert that in place."""
    after, key = value["after"], table.key
    for name, convert in table.converters:
        after[name] = convert(after[name])
    made = _new(SourceRecord)  # calling the constructor with keywords would double the time of this function
    made.key = {key[0]: after[key[0]]} if len(key) == 1 else table.key_of(after)
    if table.hidden:
        value["after"] = table.shown(after)
    made.topic, made.key_schema, made.value_schema = table.topic, table.key_schema, table.value_schema
    made.value, made.source_partition, made.source_offset = value, table.partition, offset
    made.partition, made.timestamp_ms, made.headers = None, None, ()
    return made


def snapshot_records(table: Table[Any], rows: Iterable[Row], source: Json, offset: Json) -> list[SourceRecord]:
    """Return records for rows with exactly the table's columns. They share `offset`, so one poll must return all."""
    blank, records = blank_envelope(source["ts_ms"]) | {"source": source}, []
    for row in rows:
        value = blank.copy()
        value["after"] = {**row}
        records.append(row_record(table, value, offset))
    return records


def mark(record: SourceRecord, snapshot: str) -> None:
    """Set `source.snapshot` of a snapshot's first or last record."""
    record.value["source"] = {**record.value["source"], "snapshot": snapshot}
