"""The translation of Avro schemas into `Type`."""

from __future__ import annotations

import base64
from collections.abc import Mapping
from typing import Any, Final

from msgspec import UNSET
from msgspec.structs import replace

from ottla._schemas.logical import NANOSECONDS, precision_of
from ottla._schemas.types import ANY, MS, US, Expansion, Field, Kind, Type, annotated, decimal_of, expanded, union_of

_PRIMITIVES: Final[Mapping[str, Kind]] = {
    "boolean": "boolean",
    "bytes": "bytes",
    "double": "double",
    "fixed": "bytes",
    "float": "float",
    "int": "int",
    "long": "long",
    "string": "string",
}
AVRO_LOGICAL: Final[Mapping[tuple[str, str], Type]] = {
    ("int", "date"): Type("date"),
    ("string", "uuid"): Type("uuid"),
    ("int", "time-millis"): Type("time", unit_ns=MS),
    ("long", "time-micros"): Type("time", unit_ns=US),
    ("long", "timestamp-millis"): Type("timestamp", unit_ns=MS),
    ("long", "timestamp-micros"): Type("timestamp", unit_ns=US),
    ("long", "local-timestamp-millis"): Type("local-timestamp", unit_ns=MS),
    ("long", "local-timestamp-micros"): Type("local-timestamp", unit_ns=US),
}


def type_of_avro(avro: Any, named: Mapping[str, Any]) -> Type:
    """Translate a valid schema with full names. `named` has the definitions of the named types."""
    return expanded(lambda expansion: _Translation(named, expansion).type_of(avro, ()))


def is_recursive(type_: Type) -> bool:
    return type_.kind == "recursion" or any(map(is_recursive, (*type_.parts, *(field.type for field in type_.fields))))


class _Translation:
    def __init__(self, named: Mapping[str, Any], expansion: Expansion) -> None:
        self._named, self._expansion = named, expansion

    def type_of(self, avro: Any, enclosing: tuple[str, ...]) -> Type:
        if self._expansion.is_exhausted(len(enclosing)):
            return ANY
        if isinstance(avro, list):
            rest = [branch for branch in avro if branch not in ("null", {"type": "null"})]
            found = union_of([self.type_of(branch, enclosing) for branch in rest], nullable=len(rest) < len(avro))
            if found.kind == "any":
                return found
            null_at = next((at for at, branch in enumerate(avro) if branch not in rest), -1)
            return replace(found, wire="union" if found.kind == "union" else found.wire, null_at=null_at)
        if isinstance(avro, str):
            if avro in enclosing:
                return Type("recursion", name=avro)
            avro = self._named.get(avro) or {"type": avro}
        if avro["type"] in ("record", "error") and self._expansion.is_repeated(avro["name"]):
            return ANY
        found = self._plain(avro, enclosing)
        if found.kind == "any":
            return found
        if avro["type"] in ("record", "error", "enum", "fixed"):
            found = replace(found, name=avro["name"], aliases=tuple(avro.get("aliases", ())), size=avro.get("size", 0))
        return annotated(
            replace(found, wire=avro["type"]), avro.get("connect.name"), avro.get("connect.parameters"), avro
        )

    def _plain(self, avro: Mapping[str, Any], enclosing: tuple[str, ...]) -> Type:
        match base := avro["type"]:
            case "record" | "error":
                inner = (*enclosing, avro["name"])
                names = {field["name"] for field in avro["fields"]}
                fields = (_field(field, self.type_of(field["type"], inner), names) for field in avro["fields"])
                return Type("record", fields=tuple(fields))
            case "array" | "map":
                element = self.type_of(avro["items" if base == "array" else "values"], (*enclosing, ""))
                return Type("array" if base == "array" else "map", parts=(element,))
            case "enum":
                return Type("enum", symbols=tuple(avro["symbols"]), default_symbol=avro.get("default") or "")
            case "bytes" | "fixed" if avro.get("logicalType") == "decimal":
                precision = avro.get("precision", 38)
                if precision == 64 and "connect.name" in avro:  # Confluent's converter writes no less
                    precision = precision_of(avro.get("connect.parameters"))
                return Type("decimal", precision=precision, scale=avro.get("scale", 0))
        if base not in _PRIMITIVES:
            return ANY
        if base == "long" and str(avro.get("logicalType")) in NANOSECONDS:
            return Type("long", logical=avro["logicalType"])
        return AVRO_LOGICAL.get((base, str(avro.get("logicalType")))) or Type(_PRIMITIVES[base])


def _field(avro: Mapping[str, Any], type_: Type, names: set[str]) -> Field:
    aliases = tuple(name for name in avro.get("aliases", ()) if name not in names)  # a field's own name counts first
    return Field(avro["name"], type_, _default(avro.get("default", UNSET), type_), aliases)


def _default(value: Any, type_: Type) -> Any:
    """Avro writes the bytes of a default as the characters with their numbers."""
    if type_.kind == "union":
        return _default(value, type_.parts[0])
    if isinstance(value, str) and type_.kind in ("bytes", "decimal"):
        data = value.encode("latin-1", errors="replace")
        return base64.b64encode(data).decode() if type_.kind == "bytes" else decimal_of(data, type_.scale)
    if isinstance(value, list) and type_.kind == "array":
        return [_default(part, type_.parts[0]) for part in value]
    if isinstance(value, dict) and type_.kind == "map":
        return {key: _default(part, type_.parts[0]) for key, part in value.items()}
    if isinstance(value, dict):
        return value | {f.name: _default(value[f.name], f.type) for f in type_.fields if f.name in value}
    return value
