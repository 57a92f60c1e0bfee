"""Avro schemas. Apache Avro's library parses and compares them; the canonical text is that of its Java version."""

from __future__ import annotations

import json
from collections.abc import Mapping
from functools import cached_property
from typing import Any, Final

from avro.compatibility import ReaderWriterCompatibilityChecker, SchemaCompatibilityType
from avro.errors import AvroException
from avro.name import Names
from avro.schema import Schema, make_avsc_object

from ottla.registry.formats.base import ParsedSchema, SchemaError
from ottla.registry.records import from_json, to_json

PRIMITIVES: Final = frozenset({"null", "boolean", "int", "long", "float", "double", "bytes", "string"})
ORDER: Final = {
    "record": ("doc", "fields"),
    "error": ("doc", "fields"),
    "enum": ("doc", "symbols", "default"),
    "fixed": ("doc", "size"),
    "array": ("items",),
    "map": ("values",),
}
"""The attributes of each type other than its name, in the order in which Java writes them."""


class AvroSchema:
    def __init__(self, text: str, references: Mapping[str, str]) -> None:
        names = Names()
        try:
            for other in references.values():
                make_avsc_object(_load(other), names)
            document = _load(text)
            self.schema: Schema = make_avsc_object(document, names)
        except (AvroException, TypeError, AttributeError, RecursionError) as error:
            raise SchemaError(str(error)) from error
        self.canonical: str = to_json(_canonical(document, None))
        bad = _bad_default(self.schema)
        if bad is not None:
            raise SchemaError(bad)

    @cached_property
    def normalized(self) -> str:
        return to_json(_sorted_attributes(json.loads(self.canonical)))

    def cannot_read(self, writer: ParsedSchema) -> list[str]:
        assert isinstance(writer, AvroSchema)
        checker: Any = ReaderWriterCompatibilityChecker  # untyped
        result = checker().get_compatibility(self.schema, writer.schema)
        if result.compatibility is SchemaCompatibilityType.compatible:
            return []
        kinds = ", ".join(sorted(i.name.upper() for i in result.incompatibilities))
        return [f"{kinds}: {', '.join(sorted(result.messages))} (at {', '.join(sorted(result.locations))})"]


def _load(text: str) -> Any:
    """Parse a schema's JSON. As in Java's parser, the name of a primitive type may be unquoted."""
    if text.strip() in PRIMITIVES:
        return text.strip()
    try:
        return from_json(text)
    except ValueError as error:
        raise SchemaError(f"not JSON: {error}") from error


def _canonical(node: Any, space: str | None) -> Any:
    """Return the schema in the form of Java's `Schema.toString`. `space` is the enclosing namespace."""
    if isinstance(node, str):
        return (
            node
            if space is None or not node.startswith(space + ".") or "." in node[len(space) + 1 :]
            else node[len(space) + 1 :]
        )
    if isinstance(node, list):
        return [_canonical(branch, space) for branch in node]
    kind = node["type"]
    if not isinstance(kind, str):
        return _canonical(kind, space)
    rest = {k: v for k, v in node.items() if k not in ("type", "name", "namespace", "aliases", *ORDER.get(kind, ()))}
    if kind not in ORDER:
        return {"type": kind} | rest if rest else _canonical(kind, space)
    out: dict[str, Any] = {"type": kind}
    inner = space
    if "name" in node and kind not in ("array", "map"):
        own, _, name = node["name"].rpartition(".")
        inner = own or node.get("namespace", space) or None
        out["name"] = name
        if inner != space:
            out["namespace"] = inner or ""
    for key in ORDER[kind]:
        if key in node and node[key] is not None:
            out[key] = _part(key, node[key], inner)
    out |= rest
    if node.get("aliases"):
        out["aliases"] = node["aliases"]
    return out


def _part(key: str, value: Any, space: str | None) -> Any:
    if key in ("items", "values"):
        return _canonical(value, space)
    return [_canonical_field(f, space) for f in value] if key == "fields" else value


def _canonical_field(field: dict[str, Any], space: str | None) -> dict[str, Any]:
    out = {"name": field["name"], "type": _canonical(field["type"], space)}
    for key in ("doc", "default", "order", "aliases"):
        if key in field and not (key == "order" and field[key] == "ascending"):
            out[key] = field[key]
    return out | {k: v for k, v in field.items() if k not in ("name", "type", "doc", "default", "order", "aliases")}


def _sorted_attributes(node: Any) -> Any:
    if isinstance(node, dict):
        return {k: _sorted_attributes(node[k]) for k in sorted(node)}
    return [_sorted_attributes(n) for n in node] if isinstance(node, list) else node


def _bad_default(schema: Any) -> str | None:
    """Describe the first field whose default does not match its type. Avro's Python library does not check this."""
    seen: set[int] = set()
    todo = [schema]
    while todo:
        one = todo.pop()
        if id(one) in seen:
            continue
        seen.add(id(one))
        for field in getattr(one, "fields", ()) if one.type in ("record", "error") else ():
            if field.has_default and not _fits(field.type, field.default):
                expected = to_json(field.type.to_json())
                return f"Invalid default for field {field.name}: {to_json(field.default)} not a {expected}"
            todo.append(field.type)
        todo += getattr(one, "schemas", ())
        todo += [inner for name in ("items", "values") if isinstance(inner := getattr(one, name, None), Schema)]
    return None


def _fits(schema: Any, value: Any) -> bool:
    kind = schema.type
    if kind == "union":
        return any(_fits(branch, value) for branch in schema.schemas)
    is_number = isinstance(value, (int, float)) and not isinstance(value, bool)
    if kind in ("int", "long"):
        bits = 31 if kind == "int" else 63
        return isinstance(value, int) and is_number and -(1 << bits) <= value < 1 << bits
    if kind in ("float", "double"):
        return is_number or value in ("NaN", "Infinity", "-Infinity")
    if kind in ("record", "error"):
        return isinstance(value, dict) and all(
            _fits(f.type, value[f.name]) if f.name in value else f.has_default for f in schema.fields
        )
    if kind in ("array", "map"):
        container, inner = (list, schema.items) if kind == "array" else (dict, schema.values)
        return isinstance(value, container) and all(
            _fits(inner, v) for v in (value.values() if isinstance(value, dict) else value)
        )
    expected: type = {"null": type(None), "boolean": bool}.get(kind, str)
    return isinstance(value, expected)
