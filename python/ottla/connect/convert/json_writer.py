"""The plan by which the native writer serializes the values of a schema as JSON.

It covers ordinary values. All others go to `json_values.encoder`, which defines the format and the errors.
"""

from __future__ import annotations

from collections.abc import Callable
from decimal import Decimal
from typing import Any

from ottla._native import SchemaJsonWriter
from ottla._schemas.logical import LOGICAL
from ottla._schemas.types import US
from ottla.connect.convert.json_values import Style, encoder, write_json
from ottla.connect.convert.logical import plain_form, scale_of
from ottla.connect.schema import DECIMAL_NAME, Schema, SchemaType


def writer(schema: Schema, style: Style, prefix: bytes = b"", suffix: bytes = b"") -> Callable[[Any], bytes]:
    """Return a serializer, which can raise DataError."""
    return SchemaJsonWriter(_plan(schema, style, ""), prefix, suffix).write


def _plan(schema: Schema | None, style: Style, name: str) -> tuple[str, Any, bytes | None, Callable[[Any], bytes]]:
    if schema is None:
        return "other", None, None, write_json
    encode = encoder(schema, style, name)
    has_null = schema.optional or (schema.default is not None and not style.keeps_null)
    null = write_json(encode(None)) if has_null else None
    return *_kind(schema, style, name), null, lambda value: write_json(encode(value))


def _kind(schema: Schema, style: Style, name: str) -> tuple[str, Any]:
    if schema.name == DECIMAL_NAME and (scale := scale_of(schema)) >= 0:
        return f"decimal-{style.decimal_form(schema)}", (Decimal, scale)
    if plain_form(schema):
        return "other", None
    if style.is_plain(schema):
        if (logical := LOGICAL.get(schema.name)) is None:
            return "other", None
        if logical.kind == "local-timestamp" and logical.unit_ns >= US:
            return "timestamp", logical.unit_ns // US
        return "date" if logical.kind == "date" else "other", None
    match schema.type:
        case SchemaType.STRUCT:
            return "struct", [(field, _plan(part, style, field)) for field, part in schema.field_schemas.items()]
        case SchemaType.ARRAY:
            return "array", _plan(schema.element, style, name)
        case SchemaType.MAP:
            return "other", None
        case SchemaType.FLOAT32 | SchemaType.FLOAT64:
            return "float", None
    return ("integer", int(schema.type[3:])) if schema.type.startswith("int") else (schema.type.value, None)
