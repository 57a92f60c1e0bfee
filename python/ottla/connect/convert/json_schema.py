"""Conversion between Connect schemas and JSON Schema, with the annotations of Confluent's converter."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

from ottla.connect.api import DataError
from ottla.connect.schema import Field, Schema, SchemaType, optional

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
_BACK: Final = {
    "integer": SchemaType.INT64,
    "number": SchemaType.FLOAT64,
    "boolean": SchemaType.BOOLEAN,
    "string": SchemaType.STRING,
}
_FROM_NAMES: Final = {name: kind for kind, name in _NAMES.items()} | {kind.value: kind for kind in SchemaType}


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


def from_json_schema(found: Any) -> Schema | None:
    """Convert a JSON Schema. Return None if it allows any value.

    Raises:
        DataError: Connect cannot express the schema.
    """
    if not isinstance(found, Mapping) or not found:
        return None
    for choice in ("oneOf", "anyOf"):
        if branches := found.get(choice):
            rest = [branch for branch in branches if branch != {"type": "null"}]
            if len(rest) != 1:
                raise DataError(f"a JSON Schema with {choice} of several types cannot be read")
            inner = from_json_schema(rest[0])
            return optional(inner) if inner is not None and len(rest) < len(branches) else inner
    kind, name = found.get("type"), found.get("title")
    if isinstance(kind, list):
        rest = [part for part in kind if part != "null"]
        inner = from_json_schema({**found, "type": rest[0]}) if len(rest) == 1 else None
        return optional(inner) if inner is not None and len(rest) < len(kind) else inner
    own = found.get("connect.type")
    if kind == "array":
        return Schema(SchemaType.ARRAY, element=from_json_schema(found.get("items")), name=name)
    if kind == "object" and own != "map" and "properties" in found:
        return _struct(found, name)
    if kind == "object":
        element = from_json_schema(found.get("additionalProperties"))
        return Schema(SchemaType.MAP, key=Schema(SchemaType.STRING), element=element, name=name)
    if kind not in _BACK:
        return None
    return Schema(
        _FROM_NAMES.get(str(own), _BACK[kind]),
        name=name,
        version=found.get("connect.version"),
        parameters=found.get("connect.parameters") or {},
    )


def _struct(found: Mapping[str, Any], name: str | None) -> Schema:
    required = found.get("required") or []
    properties = sorted(found["properties"].items(), key=lambda item: item[1].get("connect.index", 0))
    fields = []
    for field_name, part in properties:
        schema = from_json_schema(part)
        if schema is None:
            raise DataError(f"the JSON Schema gives no type for {field_name!r}")
        fields.append(Field(field_name, schema if field_name in required else replace(schema, optional=True)))
    return Schema(SchemaType.STRUCT, name=name, version=found.get("connect.version"), fields=tuple(fields))
