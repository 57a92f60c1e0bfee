"""JSON Schemas of a registry, validated in bounded time. Requires `jsonschema-rs` and `referencing`."""

from __future__ import annotations

import base64
import json
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from decimal import Decimal
from functools import cache, cached_property, partial
from graphlib import TopologicalSorter
from typing import Any, Final

import jsonschema_rs
import msgspec
from referencing import Registry, Resource
from referencing.jsonschema import DRAFT7, specification_with

from ottla._common import fast_json
from ottla._common.expressions import BACKTRACKS_MAX, check_total_cost
from ottla._schemas.formats.codec import Codec, Read, Write
from ottla._schemas.formats.json_types import CONTENT_ENCODING, type_of_json_schema
from ottla._schemas.formats.plan import PLAIN, Source
from ottla._schemas.logical import nanoseconds_of
from ottla._schemas.types import Type, unscaled
from ottla._schemas.values import SURROGATE, Converter, Mismatch, from_json, is_finite, mapped, unrounded_json

DEPTH_MAX: Final = 100
SUBSCHEMAS_MAX: Final = 20_000
PATTERNS_MAX: Final = 500
CHECKS_PER_VALUE_MAX: Final = 10_000
CHECKS_MAX: Final = 100_000_000
"""The limit for one record: its values, times the subschemas that can apply to each."""
_IN_PLACE: Final = frozenset(
    ("allOf", "anyOf", "oneOf", "not", "if", "then", "else", "dependentSchemas", "dependencies", "$ref")
)
"""Keywords whose subschemas apply to the same value."""
_EXCLUSIVE: Final = frozenset(("properties", "additionalProperties", "items", "prefixItems", "additionalItems"))
"""Keywords of whose subschemas at most one applies to each part of the value."""
_OVERLAPPING: Final = frozenset(
    ("patternProperties", "propertyNames", "contains", "unevaluatedProperties", "unevaluatedItems")
)
_TYPING: Final = frozenset(
    ("type", "properties", "additionalProperties", "required", "items", "anyOf", "oneOf", "$ref", "format", "default")
) | {
    "title",
    "description",
    "connect.index",
    "connect.type",
    "connect.parameters",
    "connect.version",
    "precision",
    "scale",
}
_BY_NAME: Final = ("properties", "patternProperties", "dependentSchemas", "dependencies")
_REFERENCES: Final = ("$ref", "$dynamicRef", "$recursiveRef")
_DROPPED: Final = frozenset(
    ("$schema", "$id", "id", "$anchor", "$dynamicAnchor", "$recursiveAnchor", "$defs", "definitions")
) | {"contentSchema", "contentMediaType"}
_encode: Final = msgspec.json.Encoder(decimal_format="number").encode


