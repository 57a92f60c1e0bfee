"""Keeps the values of other versions of a schema as they were written. Requires `pyarrow`.

Avro and Protobuf let a reader round a number, replace a symbol or drop elements, and registries accept changes after
which an old value does not fit. A table of a topic gets a wider column instead, but only if a value needs it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final, TypeAlias

import pyarrow as pa
import pyarrow.compute as pc
from msgspec.structs import replace

from ottla._columns.arrow import arrow_type, resolved
from ottla._columns.cells import is_json_text, is_text_decimal
from ottla._columns.widening import WIDENED
from ottla._schemas.logical import logical_type
from ottla._schemas.resolution import branch_for, branches_of, counterparts, has_columns, is_tagged, row_type
from ottla._schemas.types import ANY, NUMBERS, Field, Type
from ottla._schemas.values import Mismatch

_Adapt: TypeAlias = Callable[[pa.Array, Type, Type], Type]
"""Takes a column, its writer's type and the reader's, whose parts do not correspond. Returns the type to read it as."""
_JSON_TEXT: Final = replace(ANY, logical=WIDENED)
_INTEGERS: Final = frozenset(("int", "long", "unsigned"))
_NUMERIC: Final = NUMBERS | {"boolean"}
_EXACT_PROMOTIONS: Final = (("int", "long"), ("int", "double"), ("float", "double"))


def lossless_reader(array: pa.Array, writer: Type, reader: Type) -> Type:
    """Return a type with the column of `reader`, to which `resolved` converts these values without changing any.

    Raises:
        Mismatch: The format's resolution would change a value.
    """
    return _adapted(array, writer, reader, _checked)


def lossless_fields(array: pa.StructArray, writer: Type, fields: tuple[Field, ...]) -> tuple[Field, ...]:
    """Like `lossless_reader`, for the arguments of `resolved_fields`."""
    return fields if fields == writer.fields else _fields(array, writer, fields, _checked)


def widened_reader(array: pa.Array, writer: Type, table: Type) -> Type:
    """Return a table's type, with wider parts where it does not hold a column of whole values of another version."""
    if not has_columns(table):
        return _adapted(array, writer, table, _widened)
    versions = list(branches_of(table))
    for branch, child in _branches(array, writer):
        # Another kind of record is no version of the table's, so it must not change a column.
        if branch.kind == "record" and (at := branch_for(branch, branches_of(table))) is not None:
            versions[at] = _adapted(child, branch, versions[at], _widened)
            if is_tagged(table):
                versions[at] = _within_shared_columns(child, branch, versions[at], row_type(table))
    return replace(table, parts=tuple(versions)) if is_tagged(table) else versions[0]


def _within_shared_columns(array: pa.StructArray, writer: Type, version: Type, row: Type) -> Type:
    """Turn a branch's field into JSON text if the column that it shares with other branches would change a value."""
    shared = {field.name: field for field in row.fields}
    fields = []
    for field in version.fields:
        try:
            lossless_fields(array, writer, (shared.get(field.name, field),))
        except Mismatch:
            fields.append(replace(field, type=replace(_JSON_TEXT, nullable=field.type.nullable)))
        else:
            fields.append(field)
    return replace(version, fields=tuple(fields))


# The parts of two versions, paired as in `resolved`


def _adapted(array: pa.Array, writer: Type, reader: Type, adapt: _Adapt) -> Type:
    if writer == reader or array.null_count == len(array):
        return reader
    written, wanted = logical_type(writer), logical_type(reader)
    if is_json_text(wanted):
        return reader
    if is_tagged(written) or is_tagged(wanted):
        for branch, child in _branches(array, written):
            reader = _with_branch(child, branch, reader, adapt)
        return reader
    if written.kind == wanted.kind == "record" and written.fields:
        return replace(reader, fields=_fields(array, written, wanted.fields, adapt))
    if written.kind == wanted.kind == "array":
        return replace(reader, parts=(_adapted(array.flatten(), written.parts[0], wanted.parts[0], adapt),))
    if written.kind == wanted.kind == "map":
        return _map(array, written, wanted, adapt)
    found = adapt(array, written, wanted)
    return reader if found is wanted else found


def _branches(array: pa.Array, writer: Type) -> Iterator[tuple[Type, pa.Array]]:
    """Yield each branch that has values, with its column."""
    children = array.flatten() if is_tagged(writer) else [array]
    for branch, child in zip(branches_of(writer), children, strict=True):
        if child.null_count < len(child):
            yield branch, child


