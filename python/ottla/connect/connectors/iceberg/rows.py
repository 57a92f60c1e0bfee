"""Records as Arrow rows, and the buffer of the rows that wait for a commit."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from ottla._native import RecordSlice
from ottla.client.lowlevel import record_batch
from ottla.connect.api import DataError, Schema, SchemaType, SinkRecord, struct
from ottla.connect.connectors.changes.envelope import NEW_KEY, OLD_KEY
from ottla.connect.connectors.footprint import CELLS_MAX, too_large
from ottla.connect.connectors.iceberg.columns import KAFKA_COLUMNS, KEY, check_names, footprint_of, merged
from ottla.connect.connectors.iceberg.keys import Version
from ottla.connect.connectors.iceberg.values import Typed, declared, inferred, shape_of
from ottla.connect.schema import PerSchema

TIMESTAMP_MS_MAX: Final = 253_402_300_799_999
"""The end of the year 9999. A later or negative record timestamp becomes null."""
EXACT_MAX: Final = 2**53
"""A double holds all integers up to this one."""
VERSION_NAMES: Final = (KEY, "_kafka_partition", "_kafka_timestamp")
_JSON_TYPES: Final = {pa.null(), pa.bool_(), pa.int32(), pa.int64(), pa.float64(), pa.string()}
_KEY_TEXT: Final = json.JSONEncoder(
    separators=(",", ":"),
    ensure_ascii=False,
    sort_keys=True,
    default=lambda value: value.hex() if isinstance(value, bytes) else str(value),
).encode
_declared: Final[PerSchema[Typed]] = PerSchema(declared)
_wrapped: Final[PerSchema[Schema]] = PerSchema(lambda schema: struct({"value": schema}))


class Change(NamedTuple):
    """What a record means for the table. `row` is None for a tombstone or a deletion."""

    record: SinkRecord
    key: bytes | None
    row: dict[str, Any] | None
    schema: Schema | None
    is_event: bool = False
    is_truncation: bool = False


def key_of(record: SinkRecord) -> bytes | None:
    """Return the identity of a key: its bytes or, if it has a structure, its JSON text, which no schema id changes."""
    key, raw = record.key, record.consumed.key
    if key is None or isinstance(key, bytes):
        return key
    if isinstance(key, str) and raw is not None and "\ufffd" in key and raw.decode(errors="replace") == key:
        return bytes(raw)  # StringConverter has replaced the bytes that tell binary keys apart
    return (key if isinstance(key, str) else _KEY_TEXT(key)).encode(errors="surrogatepass")


def is_moved_away(change: Change) -> bool:
    """Return whether this is the deletion with which PostgreSQL's change of a key begins.

    The insertion that follows leaves out the row's large values.
    """
    record = change.record
    if change.row is not None or not change.is_event or not any(header.key == NEW_KEY for header in record.headers):
        return False
    return isinstance(source := record.value.get("source"), dict) and source.get("connector") == "postgresql"


def old_keys(record: SinkRecord) -> list[bytes]:
    """Return the possible identities of a row's previous key, if the record changes the key."""
    found: list[bytes] = []
    for key in (header.value for header in record.headers if header.key == OLD_KEY):
        if isinstance(key, bytes | str):
            found.append(key if isinstance(key, bytes) else key.encode(errors="surrogatepass"))
        with suppress(ValueError, TypeError, RecursionError):
            fields = json.loads(key) if isinstance(key, bytes | str) else key
            is_wrapped = isinstance(fields, dict) and fields.keys() == {"schema", "payload"}
            found.append(_KEY_TEXT(fields["payload"] if is_wrapped else fields).encode(errors="surrogatepass"))
    return found


def is_event(names: Any) -> bool:
    """Return whether these field names are those of Debezium's change events."""
    return "op" in names and "after" in names and ("source" in names or "before" in names)