class _Bundle:
    """Copies a schema and its references into one document whose references all point into its `$defs`.

    The validator then fetches nothing, and it runs exactly the subschemas whose cost was counted here.
    """

    def __init__(self, texts: Mapping[str, str]) -> None:
        documents = {name: json.loads(text) for name, text in texts.items()}
        root = documents[""]
        dialect = root.get("$schema", "") if isinstance(root, dict) else ""
        self._specification = specification_with(dialect, default=DRAFT7)
        resources = {name: Resource.from_contents(one, self._specification) for name, one in documents.items()}
        registry: Registry[Any] = Registry().with_resources(resources.items())
        self.patterns: list[str] = []
        self._names: dict[int, str] = {}
        self._definitions: dict[str, Any] = {}
        self._subschemas: list[dict[str, Any]] = []
        self._queue: list[tuple[Any, Any]] = []
        reference = self._define(root, registry.resolver_with_root(resources[""]))
        for node, resolver in self._queue:  # grows
            self._definitions[self._names[id(node)]] = self._copy(node, resolver)
        dialect = "http://json-schema.org/draft-07/schema#" if self._specification is DRAFT7 else dialect
        self.document = {"$schema": dialect, "allOf": [{"$ref": reference}], "$defs": self._definitions}

    def _define(self, node: Any, resolver: Any) -> str:
        if id(node) not in self._names:
            self._names[id(node)] = f"d{len(self._names)}"
            self._queue.append((node, resolver))
        return f"#/$defs/{self._names[id(node)]}"

    def _copy(self, node: Any, resolver: Any, *, is_nested: bool = False) -> Any:
        if isinstance(node, list):
            return [self._copy(part, resolver, is_nested=True) for part in node]
        if not isinstance(node, dict):
            return node
        if is_nested:
            resolver = resolver.in_subresource(self._specification.create_resource(node))
        copy: dict[str, Any] = {}
        for key, part in node.items():
            if key in _REFERENCES:
                target = resolver.lookup(part)
                copy["$ref"] = self._define(target.contents, target.resolver)
            elif key in _BY_NAME:
                copy[key] = {name: self._copy(one, resolver, is_nested=True) for name, one in part.items()}
            elif key in _IN_PLACE or key in _EXCLUSIVE or key in _OVERLAPPING:
                copy[key] = self._copy(part, resolver, is_nested=True)
            elif key == "contentEncoding":
                copy[CONTENT_ENCODING] = part
            elif key not in _DROPPED:
                copy[key] = part
        self.patterns += [*copy.get("patternProperties", ()), *([copy["pattern"]] if "pattern" in copy else ())]
        self._subschemas.append(copy)
        if len(self._subschemas) > SUBSCHEMAS_MAX or len(self.patterns) > PATTERNS_MAX:
            raise ValueError(f"it has more than {SUBSCHEMAS_MAX} subschemas or {PATTERNS_MAX} patterns")
        return copy

    def has_only_types(self) -> bool:
        """Return whether the schema has no constraints, and no alternatives other than null."""
        choices = [node[key] for node in self._subschemas for key in ("anyOf", "oneOf") if key in node]
        return all(node.keys() <= _TYPING for node in self._subschemas) and all(
            len(choice) == 2 and {"type": "null"} in choice for choice in choices
        )

    def _children(self, node: Mapping[str, Any], keywords: frozenset[str]) -> list[int]:
        found: list[Any] = []
        for key in keywords.intersection(node):
            part = self._definitions[node[key].rpartition("/")[2]] if key == "$ref" else node[key]
            found += part.values() if key in _BY_NAME else part if isinstance(part, list) else [part]
        return [id(part) for part in found if isinstance(part, dict)]

    def checks_by_depth(self) -> list[int]:
        """Return how many subschemas can apply to a value at each depth, while that is within the limit.

        Alternatives that refer to each other double this number at each level.
        """
        nodes = {id(node): node for node in self._subschemas}
        same, exclusive, overlapping = (
            {key: self._children(node, keywords) for key, node in nodes.items()}
            for keywords in (_IN_PLACE, _EXCLUSIVE, _OVERLAPPING)
        )
        order = list(TopologicalSorter(same).static_order())  # a cycle raises a ValueError
        before, found = dict.fromkeys(nodes, 0), list[int]()
        while len(found) <= DEPTH_MAX:
            checks: dict[int, int] = {}
            for key in order:
                count = 1 + sum(checks[child] for child in same[key]) + sum(before[child] for child in overlapping[key])
                count += max((before[child] for child in exclusive[key]), default=0)
                repeats = "unevaluatedProperties" in nodes[key] or "unevaluatedItems" in nodes[key]
                checks[key] = min(count * (3 if repeats else 1), CHECKS_PER_VALUE_MAX + 1)
            if (most := max(checks.values(), default=1)) > CHECKS_PER_VALUE_MAX:
                break
            found += [most] * (DEPTH_MAX + 1 - len(found) if checks == before else 1)
            before = checks
        if not found:
            raise ValueError(f"it applies more than {CHECKS_PER_VALUE_MAX} subschemas to one value")
        return found


def _depth_and_count(value: Any) -> tuple[int, int]:
    depth, count, level = 0, 1, [value]
    while level := [
        part for one in level if type(one) in (dict, list) for part in (one.values() if type(one) is dict else one)
    ]:
        depth, count = depth + 1, count + len(level)
    return depth, count


