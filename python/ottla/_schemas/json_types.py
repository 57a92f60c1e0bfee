"""The translation of JSON Schema into `Type`. References must point into the root's `$defs`."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, Final

from msgspec import UNSET
from msgspec.structs import replace

from ottla._schemas.types import ANY, Expansion, Field, Kind, Type, annotated, union_of

_SCALARS: Final[Mapping[str, Kind]] = {"boolean": "boolean", "integer": "long", "number": "double", "string": "string"}
_FORMATS: Final[Mapping[str, Kind]] = {
    "date": "date",
    "date-time": "timestamp",
    "local-date-time": "local-timestamp",
    "time": "time",
    "uuid": "uuid",
}
CONNECT_KINDS: Final[Mapping[str, Kind]] = {
    "org.apache.kafka.connect.data.Date": "date",
    "org.apache.kafka.connect.data.Decimal": "decimal",
    "org.apache.kafka.connect.data.Time": "time",
    "org.apache.kafka.connect.data.Timestamp": "timestamp",
}
_JSON_TYPES: Final = {bool: "boolean", int: "integer", float: "number", str: "string", type(None): "null"}


def type_of_json_schema(document: Any, *, has_binary: bool = False) -> Type:
    """Translate a valid schema. With `has_binary`, the format `binary`, which is pydantic's, stands for bytes."""
    return _Translation(document, has_binary).type_of(document, (), "")


class _Translation:
    def __init__(self, document: Any, has_binary: bool) -> None:
        self._definitions = document.get("$defs", {}) if isinstance(document, dict) else {}
        self._has_binary, self._expansion = has_binary, Expansion()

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
            found = self.type_of(self._definitions.get(key), (*enclosing, name), name)
            return _combined([found, self._record(node, inner, "")]) if "properties" in node else found
        if "allOf" in node:
            own = {key: part for key, part in node.items() if key != "allOf"}
            return _combined([self.type_of(part, inner, name) for part in (*node["allOf"], own)])
        kinds = node.get("type")
        if kinds is None and (branches := node.get("anyOf") or node.get("oneOf")):
            rest = [branch for branch in branches if not (isinstance(branch, dict) and branch.get("type") == "null")]
            return union_of([self.type_of(branch, inner, "") for branch in rest], nullable=len(rest) < len(branches))
        if kinds is None:
            values = [node["const"]] if "const" in node else node.get("enum", ())
            kinds = list(dict.fromkeys(_JSON_TYPES.get(type(value), "any") for value in values))
            kinds = kinds or ("object" if "properties" in node else "any")
        kinds = [kinds] if isinstance(kinds, str) else kinds
        found_types = [self._of_kind(node, kind, inner, name) for kind in kinds if kind != "null"]
        found = union_of(found_types, nullable="null" in kinds)
        return annotated(found, node.get("title"), node.get("connect.parameters"))

    def _of_kind(self, node: Mapping[str, Any], kind: str, enclosing: tuple[str, ...], name: str) -> Type:
        if kind == "object":
            if "properties" in node and node.get("connect.type") != "map":
                return self._record(node, enclosing, name)
            element = self.type_of(node.get("additionalProperties"), enclosing, "")
            return ANY if element.kind == "any" else Type("map", parts=(element,))
        if kind == "array":
            items = [*node.get("prefixItems", ()), *([node["items"]] if node.get("items") else ())]
            is_uniform = bool(items) and all(item == items[0] for item in items)
            return Type("array", parts=(self.type_of(items[0], enclosing, "") if is_uniform else ANY,))
        if (logical := CONNECT_KINDS.get(node.get("title", ""))) is not None:
            return Type(logical, scale=int(node.get("connect.parameters", {}).get("scale", 0)), is_connect=True)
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
            if default is UNSET and key not in required and type_.kind in ("array", "map"):
                default = [] if type_.kind == "array" else {}  # the schema of a class omits a default factory
            fields.append(Field(key, type_, default))
        name = name or re.sub(r"[^A-Za-z0-9_]", "_", str(node.get("title", "")))
        return Type("record", name=name, fields=tuple(fields))


def _combined(parts: list[Type]) -> Type:
    """Return the type of a value that has all these types."""
    known = [part for part in parts if part.kind != "any"]
    if len(known) > 1 and all(part.kind == "record" for part in known):
        return replace(known[0], fields=tuple({f.name: f for part in known for f in part.fields}.values()))
    return known[0] if known else ANY
