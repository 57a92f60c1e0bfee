"""The Arrow column of each `Type`, and its conversion to another version of the type. Requires `pyarrow`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Any, Final

import pyarrow as pa
import pyarrow.compute as pc
from msgspec import UNSET
from msgspec.structs import replace

from ottla._columns.cells import Budget, Cells, column_unit_ns, is_json_text, is_text_decimal, row_bytes
from ottla._schemas.logical import logical_type
from ottla._schemas.resolution import branch_for, branches_of, counterparts, is_tagged
from ottla._schemas.types import NUMBERS, TIMES, US, Field, Kind, Type, branch_names
from ottla._schemas.values import EXACT_MAX, EXPANDED_BYTES_MAX, Mismatch

_BUDGET_BYTES: Final = 4 * EXPANDED_BYTES_MAX
_STRING: Final = Type("string")
_PLAIN: Final[Mapping[Kind, pa.DataType]] = {
    "boolean": pa.bool_(),
    "bytes": pa.binary(),
    "date": pa.date32(),
    "double": pa.float64(),
    "float": pa.float32(),
    "int": pa.int32(),
    "long": pa.int64(),
    "null": pa.null(),
    "unsigned": pa.uint64(),
}


def arrow_type(type_: Type) -> pa.DataType:
    """Return the type of a column, for every reader and sink. docs/sql.md has the table."""
    type_ = logical_type(type_)
    if is_json_text(type_) or is_text_decimal(type_):
        return pa.string()
    unit = "ns" if type_.unit_ns < US else "us"
    match type_.kind:
        case "record":
            return pa.struct([(field.name, arrow_type(field.type)) for field in type_.fields])
        case "union":
            return pa.struct(list(zip(branch_names(type_), map(arrow_type, type_.parts), strict=True)))
        case "array":
            return pa.list_(arrow_type(type_.parts[0]))
        case "map":
            return pa.map_(arrow_type(type_.key or _STRING), arrow_type(type_.parts[0]))
        case "decimal":
            return pa.decimal128(38, max(0, type_.scale))
        case "time":
            return pa.time64(unit)
        case "timestamp" | "local-timestamp":
            return pa.timestamp(unit, "UTC" if type_.kind == "timestamp" else None)
    return _PLAIN.get(type_.kind, pa.string())


def type_of_arrow(arrow: pa.DataType) -> Type:
    """Return a type whose column can be cast to this one."""
    if pa.types.is_struct(arrow):
        return Type("record", fields=tuple(Field(field.name, type_of_arrow(field.type)) for field in arrow))
    if pa.types.is_map(arrow):
        key = type_of_arrow(arrow.key_type)
        return Type("map", parts=(type_of_arrow(arrow.item_type),), key=None if key.kind == "string" else key)
    if pa.types.is_list(arrow) or pa.types.is_large_list(arrow):
        return Type("array", parts=(type_of_arrow(arrow.value_type),))
    if pa.types.is_decimal(arrow):
        return Type("decimal", precision=max(38, arrow.precision), scale=arrow.scale)
    if pa.types.is_timestamp(arrow) or pa.types.is_time(arrow):
        return _type_of_time(arrow)
    return Type(_kind_of_scalar(arrow))


def _type_of_time(arrow: pa.DataType) -> Type:
    kind: Kind = "time"
    if pa.types.is_timestamp(arrow):
        kind = "timestamp" if arrow.tz else "local-timestamp"
    return Type(kind, unit_ns=1) if arrow.unit == "ns" else Type(kind)


def _kind_of_scalar(arrow: pa.DataType) -> Kind:
    for kind, plain in _PLAIN.items():
        if plain == arrow:
            return kind
    if pa.types.is_large_binary(arrow):
        return "bytes"
    if pa.types.is_date(arrow):
        return "date"
    if pa.types.is_floating(arrow):
        return "double"
    return "long" if pa.types.is_integer(arrow) else "string"


def array_of(
    values: Iterable[Any], type_: Type, budget: Budget | None = None, *, strict: bool = False, lossless: bool = False
) -> pa.Array:
    """Return the column of Python values, or raise `Mismatch`. With `strict`, an unknown field is an error.

    A logical type takes its Python value or its stored one. A union takes `(branch name, value)`, or a bare value.
    `Cells` describes `lossless`.
    """
    cells = list(map(Cells(type_, budget or Budget(_BUDGET_BYTES), strict=strict, lossless=lossless), values))
    try:
        found = pa.array(cells, arrow_type(type_))
    except (ValueError, TypeError, OverflowError) as error:  # such as a lone surrogate
        raise Mismatch(f"does not fit its column: {error}") from None
    return found.combine_chunks() if isinstance(found, pa.ChunkedArray) else found


def values_of(array: pa.Array, type_: Type) -> list[Any]:
    """Return a column as Python values. A union's value is a dict with one entry, for its branch."""
    return [_plain(value, type_) for value in array.to_pylist()]