def change_of(record: SinkRecord, *, upsert: bool) -> Change:
    """Interpret a record, or raise `DataError`."""
    key, row, schema = key_of(record), record.value, record.value_schema
    if is_change := upsert and isinstance(row, dict) and is_event(row):
        operation = row["op"]
        if operation == "t":
            return Change(record, None, None, None, is_truncation=True)
        if operation not in ("r", "c", "u", "d") or row.get("elements") or (operation != "d" and row["after"] is None):
            raise DataError(f"the change event with op={operation!r} does not give a whole row, which an upsert needs")
        row, schema = None if operation == "d" else row["after"], schema and schema.field_schemas.get("after")
    if upsert and key is None:
        raise DataError("the record has no key, which an upsert needs: set one, as with the transform ValueToKey")
    if row is not None and schema is not None and schema.type is not SchemaType.STRUCT:
        row, schema = {"value": row}, _wrapped(schema)
    if row is not None and not isinstance(row, dict):
        raise DataError(f"the value is a {type(row).__name__}, and a row needs an object: see the transform HoistField")
    return Change(record, key, row, schema, is_change)


def converted(changes: Sequence[Change], columns: Any, kept: Mapping[str, Any] | None = None) -> tuple[Any, Any]:
    """Return the changes as a record batch, and the value columns that it needs.

    Args:
        changes: The changes. One without a row becomes a row of nulls.
        columns: The value columns so far, as a struct type.
        kept: Values from the table that replace those of each row.

    Raises:
        DataError: A row does not fit the columns.
    """
    try:
        rows, seen, before = [], set[object](), columns
        for change in changes:
            row, schema = change.row or {}, change.schema if change.row else None
            if (shape := shape_of(row) if schema is None else id(schema)) not in seen:
                seen.add(shape)
                columns = merged(columns, inferred(shape) if schema is None else _declared(schema)[0])
            if schema is not None and (convert := _declared(schema)[1]) is not None:
                row = convert(row)
            rows.append({**row, **kept} if kept else row)
        if columns != before:
            check_names(columns)
        if not footprint_of(columns).fits(rows):
            raise too_large()
        values = pa.array(rows, columns).flatten()
    except (ValueError, TypeError, ArithmeticError, LookupError, NotImplementedError) as error:
        raise DataError(f"a value does not fit its column: {error}") from None
    origins = [change.record.consumed for change in changes]
    times = (change.record.timestamp_ms for change in changes)
    parts = (
        [change.key for change in changes],
        [origin.partition for origin in origins],
        [origin.offset for origin in origins],
        [ms * 1000 if ms is not None and 0 <= ms <= TIMESTAMP_MS_MAX else None for ms in times],
        [list(origin.headers) for origin in origins],
    )
    kafka = [pa.array(part, field.type) for part, field in zip(parts, KAFKA_COLUMNS, strict=True)]
    return pa.RecordBatch.from_arrays([*values, *kafka], [f.name for f in (*columns, *KAFKA_COLUMNS)]), columns


def _is_json(kind: Any) -> bool:
    if pa.types.is_struct(kind):
        return all(_is_json(field.type) for field in kind)
    return _is_json(kind.value_type) if pa.types.is_list(kind) else kind in _JSON_TYPES


def json_schema(columns: Any, *, upsert: bool) -> Any:
    """Return the columns that Arrow's JSON reader may fill. None if a record with these may need unwrapping."""
    fields = {field.name: field.type for field in columns if _is_json(field.type)}
    is_wrapped = {"schema", "payload"} <= fields.keys() or (upsert and is_event(fields))
    return None if is_wrapped or not fields else pa.schema(fields)


def _may_be_rounded(array: Any) -> bool:
    if pa.types.is_struct(array.type):
        return any(map(_may_be_rounded, array.flatten()))
    if pa.types.is_list(array.type):
        return _may_be_rounded(array.values)
    return bool(pa.types.is_floating(array.type) and (pc.max(pc.abs(array)).as_py() or 0) >= EXACT_MAX)