def _with_branch(array: pa.Array, branch: Type, reader: Type, adapt: _Adapt) -> Type:
    """A union's columns are named after their types. So it gets the writer's branch, instead of a changed one."""
    if not is_tagged(reader):
        return _adapted(array, branch, reader, adapt)
    at = branch_for(branch, reader.parts)
    if at is None:
        return _with_further_branch(reader, branch) if adapt is _widened else reader
    old = reader.parts[at]
    new = _adapted(array, branch, old, adapt)
    if new.kind != old.kind:
        if branch.kind != old.kind:
            return _with_further_branch(reader, branch)
        new = replace(_JSON_TEXT, name=old.name or old.kind)
    return replace(reader, parts=(*reader.parts[:at], new, *reader.parts[at + 1 :]))


def _with_further_branch(union: Type, branch: Type) -> Type:
    return replace(union, parts=(*union.parts, replace(branch, nullable=False)))


def _fields(array: pa.StructArray, writer: Type, fields: tuple[Field, ...], adapt: _Adapt) -> tuple[Field, ...]:
    found = []
    for field, written in zip(fields, counterparts(fields, writer), strict=True):
        if written is None or written.type == field.type:
            found.append(field)
            continue
        child = pc.struct_field(array, [array.type.get_field_index(written.name)])
        try:
            found.append(_with_type(field, _adapted(child, written.type, field.type, adapt)))
        except Mismatch as error:
            error.path.insert(0, field.name)
            raise
    return tuple(found)


def _with_type(field: Field, type_: Type) -> Field:
    if (field.type.kind, type_.kind) == ("string", "bytes") and isinstance(field.default, str):
        return replace(field, type=type_, default=field.default.encode())  # as text, it would be read as Base64
    return replace(field, type=type_)


def _map(array: pa.MapArray, writer: Type, reader: Type, adapt: _Adapt) -> Type:
    entries = array.cast(pa.list_(pa.struct([array.type.key_field, array.type.item_field]))).flatten()
    key = reader.key or Type("string")
    if _adapted(entries.field(0), writer.key or Type("string"), key, adapt) != key:
        return _JSON_TEXT
    return replace(reader, parts=(_adapted(entries.field(1), writer.parts[0], reader.parts[0], adapt),))


# Parts that have different types


def _checked(array: pa.Array, writer: Type, reader: Type) -> Type:
    """Check the conversions in which `resolved` may change a value without an error."""
    if writer.kind == "array" and writer.wire == "repeated":
        if pc.max(pc.list_value_length(array)).as_py() > 1:
            raise Mismatch("has several elements, and its column holds one")
        return _checked(array.flatten(), logical_type(writer.parts[0]), reader)
    if reader.kind == "array" and reader.wire == "repeated":
        return replace(reader, parts=(lossless_reader(array, writer, reader.parts[0]),))
    if writer.kind in _NUMERIC and reader.kind in _NUMERIC and not _keeps_numbers(array, writer, reader):
        raise Mismatch(f"has a value of type {writer.kind} that its column of {reader.kind} cannot hold exactly")
    if reader.default_symbol:  # a column of text holds any symbol
        return replace(reader, default_symbol="")
    return reader


def _keeps_numbers(array: pa.Array, writer: Type, reader: Type) -> bool:
    if writer.kind == reader.kind or (writer.kind, reader.kind) in _EXACT_PROMOTIONS:
        return True
    try:
        return bool(array.cast(arrow_type(reader)).cast(array.type).equals(array))
    except pa.ArrowInvalid:
        return False


def _widened(array: pa.Array, writer: Type, reader: Type) -> Type:
    for candidate in (reader, *_wider_types(writer, reader)):
        try:
            resolved(array, writer, lossless_reader(array, writer, candidate))
        except ValueError:
            continue
        return candidate
    return _JSON_TEXT


def _wider_types(writer: Type, reader: Type) -> Iterator[Type]:
    """Yield types that hold all values of the reader's, and may hold the writer's. The narrowest comes first."""
    if reader.kind == "int" and writer.kind in _INTEGERS:
        yield replace(reader, kind="long")
    if reader.kind in _INTEGERS and writer.kind in _INTEGERS:
        yield replace(reader, kind="decimal", precision=38, scale=0)
    if reader.kind in ("int", "float") and writer.kind in NUMBERS:
        yield replace(reader, kind="double")
    if reader.kind == "string" and writer.kind == "bytes":
        yield replace(reader, kind="bytes")
    if reader.kind == writer.kind == "decimal" and not is_text_decimal(reader):
        precision = reader.precision + writer.scale - reader.scale
        if writer.scale > reader.scale and precision <= 38:
            yield replace(reader, precision=precision, scale=writer.scale)
        yield replace(reader, precision=0)