def _plain(value: Any, type_: Type) -> Any:
    if type_.kind == "map" and isinstance(value, list):
        return {key: _plain(part, type_.parts[0]) for key, part in value}
    if isinstance(value, list):
        return [_plain(part, type_.parts[0]) for part in value]
    if not isinstance(value, dict):
        return value
    if is_tagged(type_):
        branches = zip(value.items(), type_.parts, strict=True)
        return {name: _plain(one, part) for (name, one), part in branches if one is not None}
    return {field.name: _plain(value[field.name], field.type) for field in type_.fields}


def struct_of(children: Mapping[str, pa.Array], nulls: pa.BooleanArray) -> pa.StructArray:
    """Return a struct column that is null where the boolean column `nulls` is true."""
    if not children:
        return pa.repeat(pa.scalar({}, pa.struct([])), len(nulls))
    return pa.StructArray.from_arrays(list(children.values()), list(children), mask=nulls if nulls.true_count else None)


def with_elements(array: pa.Array, convert: Callable[[pa.Array], pa.Array], *, is_map: bool = False) -> pa.Array:
    """Apply `convert` to the column of all elements of lists or maps. The elements of a map are key-value structs."""
    if pa.types.is_map(array.type):
        array = array.cast(pa.list_(pa.struct([array.type.key_field, array.type.item_field])))
    lengths = pc.list_value_length(array).fill_null(0)
    offsets = pa.concat_arrays([pa.array([0], pa.int32()), pc.cumulative_sum(lengths)])
    elements = convert(array.flatten())
    mask = array.is_null() if array.null_count else None
    if is_map:
        return pa.MapArray.from_arrays(offsets, *elements.flatten(), mask=mask)
    return pa.ListArray.from_arrays(offsets, elements, mask=mask)


def resolved(array: pa.Array, writer: Type, reader: Type, budget: Budget | None = None) -> pa.Array:
    """Convert a column of the writer's type to the reader's, or raise `Mismatch` for a value that would change."""
    if budget is None:
        budget = Budget(_BUDGET_BYTES)
    writer = logical_type(writer)
    reader = logical_type(reader)
    if writer == reader:
        return array
    if array.null_count == len(array):
        return pa.nulls(len(array), arrow_type(reader))
    if is_json_text(reader):
        return array if is_json_text(writer) else array_of(values_of(array, writer), reader, budget)
    if is_tagged(writer) or is_tagged(reader):
        return _union(array, writer, reader, budget)
    if writer.kind == reader.kind == "record":
        return struct_of(resolved_fields(array, writer, reader.fields, budget), array.is_null())
    if writer.kind == reader.kind in ("array", "map"):
        return with_elements(array, lambda parts: _elements(parts, writer, reader, budget), is_map=reader.kind == "map")
    if "repeated" in (writer.wire, reader.wire) and writer.wire and reader.wire:
        return _repeated(array, writer, reader, budget)
    if (found := _scalars(array, writer, reader)) is not None:
        return found
    plain = replace(reader, is_connect=False, connect_name="")  # text is not Base64 here
    return array_of(values_of(array, writer), plain, budget)


