"""Decodes the payloads of many records to the columns of a reader's type. Requires `pyarrow`."""

from __future__ import annotations

import json
import logging
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from decimal import Decimal
from functools import cache, partial
from typing import Any, Final

import msgspec
import pyarrow as pa
import pyarrow.compute as pc
from msgspec.structs import replace

from ottla._columns import stored
from ottla._columns.arrow import array_of, arrow_type, resolved, resolved_fields, struct_of
from ottla._columns.cells import Budget, is_json_text, row_bytes
from ottla._columns.extension import extended, grafted, has_clocks, nanos_fields, with_nanos_apart
from ottla._common.fast_json import loads
from ottla._schemas.formats.codec import Codec
from ottla._schemas.logical import logical_type
from ottla._schemas.registry.framing import ID_HEADERS, SchemaId, framed, is_framed, split_id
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
from ottla._schemas.values import EXPANDED_BYTES_MAX, Mismatch

log = logging.getLogger("ottla.client.decoders")

Part = tuple[Any, Any]
"""The ascending positions of some rows, or None for all rows, and their column."""
_LIBRARIES: Final = {"AVRO": "pyruhvro", "JSON": "pyarrow", "PROTOBUF": "ptars"}
_exact_json: Final = msgspec.json.Decoder(float_hook=Decimal).decode


def decode(
    codec: Codec | Type | None,
    payloads: Any,
    reader: Type,
    *,
    columns: Collection[str] | None = None,
    strict: bool = False,
) -> Any:
    """Return a `pyarrow.RecordBatch` with the fields of `row_type(reader)`.

    Args:
        codec: The writer's schema. For JSON without a registry it is the writer's type, or None if that is `reader`.
        payloads: A binary column, without schema ids. A null becomes a row of nulls.
        reader: The type to resolve the values to.
        columns: The names of the only columns to return.
        strict: A field of JSON that both types lack is an error.

    Raises:
        ValueError: A payload is invalid or does not fit, or the columns would be too large for one batch.
    """
    reader = flattened(reader)
    row = row_type(reader)
    row = replace(row, fields=tuple(field for field in row.fields if columns is None or field.name in columns))
    budget = Budget(EXPANDED_BYTES_MAX + 16 * payloads.nbytes)
    budget.spend(len(payloads) * row_bytes(row))
    parts = []
    for writer, indexes, positions, group in by_writer(codec or reader, payloads):
        source = _Source(codec if isinstance(codec, Codec) else None, indexes, writer, reader, row, strict)
        parts.append((positions, _rows(source.column(group, budget), source.wanted, reader, row, budget)))
    if not row.fields:
        return pa.record_batch({"": payloads}).select([])
    found = gathered(parts, len(payloads), arrow_type(row))
    return pa.record_batch(found.flatten(), names=[field.name for field in row.fields])


def sampled(codec: Codec | Type, payloads: Any) -> list[Type]:
    """Like `writer_types`, with the further fields that the valid payloads need. See `extension`."""
    found = []
    for writer, indexes, _, group in by_writer(codec, payloads):
        is_json = isinstance(codec, Type) or codec.format == "JSON"
        read = loads if isinstance(codec, Type) or is_json else codec.read_branches
        some = group.to_pylist() if is_json or has_clocks(writer) else ()
        values = (value for payload in some for value in _if_valid(read, indexes + payload))
        found += _if_valid(partial(extended, writer, undeclared=is_json and codec is not writer), values) or [writer]
    return found


def _if_valid(convert: Callable[[Any], Any], value: Any) -> list[Any]:
    with suppress(ValueError, RecursionError):
        return [convert(value)]
    return []


def writer_types(codec: Codec, payloads: Any) -> list[Type]:
    """Return the types of a binary column of payloads. A Protobuf schema can have several."""
    return [writer for writer, *_ in by_writer(codec, payloads)]


