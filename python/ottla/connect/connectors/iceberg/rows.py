"""Records as Arrow rows, and the buffer of the rows that wait for a commit."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import reduce
from typing import Any, Final, NamedTuple, TypeAlias

import pyarrow as pa
import pyarrow.compute as pc
from msgspec.structs import replace

from ottla._columns.arrow import array_of, struct_of
from ottla._columns.cells import Budget, row_bytes
from ottla._columns.column_names import COMPANION, substitute_name
from ottla._columns.groups import gathered
from ottla._schemas.keys import identity
from ottla._schemas.registry.framing import SchemaId, framed, is_framed, split_id
from ottla._schemas.types import Field, Type
from ottla._schemas.values import Mismatch
from ottla.connect.api import DataError, Schema, SchemaType, SinkRecord
from ottla.connect.connectors import upserts
from ottla.connect.connectors.iceberg.columns import KAFKA_COLUMNS, KEY
from ottla.connect.connectors.iceberg.config import IcebergConfig
from ottla.connect.connectors.iceberg.fitting import Fitting, row_type_of
from ottla.connect.connectors.iceberg.keys import Version
from ottla.connect.connectors.iceberg.layout import Layout
from ottla.connect.connectors.values import typed_rows

TIMESTAMP_MS_MAX: Final = 253_402_300_799_999
"""The end of the year 9999. A later or negative record timestamp becomes null."""
VERSION_NAMES: Final = (KEY, "_kafka_partition", "_kafka_timestamp")
IS_EMPTY: Final = Field("_kafka_is_empty", Type("boolean", nullable=True))
Move: TypeAlias = tuple[bytes, bytes | None]
"""A row's old key and its new key."""


class Rows(NamedTuple):
    """A record batch with the columns of a layout, and Kafka's."""

    batch: Any
    layout: Layout


class Part(NamedTuple):
    """The values of one schema in a batch, as a struct column. `positions` is None if they are all of its rows."""

    positions: Any
    values: Any
    writer: Type
    schema_id: SchemaId | None


class Change(NamedTuple):
    """What a record means for the table. `row` is None for a tombstone or a deletion."""

    record: SinkRecord
    key: bytes | None
    row: Any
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


def new_keys(record: SinkRecord) -> list[bytes]:
    """Like `old_keys`, for the next key of a row that a deletion moves away."""
    return list(map(identity, upserts.new_keys(record)))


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
    if row is not None and schema is None and not isinstance(row, dict):
        row = {"value": row}
    is_row = schema is None or schema.type is SchemaType.STRUCT
    if upsert and row and is_row and (omitted := config.placeholder.columns(row, schema)):
        return Change(record, key, row | dict.fromkeys(omitted), schema, omitted)
    return Change(record, key, row, schema)


def marked(part: Part) -> Part:
    """Set `IS_EMPTY` in the rows that have only nulls, if any. Unlike tombstones, they get a new field's default."""
    values, children = part.values, part.values.flatten()
    if not all(child.null_count for child in children) or not children:
        return part
    is_empty = reduce(pc.and_, (child.is_null() for child in children))
    if not is_empty.true_count:
        return part
    columns = dict(zip(values.type.names, children, strict=True)) | {IS_EMPTY.name: pc.if_else(is_empty, True, None)}
    writer = replace(part.writer, fields=(*part.writer.fields, IS_EMPTY))
    return part._replace(values=struct_of(columns, values.is_null()), writer=writer)


def assembled(parts: Sequence[Part], kafka: Sequence[Any], layout: Layout) -> Rows:
    """Join values and Kafka's columns, in a layout that is `layout` or holds more. A row without a value is null.

    Raises:
        ValueError: A value does not fit its column.
        DataError: The columns would be invalid.
    """
    first, last = pc.min_max(times := kafka[3].cast(pa.int64())).as_py().values()
    if first is not None and (first < 0 or last > TIMESTAMP_MS_MAX):
        times = pc.if_else(pc.and_(pc.greater_equal(times, 0), pc.less_equal(times, TIMESTAMP_MS_MAX)), times, None)
    for part in parts:
        at = 0 if part.positions is None else part.positions[0].as_py()
        layout = layout.with_writer(part.writer, part.schema_id, times[at].as_py() or 0)
    columns = layout.columns
    values = gathered([(p.positions, layout.rows(p.values, p.writer)) for p in parts], len(times), columns)
    kafka = [*kafka[:3], pc.multiply(times, 1000), kafka[4]]
    arrays = [*values.flatten(), *(part.cast(field.type) for part, field in zip(kafka, KAFKA_COLUMNS, strict=True))]
    return Rows(pa.RecordBatch.from_arrays(arrays, [*columns.names, *KAFKA_COLUMNS.names]), layout)


class Converted(NamedTuple):
    """The rows of changes.

    Attributes:
        changes: The changes, with the table's names for what they omit.
        companions: The paths of the fields that have their first value in a companion column.
    """

    rows: Rows
    changes: Sequence[Change]
    companions: Sequence[str]


class Misfit(DataError):
    """A new or a stored value does not fit the type that a column would get. `column` is None if it is unknown."""

    def __init__(self, message: str, column: str | None) -> None:
        super().__init__(message)
        self.column = column


def column_at_fault(error: ValueError) -> str | None:
    return error.path[0] if isinstance(error, Mismatch) and error.path else None


