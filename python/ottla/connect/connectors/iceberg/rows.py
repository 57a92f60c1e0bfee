"""Records as Arrow rows, and the buffer of the rows that wait for a commit."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from ottla._native import RecordSlice
from ottla._schemas.keys import identity
from ottla.client.lowlevel import record_batch
from ottla.connect.api import DataError, Schema, SchemaType, SinkRecord, struct
from ottla.connect.connectors import upserts
from ottla.connect.connectors.footprint import CELLS_MAX, too_large
from ottla.connect.connectors.iceberg.columns import KAFKA_COLUMNS, KEY, check_names, conformed, footprint_of, merged
from ottla.connect.connectors.iceberg.config import IcebergConfig
from ottla.connect.connectors.iceberg.keys import Version
from ottla.connect.connectors.iceberg.values import Typed, declared, inferred, shape_of
from ottla.connect.schema import PerSchema

TIMESTAMP_MS_MAX: Final = 253_402_300_799_999
"""The end of the year 9999. A later or negative record timestamp becomes null."""
EXACT_MAX: Final = 2**53
"""A double holds all integers up to this one."""
VERSION_NAMES: Final = (KEY, "_kafka_partition", "_kafka_timestamp")
_JSON_TYPES: Final = {pa.null(), pa.bool_(), pa.int32(), pa.int64(), pa.float64(), pa.string()}
_declared: Final[PerSchema[Typed]] = PerSchema(declared)
_wrapped: Final[PerSchema[Schema]] = PerSchema(lambda schema: struct({"value": schema}))


class Change(NamedTuple):
    """What a record means for the table. `row` is None for a tombstone or a deletion."""

    record: SinkRecord
    key: bytes | None
    row: dict[str, Any] | None
    schema: Schema | None
    omitted: Sequence[str] = ()
    """The columns that keep their values. They are null in `row`."""
    is_truncation: bool = False


def key_of(record: SinkRecord) -> bytes | None:
    """Return the identity of a record's key, which no schema id changes."""
    key, raw = record.key, record.consumed.key
    if isinstance(key, str) and raw is not None and "\ufffd" in key and raw.decode(errors="replace") == key:
        return bytes(raw)  # StringConverter has replaced the bytes that tell binary keys apart
    return None if key is None else identity(key)


def old_keys(record: SinkRecord) -> list[bytes]:
    """Return the possible identities of a row's previous key, if the record changes the key."""
    return list(map(identity, upserts.old_keys(record))) if record.headers else []


def is_event(names: Any) -> bool:
    """Return whether these field names are those of Debezium's change events."""
    return "op" in names and "after" in names and ("source" in names or "before" in names)


def change_of(record: SinkRecord, config: IcebergConfig) -> Change:
    """Interpret a record, or raise `DataError`."""
    key, row, schema, upsert = key_of(record), record.value, record.value_schema, config.upsert
    if upsert and isinstance(row, dict) and is_event(row):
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
    if upsert and row and (omitted := config.placeholder.columns(row, schema)):
        return Change(record, key, row | dict.fromkeys(omitted), schema, omitted)
    return Change(record, key, row, schema)


def converted(changes: Sequence[Change], columns: Any) -> tuple[Any, Any]:
    """Return the changes as a record batch, and the value columns that it needs.

    Args:
        changes: The changes. One without a row becomes a row of nulls.
        columns: The value columns so far, as a struct type.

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
            rows.append(row)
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


def may_omit(records: RecordSlice, batch: Any, placeholder: upserts.Placeholder) -> bool:
    """Return whether a value of these records, whose rows are `batch`, may be the placeholder."""
    data = bytes(record_batch(records).column("value").buffers()[2] or b"")
    lengths = (pc.list_value_length(column) for column in batch.columns[:-1] if pa.types.is_list(column.type))
    return any(mark in data for mark in placeholder.marks) or any(
        pc.any(pc.is_in(found, pa.array(placeholder.lengths, found.type))).as_py() for found in lengths
    )


def with_earlier_values(batch: Any, changes: Sequence[Change], earlier: Any, moved: Mapping[bytes, Any]) -> Any:
    """Fill in the values that changes omit, from earlier changes of their keys or else from `earlier`.

    Args:
        batch: The rows of the changes.
        changes: The changes, in order.
        earlier: A table with `KEY` and the omitted columns, for the keys that had a row before these changes.
        moved: By old key, the rows that a change of their key has deleted.

    Raises:
        DataError: There is no earlier value.
    """
    last: dict[bytes | None, int] = {key: at for at, key in enumerate(earlier[KEY].to_pylist(), len(batch))}
    gone = {key: at for at, key in enumerate(moved, len(batch) + len(earlier))}
    earlier = pa.concat_tables([earlier, *(pa.table(conformed(row, earlier.schema)) for row in moved.values())])
    sources = {name: list(range(len(batch) + len(earlier))) for name in earlier.schema.names if name != KEY}
    for at, change in enumerate(changes):
        if change.omitted:
            old = [gone.get(key, last.get(key)) for key in old_keys(change.record)]
            if (source := next((found for found in old if found is not None), last.get(change.key))) is None:
                raise DataError(
                    f"the change event leaves out {', '.join(change.omitted)}, and the table has no row with its key: "
                    "use REPLICA IDENTITY FULL for the source table"
                )
            for name in change.omitted:
                sources[name][at] = sources[name][source]
        if change.row is None:
            last.pop(change.key, None)
        else:
            last[change.key] = at
    for name, rows in sources.items():
        values = pa.concat_arrays([batch[name], *earlier[name].chunks]).take(rows[: len(batch)])
        batch = batch.set_column(batch.schema.get_field_index(name), name, values)
    return batch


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

    def take(self, rows: Iterable[int]) -> Iterator[Any]:
        """Yield batches with these rows."""
        wanted, start = sorted(rows), 0
        for batch in self.batches:
            if own := wanted[bisect_left(wanted, start) : bisect_left(wanted, start + len(batch))]:
                yield batch if len(own) == len(batch) else batch.take([row - start for row in own])
            start += len(batch)
