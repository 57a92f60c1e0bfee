"""Describes columns to the native builder, and assembles its buffers into Arrow arrays. Requires `pyarrow`.

The builder (`rust/ottla-codec/src/columns`) converts the cells whose meaning leaves no choice. It defers all others,
such as JSON text or a number that does not fit. Those go through `array_of`, as the values of a sink do, so the rules
for values and their errors exist once.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from itertools import pairwise
from typing import Any, Final, Literal, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc
from msgspec import UNSET, Struct
from msgspec.structs import replace

from ottla._columns.arrow import array_of, arrow_type
from ottla._columns.cells import Budget, column_unit_ns, is_json_text, is_text_decimal, row_bytes
from ottla._columns.extension import nanos_fields, with_nanos_apart
from ottla._columns.groups import WriterGroup, shared_buffers
from ottla._native import ColumnBuffers, PlanReader, read_columns
from ottla._schemas.logical import LOGICAL, logical_type
from ottla._schemas.types import NANOS, TIMES, US, Field, Kind, Type, branch_names
from ottla._schemas.values import Mismatch, exact_json

Layout = Literal[
    "deferred", "boolean", "int", "long", "unsigned", "float", "double", "bytes", "text", "json-text", "decimal",
    "decimal-text", "date", "time", "timestamp", "list", "map", "struct", "union",
]  # fmt: skip
Form = Literal["number", "text", "either", "message"]
_SCALARS: Final[Mapping[Kind, Layout]] = {
    "boolean": "boolean",
    "bytes": "bytes",
    "date": "date",
    "double": "double",
    "enum": "text",
    "float": "float",
    "int": "int",
    "json": "text",
    "local-timestamp": "timestamp",
    "long": "long",
    "string": "text",
    "time": "time",
    "timestamp": "timestamp",
    "unsigned": "unsigned",
    "uuid": "text",
}


class Column(Struct, kw_only=True):
    """A column to fill. `Spec` in `rust/ottla-codec/src/columns/mod.rs` describes the other attributes.

    Attributes:
        type: The type of its values.
        nanos: The type of the column for the nanoseconds of its times, if it has one.
        default: The value of a field that JSON lacks.
    """

    type: Type
    layout: Layout
    name: str = ""
    children: tuple[Column, ...] = ()
    form: Form = "number"
    scale: int = 0
    factor: int = 1
    is_nanoseconds: bool = False
    nanos: Type | None = None
    default: Any = None
    has_aliases: bool = False
    element_bytes: int = 0


class _Arrays(NamedTuple):
    """A column, and the nanoseconds of its times unless it has none."""

    values: pa.Array
    nanos: pa.Array | None = None


class Builder(Struct, frozen=True, kw_only=True):
    """Decodes payloads of one schema.

    Attributes:
        reader: The plan that reads the schema, or None for JSON.
        budget: What the columns may expand to.
        is_strict: A field of JSON that the type lacks is an error.
        is_lossless: A value of JSON is an error if its column would hold only an approximation of it.
        is_exact: Convert JSON natively only in the form that a JSON Schema of the type requires.
    """

    reader: PlanReader | None
    budget: Budget
    is_strict: bool = False
    is_lossless: bool = False
    is_exact: bool = False

    def row(self, record: Type) -> Column:
        """Describe a struct of a record's fields, even if it has none."""
        nanos_names = nanos_fields(record)
        types = {field.name: field.type for field in record.fields}
        children = []
        for field in record.fields:
            # JSON may have a field with the name of a column for nanoseconds. A schema would have declared it.
            if field.type.logical == NANOS and self.reader is not None:
                continue
            child = self.column(field.type, types[nanos_names[field.name]] if field.name in nanos_names else None)
            child.name = field.name
            child.default = None if field.default is UNSET else field.default
            child.has_aliases = bool(field.aliases)
            children.append(child)
        return Column(type=record, layout="struct", children=tuple(children))

    def column(self, stored: Type, nanos: Type | None = None) -> Column:
        """Describe the column of a type."""
        meant = logical_type(stored)
        if is_json_text(meant):
            return Column(type=stored, layout="json-text" if self.reader is None else "deferred")
        match meant.kind:
            case "record":
                return self.row(stored)
            case "union" if self.reader is not None:
                return Column(type=stored, layout="union", children=tuple(map(self.column, meant.parts)))
            case "array" | "map":
                return self._collection(stored, nanos)
            case "decimal" if stored.kind != "record":
                layout: Layout = "decimal-text" if is_text_decimal(meant) else "decimal"
                return Column(type=stored, layout=layout, form=self._decimal_form(meant), scale=meant.scale)
            case kind if kind in TIMES:
                return Column(
                    type=stored,
                    layout=_SCALARS[kind],
                    form=self._time_form(stored),
                    factor=meant.unit_ns // column_unit_ns(meant),
                    is_nanoseconds=meant.unit_ns < US,
                    nanos=nanos,
                )
        return Column(type=stored, layout=_SCALARS.get(meant.kind, "deferred"))

    def _collection(self, type_: Type, nanos: Type | None) -> Column:
        element = self.column(type_.parts[0], None if nanos is None else nanos.parts[0])
        column = Column(type=type_, layout="list", children=(element,), nanos=nanos)
        column.element_bytes = row_bytes(type_.parts[0])
        if type_.kind == "map":
            key = self.column(type_.key or Type("string"))
            key.name, element.name = "key", "value"  # the names in Protobuf's entries
            column.layout = "map"
            column.children = (Column(type=type_, layout="struct", children=(key, element)),)
        return column

    def _decimal_form(self, decimal: Type) -> Form:
        if self.reader is not None:
            return "message" if decimal.wire == "message" else "number"
        if decimal.is_connect or decimal.connect_name in LOGICAL:
            return "number"  # a string would be Base64
        return "text" if self.is_exact else "either"

    def _time_form(self, stored: Type) -> Form:
        if self.reader is None:
            logical = LOGICAL.get(stored.connect_name)
            return "number" if logical and logical.unit_ns else "text"
        if stored.wire == "message":
            return "message"
        return "text" if stored.kind == "string" else "number"

    def fill(self, column: Column, group: WriterGroup) -> ColumnBuffers:
        """Decode the payloads of a group.

        Raises:
            ValueError: A payload is malformed, or the budget is exceeded.
        """
        self.budget.spend(len(group.payloads) * row_bytes(column.type))
        buffers, spent_bytes = read_columns(
            self.reader,
            column,
            *shared_buffers(group.payloads),
            start=len(group.indexes),
            allocate=pa.allocate_buffer,
            budget_bytes=self.budget.left,
            is_strict=self.is_strict,
        )
        self.budget.spend(spent_bytes)
        assert buffers is not None  # or else the budget has raised its error
        return buffers

    def array(self, column: Column, buffers: ColumnBuffers) -> pa.Array:
        """Return a filled column as an array of `arrow_type(column.type)`.

        Raises:
            ValueError: A deferred cell is invalid, or does not fit its column.
        """
        return self._arrays(column, buffers).values

    def _arrays(self, column: Column, buffers: ColumnBuffers) -> _Arrays:
        match column.layout:
            case "deferred":
                native = _Arrays(pa.nulls(buffers.length, arrow_type(column.type)))
            case "struct":
                native = _Arrays(_struct(self._fields(column, buffers), buffers))
            case "union":
                branches = map(self.array, column.children, buffers.children)
                native = _Arrays(_struct(dict(zip(branch_names(column.type), branches, strict=True)), buffers))
            case "list":
                native = _lists(buffers, self._arrays(column.children[0], buffers.children[0]))
            case "map":
                keys, values = map(self._arrays, column.children[0].children, buffers.children[0].children)
                native = _maps(buffers, keys.values, values)
            case _:
                native = _scalars(column, buffers)
        return self._with_deferred(column, buffers, native) if buffers.deferred_count else native

    def _fields(self, column: Column, buffers: ColumnBuffers) -> dict[str, pa.Array]:
        nanos_names = nanos_fields(column.type)
        found: dict[str, pa.Array] = {}
        nanos: dict[str, pa.Array] = {}
        for child, child_buffers in zip(column.children, buffers.children, strict=True):
            try:
                arrays = self._arrays(child, child_buffers)
            except Mismatch as error:
                error.path.insert(0, child.name)
                raise
            found[child.name] = arrays.values
            if arrays.nanos is not None:
                nanos[nanos_names[child.name]] = arrays.nanos
        for name, array in nanos.items():
            has_own_values = name in found and found[name].null_count < buffers.length
            found[name] = pc.coalesce(array, found[name]) if has_own_values else array
        return {
            field.name: found[field.name] if field.name in found else pa.nulls(buffers.length, arrow_type(field.type))
            for field in column.type.fields
        }

    def _with_deferred(self, column: Column, buffers: ColumnBuffers, native: _Arrays) -> _Arrays:
        values = self._deferred_values(column, buffers)
        if column.layout == "struct" and not column.children:
            deque(values, maxlen=0)  # no column is wanted, so the payloads need only be valid
            return native
        converted = self._converted(column, values)
        order = _int32(buffers.order, buffers.length)
        patched = pa.concat_arrays([native.values, converted.values]).take(order)
        if converted.nanos is None:
            return _Arrays(patched)
        nanos = pa.nulls(buffers.length, converted.nanos.type) if native.nanos is None else native.nanos
        return _Arrays(patched, pa.concat_arrays([nanos, converted.nanos]).take(order))

    def _deferred_values(self, column: Column, buffers: ColumnBuffers) -> Iterator[Any]:
        """The values are created one at a time, so that the budget ends a batch of values that expand."""
        for value in map(buffers.deferred, range(buffers.deferred_count)):
            if value is UNSET:
                yield column.default
            else:
                yield exact_json(value) if self.reader is None else value

    def _converted(self, column: Column, values: Iterable[Any]) -> _Arrays:
        if column.nanos is None:
            values = with_nanos_apart(values, column.type)
            return _Arrays(array_of(values, column.type, self.budget, strict=self.is_strict, lossless=self.is_lossless))
        fields = Field("time", column.type), Field("nanos", replace(column.nanos, name="time", logical=NANOS))
        pairs = list(with_nanos_apart(({"time": value} for value in values), Type("record", fields=fields)))
        times = array_of((pair["time"] for pair in pairs), column.type, self.budget, lossless=self.is_lossless)
        return _Arrays(times, array_of((pair.get("nanos") for pair in pairs), column.nanos, self.budget))