def resolved_fields(
    array: pa.StructArray, writer: Type, fields: tuple[Field, ...], budget: Budget
) -> dict[str, pa.Array]:
    """Return the columns of a reader's fields by name, from a column of the writer's records."""
    children = {}
    for field, written in zip(fields, counterparts(fields, writer), strict=True):
        try:
            if written is None:
                children[field.name] = _defaults(field, len(array), budget)
            else:
                child = pc.struct_field(array, [array.type.get_field_index(written.name)])
                children[field.name] = resolved(child, written.type, field.type, budget)
        except Mismatch as error:
            error.path.insert(0, field.name)
            raise
    return children


def _defaults(field: Field, length: int, budget: Budget) -> pa.Array:
    """Return a column with a field's default in each row."""
    default = _default(field)
    budget.spend(length * default.nbytes)
    return default.take(pa.repeat(0, length))


def _default(field: Field) -> pa.Array:
    """Return a column of one row. It is null if the default is invalid, which registries accept."""
    if field.default is UNSET or field.default is None:
        return array_of([None], field.type)
    candidates = [field.default]
    if is_tagged(field.type):  # a union's default is of its first branch, if that fits
        candidates.insert(0, (branch_names(field.type)[0], field.default))
    for value in candidates:
        with suppress(Mismatch):
            return array_of([value], field.type)
    return array_of([None], field.type)


def _elements(array: pa.Array, writer: Type, reader: Type, budget: Budget) -> pa.Array:
    budget.spend(len(array) * max(0, row_bytes(reader.parts[0]) - row_bytes(writer.parts[0])))
    if reader.kind == "array":
        return resolved(array, writer.parts[0], reader.parts[0], budget)
    keys = resolved(array.field(0), writer.key or _STRING, reader.key or _STRING, budget)
    values = resolved(array.field(1), writer.parts[0], reader.parts[0], budget)
    return pa.StructArray.from_arrays([keys, values], ["key", "value"])


def _repeated(array: pa.Array, writer: Type, reader: Type, budget: Budget) -> pa.Array:
    """Convert a Protobuf field that has become repeated, or singular. The last element counts."""
    if writer.kind == "array":
        last = [one[-1] if one else None for one in values_of(array, writer)]
        return resolved(array_of(last, writer.parts[0]), writer.parts[0], reader, budget)
    listed = Type("array", parts=(writer,))
    lists = [[] if one in (None, "", b"") else [one] for one in values_of(array, writer)]
    return resolved(array_of(lists, listed), listed, reader, budget)


def _union(array: pa.Array, writer: Type, reader: Type, budget: Budget) -> pa.Array:
    """Convert a column of which the writer's type, the reader's or both are a union."""
    targets = branches_of(reader)
    columns = [pa.nulls(len(array), arrow_type(target)) for target in targets]
    children = array.flatten() if is_tagged(writer) else [array]
    for branch, child in zip(branches_of(writer), children, strict=True):
        if child.null_count == len(child):
            continue
        at = branch_for(branch, targets) if is_tagged(reader) else 0
        if at is None:
            raise Mismatch(f"is of type {branch.name or branch.kind}, which is not a branch of its column")
        columns[at] = pc.coalesce(columns[at], resolved(child, branch, targets[at], budget))
    if not is_tagged(reader):
        return columns[0]
    return struct_of(dict(zip(branch_names(reader), columns, strict=True)), array.is_null())