def converted(
    changes: Sequence[Change], layout: Layout, *, upsert: bool, may_widen: bool = True, fixed: Collection[str] = ()
) -> Converted:
    """Convert changes, or raise `DataError`. The `fixed` columns keep their types, and without `may_widen` all do."""
    by_schema: dict[int, list[int]] = {}
    for at, change in enumerate(changes):
        if change.row is not None:
            by_schema.setdefault(id(change.schema), []).append(at)
    origins = [change.record.consumed for change in changes]
    kafka = [
        pa.array([change.key for change in changes], pa.binary()),
        pa.array([origin.partition for origin in origins], pa.int32()),
        pa.array([origin.offset for origin in origins], pa.int64()),
        pa.array([change.record.timestamp_ms for change in changes], pa.int64()),
        pa.array([list(origin.headers) for origin in origins], KAFKA_COLUMNS[4].type),
    ]
    parts, companions, known = list[Part](), list[str](), layout
    try:
        for positions in by_schema.values():
            fitting = Fitting(known.row, may_widen=may_widen, fixed=fixed)
            parts.append(_part(changes, positions, known, fitting, upsert=upsert))
            companions += fitting.companions
            if len(parts) < len(by_schema):  # the next part must also fit the columns of this one
                known = known.with_writer(parts[-1].writer, parts[-1].schema_id)
        rows = assembled(parts, kafka, layout)
    except ValueError as error:
        raise Misfit(str(error), column_at_fault(error)) from None
    named = list(changes)
    for part, positions in zip(parts, by_schema.values(), strict=True):
        for at in (at for at in positions if named[at].omitted):
            named[at] = named[at]._replace(omitted=_columns_of(named[at].omitted, part.writer, rows.layout))
    return Converted(rows, named, companions)


def _columns_of(fields: Sequence[str], writer: Type, layout: Layout) -> list[str]:
    """Return the columns that can have the values of these fields."""
    names = layout.names_of(writer)
    own = [names[field if field in names else substitute_name(field)] for field in fields]
    return own + [name + COMPANION for name in own if name + COMPANION in layout.columns.names]


def _part(
    changes: Sequence[Change], positions: Sequence[int], layout: Layout, fitting: Fitting, *, upsert: bool
) -> Part:
    first = changes[positions[0]]
    values = [changes[at].row for at in positions]
    writer, rows = (row_type_of(values), values) if first.schema is None else typed_rows(values, first.schema)
    writer, rows = fitting.fitted(writer, rows, layout.columns_for(writer))
    (budget := Budget()).spend(len(rows) * row_bytes(writer))
    chosen = None if len(positions) == len(changes) else pa.array(positions, pa.uint64())
    part = Part(chosen, array_of(rows, writer, budget), writer, _schema_id(first))
    return part if upsert or first.schema is None else marked(part)


def _schema_id(change: Change) -> SchemaId | None:
    consumed = change.record.consumed
    if change.schema is None or not isinstance(consumed.value, bytes):
        return None
    data = framed(consumed.value, consumed.headers)
    return split_id(data)[0] if is_framed(data) else None


def with_earlier_values(batch: Any, changes: Sequence[Change], earlier: Any, moved: Mapping[Move, Any]) -> Any:
    """Fill in the values that changes omit, from earlier changes of their keys or else from `earlier`.

    Args:
        batch: The rows of the changes.
        changes: The changes, in order.
        earlier: A table with `KEY` and the omitted columns, for the keys that had a row before these changes.
        moved: Such a table for each row that a change of its key has deleted. A later row may have its old key.

    Raises:
        DataError: There is no earlier value.
    """
    last: dict[bytes | None, int] = {key: at for at, key in enumerate(earlier[KEY].to_pylist(), len(batch))}
    gone = {key: at for at, key in enumerate(moved, len(batch) + len(earlier))}
    earlier = pa.concat_tables([earlier, *moved.values()])
    sources = {name: list(range(len(batch) + len(earlier))) for name in earlier.schema.names if name != KEY}
    for at, change in enumerate(changes):
        if change.omitted:
            old = [gone.get((key, change.key), last.get(key)) for key in old_keys(change.record)]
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
        self.batches: list[Rows] = []
        self.latest: dict[bytes, Version] = {}
        self.is_truncated = is_truncated
        self.rows = self._arrow_bytes = 0

    @property
    def size_bytes(self) -> int:
        return self._arrow_bytes + 250 * len(self.latest)

    def add(self, rows: Rows, deletions: Sequence[bool] | None) -> None:
        """Add rows. For upserts, `deletions` marks those that only delete their key."""
        batch = rows.batch
        if deletions is not None:
            for row, (is_deletion, (key, *place)) in enumerate(zip(deletions, versions(batch), strict=True), self.rows):
                version = Version(None if is_deletion else row, *place)
                if (earlier := self.latest.get(key)) is None or version.supersedes(earlier):
                    self.latest[key] = version
        self.batches.append(rows)
        self.rows, self._arrow_bytes = self.rows + len(batch), self._arrow_bytes + batch.nbytes

    def take(self, rows: Iterable[int]) -> Iterator[Rows]:
        """Yield batches with these rows."""
        wanted, start = sorted(rows), 0
        for batch, layout in self.batches:
            if own := wanted[bisect_left(wanted, start) : bisect_left(wanted, start + len(batch))]:
                yield Rows(batch if len(own) == len(batch) else batch.take([row - start for row in own]), layout)
            start += len(batch)
