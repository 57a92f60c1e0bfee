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
from ottla._schemas.values import EXPANDED_BYTES_MAX, Mismatch

_PLAIN: Final[Mapping[Kind, Any]] = {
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
_OF_ARROW: Final[Mapping[str, Kind]] = {
    "binary": "bytes",
    "large_binary": "bytes",
    "date": "date",
    "floating": "double",
    "integer": "long",
}


def arrow_type(type_: Type) -> Any:
    """Return the type of a column. docs/sql.md has the table."""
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
            return pa.map_(arrow_type(type_.key) if type_.key else pa.string(), arrow_type(type_.parts[0]))
        case "decimal":
            return pa.decimal128(38, max(0, type_.scale))
        case "time":
            return pa.time64(unit)
        case "timestamp" | "local-timestamp":
            return pa.timestamp(unit, "UTC" if type_.kind == "timestamp" else None)
    return _PLAIN.get(type_.kind, pa.string())


def type_of_arrow(arrow: Any) -> Type:
    """Return a type whose column can be cast to this one."""
    types = pa.types
    if types.is_struct(arrow):
        return Type("record", fields=tuple(Field(field.name, type_of_arrow(field.type)) for field in arrow))
    if types.is_map(arrow):
        key = type_of_arrow(arrow.key_type)
        return Type("map", parts=(type_of_arrow(arrow.item_type),), key=None if key.kind == "string" else key)
    if types.is_list(arrow) or types.is_large_list(arrow):
        return Type("array", parts=(type_of_arrow(arrow.value_type),))
    if types.is_decimal(arrow):
        return Type("decimal", precision=max(38, arrow.precision), scale=arrow.scale)
    if types.is_timestamp(arrow) or types.is_time(arrow):
        kind: Kind = "time" if types.is_time(arrow) else "timestamp" if arrow.tz else "local-timestamp"
        return Type(kind, unit_ns=1) if arrow.unit == "ns" else Type(kind)
    kinds = [kind for kind, plain in _PLAIN.items() if plain == arrow]
    kinds += [kind for name, kind in _OF_ARROW.items() if getattr(types, f"is_{name}")(arrow)]
    return Type(kinds[0] if kinds else "string")


def array_of(values: Iterable[Any], type_: Type, budget: Budget | None = None, *, strict: bool = False) -> Any:
    """Return the column of Python values, or raise `Mismatch`. With `strict`, an unknown field is an error.

    A logical type takes its Python value or its stored one. A union takes `(branch name, value)`, or a bare value.
    """
    cells = list(map(Cells(type_, budget or Budget(4 * EXPANDED_BYTES_MAX), strict=strict), values))
    try:
        found = pa.array(cells, arrow_type(type_))
    except (ValueError, TypeError, OverflowError) as error:  # such as a lone surrogate
        raise Mismatch(f"does not fit its column: {error}") from None
    return found.combine_chunks() if isinstance(found, pa.ChunkedArray) else found


def values_of(array: Any, type_: Type) -> list[Any]:
    """Return a column as Python values. A union's value is a dict with one entry, for its branch."""
    return [_plain(value, type_) for value in array.to_pylist()]


def _plain(value: Any, type_: Type) -> Any:
    if type_.kind == "map" and isinstance(value, list):
        return {key: _plain(part, type_.parts[0]) for key, part in value}
    if isinstance(value, list):
        return [_plain(part, type_.parts[0]) for part in value]
    if not isinstance(value, dict):
        return value
    parts = zip(value.items(), type_.parts or [field.type for field in type_.fields], strict=True)
    return {name: _plain(one, part) for (name, one), part in parts if one is not None or not type_.parts}


def struct_of(children: Mapping[str, Any], nulls: Any) -> Any:
    """Return a struct column that is null where the boolean column `nulls` is true."""
    if not children:
        return pa.repeat(pa.scalar({}, pa.struct([])), len(nulls))
    return pa.StructArray.from_arrays(list(children.values()), list(children), mask=nulls if nulls.true_count else None)


def with_elements(array: Any, convert: Callable[[Any], Any], *, is_map: bool = False) -> Any:
    """Apply `convert` to the column of all elements of lists or maps. The elements of a map are key-value structs."""
    if pa.types.is_map(array.type):
        array = array.cast(pa.list_(pa.struct([array.type.key_field, array.type.item_field])))
    lengths = pc.list_value_length(array).fill_null(0)
    offsets = pa.concat_arrays([pa.array([0], pa.int32()), pc.cumulative_sum(lengths)])
    elements, mask = convert(array.flatten()), array.is_null() if array.null_count else None
    if is_map:
        return pa.MapArray.from_arrays(offsets, *elements.flatten(), mask=mask)
    return pa.ListArray.from_arrays(offsets, elements, mask=mask)


def resolved(array: Any, writer: Type, reader: Type, budget: Budget | None = None) -> Any:
    """Convert a column of the writer's type to the reader's, or raise `Mismatch` for a value that would change."""
    budget, writer, reader = budget or Budget(4 * EXPANDED_BYTES_MAX), logical_type(writer), logical_type(reader)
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


def resolved_fields(array: Any, writer: Type, fields: tuple[Field, ...], budget: Budget) -> dict[str, Any]:
    """Return the columns of a reader's fields by name, from a column of the writer's records."""
    children = {}
    for field, written in zip(fields, counterparts(fields, writer), strict=True):
        try:
            if written is not None:
                child = pc.struct_field(array, [array.type.get_field_index(written.name)])
                children[field.name] = resolved(child, written.type, field.type, budget)
                continue
            default = array_of([None], field.type)
            if field.default not in (UNSET, None):
                first = (branch_names(field.type)[0], field.default) if is_tagged(field.type) else field.default
                for value in (field.default, first):  # a union's default is of its first branch, if that fits
                    with suppress(Mismatch):  # registries accept invalid defaults
                        default = array_of([value], field.type)
            budget.spend(len(array) * default.nbytes)
            children[field.name] = default.take(pa.repeat(0, len(array)))
        except Mismatch as error:
            error.path.insert(0, field.name)
            raise
    return children


def _elements(array: Any, writer: Type, reader: Type, budget: Budget) -> Any:
    budget.spend(len(array) * max(0, row_bytes(reader.parts[0]) - row_bytes(writer.parts[0])))
    if reader.kind == "array":
        return resolved(array, writer.parts[0], reader.parts[0], budget)
    keys = resolved(array.field(0), writer.key or Type("string"), reader.key or Type("string"), budget)
    return pa.StructArray.from_arrays([keys, resolved(array.field(1), writer.parts[0], reader.parts[0], budget)], "kv")


def _repeated(array: Any, writer: Type, reader: Type, budget: Budget) -> Any:
    """Convert a Protobuf field that has become repeated, or singular. The last element counts."""
    if writer.kind == "array":
        last = [one[-1] if one else None for one in values_of(array, writer)]
        return resolved(array_of(last, writer.parts[0]), writer.parts[0], reader, budget)
    lists = [[] if one in (None, "", b"") else [one] for one in values_of(array, writer)]
    return resolved(array_of(lists, listed := Type("array", parts=(writer,))), listed, reader, budget)


def _union(array: Any, writer: Type, reader: Type, budget: Budget) -> Any:
    targets = branches_of(reader)
    found = [pa.nulls(len(array), arrow_type(target)) for target in targets]
    for branch, child in zip(branches_of(writer), array.flatten() if is_tagged(writer) else [array], strict=True):
        if child.null_count == len(child):
            continue
        if (at := branch_for(branch, targets) if is_tagged(reader) else 0) is None:
            raise Mismatch(f"is of type {branch.name or branch.kind}, which is not a branch of its column")
        found[at] = pc.coalesce(found[at], resolved(child, branch, targets[at], budget))
    if not is_tagged(reader):
        return found[0]
    return struct_of(dict(zip(branch_names(reader), found, strict=True)), array.is_null())


def _scalars(array: Any, writer: Type, reader: Type) -> Any:
    """Convert a column without Python values, or return None."""
    target, kinds = arrow_type(reader), {writer.kind, reader.kind}
    if "enum" in kinds and (found := _symbols(array, writer, reader)) is not None:
        return found
    if array.type == target and (len(kinds) == 1 or reader.kind != "decimal"):
        return array
    try:
        if writer.kind in TIMES and reader.kind in ("int", "long"):  # the logical type was removed
            numbers = array.view(pa.int32() if writer.kind == "date" else pa.int64())
            return pc.divide(numbers, max(1, writer.unit_ns // column_unit_ns(writer))).cast(target)
        if (writer.kind, reader.kind) in (("string", "bytes"), ("decimal", "string")):
            return array.cast(target)
        if writer.kind == "bytes" and target == pa.string() and reader.kind != "decimal":
            return array.cast(target)
        if kinds <= NUMBERS or (kinds <= NUMBERS | {"boolean"} and writer.wire and reader.wire):
            is_promotion = reader.wire in ("float", "double") and writer.wire in ("int", "long")  # Avro rounds
            return array.cast(target, safe=not is_promotion)
        if kinds <= {"timestamp", "local-timestamp"} or kinds == {"time"}:
            return array.cast(target)
    except pa.ArrowInvalid as error:
        raise Mismatch(f"does not fit its column of {reader.kind}: {error}") from None
    return None


def _symbols(array: Any, writer: Type, reader: Type) -> Any:
    """Protobuf identifies a symbol by its number. Avro has a default for a symbol that the reader lacks."""
    numbers = dict(zip(writer.symbols, writer.numbers, strict=False))
    distinct = pc.unique(array).drop_null()
    new: list[Any]
    if (writer.numbers or writer.kind in NUMBERS) and (reader.numbers or reader.kind in NUMBERS):
        new = [int(numbers.get(one, one)) for one in distinct.to_pylist()]
        if reader.numbers:
            symbols = dict(zip(reader.numbers[::-1], reader.symbols[::-1], strict=True))  # the first of its aliases
            new = [symbols.get(number, str(number)) for number in new]
    elif reader.default_symbol and writer.kind == "enum":
        new = [one if one in reader.symbols else reader.default_symbol for one in distinct.to_pylist()]
    else:
        return None
    return array_of(new, reader).take(pc.index_in(array, distinct))
