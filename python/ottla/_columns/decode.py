"""The one way from the payloads of records to columns. Requires `pyarrow`.

`decode` groups the payloads by the writer's type, has the native builder decode the fields that the reader needs, and
resolves those columns to the reader's type.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable
from typing import Any, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc
from msgspec.structs import replace

from ottla._columns.arrow import arrow_type, resolved, resolved_fields, struct_of
from ottla._columns.builder import Builder, Column, each_column
from ottla._columns.cells import Budget, Undeclared, is_json_text, row_bytes
from ottla._columns.evolution import lossless_fields, lossless_reader
from ottla._columns.extension import grafted, nanos_fields
from ottla._columns.groups import WriterGroup, by_writer, gathered
from ottla._native import ColumnBuffers
from ottla._schemas.formats.codec import Codec
from ottla._schemas.logical import logical_type
from ottla._schemas.resolution import (
    BRANCH,
    branch_for,
    branches_of,
    counterparts,
    flattened,
    has_columns,
    is_tagged,
    row_type,
    short_name,
    unnumbered,
)
from ottla._schemas.types import ANY, Field, Type, branch_names
from ottla._schemas.values import EXPANDED_BYTES_MAX, Mismatch, exact_json

log = logging.getLogger("ottla.client.decoders")


def decode(
    codec: Codec | Type | None,
    payloads: pa.BinaryArray,
    reader: Type,
    *,
    columns: Collection[str] | None = None,
    strict: bool = False,
    lossless: bool = False,
) -> pa.RecordBatch:
    """Return a row for each payload, with the fields of `row_type(reader)`.

    Args:
        codec: The writer's schema. For JSON without a registry it is the writer's type, or None if that is `reader`.
        payloads: The values without their schema ids. A null becomes a row of nulls.
        reader: The type to resolve the values to.
        columns: The names of the only columns to return. The other fields are skipped, unless a JSON Schema needs them
            to be validated.
        strict: A field of JSON that both types lack is an error. With only some columns, that applies within them.
        lossless: A value is an error if its column would hold only an approximation of it, even if the format's
            resolution allows that. This is for callers that can widen the column.

    Raises:
        ValueError: A payload is invalid or does not fit, or the columns would be too large for one batch.
    """
    payloads = payloads.cast(pa.binary())  # the builder reads offsets of 32 bits
    reader = flattened(reader)
    row = row_type(reader)
    if columns is not None:
        row = replace(row, fields=tuple(field for field in row.fields if field.name in columns))
    decoder = _Decoder(reader, row, Budget(EXPANDED_BYTES_MAX + 16 * payloads.nbytes), strict, lossless)
    decoder.budget.spend(len(payloads) * row_bytes(row))
    schema = codec if isinstance(codec, Codec) else None
    parts = [(group.positions, decoder.rows(schema, group)) for group in by_writer(codec or reader, payloads)]
    if not row.fields:
        return pa.record_batch({"": payloads}).select([])  # keeps the number of rows
    rows = gathered(parts, len(payloads), arrow_type(row))
    return pa.record_batch(rows.flatten(), names=[field.name for field in row.fields])


class _Version(NamedTuple):
    """The reader's version of a writer's record: its name in the column `BRANCH`, and its fields that are wanted."""

    name: str
    fields: tuple[Field, ...]


class _Decoder(NamedTuple):
    """Decodes payloads to `row`, which is a record with some of the columns of `reader`."""

    reader: Type
    row: Type
    budget: Budget
    is_strict: bool
    is_lossless: bool

    def rows(self, codec: Codec | None, group: WriterGroup) -> pa.StructArray:
        if codec is None or codec.format == "JSON":
            wanted, array = self._from_json(codec, group)
        else:
            wanted = self._binary_fields(group.writer)
            builder = Builder(reader=codec.plan_of(group.indexes), budget=self.budget)
            column = builder.row(wanted) if self._is_row(wanted) else builder.column(wanted)
            buffers = builder.fill(column, group)
            array = builder.array(column, buffers)
            _report(codec.format, buffers)
        return self._resolved(array, wanted)

    @property
    def _is_projection(self) -> bool:
        return len(self.row.fields) < len(row_type(self.reader).fields)

    def _is_row(self, wanted: Type) -> bool:
        return wanted.kind == "record" and has_columns(self.reader)

    # Avro and Protobuf

    def _binary_fields(self, writer: Type) -> Type:
        """Return the part of a writer's type that the wanted columns are read from."""
        if not has_columns(self.reader):
            return grafted(writer, self.reader)
        if is_tagged(writer):
            return replace(writer, parts=tuple(map(self._branch_fields, writer.parts)))
        if writer.kind != "record":
            return writer
        fields = self._version(writer).fields
        writer = grafted(writer, self.reader)
        return _only(writer, [field.name for field in counterparts(fields, writer) if field])

    def _branch_fields(self, branch: Type) -> Type:
        if branch.kind != "record" or branch_for(branch, branches_of(self.reader)) is None:
            return branch  # whether it fits the table matters only if a value has it
        needed = self._binary_fields(branch)
        # A nested record without fields would be a column of JSON text.
        return needed if needed.fields else replace(branch, fields=branch.fields[:1])

    # JSON

    def _from_json(self, codec: Codec | None, group: WriterGroup) -> tuple[Type, pa.Array]:
        """Return the type that was decoded, and its column."""
        # Validation needs each value as Python objects, which costs more than all columns do. If a schema has only
        # types, then columns of these types show that the values are valid.
        may_show_validity = (
            codec is not None and codec.has_only_types and group.writer == self.reader and has_columns(self.reader)
        )
        wanted = self._json_fields(group.writer, has_schema=codec is not None, is_whole=may_show_validity)
        # A strict builder would take the fields that a projection skips for undeclared ones.
        is_strict = self.is_strict and not self._is_projection
        builder = Builder(
            reader=None,
            budget=self.budget,
            is_strict=is_strict,
            is_lossless=self.is_lossless,
            is_exact=may_show_validity,
        )
        column = builder.row(wanted) if self._is_row(wanted) else builder.column(wanted)
        buffers = builder.fill(column, group)
        has_doubts = not may_show_validity or any(
            one.deferred_count or one.has_other_fields or one.has_repeated_keys for one in each_column(buffers)
        )
        if has_doubts:
            _validate(codec, group.payloads)  # first, so that an invalid value is not reported as one that does not fit
        array = builder.array(column, buffers)
        if self.is_strict and self._is_projection and self._is_row(wanted):
            self._check_projection(column, buffers, group.payloads)
        if not has_doubts and not _shows_validity(array, wanted):
            _validate(codec, group.payloads)
        _report("JSON", buffers)
        return wanted, array

    def _check_projection(self, row: Column, buffers: ColumnBuffers, payloads: pa.BinaryArray) -> None:
        """Raise `Undeclared` if a wanted column has dropped a field. The payloads are parsed only if one may have."""
        names = {field.name for field in self.row.fields}
        for child, child_buffers in zip(row.children, buffers.children, strict=True):
            if child.name not in names or child.layout not in ("struct", "list", "map"):
                continue
            if buffers.deferred_count or any(one.has_other_fields for one in each_column(child_buffers)):
                for value in map(exact_json, payloads.to_pylist()):
                    if isinstance(value, dict):
                        _check_declared(value.get(child.name), child.type, [child.name])

    def _json_fields(self, writer: Type, *, has_schema: bool, is_whole: bool) -> Type:
        if not has_columns(self.reader):
            if has_schema:  # the reader's type may be wider than the writer's, or be JSON text
                return _as_stored(writer, self.reader, self.is_strict)
            return grafted(writer, self.reader)
        wanted = row_type(self.reader)
        if is_whole or not self._is_projection:
            return _as_stored(row_type(writer), wanted, self.is_strict)
        names = [field.name for field in self.row.fields]
        stored = _as_stored(row_type(writer), _only(wanted, names), self.is_strict)
        # `strict` has added the writer's other fields. One that Connect has encoded is decoded as a whole.
        return stored if _is_encoded(stored) else _only(stored, names)

    # Resolution

    def _version(self, writer: Type) -> _Version:
        """Find the reader's version of a record, or raise `ValueError` if the table would lose fields of it."""
        versions = branches_of(self.reader)
        names = [field.name for field in self.row.fields]
        if (at := branch_for(writer, versions)) is not None:
            name = branch_names(self.reader)[at] if is_tagged(self.reader) else ""
            return _Version(name, _only(versions[at], names).fields)
        table = unnumbered(row_type(self.reader))
        read = {field.name for field in counterparts(table.fields, writer) if field}
        if versions[0].name and writer.wire in ("record", "message") and len(read) < len(writer.fields):
            raise ValueError(f"it is a {writer.name}, whose fields are not all among the table's columns")
        return _Version(short_name(writer.name), _only(table, names).fields)

    def _resolved(self, array: pa.Array, writer: Type) -> pa.StructArray:
        """Resolve a column of the writer's type to a struct of the wanted columns."""
        if not self.row.fields:
            return struct_of({}, array.is_null())
        if not has_columns(self.reader):
            return struct_of({"value": self._converted(array, writer, self.reader)}, array.is_null())
        if array.null_count == len(array):
            return pa.nulls(len(array), arrow_type(self.row))
        if is_tagged(writer):
            self.budget.spend(len(array) * row_bytes(self.row) * len(writer.parts))
            return pc.coalesce(*map(self._resolved, array.flatten(), writer.parts))
        if writer.kind != "record":
            raise Mismatch(f"is of type {writer.kind}, and the table needs a record")
        return self._resolved_record(array, writer)

    def _resolved_record(self, array: pa.StructArray, writer: Type) -> pa.StructArray:
        version = self._version(writer)
        fields = lossless_fields(array, writer, version.fields) if self.is_lossless else version.fields
        children = resolved_fields(array, writer, fields, self.budget)
        types = {field.name: field.type for field in version.fields}
        if is_tagged(self.reader) and BRANCH not in types:
            children[BRANCH] = pa.repeat(version.name, len(array))
            types[BRANCH] = Type("string")
        columns = {}
        for field in self.row.fields:
            if field.name in children:
                # The table's column holds this field of all versions, so it may be wider than that of this version.
                columns[field.name] = self._converted(children[field.name], types[field.name], field.type)
            else:
                columns[field.name] = pa.nulls(len(array), arrow_type(field.type))
        return struct_of(columns, array.is_null())

    def _converted(self, array: pa.Array, writer: Type, reader: Type) -> pa.Array:
        if self.is_lossless:
            reader = lossless_reader(array, writer, reader)
        return resolved(array, writer, reader, self.budget)


