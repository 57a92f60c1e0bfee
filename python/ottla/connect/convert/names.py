"""Sanitizing of names for Avro and Protobuf, which do not allow `order-lines` or `unit price`."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

from ottla._schemas.values import Convert, same
from ottla.connect.api import DataError
from ottla.connect.schema import Field, Schema, SchemaType


def _allowed(name: str) -> str:
    return re.sub(r"[^A-Za-z0-9_]|^(?=\d|$)", "_", name)


def _distinct(names: Sequence[str]) -> list[str]:
    """Replace invalid characters by `_`, and give a leading digit `_` as a prefix."""
    allowed = list(map(_allowed, names))
    if len(set(allowed)) < len(allowed):
        repeated = min(name for name in allowed if allowed.count(name) > 1)
        raise DataError(f"two fields would be called {repeated}: rename one with the transform ReplaceField")
    return allowed


def with_allowed_names(
    schema: Schema, rename: Callable[[Sequence[str]], list[str]] = _distinct
) -> tuple[Schema, Convert]:
    """Return the schema with valid names, and a function that renames the fields of its values.

    Args:
        schema: Any schema.
        rename: Returns the new names for those of a struct's fields.

    Raises:
        DataError: Two fields would get the same name.
    """
    if schema.element is not None:
        element, inner = with_allowed_names(schema.element, rename)

        def rename_elements(value: Any) -> Any:
            if schema.type is SchemaType.MAP:
                return value and {key: inner(part) for key, part in value.items()}
            return value and [inner(part) for part in value]

        return replace(schema, element=element), same if inner is same else rename_elements
    if schema.type is not SchemaType.STRUCT:
        return schema, same
    pairs = zip(rename([field.name for field in schema.fields]), schema.fields, strict=True)
    parts = {new: (field.name, *with_allowed_names(field.schema, rename)) for new, field in pairs}
    name = schema.name and ".".join(map(_allowed, schema.name.split(".")))
    made = replace(schema, name=name, fields=tuple(Field(new, part) for new, (_, part, _) in parts.items()))
    if all(new == old and inner is same for new, (old, _, inner) in parts.items()):
        return made, same
    return made, lambda value: value and {new: inner(value.get(old)) for new, (old, _, inner) in parts.items()}
