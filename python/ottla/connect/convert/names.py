"""Sanitizing of names for Avro and Protobuf, which do not allow `order-lines` or `unit price`."""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Any

from ottla._schemas.values import Convert, same
from ottla.connect.api import DataError
from ottla.connect.schema import Field, Schema, SchemaType


def _allowed(name: str) -> str:
    return re.sub(r"[^A-Za-z0-9_]|^(?=\d|$)", "_", name)


def with_allowed_names(schema: Schema) -> tuple[Schema, Convert]:
    """Return the schema with valid names, and a function that renames the fields of its values.

    Invalid characters become `_`, and a leading digit gets `_` as a prefix.

    Raises:
        DataError: Two fields would get the same name.
    """
    if schema.element is not None:
        element, inner = with_allowed_names(schema.element)

        def rename_elements(value: Any) -> Any:
            if schema.type is SchemaType.MAP:
                return value and {key: inner(part) for key, part in value.items()}
            return value and [inner(part) for part in value]

        return replace(schema, element=element), same if inner is same else rename_elements
    if schema.type is not SchemaType.STRUCT:
        return schema, same
    parts = {_allowed(field.name): (field.name, *with_allowed_names(field.schema)) for field in schema.fields}
    if lost := schema.field_schemas.keys() - {old for old, _, _ in parts.values()}:
        raise DataError(f"two fields would be called {_allowed(min(lost))}: rename one with the transform ReplaceField")
    name = schema.name and ".".join(map(_allowed, schema.name.split(".")))
    made = replace(schema, name=name, fields=tuple(Field(new, part) for new, (_, part, _) in parts.items()))
    if all(new == old and inner is same for new, (old, _, inner) in parts.items()):
        return made, same
    return made, lambda value: value and {new: inner(value.get(old)) for new, (old, _, inner) in parts.items()}
