"""The translation of JSON Schema, and of the schemas in Connect's JSON, into `Type`."""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import partial, reduce
from typing import Any, Final

from msgspec import UNSET
from msgspec.structs import replace

from ottla._schemas.logical import LOGICAL, logical_type
from ottla._schemas.resolution import fields_of_all, flattened
from ottla._schemas.types import ANY, Expansion, Field, Kind, Type, annotated, expanded, union_of

_SCALARS: Final[Mapping[str, Kind]] = {"boolean": "boolean", "integer": "long", "number": "double", "string": "string"}
_FORMATS: Final[Mapping[str, Kind]] = {
    "date": "date",
    "date-time": "timestamp",
    "local-date-time": "local-timestamp",
    "time": "time",
    "uuid": "uuid",
}
_OF_CONNECT: Final[Mapping[str, Kind]] = {
    **{kind: kind for kind in ("boolean", "bytes", "double", "float", "string")},
    **dict.fromkeys(("int8", "int16", "int32"), "int"),
    "int64": "long",
}
_ALTERNATIVES: Final = ("anyOf", "oneOf", "then", "else", "dependentSchemas", "dependencies")
_NESTING: Final = frozenset(("properties", "additionalProperties", "prefixItems", "allOf", *_ALTERNATIVES))
_JSON_TYPES: Final = {bool: "boolean", int: "integer", float: "number", str: "string", type(None): "null"}


def type_of_json_schema(document: Any, *, has_binary: bool = False) -> Type:
    """Translate a valid schema, whose references point into its `$defs`.

    With `has_binary`, it is the schema of a class: the format `binary`, which is pydantic's, stands for bytes.
    """
    if has_binary:
        return _Translation(document, True, Expansion()).type_of(document, (), "")
    return expanded(lambda expansion: _Translation(document, False, expansion).type_of(document, (), ""))