def with_ids(batch: Any, *, is_key: bool = False) -> Any:
    """Return the keys or the values, with the schema ids of their headers in front."""
    column, headers = batch["key" if is_key else "value"], batch["headers"]
    entries = headers.flatten()
    if not len(entries) or not (is_id := pc.equal(entries.field("key"), ID_HEADERS[is_key])).true_count:
        return column
    ids = entries.field("value").filter(is_id)
    distinct = pc.unique(ids)
    prefixes = pa.array([framed(b"", [(ID_HEADERS[is_key], one)], is_key) for one in distinct.to_pylist()], pa.binary())
    owners, rows = pc.list_parent_indices(headers).filter(is_id), pc.indices_nonzero(pa.repeat(True, len(column)))
    last = ids[::-1].take(pc.index_in(rows.cast(pa.int64()), owners[::-1]))
    found = prefixes.take(pc.index_in(last, distinct, skip_nulls=True)).fill_null(b"")
    return pc.binary_join_element_wise(found, column, pa.scalar(b""))


def by_schema(values: Any) -> Iterator[tuple[SchemaId | None, Any, Any]]:
    """Group a binary column by schema id. Yield the id or None, the positions as in `Part`, and the payloads."""

    def prefix_of(data: bytes) -> bytes | None:
        return data[: len(data) - len(split_id(data)[1])] if is_framed(data) else None

    for prefix, positions, payloads in _groups(values, prefix_of):
        yield split_id(prefix)[0] if prefix else None, positions, payloads


def gathered(parts: list[Part], length: int, kind: Any) -> Any:
    """Put the parts of a column into their order. A row that is in none of them is null."""
    if not parts:
        return pa.nulls(length, kind)
    if parts[0][0] is None:
        return parts[0][1]
    positions = pa.concat_arrays([part[0] for part in parts])
    order = pc.index_in(pc.indices_nonzero(pa.repeat(True, length)), positions)
    return pa.concat_arrays([part[1] for part in parts]).take(order)


def _groups(values: Any, prefix_of: Callable[[bytes], bytes | None]) -> Iterator[tuple[bytes, Any, Any]]:
    """Group the non-null values by a prefix, and remove it. None stands for all values without a schema id."""
    positions = pc.indices_nonzero(values.is_valid()) if values.null_count else None
    values = values.drop_null()
    while len(values):
        prefix = prefix_of(values[0].as_py())
        if prefix is not None:
            matches = pc.starts_with(values, prefix)
        elif (matches := pc.greater_equal(values, pa.scalar(b"\2"))).false_count:
            matches = pc.invert(pc.match_substring_regex(values, r"(?s)^(\x00.{4}|\x01.{16})"))
        if matches.false_count:
            positions = pc.indices_nonzero(values.is_valid()) if positions is None else positions
            rest = pc.invert(matches)
            found, group = positions.filter(matches), values.filter(matches)
            positions, values = positions.filter(rest), values.filter(rest)
        else:
            found, group, values = positions, values, values[:0]
        yield prefix or b"", found, pc.binary_replace_slice(group, 0, len(prefix), b"") if prefix else group


def by_writer(codec: Codec | Type, payloads: Any) -> Iterator[tuple[Type, bytes, Any, Any]]:
    """Group payloads by type. Yield the type, Protobuf's indexes, the positions, and the rest of the payloads."""

    def indexes_of(payload: bytes) -> bytes:
        if isinstance(codec, Type) or codec.format != "PROTOBUF":
            return b""
        from ottla._schemas.formats.protobuf import read_indexes

        return payload[: read_indexes(payload)[1]]

    for indexes, positions, group in _groups(payloads, indexes_of):
        writer = codec if isinstance(codec, Type) else codec.type_of(indexes)
        yield flattened(writer), indexes, positions, group


def _only(record: Type, names: Iterable[str]) -> Type:
    """Return a record with only these fields, the other members of their oneofs, and times with their nanoseconds."""
    names = set(names)
    names.update(name for pair in nanos_fields(record).items() if names.intersection(pair) for name in pair)
    oneofs = {field.oneof for field in record.fields if field.oneof and field.name in names}
    return replace(record, fields=tuple(f for f in record.fields if f.name in names or f.oneof in oneofs))


def _version(writer: Type, reader: Type, row: Type) -> tuple[str, tuple[Field, ...]]:
    """Return the name of the reader's version of a writer's record, and those of its fields that are in `row`."""
    versions = branches_of(reader)
    if (at := branch_for(writer, versions)) is not None:
        name, version = branch_names(reader)[at] if is_tagged(reader) else "", versions[at]
    else:
        name, version = short_name(writer.name), unnumbered(row_type(reader))
        read = {field.name for field in counterparts(version.fields, writer) if field}
        if versions[0].name and writer.wire in ("record", "message") and len(read) < len(writer.fields):
            raise ValueError(f"it is a {writer.name}, whose fields are not all among the table's columns")
    return name, _only(version, [field.name for field in row.fields]).fields