def _report(format_: str, buffers: ColumnBuffers) -> None:
    if log.isEnabledFor(logging.DEBUG):
        deferred = sum(column.deferred_count for column in each_column(buffers))
        text = "native %s decoded %d records into %d columns, and Python converted %d values"
        log.debug(text, format_, buffers.length, len(buffers.children) or 1, deferred)


def _only(record: Type, names: Iterable[str]) -> Type:
    """Return a record with only these fields. A time and the field for its nanoseconds stay together."""
    kept = set(names)
    for pair in nanos_fields(record).items():
        if kept.intersection(pair):
            kept.update(pair)
    return replace(record, fields=tuple(field for field in record.fields if field.name in kept))


def _as_stored(writer: Type, reader: Type, strict: bool) -> Type:
    """Return the type to read JSON as.

    JSON describes itself, so that is the reader's type. The writer's only says how Connect has stored a value, and for
    `strict` which further fields are expected.
    """
    if writer is reader or _is_encoded(writer):
        return writer
    if _is_encoded(reader) and writer.kind != "any":
        return writer
    if writer.kind == reader.kind in ("array", "map"):
        return replace(reader, parts=(_as_stored(writer.parts[0], reader.parts[0], strict),))
    if not writer.kind == reader.kind == "record":
        return reader
    fields = {}
    for field, written in zip(reader.fields, counterparts(reader.fields, writer), strict=True):
        fields[field.name] = replace(field, type=_as_stored(written.type, field.type, strict)) if written else field
    if strict and reader.fields:
        fields |= {field.name: Field(field.name, ANY) for field in writer.fields if field.name not in fields}
    return replace(reader, fields=tuple(fields.values()))


