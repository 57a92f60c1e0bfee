"""Debezium's envelope for row changes: before, after, source, op."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Final, Generic, Literal, NamedTuple, Protocol, TypeVar

from ottla.connect.api import INT64, STRING, Header, Json, Schema, SourceRecord, optional, struct

Row = Mapping[str, Any]
"""Values by column, as the driver returns them."""
Operation = Literal["r", "c", "u", "d", "t"]
"""Read by the snapshot, created, updated, deleted, truncated."""
Converter = Callable[[Any], Any]

UNAVAILABLE: Final = "__debezium_unavailable_value"
"""The placeholder for a large value that an update did not change and the database log therefore omits."""
_TRANSACTION: Final = struct({"id": STRING, "total_order": INT64, "data_collection_order": INT64}, name="event.block")


def source_schema(package: str, **own: Schema) -> Schema:
    """Return the schema of `source`: the common fields, then the connector-specific ones."""
    shared = {
        "version": STRING,
        "connector": STRING,
        "name": STRING,
        "ts_ms": INT64,
        "snapshot": optional(STRING, default="false"),
        "db": STRING,
        "sequence": optional(STRING),
        "ts_us": optional(INT64),
        "ts_ns": optional(INT64),
    }
    return struct(shared | own, name=f"io.debezium.connector.{package}.Source")


def source_of(connector: str, prefix: str, db: str, ts_ms: int, *, snapshot: bool = False, **own: Any) -> Json:
    """Return a value of `source_schema`. `ts_ms` is the time of the change in the database."""
    shared = {"version": "ottla", "connector": connector, "name": prefix, "snapshot": str(snapshot).lower(), "db": db}
    return {**shared, "sequence": None, **times(ts_ms), **own}


def times(ts_ms: int) -> dict[str, int]:
    return {"ts_ms": ts_ms, "ts_us": ts_ms * 1000, "ts_ns": ts_ms * 1_000_000}


def envelope_schema(topic: str, row: Schema, source: Schema, **own: Schema) -> Schema:
    fields = {"before": row, "after": row, **own, "source": source, "transaction": optional(_TRANSACTION), "op": STRING}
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


class PlainColumn(NamedTuple):
    name: str
    schema: Schema
    convert: Converter | None


C = TypeVar("C", bound=ColumnLike)


@dataclass(frozen=True)
class Table(Generic[C]):
    """A table with its captured columns. `key` is empty if the table has no key."""

    id: TableId
    columns: tuple[C, ...]
    key: tuple[str, ...]
    prefix: str
    """`topic.prefix`, the prefix of topic and schema names."""
    source: Schema
    layout: tuple[C, ...] = ()
    """All columns in table order, including excluded ones."""

    @cached_property
    def topic(self) -> str:
        return topic_name(f"{self.prefix}.{self.id}")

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
        return struct({name: self.by_name[name].schema for name in self.key}, name=self.topic + ".Key")

    @cached_property
    def value_schema(self) -> Schema:
        row = struct({column.name: column.schema for column in self.columns}, name=self.topic + ".Value")
        return envelope_schema(self.topic, optional(row), self.source)

    @cached_property
    def converters(self) -> list[tuple[str, Converter]]:
        return [(column.name, column.convert) for column in self.columns if column.convert is not None]

    def key_of(self, row: Row) -> tuple[Any, ...]:
        """Return the unconverted values of the key columns."""
        return tuple([row[name] for name in self.key])

    def convert(self, row: Row | None) -> dict[str, Any] | None:
        """Convert a row to its schema. Unknown columns are dropped, and missing ones are null."""
        if row is None:
            return None
        made = {name: row.get(name) for name in self.by_name}
        for name, convert in self.converters:
            made[name] = convert(made[name])
        return made


@dataclass(frozen=True)
class Change:
    """A change to one row."""

    table: Table[Any]
    operation: Operation
    before: Row | None
    after: Row | None
    source: Json


def records_of(change: Change, *, now_ms: int, offset: Json, tombstones: bool) -> Sequence[SourceRecord]:
    """Return the record for a change, followed by a tombstone for a deletion.

    A key change becomes a deletion and a creation, marked with Debezium's headers.
    """
    table = change.table

    def record(operation: Operation | None, before: Row | None, after: Row | None, *headers: Header) -> SourceRecord:
        key = _key(table, after or before)
        value = {"before": before, "after": after, "source": change.source, "transaction": None, "op": operation}
        return SourceRecord(
            topic=table.topic,
            key=key,
            key_schema=None if key is None else table.key_schema,
            value=value | times(now_ms) if operation else None,
            value_schema=table.value_schema if operation else None,
            headers=headers,
            source_partition=table.partition,
            source_offset=offset,
        )

    before, after = table.convert(change.before), table.convert(change.after)
    old_key, new_key = _key(table, before), _key(table, after)
    if before is not None and after is not None and old_key != new_key:
        return (
            record("d", before, None, Header("__debezium.newkey", new_key, table.key_schema)),
            *([record(None, before, None)] if tombstones else []),
            record("c", None, after, Header("__debezium.oldkey", old_key, table.key_schema)),
        )
    if change.operation == "d" and tombstones and table.key:
        return record("d", before, None), record(None, before, None)
    return (record(change.operation, before, after),)


def snapshot_records(table: Table[Any], rows: Iterable[Row], source: Json, offset: Json) -> list[SourceRecord]:
    """Return records for rows with exactly the table's columns. They share `offset`, so one poll must return all."""
    shared = {"before": None, "after": None, "source": source, "transaction": None, "op": "r", **times(source["ts_ms"])}
    topic, key_schema, value_schema, partition = table.topic, table.key_schema, table.value_schema, table.partition
    converters, key, records = table.converters, table.key, []
    for row in rows:
        value = shared.copy()
        value["after"] = after = {**row}
        for name, convert in converters:
            after[name] = convert(after[name])
        made = object.__new__(SourceRecord)  # calling the constructor with keywords would double the time of this loop
        made.key = {key[0]: after[key[0]]} if len(key) == 1 else _key(table, after)
        made.topic, made.key_schema, made.value_schema = topic, key_schema, value_schema
        made.value, made.source_partition, made.source_offset = value, partition, offset
        made.partition, made.timestamp_ms, made.headers = None, None, ()
        records.append(made)
    return records


def _key(table: Table[Any], row: Row | None) -> dict[str, Any] | None:
    return {name: row[name] for name in table.key} if table.key and row is not None else None