def _rows(array: Any, writer: Type, reader: Type, row: Type, budget: Budget) -> Any:
    """Resolve a column of the writer's type to a struct of the columns in `row`."""
    if not has_columns(reader):
        return struct_of({"value": resolved(array, writer, reader, budget)} if row.fields else {}, array.is_null())
    if array.null_count == len(array) and row.fields:
        return pa.nulls(len(array), arrow_type(row))
    if is_tagged(writer) and row.fields:
        budget.spend(len(array) * row_bytes(row) * len(writer.parts))
        branches = zip(array.flatten(), writer.parts, strict=True)
        return pc.coalesce(*(_rows(child, part, reader, row, budget) for child, part in branches))
    if not row.fields:
        return array
    if writer.kind != "record":
        raise Mismatch(f"is of type {writer.kind}, and the table needs a record")
    name, fields = _version(writer, reader, row)
    children, types = resolved_fields(array, writer, fields, budget), {field.name: field.type for field in fields}
    if is_tagged(reader) and BRANCH not in types:
        children[BRANCH], types[BRANCH] = pa.repeat(name, len(array)), Type("string")
    columns = {
        field.name: resolved(children[field.name], types[field.name], field.type, budget)
        if field.name in children
        else pa.nulls(len(array), arrow_type(field.type))
        for field in row.fields
    }
    return struct_of(columns, array.is_null())


def _as_stored(writer: Type, reader: Type, strict: bool) -> Type:
    """JSON describes itself, so the writer only says how Connect stored it, and for `strict` which fields it has."""
    if writer is reader or writer.is_connect or logical_type(writer) is not writer:
        return writer
    if (reader.is_connect or logical_type(reader) is not reader) and writer.kind != "any":
        return writer
    if writer.kind == reader.kind == "record":
        pairs = zip(reader.fields, counterparts(reader.fields, writer), strict=True)
        fields = {f.name: replace(f, type=_as_stored(old.type, f.type, strict)) if old else f for f, old in pairs}
        removed = [Field(f.name, ANY) for f in writer.fields if strict and reader.fields and f.name not in fields]
        return replace(reader, fields=(*fields.values(), *removed))
    if writer.kind == reader.kind in ("array", "map"):
        return replace(reader, parts=(_as_stored(writer.parts[0], reader.parts[0], strict),))
    return reader


def _element_bytes(type_: Type) -> int:
    """Return the most that one byte of a payload can take in the columns of lists."""
    inner = map(_element_bytes, (*type_.parts, *(field.type for field in type_.fields)))
    return max([row_bytes(type_.parts[0]) if type_.kind in ("array", "map") else 0, *inner])


def _has_forbidden_null(array: Any, type_: Type, allowed: int = 0) -> bool:
    if array.null_count > allowed and not type_.nullable:
        return True
    if pa.types.is_struct(array.type):
        pairs = zip(array.flatten(), type_.fields, strict=True)
        return any(_has_forbidden_null(child, field.type, array.null_count) for child, field in pairs)
    return pa.types.is_list(array.type) and _has_forbidden_null(array.flatten(), type_.parts[0])


def exact_json(data: bytes) -> Any:
    """Parse JSON without rounding its numbers, or raise `ValueError`."""
    try:
        try:
            return _exact_json(data)
        except msgspec.DecodeError:  # such as NaN
            return json.loads(data, parse_float=Decimal)
    except (ValueError, ArithmeticError, RecursionError) as error:
        raise ValueError(f"the value is not JSON: {error}") from None