def each_column(buffers: ColumnBuffers) -> Iterator[ColumnBuffers]:
    """Yield a column and all columns in it."""
    pending = [buffers]
    while pending:
        yield (found := pending.pop())
        pending += found.children


def _int32(data: pa.Buffer | None, length: int) -> pa.Int32Array:
    return pa.Array.from_buffers(pa.int32(), length, [None, data])


def _null_mask(buffers: ColumnBuffers) -> pa.BooleanArray | None:
    if buffers.validity is None:
        return None
    return pc.invert(pa.Array.from_buffers(pa.bool_(), buffers.length, [None, buffers.validity]))


def _scalars(column: Column, buffers: ColumnBuffers) -> _Arrays:
    offsets = [] if buffers.offsets is None else [buffers.offsets]
    layout = [buffers.validity, *offsets, buffers.data]
    values = pa.Array.from_buffers(arrow_type(column.type), buffers.length, layout)
    if buffers.nanos is None:
        return _Arrays(values)
    nanos = _int32(buffers.nanos, buffers.length)
    return _Arrays(values, pc.if_else(pc.equal(nanos, 0), pa.scalar(None, pa.int32()), nanos))


def _struct(children: Mapping[str, pa.Array], buffers: ColumnBuffers) -> pa.StructArray:
    kind = pa.struct([(name, child.type) for name, child in children.items()])
    return pa.Array.from_buffers(kind, buffers.length, [buffers.validity], children=list(children.values()))


