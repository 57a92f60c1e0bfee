"""File encodings for record values. Avro and Parquet files have one schema, inferred if the records have none."""

from __future__ import annotations

import csv
import io
import json
import os
import re
import zlib
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace as replace_schema
from decimal import Decimal
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from ottla._columns.cells import Budget, Cells, TooLarge, row_bytes
from ottla._columns.column_names import COMPANION, substitute_name
from ottla._columns.extension import extended, with_nanos_apart
from ottla._schemas.resolution import EXACT, merged
from ottla._schemas.types import NODES_MAX, NULL, Field, Type
from ottla._schemas.values import Convert, Mismatch, key_text, nullable, same, to_json, width_of
from ottla.connect.api import STRING, DataError, Schema, SchemaType, SinkRecord, struct
from ottla.connect.connectors.files.config import FilesConfig
from ottla.connect.connectors.values import as_json, inferred_type, typed_rows
from ottla.connect.convert.json_values import write_json
from ottla.connect.convert.names import with_allowed_names
from ottla.connect.convert.text import text_of
from ottla.connect.convert.typed import to_schema, to_type, with_fields_of

_NO_COLUMNS: Final = Type("record", fields=(Field("_", Type("string", nullable=True)),))
"""Parquet has no file without columns."""
RENAMED_FIELDS: Final = "ottla.renamed.fields"
"""The key in an Avro file's metadata for a JSON object with the original name of each renamed field."""
_BLOCK_ROWS: Final = 1000
_encode_json: Final = msgspec.json.Encoder(decimal_format="number").encode
Report = Callable[[SinkRecord, DataError], None]


class Encoder:
    """Encodes the records of one task."""

    def __init__(self, config: FilesConfig) -> None:
        self._suffix, self._is_compatible = config.suffix, config.is_compatible
        self._earlier: dict[str, Type] = {}
        """By topic: the column types of earlier files without a schema."""

    def check(self, record: SinkRecord) -> None:
        """Raise `DataError` if the format has no row for such a value."""
        if record.value is None and self._suffix in ("avro", "csv", "parquet"):
            raise DataError(f"format {self._suffix} cannot hold a tombstone: set behavior.on.null.values=ignore")
        if self._suffix == "csv" and not isinstance(record.value, dict):
            raise DataError("format csv needs a value with fields")

    def belongs(self, record: SinkRecord, first: SinkRecord) -> bool:
        """Return whether a record can share a file with another."""
        if self._suffix == "csv":
            return list(record.value) == list(first.value)
        if self._suffix not in ("avro", "parquet"):
            return True
        return record.value_schema is first.value_schema or record.value_schema == first.value_schema

    def files(self, records: Sequence[SinkRecord], report: Report) -> Iterator[tuple[Sequence[SinkRecord], bytes]]:
        """Yield the records and the content of each file, and report the records that the format cannot hold."""
        is_inferred = self._suffix in ("avro", "parquet") and records[0].value_schema is None
        for run, type_ in _runs(records) if is_inferred else [(records, None)]:
            try:
                data = self._encode(run, type_)
            except DataError:  # split the file if its records fail only under common columns
                kept, middle = self._encodable(run, is_inferred, report), len(run) // 2
                for part in filter(None, [kept] if len(kept) < len(run) else [kept[:middle], kept[middle:]]):
                    yield from self.files(part, report)
                continue
            if type_ is not None:
                self._remember(run[0].topic, type_)
            yield run, data

    def _remember(self, topic: str, type_: Type) -> None:
        earlier, self._earlier[topic] = self._earlier.get(topic, NULL), type_
        with suppress(Mismatch):
            if width_of(both := merged(earlier, type_, strict=True)) <= NODES_MAX:
                self._earlier[topic] = both

    def _encodable(self, records: Sequence[SinkRecord], is_inferred: bool, report: Report) -> list[SinkRecord]:
        """Bisect to find the records that cannot be encoded, report them, and return the others."""
        try:
            values = (record.value for record in records)
            self._encode(records, inferred_type(values, strict=False) if is_inferred else None)
        except DataError as error:
            if middle := len(records) // 2:
                halves = records[:middle], records[middle:]
                return [record for half in halves for record in self._encodable(half, is_inferred, report)]
            report(records[0], error)
            return []
        return list(records)

    def _json(self, value: Any, schema: Schema | None) -> bytes:
        return write_json(value) if schema is None or self._is_compatible else _encode_json(as_json(value, schema))

    def _encode(self, records: Sequence[SinkRecord], inferred: Type | None) -> bytes:
        try:
            if self._suffix == "txt":
                return "".join(text_of(r.value, r.value_schema) + "\n" for r in records).encode()
            values, schema = [record.value for record in records], records[0].value_schema
            if self._suffix == "csv":
                return _csv(values if self._is_compatible else [as_json(r.value, r.value_schema) for r in records])
            if self._suffix in ("json", "jsonl"):
                return b"".join(self._json(record.value, record.value_schema) + b"\n" for record in records)
            if schema is not None:
                return _avro(schema, values) if self._suffix == "avro" else _parquet(*typed_rows(values, schema))
            assert inferred is not None
            return self._without_schema(values, inferred, self._earlier.get(records[0].topic, NULL))
        except (ValueError, TypeError, ArithmeticError, NotImplementedError) as error:
            raise DataError(f"format {self._suffix} cannot hold the record: {error}") from None

    def _without_schema(self, values: Sequence[Any], inferred: Type, earlier: Type) -> bytes:
        if inferred.kind != "record":
            inferred, earlier = (Type("record", fields=(Field("value", part),)) for part in (inferred, earlier))
            values = [{"value": value} for value in values]
        row = _completed(inferred, earlier) or _NO_COLUMNS
        if self._suffix == "parquet":
            return _parquet(row, [_stored(value, row) for value in values] if _has_kind(row, "json") else values)
        for value in values if _has_records_in_lists(row) else ():
            Cells(row, Budget())(value)  # raises for a value that would expand too much
        if _has_kind(row, "any", "decimal", "json"):
            values = [_stored(value, row, has_json_text=True) for value in values]
        return _avro(to_schema(row) or struct({}), values)


