"""File encodings for record values. Avro and Parquet files have one schema, inferred if the records have none."""

from __future__ import annotations

import csv
import io
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from datetime import date, datetime, time
from itertools import chain
from typing import Any, Final

from ottla.connect import schema as schemas
from ottla.connect.api import DataError, Schema, SchemaType, SinkRecord, array, optional, struct
from ottla.connect.connectors.footprint import Footprint, Outline, Step, too_large
from ottla.connect.convert.json_values import write_json
from ottla.connect.convert.text import text_of

_UNKNOWN: Final = optional(schemas.STRING)
"""The schema of a field that has only been null so far. It differs from the string schema by identity."""
_COLUMNS_MAX: Final = 10_000
"""The limit for the inferred columns of a file, and for the remembered ones, in case field names never repeat."""
_INFERRED: Final[dict[type, Schema]] = {
    bool: optional(schemas.BOOLEAN),
    int: optional(schemas.INT64),
    float: optional(schemas.FLOAT64),
    str: optional(schemas.STRING),
    bytes: optional(schemas.BYTES),
    datetime: optional(schemas.TIMESTAMP),
    date: optional(schemas.DATE),
    time: optional(schemas.TIME),
}
_LARGE: Final = replace(_INFERRED[int])
"""The schema of integers that a double would round. It differs from that of other integers by identity."""


def widened(schema: Schema, value: Any) -> Schema:
    """Return a schema that covers `value` and `schema`; the same object if the value already fits.

    Raises:
        DataError: The types are incompatible.
    """
    own = _INFERRED.get(type(value))
    if type(value) is int and 2**53 < abs(value) <= 2**63:
        own = _LARGE
    if value is None or own is schema:
        return schema
    if own is not None and schema is _UNKNOWN:
        return own
    if schema is _INFERRED[int] and (own is _LARGE or own is _INFERRED[float]):
        return own
    if own is _INFERRED[int] and (schema is _LARGE or schema is _INFERRED[float]):
        return schema
    if isinstance(value, dict) and (schema is _UNKNOWN or schema.type is SchemaType.STRUCT):
        fields = schema.field_schemas
        changed = {k: s for k, v in value.items() if (s := widened(fields.get(k, _UNKNOWN), v)) is not fields.get(k)}
        return _with_fields(schema, changed)
    if isinstance(value, list) and (schema is _UNKNOWN or schema.type is SchemaType.ARRAY):
        element = _widened_by_all(schema.element or _UNKNOWN, value)
        return schema if element is schema.element else optional(array(element))
    raise DataError(f"a {type(value).__name__} does not fit a column of type {schema.type}: format jsonl can hold it")


def _widened_by_all(schema: Schema, values: Sequence[Any]) -> Schema:
    """Widen a schema column by column. Doing it for each value would rebuild a wide struct for each new field."""
    kinds = set(map(type, values)) - {type(None)} if len(values) > 1 else None
    if kinds == {list}:
        return widened(schema, list(chain.from_iterable(filter(None, values))))
    if kinds == {dict} and (schema is _UNKNOWN or schema.type is SchemaType.STRUCT):
        fields, columns = schema.field_schemas, dict[str, list[Any]]()
        for name, part in chain.from_iterable(value.items() for value in values if value):
            columns.setdefault(name, []).append(part)
        found = {name: _widened_by_all(fields.get(name, _UNKNOWN), parts) for name, parts in columns.items()}
        return _with_fields(schema, {name: each for name, each in found.items() if each is not fields.get(name)})
    for value in values:
        schema = widened(schema, value)
    return schema


def _with_fields(schema: Schema, changed: Mapping[str, Schema]) -> Schema:
    return optional(struct({**schema.field_schemas, **changed})) if changed or schema is _UNKNOWN else schema


def _column_count(schema: Schema) -> int:
    own = (field.schema for field in schema.fields if field.schema.fields or field.schema.element)
    return len(schema.fields) + sum(map(_column_count, own)) + (_column_count(schema.element) if schema.element else 0)