def _lists(buffers: ColumnBuffers, elements: _Arrays) -> _Arrays:
    offsets = _int32(buffers.offsets, buffers.length + 1)
    values = pa.ListArray.from_arrays(offsets, elements.values, mask=_null_mask(buffers))
    if elements.nanos is None:
        return _Arrays(values)
    return _Arrays(values, pa.ListArray.from_arrays(offsets, elements.nanos, mask=_only_nulls(offsets, elements.nanos)))


def _maps(buffers: ColumnBuffers, keys: pa.Array, items: _Arrays) -> _Arrays:
    offsets = _int32(buffers.offsets, buffers.length + 1)
    if buffers.has_repeated_keys:
        offsets, kept = _last_entries(offsets, keys)
        keys = keys.take(kept)
        items = _Arrays(items.values.take(kept), None if items.nanos is None else items.nanos.take(kept))
    values = pa.MapArray.from_arrays(offsets, keys, items.values, mask=_null_mask(buffers))
    if items.nanos is None:
        return _Arrays(values)
    return _Arrays(values, pa.MapArray.from_arrays(offsets, keys, items.nanos, mask=_only_nulls(offsets, items.nanos)))


def _last_entries(offsets: pa.Int32Array, keys: pa.Array) -> tuple[pa.Int32Array, pa.Int32Array]:
    """Return the new offsets of maps, and the positions of their entries. Of equal keys, the last one counts."""
    names = keys.to_pylist()
    ends, kept = [0], list[int]()
    for start, end in pairwise(offsets.to_pylist()):
        kept += {names[at]: at for at in range(start, end)}.values()
        ends.append(len(kept))
    return pa.array(ends, pa.int32()), pa.array(kept, pa.int32())


def _only_nulls(offsets: pa.Int32Array, elements: pa.Array) -> pa.BooleanArray:
    """Return which of the lists with these offsets have no valid element."""
    counts = pa.concat_arrays([pa.array([0], pa.int32()), pc.cumulative_sum(elements.is_valid().cast(pa.int32()))])
    valid_before = counts.take(offsets)
    return pc.equal(valid_before[1:], valid_before[:-1])