def _scalars(array: pa.Array, writer: Type, reader: Type) -> pa.Array | None:
    """Convert a column without Python values, or return None."""
    if "enum" in (writer.kind, reader.kind) and (found := _symbols(array, writer, reader)) is not None:
        return found
    target = arrow_type(reader)
    # Text is not yet a decimal whose column is text: each value must be checked.
    if array.type == target and (writer.kind == reader.kind or reader.kind != "decimal"):
        return array
    try:
        if writer.kind in TIMES and reader.kind in ("int", "long"):
            return _stored_numbers(array, writer).cast(target)
        if writer.kind in NUMBERS and reader.kind in ("float", "double"):
            return _floats(array, reader)
        if _is_cast_exact(writer, reader):
            return array.cast(target)
    except pa.ArrowInvalid as error:
        raise Mismatch(f"does not fit its column of {reader.kind}: {error}") from None
    return None


def _stored_numbers(array: pa.Array, type_: Type) -> pa.Array:
    """Return dates or times in their schema's unit, for a version of the schema that has removed the logical type."""
    numbers = array.view(pa.int32() if type_.kind == "date" else pa.int64())
    return pc.divide(numbers, max(1, type_.unit_ns // column_unit_ns(type_)))


def _is_cast_exact(writer: Type, reader: Type) -> bool:
    """Return whether Arrow's checked cast keeps each value, or else fails."""
    kinds = {writer.kind, reader.kind}
    if (writer.kind, reader.kind) in (("string", "bytes"), ("decimal", "string")):
        return True
    if writer.kind == "bytes":
        return bool(arrow_type(reader) == pa.string()) and reader.kind != "decimal"
    if writer.kind == "long" and reader.kind == "decimal":
        return reader.scale == 0 and not is_text_decimal(reader)
    if "boolean" in kinds:  # Protobuf stores it as a number
        return kinds <= NUMBERS | {"boolean"} and bool(writer.wire and reader.wire)
    return kinds <= NUMBERS or kinds <= {"timestamp", "local-timestamp"} or kinds == {"time"}


def _floats(array: pa.Array, reader: Type) -> pa.Array:
    """Convert numbers to floats or doubles, or raise `Mismatch` for one that would be rounded, as Avro would allow."""
    floats = array.cast(arrow_type(reader), safe=False)
    # Arrow's checked cast rounds a double, and rejects each large integer, even a power of two.
    if pa.types.is_floating(array.type):
        is_suspect = pc.and_(pc.not_equal(array, floats), pc.invert(pc.is_nan(array)))
    else:
        is_suspect = pc.greater_equal(pc.abs(floats), float(EXACT_MAX if reader.kind == "double" else 2**24))
    for number, stored in zip(array.filter(is_suspect).to_pylist(), floats.filter(is_suspect).to_pylist(), strict=True):
        if number != stored:
            raise Mismatch(f"is {number}, which a {reader.kind} would round")
    return floats


def _symbols(array: pa.Array, writer: Type, reader: Type) -> pa.Array | None:
    """Protobuf identifies a symbol by its number. Avro has a default for a symbol that the reader lacks."""
    distinct = pc.unique(array).drop_null()
    if _has_numbers(writer) and _has_numbers(reader):
        converted = _by_number(distinct.to_pylist(), writer, reader)
    elif reader.default_symbol and writer.kind == "enum":
        converted = [one if one in reader.symbols else reader.default_symbol for one in distinct.to_pylist()]
    else:
        return None
    return array_of(converted, reader).take(pc.index_in(array, distinct))


def _has_numbers(type_: Type) -> bool:
    return bool(type_.numbers) or type_.kind in NUMBERS


def _by_number(values: list[Any], writer: Type, reader: Type) -> list[Any]:
    """Convert Protobuf's symbols or numbers. A number that an enum does not name is its own text."""
    number_of = dict(zip(writer.symbols, writer.numbers, strict=False))
    numbers = [int(number_of.get(value, value)) for value in values]
    if not reader.numbers:
        return numbers
    symbol_of = dict(zip(reader.numbers[::-1], reader.symbols[::-1], strict=True))  # the first of its aliases
    return [symbol_of.get(number, str(number)) for number in numbers]