def _completed(schema: Schema, earlier: Schema | None) -> Schema | None:
    """Fill in unknown types from earlier files, and drop the fields that remain unknown: a guess would disagree."""
    if schema is _UNKNOWN or (schema is _INFERRED[int] and earlier is _INFERRED[float]):
        return earlier
    if schema.type is SchemaType.STRUCT:
        before = earlier.field_schemas if earlier else {}
        fields = {f.name: found for f in schema.fields if (found := _completed(f.schema, before.get(f.name)))}
        if not fields:
            return earlier if before else None
        return optional(struct(fields))
    if schema.element is not None:
        element = _completed(schema.element, earlier.element if earlier else None)
        return optional(array(element)) if element else None
    return schema


def _union(earlier: Schema | None, schema: Schema) -> Schema:
    if earlier is None or earlier.type is not SchemaType.STRUCT or schema.type is not SchemaType.STRUCT:
        return schema
    fields = {f.name: _union(earlier.field_schemas.get(f.name), f.schema) for f in schema.fields}
    return optional(struct({**earlier.field_schemas, **fields} if len(earlier.fields) < _COLUMNS_MAX else fields))


class Content:
    """The records of one file."""

    def __init__(self, suffix: str) -> None:
        self._suffix = suffix
        self.records: list[SinkRecord] = []
        self._inferred = _UNKNOWN

    def add(self, record: SinkRecord) -> None:
        """Add a record.

        Raises:
            DataError: The record does not fit the columns of this file.
        """
        first = self.records[0] if self.records else record
        if self._suffix == "csv":
            if not isinstance(record.value, dict) or list(record.value) != list(first.value):
                raise DataError("format csv needs a value with fields")
        elif self._suffix in ("avro", "parquet"):
            if record.value is None:
                raise DataError(f"format {self._suffix} cannot hold a tombstone: set behavior.on.null.values=ignore")
            if record.value_schema is not first.value_schema and record.value_schema != first.value_schema:
                raise DataError("the schema has changed")
            if record.value_schema is None:
                inferred = widened(self._inferred, record.value)
                if inferred is not self._inferred and _column_count(inferred) > _COLUMNS_MAX:
                    raise DataError(f"the value has more than {_COLUMNS_MAX} fields: format jsonl can hold it")
                self._inferred = inferred
        self.records.append(record)

    def only(self, records: Sequence[SinkRecord]) -> Content:
        """Return a file with some of the records, and only their columns."""
        content = Content(self._suffix)
        for record in records:
            content.add(record)
        return content

    def remember_types(self, earlier: dict[str, Schema]) -> None:
        """Add the inferred column types to those of earlier files, by topic."""
        topic = self.records[0].topic
        if self._inferred is not _UNKNOWN and (found := _completed(self._inferred, earlier.get(topic))):
            earlier[topic] = _union(earlier.get(topic), found)

    def _schema(self, earlier: Mapping[str, Schema]) -> Schema:
        first = self.records[0]
        if found := first.value_schema or _completed(self._inferred, earlier.get(first.topic)):
            return found
        return struct({}) if self._inferred.type is SchemaType.STRUCT else self._inferred

    def encode(self, earlier: Mapping[str, Schema]) -> bytes:
        """Encode the records as a file, whose inferred column types agree with those of `earlier` files.

        Raises:
            DataError: The format cannot represent a value.
        """
        records = self.records
        values = [record.value for record in records]
        try:
            if self._suffix in ("json", "jsonl"):
                return b"".join(write_json(value) + b"\n" for value in values)
            if self._suffix == "txt":
                return "".join(text_of(r.value, r.value_schema) + "\n" for r in records).encode()
            if self._suffix == "csv":
                return _csv(values)
            schema = self._schema(earlier)
            if schema.type is not SchemaType.STRUCT:
                schema, values = struct({"value": schema}), [{"value": value} for value in values]
            groups = list(_groups(values, Footprint(_outline(schema))))
            return (_avro if self._suffix == "avro" else _parquet)(replace(schema, optional=False), groups)
        except (ValueError, TypeError, ArithmeticError, NotImplementedError) as error:
            raise DataError(f"format {self._suffix} cannot hold the value: {error}") from None


