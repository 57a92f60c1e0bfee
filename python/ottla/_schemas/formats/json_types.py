"""The translation of JSON Schema, and of the schemas in Connect's JSON, into `Type`."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from functools import partial, reduce
from typing import Any, Final, NamedTuple

from msgspec import UNSET
from msgspec.structs import replace

from ottla._schemas.logical import LOGICAL, logical_type
from ottla._schemas.resolution import fields_of_all, flattened
from ottla._schemas.types import ANY, Expansion, Field, Kind, Type, annotated, expanded, union_of
from ottla._schemas.values import Converter, Mismatch

CONTENT_ENCODING: Final = "ottla.contentEncoding"
"""The name under which a codec hides `contentEncoding` from its validator, which would assert it in draft 7."""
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


Node = Mapping[str, Any]
"""A subschema that is an object, and not `true` or `false`."""


def type_of_json_schema(document: Any, *, has_binary: bool = False) -> Type:
    """Translate a valid schema, whose references point into its `$defs`.

    The type describes what most values look like. The schema may accept others, for which `_columns.widening` has a
    wider type.

    With `has_binary`, it is the schema of a class: the format `binary`, which is pydantic's, stands for bytes.
    """

    def translate(expansion: Expansion) -> Type:
        return _Translation(document, expansion, is_of_class=has_binary).type_of(document, _Place())

    return translate(Expansion()) if has_binary else expanded(translate)


class _Place(NamedTuple):
    """Where a subschema is.

    Attributes:
        steps: The number of subschemas and references that lead to it.
        definitions: The names of the definitions that enclose it.
        name: The name of the definition that it is, or is a part of at the same level.
    """

    steps: int = 0
    definitions: tuple[str, ...] = ()
    name: str = ""

    def inside(self) -> _Place:
        """Return the place of a property, an element or an alternative."""
        return _Place(self.steps + 1, self.definitions)

    def part(self) -> _Place:
        """Return the place of a subschema that describes the same value, and so keeps its name."""
        return self._replace(steps=self.steps + 1)

    def in_definition(self, name: str) -> _Place:
        return _Place(self.steps + 1, (*self.definitions, name), name)


class _Translation:
    def __init__(self, document: Any, expansion: Expansion, *, is_of_class: bool) -> None:
        self._definitions = document.get("$defs", {}) if isinstance(document, dict) else {}
        self._expansion = expansion
        self._is_of_class = is_of_class

    def type_of(self, node: Any, place: _Place) -> Type:
        """Translate the keyword that decides the type. Each method passes the node's other keywords back here."""
        if not isinstance(node, dict) or self._expansion.is_exhausted(place.steps // 2):
            return ANY
        if "$ref" in node:
            return self._reference(node, place)
        if "allOf" in node:
            return self._all_of(node, place)
        if "anyOf" in node and "oneOf" in node:
            return self._two_choices(node, place)
        if "properties" in node and (_branches(node) or _conditional(node)):
            return self._object_with_alternatives(node, place)
        if _branches(node) and node.get("type") in (None, "object"):
            return self._choice(node, place)
        return self._by_keyword_type(node, place)

    def _types_of(self, nodes: Iterable[Any], place: _Place) -> list[Type]:
        return [self.type_of(node, place) for node in nodes]

    # Keywords that combine subschemas

    def _reference(self, node: Node, place: _Place) -> Type:
        key = node["$ref"].removeprefix("#/$defs/")
        name = _identifier(key)
        if name in place.definitions:
            return Type("recursion", name=name)
        target = self._definitions.get(key)
        if isinstance(target, dict) and target.keys() & _NESTING and self._expansion.is_repeated(key):
            return ANY
        found = self.type_of(target, place.in_definition(name))
        if "properties" in node:
            return _combined([found, self._record(node, place.inside())])
        return found

    def _all_of(self, node: Node, place: _Place) -> Type:
        members = [*node["allOf"], _without(node, "allOf")]
        # A member with properties adds its own conditional fields. The others would translate to `ANY`, and lose them.
        bare = [member for member in members if isinstance(member, dict) and "properties" not in member]
        conditional = self._types_of((part for member in bare for part in _conditional(member)), place.inside())
        return _with_alternatives(_combined(self._types_of(members, place.part())), conditional)

    def _two_choices(self, node: Node, place: _Place) -> Type:
        one_of = self.type_of(_without(node, "anyOf"), place.part())
        any_of = self.type_of({"anyOf": node["anyOf"]}, place.inside())
        return _combined([one_of, any_of])

    def _object_with_alternatives(self, node: Node, place: _Place) -> Type:
        alternatives = self._types_of([*_branches(node), *_conditional(node)], place.inside())
        return _with_alternatives(self.type_of(_without(node, *_ALTERNATIVES), place.part()), alternatives)

    def _choice(self, node: Node, place: _Place) -> Type:
        branches = _branches(node)
        parts = self._types_of((branch for branch in branches if not _is_null(branch)), place.inside())
        if len(parts) == 1 and parts[0].kind == "any":  # `union_of` would drop its title
            return parts[0]
        choice = union_of(parts, nullable=any(map(_is_null, branches)))
        return _with_alternatives(choice, self._types_of(_conditional(node), place.inside()))

    # The keyword `type`

    def _by_keyword_type(self, node: Node, place: _Place) -> Type:
        kinds = _json_kinds(node)
        parts = [self._of_kind(node, kind, place.part()) for kind in kinds if kind != "null"]
        found = union_of(parts, nullable="null" in kinds)
        return annotated(found, node.get("title"), node.get("connect.parameters"), node)

    def _of_kind(self, node: Node, kind: str, place: _Place) -> Type:
        if kind == "object":
            return self._object(node, place)
        if kind == "array":
            return self._array(node, place)
        if (logical := _of_connect(node.get("title"), node.get("connect.parameters"))) is not None:
            return logical
        if kind == "string":
            return self._string(node, place.name)
        if kind == "integer" and _is_unsigned(node):
            return Type("unsigned")
        return Type(_SCALARS[kind]) if kind in _SCALARS else ANY

    def _object(self, node: Node, place: _Place) -> Type:
        if "properties" in node and node.get("connect.type") != "map":
            is_closed = self._is_of_class or node.get("additionalProperties") is False
            if node["properties"] or is_closed:
                return self._record(node, place)
        value = self.type_of(node.get("additionalProperties"), place._replace(name=""))
        return ANY if value.kind == "any" else Type("map", parts=(value,))

    def _array(self, node: Node, place: _Place) -> Type:
        items = list(node.get("prefixItems", ()))
        if node.get("items"):
            items.append(node["items"])
        if not items:
            return Type("array", parts=(ANY,))
        if any(item != items[0] for item in items):
            return Type("array", parts=(ANY,), wire="tuple")
        return Type("array", parts=(self.type_of(items[0], place._replace(name="")),))

    def _string(self, node: Node, name: str) -> Type:
        format_ = node.get("format", "")
        if node.get("connect.type") == "bytes":
            return Type("bytes", is_connect=True)
        if node.get(CONTENT_ENCODING, node.get("contentEncoding")) == "base64":
            return Type("bytes")
        if format_ == "binary" and self._is_of_class:
            return Type("bytes")
        if format_ == "decimal":
            return Type("decimal", precision=_annotation(node, "precision", 38), scale=_annotation(node, "scale", 9))
        if symbols := tuple(symbol for symbol in _constants(node) if isinstance(symbol, str)):
            return Type("enum", name=name, symbols=symbols)
        return Type(_FORMATS.get(format_, "string"))

    def _record(self, node: Node, place: _Place) -> Type:
        properties = {key: part if isinstance(part, dict) else {} for key, part in node["properties"].items()}
        required = set(node.get("required", ()))
        fields = []
        for key in sorted(properties, key=lambda key: _annotation(properties[key], "connect.index", 0)):
            type_ = self.type_of(properties[key], place._replace(name=""))
            fields.append(Field(key, type_, self._default(properties[key], type_, is_required=key in required)))
        return Type("record", name=place.name or _identifier(str(node.get("title", ""))), fields=tuple(fields))

    def _default(self, node: Node, type_: Type, *, is_required: bool) -> Any:
        default = node.get("default", UNSET)
        if not self._is_of_class:
            # `default` is an annotation, which need not match the schema.
            return default if default is UNSET or default is None or _is_of_type(default, type_) else UNSET
        if default is UNSET and not is_required:  # the schema of a class omits a default factory
            return {"array": [], "map": {}}.get(type_.kind, UNSET)
        return default


def _identifier(name: str) -> str:
    return re.sub(r"[^A-Za-z0-9_]", "_", name)


def _without(node: Node, *keywords: str) -> Node:
    return {key: part for key, part in node.items() if key not in keywords}


def _branches(node: Node) -> list[Any]:
    return list(node.get("anyOf", node.get("oneOf", ())))


def _is_null(node: Any) -> bool:
    return isinstance(node, dict) and node.get("type") == "null"


def _constants(node: Node) -> list[Any]:
    return [node["const"]] if "const" in node else list(node.get("enum", ()))


def _json_kinds(node: Node) -> list[str]:
    """Return the names in a node's `type`. Without that keyword, its constants or its properties imply them."""
    if "type" in node:
        return [node["type"]] if isinstance(node["type"], str) else list(node["type"])
    if constants := _constants(node):
        return list(dict.fromkeys(_JSON_TYPES.get(type(value), "any") for value in constants))
    return ["object" if "properties" in node else "any"]


def _annotation(node: Node, keyword: str, default: int) -> int:
    """Return a number that JSON Schema does not define, and that may therefore be anything."""
    try:
        return int(node.get(keyword, default))
    except (TypeError, ValueError):
        return default


def _is_of_type(value: Any, type_: Type) -> bool:
    try:
        Converter(type_)(value)
    except Mismatch:
        return False
    except KeyError:  # the value is within a recursive type, whose column is JSON text and holds anything
        return True
    return True


def _conditional(node: Node) -> list[Any]:
    """Return the subschemas that apply only under a condition."""
    found = [node[key] for key in ("then", "else") if key in node]
    return found + [part for key in ("dependentSchemas", "dependencies") for part in node.get(key, {}).values()]


def _is_unsigned(node: Node) -> bool:
    """Return whether the bounds of an integer require all 64 bits."""
    least = node.get("minimum", -1)
    greatest = node.get("maximum", node.get("exclusiveMaximum", 0))
    return bool(least >= 0 and 2**63 < greatest <= 2**64)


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
