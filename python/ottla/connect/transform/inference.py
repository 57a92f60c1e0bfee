"""Schemas for JSON documents, as Debezium's transforms derive them from each record. Every field is optional."""

from __future__ import annotations

from datetime import datetime
from functools import lru_cache
from typing import Any, Final

from ottla._schemas.values import EXACT_MAX
from ottla.connect.schema import (
    BOOLEAN,
    BYTES,
    FLOAT64,
    INT32,
    INT64,
    STRING,
    TIMESTAMP,
    Schema,
    SchemaType,
    array,
    optional,
    struct,
)


class Long(int):
    """An integer that the document declares as 64 bits wide."""


_SCALARS: Final = {bool: BOOLEAN, Long: INT64, float: FLOAT64, bytes: BYTES, datetime: TIMESTAMP}
_WIDTHS: Final = (SchemaType.INT32, SchemaType.INT64, SchemaType.FLOAT64)


@lru_cache(maxsize=1_000)
def _shared(schema: Schema) -> Schema:
    """Return one object for equal schemas, since converters cache by identity."""
    return schema


def described(value: Any, name: str | None) -> tuple[Schema | None, Any]:
    """Return a schema for a value and the value that fits it. The schema is None if an array mixes types."""
    try:
        schema = _schema([value], name)
    except TypeError:
        return None, _fitted(value, None)
    return _shared(schema), _fitted(value, schema)


def _schema(values: list[Any], name: str | None) -> Schema:
    """Return the schema that covers all the values, such as the elements of an array."""
    values = [value for value in values if value is not None]
    if values and all(isinstance(value, dict) for value in values):
        names = dict.fromkeys(field for value in values for field in value)
        fields = {f: _schema([value.get(f) for value in values], f"{name}.{f}" if name else f) for f in names}
        return optional(struct(fields, name=name))
    if values and all(isinstance(value, list) for value in values):
        return optional(array(_schema([element for value in values for element in value], name)))
    found = {_scalar(value) for value in values} or {STRING}
    if FLOAT64 in found and any(isinstance(value, int) and abs(value) > EXACT_MAX for value in values):
        raise TypeError(name)  # a double would round it
    if len(found) > 1 and not all(schema.type in _WIDTHS and schema.name is None for schema in found):
        raise TypeError(name)
    return optional(max(found, key=lambda schema: _WIDTHS.index(schema.type) if len(found) > 1 else 0))


def _scalar(value: Any) -> Schema:
    if type(value) is int:
        return INT32 if -(2**31) <= value < 2**31 else INT64 if -(2**63) <= value < 2**63 else FLOAT64
    if isinstance(value, dict | list):
        raise TypeError(value)
    return _SCALARS.get(type(value), STRING)


def _fitted(value: Any, schema: Schema | None) -> Any:
    if isinstance(value, dict):
        return {name: _fitted(part, schema and schema.field_schemas[name]) for name, part in value.items()}
    if isinstance(value, list):
        return [_fitted(part, schema and schema.element) for part in value]
    return int(value) if isinstance(value, Long) else value
