"""The identity of a key: what stays the same when another writer, format or schema version encodes it.

A key's bytes cannot serve, because they begin with a schema id and follow that schema's layout.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Mapping
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, Final, TypeAlias
from uuid import UUID

import msgspec

from ottla._schemas.types import Type

Shape: TypeAlias = dict[str, str]
"""The kind of each part of a key, by its path, such as `{"id": "number", "region": "text?"}`. It can be stored as JSON.

A question mark marks a field that is null in the keys that were written without it. A scalar key has the empty path.
"""

_ENCODE: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), sort_keys=True).encode
_NATIVE: Final = (bytes, datetime, date, time, timedelta, Decimal, UUID)
_SAME_KIND: Final = dict.fromkeys(("int", "long", "unsigned"), "number") | dict.fromkeys(
    ("string", "enum", "uuid"), "text"
)


def identity(key: Any) -> bytes:
    """Return bytes that are equal for two decoded keys if, and only if, they denote the same row.

    Text is UTF-8, and bytes are unchanged. All else is compact JSON with sorted names and without null fields, so a new
    optional field changes no identity. An instance of a class has the identity of the dict of its fields.

    Raises:
        TypeError: The key holds an object without fields.
    """
    if isinstance(key, bytes):
        return key
    plain = _canonical(key)
    return (plain if isinstance(plain, str) else _ENCODE(plain)).encode(errors="surrogatepass")


def fields_of(key: Any) -> Any:
    """Return an instance of a class as a dict, by the names that its schema has. Other values are unchanged."""
    if hasattr(key, "__pydantic_serializer__"):
        return key.__pydantic_serializer__.to_python(key, by_alias=True)
    if hasattr(key, "ListFields"):
        return {field.name: list(value) if _is_repeated(value) else value for field, value in key.ListFields()}
    if isinstance(key, msgspec.Struct) or hasattr(key, "__dataclass_fields__"):
        return msgspec.to_builtins(key, builtin_types=_NATIVE)
    return key


def _is_repeated(value: Any) -> bool:
    return hasattr(value, "extend")


def _canonical(value: Any) -> Any:
    if value is None or type(value) in (int, str, bool):
        return value
    if isinstance(value, Mapping):
        return {str(_canonical(name)): _canonical(part) for name, part in value.items() if part is not None}
    if (fields := fields_of(value)) is not value:
        return _canonical(fields)
    match value:
        case list() | tuple():
            return list(map(_canonical, value))
        case set() | frozenset():
            return sorted(map(_canonical, value), key=_ENCODE)
        case Enum():
            return _canonical(value.value)
        case float():
            return int(value) if value.is_integer() else value
        case Decimal():
            whole, _, places = f"{value:f}".partition(".")
            if places := places.rstrip("0"):
                return f"{whole}.{places}"
            return int(value) if value.is_finite() else whole
        case bytes() | bytearray() | memoryview():
            return base64.b64encode(value).decode()
        case datetime() if value.utcoffset() is not None:
            return value.astimezone(UTC).isoformat()
        case date() | time():
            return value.isoformat()
        case int():
            return int(value)
        case _ if any("__str__" in vars(kind) for kind in type(value).__mro__[:-1]):  # a UUID, a duration, an address
            return str(value)
    raise TypeError(f"a key cannot hold a value of type {type(value).__name__}")


def shape_of(type_: Type, path: str = "", *, is_optional: bool = False) -> Shape:
    """Return what the identities of the keys of this type depend on."""
    if type_.kind != "record":
        return {path: _SAME_KIND.get(type_.kind, type_.kind) + "?" * is_optional}
    shape: Shape = {}
    for field in type_.fields:
        is_null = field.type.nullable and (field.default is None or field.default is msgspec.UNSET)
        shape |= shape_of(
            field.type, f"{path}.{field.name}" if path else field.name, is_optional=is_optional or is_null
        )
    return shape


def key_change(old: Mapping[str, str], new: Mapping[str, str]) -> str | None:
    """Name a change between two shapes that gives a row another identity, or return None if there is none."""
    added = [path for path in new if path not in old]
    for path, kind in old.items():
        if path in new:
            if (before := kind.rstrip("?")) != (after := new[path].rstrip("?")):
                return f"{_part(path)} changed from {before} to {after}"
        elif not path or "" in new:
            return "the key changed between a single value and a record"
        else:
            return f"{_part(path)} was " + (f"replaced by {added[0]!r}" if added else "removed")
    required = [path for path in added if not new[path].endswith("?")]
    return f"{_part(required[0])} was added, and is not optional with null as its default" if required else None


def _part(path: str) -> str:
    return f"the key's field {path!r}" if path else "the key"