class JsonCodec(Codec):
    """A JSON Schema. Values are validated in both directions. Connect's logical types are read as Python's."""

    format = "JSON"

    def __init__(self, texts: Mapping[str, str]) -> None:
        bundle = _Bundle(texts)
        self._document, self._checks = bundle.document, bundle.checks_by_depth()
        check_total_cost(bundle.patterns)
        options = jsonschema_rs.FancyRegexOptions(backtrack_limit=BACKTRACKS_MAX // 100, size_limit=1 << 20)
        self._validator = jsonschema_rs.validator_for(
            self._document, validate_formats=False, pattern_options=options, offline=True
        )
        self.has_only_types = bundle.has_only_types()
        self._from_connect = _from_connect(self.type)
        self.has_connect_types = self._from_connect is not None
        # The number of brackets bounds the depth, and the length bounds the number of values.
        self._small_bytes = CHECKS_MAX // self._checks[-1]
        self.read = self._read if self.has_connect_types else self.validated

    @cached_property
    def type(self) -> Type:
        return type_of_json_schema(self._document)

    def validated(self, data: bytes, start: int = 0, /) -> Any:
        """Like `read`, but Connect's logical types stay as they are stored."""
        payload = data[start:]
        try:
            value = fast_json.loads(payload)
            try:
                return self._checked(payload, value)
            except ValueError:
                if is_finite(value) and _without_surrogates(value) == value:
                    raise
            # The validator takes an infinite float for null, and fails on a lone surrogate. Both can come from valid
            # JSON, such as 1e400, so it checks the nearest value that it can represent.
            self._checked(payload, _without_surrogates(json.loads(payload, parse_float=_nearest_finite)))
            return unrounded_json(payload)
        except Exception as error:  # the libraries raise many kinds of errors for malformed data
            raise _mismatch("the bytes do not match their", error) from None

    def _checked(self, payload: bytes, value: Any) -> Any:
        size, levels = len(payload), len(self._checks)
        if size >= 2 * levels and (size > self._small_bytes or payload.count(b"{") + payload.count(b"[") >= levels):
            depth, count = _depth_and_count(value)
            if depth >= levels:
                raise ValueError(f"it is nested more than {levels - 1} deep, the limit for this schema")
            if count * self._checks[depth] > CHECKS_MAX:
                raise ValueError("it has too many values to be validated with this schema")
        if self._validator.is_valid(value):
            return value
        depth, count = _depth_and_count(value)
        if count * self._checks[depth] <= CHECKS_MAX // 100:  # an error describes each alternative that failed
            try:
                self._validator.validate(value)
            except jsonschema_rs.ValidationError as error:
                path = ".".join(map(str, error.instance_path))
                raise ValueError(f"the field {path!r}: {error.message}" if path else error.message) from None
        raise ValueError("it is invalid")

    def _read(self, data: bytes, start: int = 0, /) -> Any:
        value = self.validated(data, start)
        assert self._from_connect is not None
        try:
            return self._from_connect(value, cache(lambda: json.loads(data[start:], parse_float=Decimal)))
        except ValueError as error:
            raise _mismatch("the bytes do not match their", error) from None

    @cached_property
    def _read_for_json(self) -> Read:
        return self.read if self.has_connect_types else self._read_all_digits

    def _read_all_digits(self, data: bytes, start: int = 0, /) -> Any:
        value = self.validated(data, start)
        with suppress(ValueError):  # only `validated` takes such extensions of JSON as NaN
            return from_json(data[start:])
        return value

    def writer(self, prefix: bytes = b"", source: Source = PLAIN) -> Write:
        model, checked, loads = source.model, self._checked, fast_json.loads
        kind, encode = (model.kind, model.to_json) if model else (None, self._encode)
        may_hide = _has_optional_number(self.type)

        def write(value: Any) -> bytes:
            if model is not None and type(value) is not kind:
                model.check(value)
            try:
                payload = encode(value)
                if may_hide and b"null" in payload and not is_finite(model.dumped(value) if model else value):
                    raise ValueError("JSON has no NaN or infinity. Write None, or use Avro or Protobuf")
                checked(payload, loads(payload))  # also an instance can hold anything
                if model is not None:
                    model.check_fields(value)
            except Exception as error:
                raise _mismatch("the value does not match its", error) from None
            return prefix + payload

        return write

    def _encode(self, value: Any) -> bytes:
        return _encode(mapped(value, self.type, _to_connect) if self.has_connect_types else value)


def _nearest_finite(text: str) -> float:
    return max(-sys.float_info.max, min(float(text), sys.float_info.max))


def _without_surrogates(value: Any) -> Any:
    if isinstance(value, dict):
        return {_without_surrogates(key): _without_surrogates(part) for key, part in value.items()}
    if isinstance(value, list):
        return list(map(_without_surrogates, value))
    return SURROGATE.sub("\N{REPLACEMENT CHARACTER}", value) if isinstance(value, str) else value


def _has_optional_number(type_: Type, *, nullable: bool = False) -> bool:
    """Return whether a NaN could pass validation as the null that the encoders write for it."""
    if type_.kind in ("any", "double"):
        return nullable or type_.nullable
    if type_.kind == "union":
        return any(_has_optional_number(part, nullable=type_.nullable) for part in type_.parts)
    return any(map(_has_optional_number, (*type_.parts, *(field.type for field in type_.fields))))


def _mismatch(text: str, error: Exception) -> ValueError:
    return ValueError(f"{text} JSON schema: {str(error)[:500] or type(error).__name__}")


def _from_connect(type_: Type) -> Callable[[Any, Callable[[], Any]], Any] | None:
    """Return the conversion of Connect's logical types in a value, if it has any. It changes the value in place.

    Its second argument returns the same value with exact numbers, for a decimal that was parsed as a `float`.
    """
    if type_.is_connect:
        convert = Converter(type_)
        return lambda value, exact: convert(exact() if type(value) is float else value)
    fields = {field.name: found for field in type_.fields if (found := _from_connect(field.type))}
    element = _from_connect(type_.parts[0]) if type_.kind in ("array", "map") else None

    def convert_parts(value: Any, exact: Callable[[], Any]) -> Any:
        keys: Any = range(len(value)) if type(value) is list else value if type(value) is dict else ()
        for key in keys:
            if (inner := element or fields.get(key)) and value[key] is not None:
                try:
                    value[key] = inner(value[key], partial(_item, exact, key))
                except Mismatch as error:
                    error.path[:0] = [] if element else [key]
                    raise
        return value

    return convert_parts if fields or element else None


def _item(whole: Callable[[], Any], key: Any) -> Any:
    return whole()[key]


def _to_connect(given: Any, type_: Type) -> Any:
    value = Converter(type_)(given)
    if isinstance(value, bytes | Decimal):
        return base64.b64encode(value if isinstance(value, bytes) else unscaled(value, type_.scale)).decode()
    return nanoseconds_of(value) // type_.unit_ns
