"""Avro schemas of a registry, and the translation between Avro and `Type`. Requires `fastavro`."""

from __future__ import annotations

import io
import json
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from functools import cached_property
from typing import Any, Final
from uuid import UUID

import fastavro
from fastavro.read import LOGICAL_READERS
from fastavro.validation import validate
from msgspec import UNSET

from ottla._schemas.avro import bounded_reader
from ottla._schemas.avro_types import AVRO_LOGICAL, type_of_avro
from ottla._schemas.codec import Codec
from ottla._schemas.types import Field, Kind, Type, decimal_of, unscaled
from ottla._schemas.values import EPOCH, Convert, Converter, Mismatch

_WRITTEN: Final = {type_.kind: {"type": base, "logicalType": name} for (base, name), type_ in AVRO_LOGICAL.items()}
"""The last entry of each kind, which has microseconds."""
_OWN_KINDS: Final[Mapping[type, tuple[Kind, ...]]] = {
    bytes: ("bytes",),
    date: ("date",),
    datetime: ("timestamp", "local-timestamp"),
    Decimal: ("decimal",),
    float: ("double",),
    int: ("long",),
    str: ("enum", "string"),
    time: ("time",),
    UUID: ("uuid",),
}
"""The branches of a union that hold a Python value unchanged."""
_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_BOUNDED_DECIMAL: Final = "ottla-decimal"
"""Replaces `decimal` for reading. Fastavro's reader has no limit on the digits, and is not thread-safe."""
LOGICAL_READERS.update(
    dict.fromkeys(
        (f"bytes-{_BOUNDED_DECIMAL}", f"fixed-{_BOUNDED_DECIMAL}"),
        lambda data, schema, _reader: decimal_of(data, (schema or {}).get("scale", 0)),
    )
)


def _parse(schemas: Iterable[Any]) -> tuple[Any, dict[str, Any]]:
    """Parse a schema after those that it references, as the field `value` of a record. Also return the named types.

    Fastavro keeps referenced schemas only for a record. Wrapping a value in one does not change its encoding.
    """
    named: dict[str, Any] = {}
    *referenced, own = schemas
    wrapped = {"type": "record", "name": "OttlaValue", "fields": [{"name": "value", "type": own}]}
    # Registries store schemas whose defaults are invalid.
    *_, parsed = [fastavro.parse_schema(one, named, _ignore_default_error=True) for one in (*referenced, wrapped)]
    return parsed, named


def _for_reading(avro: Any) -> Any:
    if isinstance(avro, list):
        return list(map(_for_reading, avro))
    if not isinstance(avro, dict):
        return avro
    found = {
        key: _for_reading(part) if key in ("type", "fields", "items", "values") else part for key, part in avro.items()
    }
    return found | ({"logicalType": _BOUNDED_DECIMAL} if avro.get("logicalType") == "decimal" else {})


def check_avro(text: str) -> None:
    """Raise `ValueError` unless the text is a valid Avro schema without references."""
    try:
        fastavro.parse_schema(json.loads(text))
    except Exception as error:
        raise ValueError(f"the Avro schema is invalid: {type(error).__name__}: {error}") from None


class AvroCodec(Codec):
    """An Avro schema. With `reader`, the text of another schema, values are resolved to that one."""

    format = "AVRO"

    def __init__(self, texts: Mapping[str, str], reader: str | None = None) -> None:
        schemas = [json.loads(text) for text in texts.values()]
        self._schema, self._named = _parse(schemas)
        target = None if reader is None else _parse([json.loads(reader)])[0]
        self._decode = bounded_reader(*_parse(map(_for_reading, schemas)), target, strict=True)

    @cached_property
    def type(self) -> Type:
        return type_of_avro(self._schema["fields"][0]["type"], self._named)

    def _read(self, payload: bytes) -> Any:
        return self._decode(payload)["value"]

    def _write(self, value: Any, is_converted: bool) -> bytes:
        out, wrapped = io.BytesIO(), {"value": value}
        # The writer checks little: it would store any text as true.
        if not is_converted and not validate(wrapped, self._schema, raise_errors=False):
            self.convert(value)  # names the field, unless it is missing
            names = [f.name for f in self.type.fields if f.name not in value and f.default is UNSET]
            raise ValueError(
                f"the field {names[0]!r} is missing" if names else "a field is missing or has a wrong type"
            )
        fastavro.schemaless_writer(out, self._schema, wrapped)
        return out.getvalue()


def has_union(type_: Type) -> bool:
    return type_.kind == "union" or any(map(has_union, (*type_.parts, *(field.type for field in type_.fields))))


