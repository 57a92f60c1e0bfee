"""File encodings for record values. Avro and Parquet files have one schema, inferred if the records have none."""

from __future__ import annotations

import csv
import io
import re
from collections.abc import Sequence
from dataclasses import replace
from datetime import date, datetime, time
from typing import Any, Final

from ottla.connect import schema as schemas
from ottla.connect.api import DataError, Schema, SchemaType, SinkRecord, array, optional, struct
from ottla.connect.convert.json_values import write_json
from ottla.connect.convert.text import text_of

_UNKNOWN: Final = optional(schemas.STRING)
"""The schema of a field that has only been null so far. It differs from the string schema by identity."""
_COLUMNS_MAX: Final = 10_000
"""The number of column types that are remembered, for records whose field names never repeat."""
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


def widened(schema: Schema, value: Any) -> Schema:
    """Return a schema that covers `value` and `schema`; the same object if the value already fits.

    Raises:
        DataError: The types are incompatible.
    """
    own = _INFERRED.get(type(value))
    if value is None or own is schema:
        return schema
    if own is not None and schema is _UNKNOWN:
        return own
    if own is not None and {own, schema} == {_INFERRED[int], _INFERRED[float]}:
        return _INFERRED[float]
    if isinstance(value, dict) and (schema is _UNKNOWN or schema.type is SchemaType.STRUCT):
        fields = schema.field_schemas
        changed = {k: s for k, v in value.items() if (s := widened(fields.get(k, _UNKNOWN), v)) is not fields.get(k)}
        return optional(struct(fields | changed)) if changed or schema is _UNKNOWN else schema
    if isinstance(value, list) and (schema is _UNKNOWN or schema.type is SchemaType.ARRAY):
        element = schema.element or _UNKNOWN
        for part in value:
            element = widened(element, part)
        return schema if element is schema.element else optional(array(element))
    raise DataError(f"a {type(value).__name__} does not fit a column of type {schema.type}: format jsonl can hold it")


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
                self._inferred = widened(self._inferred, record.value)
        self.records.append(record)

    def complete_types(self, earlier: dict[str, Schema]) -> None:
        """Make the inferred column types agree with those of earlier files, by topic, and add this file's to them."""
        if self._inferred is _UNKNOWN:
            return
        topic = self.records[0].topic
        if found := _completed(self._inferred, earlier.get(topic)):
            self._inferred, earlier[topic] = found, _union(earlier.get(topic), found)
        elif self._inferred.type is SchemaType.STRUCT:
            self._inferred = struct({})

    def encode(self, records: Sequence[SinkRecord]) -> bytes:
        """Encode previously added records as a file.

        Raises:
            DataError: The format cannot represent a value.
        """
        values = [record.value for record in records]
        try:
            if self._suffix in ("json", "jsonl"):
                return b"".join(write_json(value) + b"\n" for value in values)
            if self._suffix == "txt":
                return "".join(text_of(r.value, r.value_schema) + "\n" for r in records).encode()
            if self._suffix == "csv":
                return _csv(values)
            schema = records[0].value_schema or self._inferred
            if schema.type is not SchemaType.STRUCT:
                schema, values = struct({"value": schema}), [{"value": value} for value in values]
            return (_avro if self._suffix == "avro" else _parquet)(replace(schema, optional=False), values)
        except (ValueError, TypeError, ArithmeticError, NotImplementedError) as error:
            raise DataError(f"format {self._suffix} cannot hold the value: {error}") from None


def _csv(rows: Sequence[dict[str, Any]]) -> bytes:
    out = io.StringIO()
    lines = (["" if value is None else text_of(value) for value in row.values()] for row in rows)
    csv.writer(out, lineterminator="\n").writerows([list(rows[0]), *lines])
    return out.getvalue().encode()


def _check_avro_names(schema: Schema) -> None:
    """Reject invalid field names. Fastavro writes any name, but Java readers then reject the whole file."""
    for field in schema.fields:
        if not re.fullmatch(r"[^\W\d]\w*", field.name):
            raise DataError(f"Avro allows no field named {field.name!r}: rename it with the transform ReplaceField")
        _check_avro_names(field.schema)
    if schema.element is not None:
        _check_avro_names(schema.element)


def _avro(schema: Schema, rows: Sequence[Any]) -> bytes:
    import fastavro

    from ottla.connect.convert.avro import to_avro

    _check_avro_names(schema)
    out = io.BytesIO()
    fastavro.writer(out, to_avro(schema), rows, codec="deflate")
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


def _parquet(schema: Schema, rows: Sequence[Any]) -> bytes:
    import pyarrow as pa
    import pyarrow.parquet as pq

    out = io.BytesIO()
    pq.write_table(pa.Table.from_struct_array(pa.array(rows, _arrow_type(schema))), out)
    return out.getvalue()