class _Source:
    """Decodes the payloads of one writer's type to a column of `wanted`, which has the fields that the reader needs."""

    def __init__(
        self, codec: Codec | None, indexes: bytes, writer: Type, reader: Type, row: Type, strict: bool
    ) -> None:
        self._codec, self._indexes, self._writer = codec, indexes, writer
        self._format, self.wanted = codec.format if codec else "JSON", writer
        self._strict = strict and self._format == "JSON"
        self._is_checked = codec is None
        """Whether the columns show all that the writer's JSON Schema could reject."""
        if self._format == "JSON" and has_columns(reader):
            self._is_checked |= codec is not None and codec.has_only_types and writer == reader
            whole = self._strict or (codec is not None and self._is_checked)
            wanted = row_type(reader) if whole else _only(row_type(reader), [field.name for field in row.fields])
            self.wanted = _as_stored(row_type(writer), wanted, self._strict)
        elif self._format == "JSON" and codec is not None and is_json_text(reader):
            self.wanted = reader  # the text keeps what the writer's type does not declare
        elif writer.kind == "record" and has_columns(reader):
            fields = _version(writer, reader, row)[1]
            read = counterparts(fields, writer := grafted(writer, reader))
            self.wanted = _only(writer, [field.name for field in read if field])
        elif not has_columns(reader):
            self.wanted = grafted(writer, reader)
        self._is_row = self.wanted.kind == "record" and has_columns(reader)

    def column(self, payloads: Any, budget: Budget) -> Any:
        most_bytes = len(payloads) * row_bytes(self._writer) + payloads.nbytes * _element_bytes(self._writer)
        most_bytes += payloads.nbytes * _element_bytes(self.wanted) * (self._format == "JSON")
        if most_bytes > 2 * EXPANDED_BYTES_MAX and (half := len(payloads) // 2):
            return pa.concat_arrays([self.column(part, budget) for part in (payloads[:half], payloads[half:])])
        try:
            found = self._at_once(payloads, most_bytes)
        except stored.Undecided as reason:
            # An invalid record raises its own error here, and is no reason for a warning.
            found = self._one_by_one(payloads, budget)
            log.debug("%s did not decode %d records", _LIBRARIES[self._format], len(payloads), exc_info=reason)
            _warn_once(self._format, str(reason))
            return found
        if found is None:
            return self._one_by_one(payloads, budget)
        budget.spend(found.nbytes)
        return found

    def _one_by_one(self, payloads: Any, budget: Budget) -> Any:
        budget.spend(len(payloads) * row_bytes(self.wanted))
        values = with_nanos_apart(map(self._read, payloads.to_pylist()), self.wanted)
        if self._is_row and not self.wanted.fields and not self._strict:
            return struct_of({}, pa.array([value is None for value in values]))
        return array_of(values, self.wanted, budget, strict=self._strict)

    def _at_once(self, payloads: Any, most_bytes: int) -> Any:
        """Decode with the format's library, or raise `Undecided`. Return None for a value that has no columns."""
        if not self._is_row and (self._format != "AVRO" or (self.wanted.kind == "record" and not self.wanted.fields)):
            return None
        if most_bytes > 2 * EXPANDED_BYTES_MAX:
            raise stored.Undecided("a record could expand to too many bytes")
        library = _LIBRARIES[self._format]
        try:
            found = self._by_library(payloads)
        except BaseException as error:
            is_panic = type(error).__name__ == "PanicException"  # each Rust library has its own class
            if not (is_panic or isinstance(error, ValueError | pa.ArrowException)):
                raise
            # The text of the error can quote a value, and differs from batch to batch.
            raise stored.Undecided(f"{type(error).__name__} for valid records, which the debug log shows") from error
        if self._format == "JSON" and self._codec is not None:
            is_valid = self._is_checked and not _has_forbidden_null(found, self.wanted)
            for payload in () if is_valid else payloads.to_pylist():
                self._codec.read(payload)
        log.debug("%s decoded %d records", library, len(payloads))
        return found

    def _by_library(self, payloads: Any) -> Any:
        if self._format == "AVRO":
            return stored.from_avro(payloads, self._writer, self.wanted)
        if self._format == "PROTOBUF":
            return stored.from_protobuf(payloads, self.wanted)
        return stored.from_json(payloads, self.wanted, strict=self._strict or (bool(self._codec) and self._is_checked))

    def _read(self, payload: bytes) -> Any:
        value = None if self._codec is None else self._codec.read_branches(self._indexes + payload)
        return exact_json(payload) if self._format == "JSON" else value


@cache
def _warn_once(format_: str, reason: str) -> None:
    """Report a fallback once in this process. There are only a few different reasons."""
    log.warning("Decoding records one by one, which is slower than with %s: %s", _LIBRARIES[format_], reason)