def _has_kind(type_: Type, *kinds: str) -> bool:
    parts = (*type_.parts, *(field.type for field in type_.fields))
    return type_.kind in kinds or any(_has_kind(part, *kinds) for part in parts)


def _stored(value: Any, type_: Type, *, has_json_text: bool = False) -> Any:
    """Fill the companion columns of a value without a schema. With `has_json_text`, untyped parts become JSON too."""
    if value is None:
        return None
    if type_.kind == "json" or (type_.kind == "any" and has_json_text):
        return to_json(value).decode()
    if type_.kind == "decimal":
        return Decimal(value)
    if type_.kind == "array":
        return [_stored(element, type_.parts[0], has_json_text=has_json_text) for element in value]
    if type_.kind != "record":
        return value
    row = {}
    for field in type_.fields:
        source = field.name.removesuffix(COMPANION) if field.type.kind == "json" else field.name
        row[field.name] = _stored(value.get(source), field.type, has_json_text=has_json_text)
    return row


def _runs(records: Sequence[SinkRecord]) -> Iterator[tuple[Sequence[SinkRecord], Type | None]]:
    """Split records without a schema wherever a column would change its type. Yield each run with its type."""
    run: list[SinkRecord] = []
    known, at, step = NULL, 0, len(records)
    while some := records[at : at + step]:
        try:
            if width_of(type_ := inferred_type((record.value for record in some), known)) > NODES_MAX:
                raise Mismatch(f"has more than {NODES_MAX} fields")
            run += some
            known, at, step = type_, at + step, 2 * step
        except Mismatch:
            if step := len(some) // 2:
                continue
            at, step = at + 1, 1
            alone = inferred_type([some[0].value], strict=False)
            yield from [(run, known)] if run else ()
            run, known = list(some), alone
    yield from [(run, known)] if run else ()


def _completed(type_: Type, earlier: Type) -> Type | None:
    """Fill in unknown types from earlier files. Return None for one that remains unknown: a guess would disagree."""
    if type_.kind == "null":
        return None if earlier.kind == "null" else _completed(earlier, NULL)
    if (type_.kind, earlier.kind) == ("long", "double") and type_.wire != EXACT:
        return _completed(earlier, NULL)
    if type_.kind == "record":
        if fields := tuple(_completed_fields(type_, earlier)):
            return Type("record", nullable=True, fields=fields)
        return _completed(earlier, NULL) if earlier.fields else None
    if type_.kind == "array":
        element = _completed(type_.parts[0], earlier.parts[0] if earlier.parts else NULL)
        return element and Type("array", nullable=True, parts=(element,))
    return replace(type_, nullable=True, wire="")


def _completed_fields(record: Type, earlier: Type) -> Iterator[Field]:
    """A field that was only null has no column. An empty list or object is a value, so it gets a companion column."""
    before = {field.name: field.type for field in earlier.fields}
    for field in record.fields:
        if (part := _completed(field.type, before.get(field.name, NULL))) is not None:
            yield Field(field.name, part)
        elif field.type.kind != "null":
            yield Field(field.name + COMPANION, Type("json", nullable=True))


def _has_records_in_lists(type_: Type) -> bool:
    """Such a record takes space for every field that it lacks."""
    parts = (*type_.parts, *(field.type for field in type_.fields))
    return any(part.fields for part in type_.parts) or any(map(_has_records_in_lists, parts))