def _csv(rows: Sequence[dict[str, Any]]) -> bytes:
    out = io.StringIO()
    lines = (["" if value is None else text_of(value) for value in row.values()] for row in rows)
    csv.writer(out, lineterminator="\n").writerows([list(rows[0]), *lines])
    return out.getvalue().encode()


def _outline(schema: Schema) -> Outline:
    if schema.element is not None:
        return {Step.LIST if schema.type is SchemaType.ARRAY else Step.MAP: _outline(schema.element)}
    return {field.name: _outline(field.schema) for field in schema.fields}


def _groups(rows: Sequence[Any], footprint: Footprint) -> Iterator[Sequence[Any]]:
    """Split rows into groups that are small enough to convert at once, or raise `DataError` for a single row."""
    if footprint.fits(rows):
        yield rows
    elif middle := len(rows) // 2:
        yield from _groups(rows[:middle], footprint)
        yield from _groups(rows[middle:], footprint)
    else:
        raise too_large()


def _check_avro_names(schema: Schema) -> None:
    """Reject invalid field names. Fastavro writes any name, but Java readers then reject the whole file."""
    for field in schema.fields:
        if not re.fullmatch(r"[^\W\d]\w*", field.name):
            raise DataError(f"Avro allows no field named {field.name!r}: rename it with the transform ReplaceField")
        _check_avro_names(field.schema)
    if schema.element is not None:
        _check_avro_names(schema.element)


def _avro(schema: Schema, groups: Sequence[Sequence[Any]]) -> bytes:
    import fastavro

    from ottla.connect.convert.avro import to_avro

    _check_avro_names(schema)
    out = io.BytesIO()
    fastavro.writer(out, to_avro(schema), chain.from_iterable(groups), codec="deflate")
    return out.getvalue()


def _arrow_type(schema: Schema | None) -> Any:
    import pyarrow as pa

    if schema is None:
        return pa.null()
    if schema.type is SchemaType.STRUCT:  # Parquet has no struct without fields
        return pa.struct([(f.name, _arrow_type(f.schema)) for f in schema.fields] or [("_", pa.string())])
    if schema.type is SchemaType.ARRAY:
        return pa.list_(_arrow_type(schema.element))
    if schema.type is SchemaType.MAP:
        return pa.map_(_arrow_type(schema.key), _arrow_type(schema.element))
    if schema.name == schemas.DECIMAL_NAME:
        precision = max(38, int(schema.parameters.get("connect.decimal.precision", 0)))
        return (pa.decimal256 if precision > 38 else pa.decimal128)(precision, int(schema.parameters[schemas.SCALE]))
    logical = {
        schemas.DATE_NAME: pa.date32(),
        schemas.TIME_NAME: pa.time32("ms"),
        schemas.TIMESTAMP_NAME: pa.timestamp("ms", "UTC"),
        "io.debezium.time.Date": pa.date32(),
        "io.debezium.time.Timestamp": pa.timestamp("ms"),
        "io.debezium.time.MicroTimestamp": pa.timestamp("us"),
    }
    plain = "binary" if schema.type is SchemaType.BYTES else schema.type.value
    return logical.get(schema.name or "", pa.type_for_alias(plain))


def _parquet(schema: Schema, groups: Sequence[Sequence[Any]]) -> bytes:
    import pyarrow as pa
    import pyarrow.parquet as pq

    out, kind = io.BytesIO(), _arrow_type(schema)
    with pq.ParquetWriter(out, pa.schema(kind)) as writer:
        for rows in groups:
            writer.write_table(pa.Table.from_struct_array(pa.array(rows, kind)))
    return out.getvalue()