def _may_be_too_large(values: Any, schema: Any) -> bool:
    """Estimate from above what the lists of JSON texts expand to. A null element takes the space of a struct too."""
    widest = max((width for _, width in footprint_of(schema).lists), default=0)
    if values.nbytes * widest <= 2 * CELLS_MAX:
        return False
    elements = pc.add(pc.count_substring(values, "{"), pc.count_substring(values, "null"))
    most, total = pc.max(elements).as_py() or 0, pc.sum(elements).as_py() or 0
    return most * widest > CELLS_MAX or total * widest > 4 * CELLS_MAX


def from_json(records: RecordSlice, schema: Any, key_prefixes: Sequence[bytes]) -> tuple[Any, Any] | None:
    """Convert records without a Python object for each. None means that one of them needs `converted`.

    Returns:
        The record batch, and a boolean array that marks the tombstones.
    """
    try:
        raw = record_batch(records)
        if _may_be_too_large(raw.column("value"), schema):
            return None
        values = record_batch(records, schema, unknown_fields="error")
        values.validate(full=True)  # the reader does not check UTF-8
        times = raw.column("timestamp").cast(pa.int64())
        first, last = pc.min_max(times).as_py().values()
        if first < 0 or last > TIMESTAMP_MS_MAX:
            times = pc.if_else(pc.and_(pc.greater_equal(times, 0), pc.less_equal(times, TIMESTAMP_MS_MAX)), times, None)
    except ValueError:
        return None
    keys = raw.column("key")
    if any(pc.any(pc.starts_with(keys, prefix)).as_py() for prefix in key_prefixes):
        return None
    if any(map(_may_be_rounded, values.columns)):
        return None
    parts = (keys, raw.column("partition"), raw.column("offset"), times.cast(raw["timestamp"].type), raw["headers"])
    kafka = [part.cast(field.type) for part, field in zip(parts, KAFKA_COLUMNS, strict=True)]
    names = [field.name for field in (*schema, *KAFKA_COLUMNS)]
    return pa.RecordBatch.from_arrays([*values.columns, *kafka], names), raw.column("value").is_null()


def versions(batch: Any) -> Iterator[tuple[bytes, int | None, int | None]]:
    """Yield the key, the partition and the timestamp in µs of each row."""
    keys, partitions, times = map(batch.column, VERSION_NAMES)
    return zip(keys.to_pylist(), partitions.to_pylist(), times.cast(pa.int64()).to_pylist(), strict=True)


class Buffer:
    """The rows since the last commit, in batches whose columns may differ.

    Attributes:
        latest: For upserts, the last version of each key. Rows are numbered from 0 across the batches.
        is_truncated: Whether a change event has emptied the table before these rows.
    """

    def __init__(self, *, is_truncated: bool = False) -> None:
        self.batches: list[Any] = []
        self.latest: dict[bytes, Version] = {}
        self.is_truncated = is_truncated
        self.rows = self._arrow_bytes = 0

    @property
    def size_bytes(self) -> int:
        return self._arrow_bytes + 250 * len(self.latest)

    def add(self, batch: Any, deletions: Sequence[bool] | None) -> None:
        """Add rows. For upserts, `deletions` marks those that only delete their key."""
        if deletions is not None:
            for row, (is_deletion, (key, *place)) in enumerate(zip(deletions, versions(batch), strict=True), self.rows):
                version = Version(None if is_deletion else row, *place)
                if (earlier := self.latest.get(key)) is None or version.supersedes(earlier):
                    self.latest[key] = version
        self.batches.append(batch)
        self.rows, self._arrow_bytes = self.rows + len(batch), self._arrow_bytes + batch.nbytes

    def row(self, number: int, names: Sequence[str]) -> dict[str, Any]:
        for batch in self.batches:
            if number < len(batch):
                break
            number -= len(batch)
        return {name: batch.column(name)[number].as_py() for name in names if name in batch.schema.names}

    def only(self, rows: set[int]) -> Iterator[Any]:
        """Yield the batches with only these rows."""
        start = 0
        for batch in self.batches:
            yield batch.filter(pa.array([row in rows for row in range(start, start + len(batch))], pa.bool_()))
            start += len(batch)