def _cell(value: Any) -> str:
    if isinstance(value, dict | list):
        return _encode_json(value).decode()
    return "" if value is None else text_of(value)


def _csv(rows: Sequence[dict[str, Any]]) -> bytes:
    out = io.StringIO()
    lines = (map(_cell, row.values()) for row in rows)
    csv.writer(out, lineterminator="\n").writerows([list(rows[0]), *lines])
    return out.getvalue().encode()


class _AvroNames:
    """Chooses names that Avro allows. Java's readers would reject the whole file for any other.

    Attributes:
        originals: The name in the records, by each name that replaces one.
    """

    def __init__(self) -> None:
        self.originals: dict[str, str] = {}

    def __call__(self, names: Sequence[str]) -> list[str]:
        plain = [re.sub(r"\W|^(?=\d|$)", "_", name) for name in names]
        counts = Counter(plain)
        found = []
        for name, new in zip(names, plain, strict=True):
            is_taken = counts[new] > 1 or self.originals.get(new, name) != name
            chosen = f"_{substitute_name(name)}" if new != name and is_taken else new
            if chosen != name:
                self.originals[chosen] = name
            found.append(chosen)
        return found


def _with_text_keys(schema: Schema) -> tuple[Schema, Convert]:
    """Return a schema whose maps have strings as keys, as Avro requires, and the conversion of its values."""
    if schema.element is not None:
        made, convert = _collection_with_text_keys(schema, *_with_text_keys(schema.element))
    else:
        forms = {field.name: _with_text_keys(field.schema) for field in schema.fields}
        needed = {name: each for name, (_, each) in forms.items() if each is not same}
        if not needed:
            return schema, same
        made = replace_schema(schema, fields=struct({name: part for name, (part, _) in forms.items()}).fields)
        convert = nullable(lambda row: row | {name: each(row[name]) for name, each in needed.items() if name in row})
    return made if convert is same else replace_schema(made, default=convert(schema.default)), convert


def _collection_with_text_keys(schema: Schema, element: Schema, convert: Convert) -> tuple[Schema, Convert]:
    has_other_keys = schema.key is not None and schema.key.type is not SchemaType.STRING
    if convert is same and not has_other_keys:
        return schema, same
    if schema.type is SchemaType.ARRAY:
        return replace_schema(schema, element=element), nullable(lambda values: list(map(convert, values)))
    made = replace_schema(schema, key=STRING if has_other_keys else schema.key, element=element)
    return made, nullable(lambda entries: {key_text(key): convert(part) for key, part in entries.items()})


def _avro(schema: Schema, values: Sequence[Any]) -> bytes:
    """Write an object container file, as Avro's specification defines it, with the records of `AvroConverter`."""
    from ottla._schemas.formats.avro_codec import AvroCodec
    from ottla.connect.convert.avro import to_avro

    if schema.type is not SchemaType.STRUCT:
        schema, values = struct({"value": schema}), [{"value": value} for value in values]
    type_ = extended(to_type(schema), values)
    schema, rename = with_allowed_names(with_fields_of(schema, type_), names := _AvroNames())
    schema, convert_keys = _with_text_keys(schema)
    values = [convert_keys(rename(value)) for value in with_nanos_apart(values, type_)]
    avro = json.dumps(to_avro(replace_schema(schema, optional=False), keeps_precision=True))
    texts = avro, '{"type":"map","values":"bytes"}', '"long"', '"bytes"'
    write, meta, long, data = (AvroCodec({"": text}).write for text in texts)
    sync = os.urandom(16)
    metadata = {"avro.schema": avro.encode(), "avro.codec": b"deflate"}
    if names.originals:
        metadata[RENAMED_FIELDS] = json.dumps(names.originals).encode()
    parts = [b"Obj\1", meta(metadata), sync]
    for start in range(0, len(values), _BLOCK_ROWS):
        block = values[start : start + _BLOCK_ROWS]
        parts += long(len(block)), data(zlib.compress(b"".join(map(write, block)), wbits=-15)), sync
    return b"".join(parts)


def _parquet(row: Type, rows: Sequence[Any]) -> bytes:
    import pyarrow as pa
    import pyarrow.parquet as pq

    from ottla._columns.arrow import array_of, arrow_type

    def write(some: Sequence[Any]) -> None:
        try:
            (budget := Budget()).spend(len(some) * row_bytes(row))
            writer.write_table(pa.Table.from_struct_array(array_of(some, row, budget)))
        except TooLarge:
            if not (middle := len(some) // 2):
                raise
            write(some[:middle])
            write(some[middle:])

    with pq.ParquetWriter(out := io.BytesIO(), pa.schema(arrow_type(row))) as writer:
        write(rows)
    return out.getvalue()