class WithBranches(Converter):
    """Converts the values of a class, and names the branch of each union in fastavro's notation, `(name, value)`.

    Fastavro would take the first branch that accepts a value: `date` for a datetime, `double` for an integer, and the
    first record with the right field names, whatever its tag.
    """

    def _build(self, type_: Type) -> Convert:
        convert = super()._build(type_)
        if not type_.nullable or type_.kind == "union":
            return convert
        name = _branch_name(type_)
        return lambda value: None if value is None else (name, convert(value))

    def _union(self, type_: Type) -> Convert:
        branches = [(part.kind, _branch_name(part), self._build(part)) for part in type_.parts]

        def convert(value: Any) -> Any:
            own = _OWN_KINDS.get(type(value), ())
            for _, name, branch in sorted(branches, key=lambda found: found[0] not in own):
                with suppress(Mismatch):
                    return name, branch(value)
            raise TypeError

        return convert

    def _record(self, type_: Type) -> Convert:
        convert = super()._record(type_)
        required = [field.name for field in type_.fields if field.default is UNSET and not field.type.nullable]

        def complete(value: Any) -> Any:
            found = convert(value)
            for name in required:
                if name not in found:
                    raise Mismatch(f"lacks the field {name!r}")
            return found

        return complete


def _branch_name(type_: Type) -> str:
    if type_.kind in ("record", "recursion") or _is_enum(type_):
        return type_.name
    if type_.kind in _WRITTEN:
        return _WRITTEN[type_.kind]["type"]
    return "bytes" if type_.kind == "decimal" else "string" if type_.kind == "enum" else type_.kind


def _is_enum(type_: Type) -> bool:
    return type_.kind == "enum" and bool(type_.name) and all(map(_NAME.fullmatch, type_.symbols))


def to_avro(type_: Type) -> str:
    """Return the text of the Avro schema for a type, or raise `TypeError` if Avro cannot express it."""
    return json.dumps(_to_avro(type_, set(), type_.name or "the value"))


def _to_avro(type_: Type, defined: set[str], where: str, *, null_first: bool = True) -> Any:
    if type_.kind == "union":
        shapes = [{(f.name, f.type.kind, f.type.symbols) for f in part.fields} for part in type_.parts if part.fields]
        if any(shapes.count(shape) > 1 for shape in shapes):
            raise TypeError(f"{where}: two classes of this union have the same fields. Give each a Literal field")
    branches = [_branch(part, defined, where) for part in (type_.parts if type_.kind == "union" else [type_])]
    if type_.nullable:
        branches.insert(0 if null_first else len(branches), "null")
    return branches if len(branches) > 1 else branches[0]


def _branch(type_: Type, defined: set[str], where: str) -> Any:
    is_enum = _is_enum(type_)
    if type_.kind in ("record", "recursion") or is_enum:
        if type_.name in defined:
            return type_.name
        defined.add(type_.name)
        if is_enum:
            return {"type": "enum", "name": type_.name, "symbols": type_.symbols}
        fields = [_avro_field(field, defined, f"{type_.name}.{field.name}") for field in type_.fields]
        return {"type": "record", "name": type_.name, "fields": fields}
    match type_.kind:
        case "any":
            raise TypeError(f"{where}: Avro has no untyped values and no tuples of mixed types. Use json_schema")
        case "array" | "map":
            element = _to_avro(type_.parts[0], defined, where)
            return {"type": type_.kind, "items" if type_.kind == "array" else "values": element}
        case "decimal":
            return {"type": "bytes", "logicalType": "decimal", "precision": type_.precision, "scale": type_.scale}
        case "enum":
            return "string"
    return _WRITTEN.get(type_.kind, type_.kind)


def _avro_field(field: Field, defined: set[str], where: str) -> dict[str, Any]:
    if not _NAME.fullmatch(field.name):
        raise TypeError(f"{where}: Avro allows only letters, digits and underscores in a name")
    has_value = field.default is not None and field.default is not UNSET
    made = {"name": field.name, "type": _to_avro(field.type, defined, where, null_first=not has_value)}
    if field.default is not UNSET:
        with suppress(ValueError):  # the default of a union must be of its first branch
            type_ = field.type.parts[0] if has_value and field.type.kind == "union" else field.type
            made["default"] = _avro_default(Converter(type_)(field.default), type_)
    return made


def _avro_default(value: Any, type_: Type) -> Any:
    if value is None:
        return None
    match type_.kind:
        case "record":
            return {f.name: _avro_default(value[f.name], f.type) for f in type_.fields if f.name in value}
        case "array":
            return [_avro_default(part, type_.parts[0]) for part in value]
        case "map":
            return {key: _avro_default(part, type_.parts[0]) for key, part in value.items()}
        case "bytes" | "decimal":
            return (value if type_.kind == "bytes" else unscaled(value, type_.scale)).decode("latin-1")
        case "date":
            return (value - EPOCH.date()).days
        case "time" | "timestamp" | "local-timestamp":
            moment = datetime.combine(EPOCH.date(), value) if type_.kind == "time" else value
            return (moment.replace(tzinfo=moment.tzinfo or UTC) - EPOCH) // timedelta(microseconds=1)
        case "uuid":
            return str(value)
        case "union" | "recursion":
            raise ValueError("Avro has no such default")
    return value
