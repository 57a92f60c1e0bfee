"""The JSON form of Connect schemas: `{"type": "struct", "fields": [...], "optional": false}`."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, Final

from ottla.connect.api import DataError
from ottla.connect.convert.json_values import decoder, encoder
from ottla.connect.schema import Field, Schema, SchemaType

_DEPTH_MAX: Final = 100


def to_json(schema: Schema | None) -> dict[str, Any] | None:
    """Return the JSON form of a schema."""
    if schema is None:
        return None
    found: dict[str, Any] = {"type": schema.type.value}
    if schema.type is SchemaType.ARRAY:
        found["items"] = to_json(schema.element)
    elif schema.type is SchemaType.MAP:
        found |= {"keys": to_json(schema.key), "values": to_json(schema.element)}
    elif schema.type is SchemaType.STRUCT:
        found["fields"] = [(to_json(f.schema) or {}) | {"field": f.name} for f in schema.fields]
    found["optional"] = schema.optional
    for name in ("name", "version", "doc"):
        if getattr(schema, name) is not None:
            found[name] = getattr(schema, name)
    if schema.parameters:
        found["parameters"] = dict(schema.parameters)
    if schema.default is not None:
        found["default"] = encoder(replace(schema, optional=False, default=None))(schema.default)
    return found


def from_json(value: Any, *, depth: int = 0) -> Schema | None:
    """Parse the JSON form of a schema.

    Raises:
        DataError: The schema is malformed.
    """
    if value is None:
        return None
    if not isinstance(value, dict) or depth > _DEPTH_MAX:
        raise DataError("a schema must be a JSON object with a type")
    try:
        kind = SchemaType(str(value.get("type")))
    except ValueError:
        raise DataError(f"a schema has the unknown type {value.get('type')!r}") from None

    def inner(name: str) -> Schema:
        found = from_json(value.get(name), depth=depth + 1)
        if found is None:
            raise DataError(f"a schema of the type {kind} needs {name!r}")
        return found

    key = element = None
    fields: tuple[Field, ...] = ()
    if kind is SchemaType.ARRAY:
        element = inner("items")
    elif kind is SchemaType.MAP:
        key, element = inner("keys"), inner("values")
    elif kind is SchemaType.STRUCT:
        listed = value.get("fields")
        if not isinstance(listed, list):
            raise DataError("a schema of the type struct needs a list of 'fields'")
        fields = tuple(_field(f, depth) for f in listed)
    parameters = value.get("parameters") or {}
    version = value.get("version")
    if not isinstance(parameters, dict) or not (version is None or isinstance(version, int)):
        raise DataError("a schema's 'parameters' must be an object of strings, and its 'version' an integer")
    schema = Schema(
        kind,
        optional=value.get("optional", False) is True,
        name=value.get("name"),
        version=version,
        doc=value.get("doc"),
        parameters={str(k): str(v) for k, v in parameters.items()},
        fields=fields,
        key=key,
        element=element,
    )
    if value.get("default") is not None:
        schema = replace(schema, default=decoder(schema)(value["default"]))
    return schema


def _field(value: Any, depth: int) -> Field:
    schema = from_json(value, depth=depth + 1)
    name = value.get("field") if isinstance(value, dict) else None
    if schema is None or not isinstance(name, str):
        raise DataError("a struct's field needs a schema and its name as 'field'")
    return Field(name, schema)