def _check_declared(value: Any, type_: Type, path: list[str]) -> None:
    """Raise `Undeclared` for a field of a JSON value that its type lacks, unless the field is null."""
    if type_.kind in ("array", "map") and isinstance(value, list | dict):
        for element in value.values() if isinstance(value, dict) else value:
            _check_declared(element, type_.parts[0], path)
    elif type_.kind == "record" and type_.fields and isinstance(value, dict):
        types = {name: field.type for field in type_.fields for name in (field.name, *field.aliases)}
        for name, part in value.items():
            if name in types:
                _check_declared(part, types[name], [*path, name])
            elif part is not None:
                error = Undeclared()
                error.path = [*path, name[:100]]
                raise error


def _is_encoded(type_: Type) -> bool:
    return type_.is_connect or logical_type(type_) is not type_


def _validate(codec: Codec | None, payloads: pa.BinaryArray) -> None:
    if codec is not None:
        for payload in payloads.to_pylist():
            codec.read(payload)


def _shows_validity(array: pa.Array, type_: Type, parent_nulls: int = 0) -> bool:
    """Return whether a column has no JSON text, which may be anything, and no null that its type forbids."""
    if array.null_count > parent_nulls and not type_.nullable:
        return False
    if is_json_text(type_):
        return bool(array.null_count == len(array))
    if pa.types.is_struct(array.type):
        children = zip(array.flatten(), type_.fields, strict=True)
        return all(_shows_validity(child, field.type, array.null_count) for child, field in children)
    if pa.types.is_map(array.type):
        return _shows_validity(array.items, type_.parts[0])
    if pa.types.is_list(array.type):
        return _shows_validity(array.flatten(), type_.parts[0])
    return True