class _Translation:
    def __init__(self, document: Any, has_binary: bool, expansion: Expansion) -> None:
        self._definitions = document.get("$defs", {}) if isinstance(document, dict) else {}
        self._has_binary, self._expansion = has_binary, expansion

    def type_of(self, node: Any, enclosing: tuple[str, ...], name: str) -> Type:
        """`enclosing` has the names of the enclosing definitions, and `name` is that of `node`, if it is one."""
        if not isinstance(node, dict) or self._expansion.is_exhausted(len(enclosing) // 2):
            return ANY
        inner = (*enclosing, "")
        if "$ref" in node:
            key = node["$ref"].removeprefix("#/$defs/")
            name = re.sub(r"[^A-Za-z0-9_]", "_", key)
            if name in enclosing:
                return Type("recursion", name=name)
            target = self._definitions.get(key)
            if isinstance(target, dict) and target.keys() & _NESTING and self._expansion.is_repeated(key):
                return ANY
            found = self.type_of(target, (*enclosing, name), name)
            return _combined([found, self._record(node, inner, "")]) if "properties" in node else found
        if "allOf" in node:
            own = {key: part for key, part in node.items() if key != "allOf"}
            members = [*node["allOf"], own]
            bare = [part for part in members if isinstance(part, dict) and "properties" not in part]
            parts = [self.type_of(one, inner, "") for part in bare for one in _conditional(part)]
            return _with_alternatives(_combined([self.type_of(part, inner, name) for part in members]), parts)
        if "anyOf" in node and "oneOf" in node:
            own = {key: part for key, part in node.items() if key != "anyOf"}
            return _combined([self.type_of(own, inner, name), self.type_of({"anyOf": node["anyOf"]}, inner, "")])
        kinds = node.get("type")
        branches = node.get("anyOf") or node.get("oneOf")
        conditional = _conditional(node)
        if "properties" in node and (branches or conditional):
            own = {key: part for key, part in node.items() if key not in _ALTERNATIVES}
            parts = [self.type_of(part, inner, "") for part in (*(branches or ()), *conditional)]
            return _with_alternatives(self.type_of(own, inner, name), parts)
        if kinds in (None, "object") and branches:
            rest = [branch for branch in branches if not (isinstance(branch, dict) and branch.get("type") == "null")]
            parts = [self.type_of(branch, inner, "") for branch in rest]
            if len(parts) == 1 and parts[0].kind == "any":  # keeps its title
                return parts[0]
            choice = union_of(parts, nullable=len(rest) < len(branches))
            return _with_alternatives(choice, [self.type_of(part, inner, "") for part in conditional])
        if kinds is None:
            values = [node["const"]] if "const" in node else node.get("enum", ())
            kinds = list(dict.fromkeys(_JSON_TYPES.get(type(value), "any") for value in values))
            kinds = kinds or ("object" if "properties" in node else "any")
        kinds = [kinds] if isinstance(kinds, str) else kinds
        found_types = [self._of_kind(node, kind, inner, name) for kind in kinds if kind != "null"]
        found = union_of(found_types, nullable="null" in kinds)
        return annotated(found, node.get("title"), node.get("connect.parameters"), node)

    def _of_kind(self, node: Mapping[str, Any], kind: str, enclosing: tuple[str, ...], name: str) -> Type:
        if kind == "object":
            is_closed = self._has_binary or node.get("additionalProperties") is False
            if "properties" in node and (node["properties"] or is_closed) and node.get("connect.type") != "map":
                return self._record(node, enclosing, name)
            element = self.type_of(node.get("additionalProperties"), enclosing, "")
            return ANY if element.kind == "any" else Type("map", parts=(element,))
        if kind == "array":
            items = [*node.get("prefixItems", ()), *([node["items"]] if node.get("items") else ())]
            is_uniform = bool(items) and all(item == items[0] for item in items)
            element = self.type_of(items[0], enclosing, "") if is_uniform else ANY
            return Type("array", parts=(element,), wire="tuple" * (bool(items) and not is_uniform))
        if (logical := _of_connect(node.get("title"), node.get("connect.parameters"))) is not None:
            return logical
        if kind == "integer" and _is_unsigned(node):
            return Type("unsigned")
        return self._string(node, name) if kind == "string" else Type(_SCALARS[kind]) if kind in _SCALARS else ANY

    def _string(self, node: Mapping[str, Any], name: str) -> Type:
        written = node.get("format", "")
        if node.get("connect.type") == "bytes":
            return Type("bytes", is_connect=True)
        if node.get("contentEncoding") == "base64" or (self._has_binary and written == "binary"):
            return Type("bytes")
        if written == "decimal":
            return Type("decimal", precision=int(node.get("precision", 38)), scale=int(node.get("scale", 9)))
        if symbols := tuple(symbol for symbol in node.get("enum", [node.get("const")]) if isinstance(symbol, str)):
            return Type("enum", name=name, symbols=symbols)
        return Type(_FORMATS.get(written, "string"))

    def _record(self, node: Mapping[str, Any], enclosing: tuple[str, ...], name: str) -> Type:
        parts = [(key, part if isinstance(part, dict) else {}) for key, part in node["properties"].items()]
        fields, required = [], set(node.get("required", ()))
        for key, part in sorted(parts, key=lambda item: int(item[1].get("connect.index", 0))):
            type_, default = self.type_of(part, enclosing, ""), part.get("default", UNSET)
            if self._has_binary and default is UNSET and key not in required and type_.kind in ("array", "map"):
                default = [] if type_.kind == "array" else {}  # the schema of a class omits a default factory
            fields.append(Field(key, type_, default))
        name = name or re.sub(r"[^A-Za-z0-9_]", "_", str(node.get("title", "")))
        return Type("record", name=name, fields=tuple(fields))


def _conditional(node: Mapping[str, Any]) -> list[Any]:
    """Return the subschemas that apply only under a condition."""
    found = [node[key] for key in ("then", "else") if key in node]
    return found + [part for key in ("dependentSchemas", "dependencies") for part in node.get(key, {}).values()]


def _is_unsigned(node: Mapping[str, Any]) -> bool:
    """Return whether the bounds of an integer require all 64 bits."""
    low, high = node.get("minimum", -1), node.get("maximum", node.get("exclusiveMaximum", 0))
    return bool(low >= 0 and 2**63 < high <= 2**64)


def _combined(parts: list[Type]) -> Type:
    """Return the type of a value that has all these types."""
    known = [part for part in parts if part.kind != "any"]
    records = list(map(flattened, known))
    if len(known) > 1 and all(part.kind == "record" for part in records):
        return reduce(partial(_joined, is_conditional=False), records)
    return known[0] if known else ANY


def _with_alternatives(own: Type, alternatives: list[Type]) -> Type:
    """Add the fields that only some values of a record have."""
    fields = fields_of_all(part for part in map(flattened, alternatives) if part.kind == "record")
    record = flattened(own)
    if record.kind != "record" or not fields:
        return own
    return _joined(record, Type("record", fields=fields), is_conditional=True)


def _joined(own: Type, other: Type, *, is_conditional: bool) -> Type:
    """Add what another subschema says about the same value. A conditional one cannot narrow a scalar's type."""
    if own.kind == other.kind == "record":
        fields = {field.name: field for field in own.fields}
        for field in other.fields:
            known = fields.get(field.name)
            if known is None:
                fields[field.name] = field
            elif field.type.kind != "any":
                type_ = _joined(known.type, field.type, is_conditional=is_conditional)
                fields[field.name] = replace(known if is_conditional else field, type=type_)
        return replace(own, fields=tuple(fields.values()))
    if own.kind == other.kind in ("array", "map"):
        return replace(own, parts=(_joined(own.parts[0], other.parts[0], is_conditional=is_conditional),))
    if own.kind == "any":
        return other
    return own if is_conditional or other.kind == "any" else other


def _of_connect(name: Any, parameters: Any) -> Type | None:
    """Return the type for one of Connect's own logical types."""
    if not str(name).startswith("org.apache.kafka.") or name not in LOGICAL:
        return None
    found = logical_type(annotated(Type(LOGICAL[name].base), name, {"scale": 0} | (parameters or {})))
    return replace(found, is_connect=True, wire="")


def type_of_envelope(schema: Any, expansion: Expansion | None = None, depth: int = 0) -> Type:
    """Translate the `schema` that Connect's `JsonConverter` writes. A malformed part becomes `ANY`."""
    if (expansion := expansion or Expansion()).is_exhausted(depth):
        return ANY
    try:
        if (found := _of_connect(schema.get("name"), schema.get("parameters"))) is not None:
            return found
        match schema["type"]:
            case "struct":
                fields = {str(part["field"]): type_of_envelope(part, expansion, depth + 1) for part in schema["fields"]}
                found = Type("record", fields=tuple(Field(*entry) for entry in fields.items()))
            case "array":
                found = Type("array", parts=(type_of_envelope(schema["items"], expansion, depth + 1),))
            case "map" if schema["keys"]["type"] == "string":
                found = Type("map", parts=(type_of_envelope(schema["values"], expansion, depth + 1),))
            case other:
                found = Type(_OF_CONNECT[other])
        return annotated(found, schema.get("name"), schema.get("parameters"))
    except (AttributeError, LookupError, TypeError, ValueError, OverflowError):
        return ANY
