"""The JSON Schema for a Connect schema, with the annotations of Confluent's converter."""

from __future__ import annotations

from typing import Any, Final

from ottla.connect.api import DataError
from ottla.connect.schema import Schema, SchemaType

_TYPES: Final = {
    SchemaType.INT8: "integer",
    SchemaType.INT16: "integer",
    SchemaType.INT32: "integer",
    SchemaType.INT64: "integer",
    SchemaType.FLOAT32: "number",
    SchemaType.FLOAT64: "number",
    SchemaType.BOOLEAN: "boolean",
    SchemaType.STRING: "string",
    SchemaType.BYTES: "string",
}
_NAMES: Final = {SchemaType.FLOAT32: "float32", SchemaType.FLOAT64: "float64"}


def to_json_schema(schema: Schema | None, index: int | None = None, *, is_open: bool) -> dict[str, Any]:
    """Convert a Connect schema. With `is_open`, objects allow additional properties.

    Raises:
        DataError: JSON Schema cannot express the schema.
    """
    if schema is None:
        raise DataError("JSON Schema needs a schema for each value: this one has none")
    made: dict[str, Any]
    if schema.type is SchemaType.ARRAY:
        made = {"type": "array", "items": to_json_schema(schema.element, is_open=is_open)}
    elif schema.type is SchemaType.MAP:
        if schema.key is None or schema.key.type is not SchemaType.STRING:
            raise DataError("a map with non-string keys cannot be written with JSON Schema")
        element = to_json_schema(schema.element, is_open=is_open)
        made = {"type": "object", "connect.type": "map", "additionalProperties": element}
    elif schema.type is SchemaType.STRUCT:
        properties = {f.name: to_json_schema(f.schema, i, is_open=is_open) for i, f in enumerate(schema.fields)}
        made = {"type": "object", "properties": properties} | ({} if is_open else {"additionalProperties": False})
        if required := [f.name for f in schema.fields if not f.schema.optional]:
            made["required"] = required
    else:
        made = {"type": _TYPES[schema.type], "connect.type": _NAMES.get(schema.type, schema.type.value)}
        if schema.type in (SchemaType.BOOLEAN, SchemaType.STRING):
            del made["connect.type"]
    if schema.name is not None:
        made["title"] = schema.name
    if schema.version is not None:
        made["connect.version"] = schema.version
    if schema.parameters:
        made["connect.parameters"] = dict(schema.parameters)
    place = {} if index is None else {"connect.index": index}
    return {"oneOf": [{"type": "null"}, made]} | place if schema.optional else made | place
