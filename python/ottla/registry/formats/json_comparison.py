"""JSON Schema compatibility: whether one schema accepts everything that another accepts.

Ambiguous cases follow Confluent's registry. For example, adding a property to a schema that allowed any additional
property is incompatible, since old data may have any value under that name.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from decimal import Decimal
from typing import Any, Final

from referencing._core import Resolver

from ottla._common.expressions import pattern
from ottla.registry.formats.base import DIFFERENCES_MAX

ALL, ANY, ONE = "allOf", "anyOf", "oneOf"
KEYWORDS: Final = {
    "string": "minLength maxLength pattern format",
    "number": "minimum maximum exclusiveMinimum exclusiveMaximum multipleOf",
    "array": "items prefixItems additionalItems unevaluatedItems contains minItems maxItems uniqueItems minContains",
    "object": "properties patternProperties additionalProperties unevaluatedProperties required propertyNames "
    "minProperties maxProperties dependencies dependentRequired dependentSchemas",
}
"""The keywords that imply a type in a schema without `type`."""
LOWER_BOUNDS: Final = ("minLength", "minItems", "minContains", "minProperties", "minimum", "exclusiveMinimum")


@dataclass(frozen=True, slots=True)
class Subschema:
    """A schema, with the resolver for the references in it."""

    schema: Any
    resolver: Resolver[Any]

    def at(self, schema: Any) -> Subschema:
        """Return a subschema of this schema, following its `$ref`."""
        place = Subschema(schema, self.resolver)
        seen = set()
        while isinstance(place.schema, dict) and "$ref" in place.schema:
            reference = place.schema["$ref"]
            if reference in seen:
                return Subschema(True, self.resolver)
            seen.add(reference)
            resolved = place.resolver.lookup(reference)
            place = Subschema(resolved.contents, resolved.resolver)
        return place

    def check_references(self) -> None:
        """Raise `Unresolvable` if a reference cannot be resolved."""
        todo: list[tuple[Any, Resolver[Any]]] = [(self.schema, self.resolver)]
        seen: set[int] = set()
        while todo:
            node, resolver = todo.pop()
            if id(node) in seen or not isinstance(node, (dict, list)):
                continue
            seen.add(id(node))
            if isinstance(node, dict):
                if isinstance(node.get("$ref"), str):
                    resolved = resolver.lookup(node["$ref"])
                    todo.append((resolved.contents, resolved.resolver))
                todo += [(v, resolver) for k, v in node.items() if k not in ("enum", "const", "default", "examples")]
            else:
                todo += [(v, resolver) for v in node]


@dataclass(frozen=True, slots=True)
class Node:
    """The top level of a schema: one type, a combination, a set of values, or anything."""

    kind: str
    """A type; allOf, anyOf, oneOf; enum, const, not; true (anything) or false (nothing)."""
    place: Subschema
    parts: tuple[Subschema | Node, ...] = ()

    @property
    def schema(self) -> Any:
        return self.place.schema

    @property
    def is_choice(self) -> bool:
        return self.kind in (ALL, ANY, ONE)


def node_of(place: Subschema) -> Node:
    place = place.at(place.schema)
    schema = place.schema
    if isinstance(schema, bool):
        return Node(str(schema).lower(), place)
    found = [Node(kind, place, _distinct(place, schema[kind])) for kind in (ALL, ANY, ONE) if kind in schema]
    found += [Node(kind, place) for kind in ("enum", "const", "not") if kind in schema]
    types = schema.get("type")
    if isinstance(types, list):
        of_types = tuple(Node(t, place) for t in types)
        found.append(of_types[0] if len(of_types) == 1 else Node(ANY, place, of_types))
    elif types is not None:
        found.append(Node(types, place))
    else:
        found += [Node(t, place) for t, words in KEYWORDS.items() if any(w in schema for w in words.split())]
    if not found:
        return Node("true", place)
    return found[0] if len(found) == 1 else Node(ALL, place, tuple(found))


def _distinct(place: Subschema, schemas: list[Any]) -> tuple[Subschema, ...]:
    return tuple(map(place.at, {json.dumps(s, sort_keys=True): s for s in schemas}.values()))


class Comparison:
    """A memoized comparison of schemas. A pair that recurs within its own comparison counts as compatible."""

    def __init__(self) -> None:
        self._known: dict[tuple[str, int, str, int], list[str]] = {}
        self._alive: list[object] = []

    def differences(self, old: Subschema, new: Subschema, path: str = "#") -> list[str]:
        """Return the reasons why `new` may reject data that `old` accepts; empty if there are none."""
        return self._nodes(node_of(old), node_of(new), path)

    def _inner(self, old: Subschema, old_schema: Any, new: Subschema, new_schema: Any, path: str) -> list[str]:
        return self.differences(old.at(old_schema), new.at(new_schema), path)

    def _nodes(self, old: Node, new: Node, path: str) -> list[str]:
        pair = (old.kind, id(old.schema), new.kind, id(new.schema))
        if pair not in self._known:
            self._alive += (old.schema, new.schema)
            self._known[pair] = []
            self._known[pair] = self._compare(old, new, path)[:DIFFERENCES_MAX]
        return self._known[pair]

    def _part(self, old: Subschema | Node, new: Subschema | Node, path: str) -> list[str]:
        return self._nodes(
            old if isinstance(old, Node) else node_of(old), new if isinstance(new, Node) else node_of(new), path
        )

    def _compare(self, old: Node, new: Node, path: str) -> list[str]:
        if old.kind == "false" or new.kind == "true":
            return []
        if old.is_choice and new.is_choice:
            return self._choices(old, new, path)
        if new.is_choice:
            results = [self._part(old, part, path) for part in new.parts]
            fits = all if new.kind == ALL else any
            return [] if fits(not r for r in results) else self._incompatibility(results, path)
        if old.is_choice:
            results = [self._part(part, new, path) for part in old.parts]
            fits = any if old.kind == ALL else all
            return [] if fits(not r for r in results) else self._incompatibility(results, path)
        if old.kind == "integer" and new.kind == "number":
            return self._number(old, new, path)
        if old.kind != new.kind:
            if all(_as_dict(n.schema).get("connect.type") == "bytes" for n in (old, new)):
                return []  # both forms in which Connect writes decimals
            return [f"TYPE_CHANGED at {path}: {old.kind} to {new.kind}"]
        compare: dict[str, Callable[[Node, Node, str], list[str]]] = {
            "string": self._string,
            "number": self._number,
            "integer": self._number,
            "array": self._array,
            "object": self._object,
            "enum": self._enum,
            "const": self._const,
            "not": self._not,
        }
        return compare[old.kind](old, new, path) if old.kind in compare else []

    @staticmethod
    def _incompatibility(results: list[list[str]], path: str) -> list[str]:
        failed = [r for r in results if r]
        return failed[0] if len(failed) == 1 else [f"COMBINED_TYPE_CHANGED at {path}"]

    def _choices(self, old: Node, new: Node, path: str) -> list[str]:
        single = len(old.parts) == 1, len(new.parts) == 1
        may_change = (
            new.kind == ANY or all(single) or (single[0] and new.kind == ONE) or (single[1] and old.kind == ALL)
        )
        if old.kind != new.kind and not may_change:
            return [f"COMBINED_TYPE_CHANGED at {path}: {old.kind} to {new.kind}"]
        if len(old.parts) < len(new.parts) and new.kind == ALL:
            return [f"PRODUCT_TYPE_EXTENDED at {path}"]
        if len(old.parts) > len(new.parts) and old.kind != ALL:
            return [f"SUM_TYPE_NARROWED at {path}"]
        fits = [
            {j for j, n in enumerate(new.parts) if not self._part(o, n, f"{path}/{old.kind}/{i}")}
            for i, o in enumerate(old.parts)
        ]
        if _matching_size(fits) < min(len(old.parts), len(new.parts)):
            return [f"COMBINED_TYPE_SUBSCHEMAS_CHANGED at {path}"]
        return []

    @staticmethod
    def _bounds(old: Node, new: Node, path: str, words: tuple[str, ...]) -> Iterator[str]:
        for word in words:
            before, after = old.schema.get(word), new.schema.get(word)
            if isinstance(after, bool) or isinstance(before, bool) or after is None or after == before:
                continue
            if before is None:
                yield f"{word} added at {path}"
            elif (after > before) is (word in LOWER_BOUNDS):
                yield f"{word} {'increased' if after > before else 'decreased'} at {path}"

    def _string(self, old: Node, new: Node, path: str) -> list[str]:
        found = list(self._bounds(old, new, path, ("minLength", "maxLength")))
        before, after = old.schema.get("pattern"), new.schema.get("pattern")
        if after is not None and after != before:
            found.append(f"pattern {'added' if before is None else 'changed'} at {path}")
        return found

    def _number(self, old: Node, new: Node, path: str) -> list[str]:
        if old.kind == "number" and new.kind == "integer":
            return [f"TYPE_NARROWED at {path}: number to integer"]
        found = list(self._bounds(old, new, path, ("minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum")))
        before, after = old.schema.get("multipleOf"), new.schema.get("multipleOf")
        if after is not None and (before is None or Decimal(str(before)) % Decimal(str(after)) != 0):
            found.append(f"multipleOf {'added' if before is None else 'changed'} at {path}")
        return found

    def _enum(self, old: Node, new: Node, path: str) -> list[str]:
        gone = [v for v in old.schema["enum"] if v not in new.schema["enum"]]
        return [f"enum at {path} lacks {gone}"] if gone else []

    def _const(self, old: Node, new: Node, path: str) -> list[str]:
        return [f"const changed at {path}"] if old.schema["const"] != new.schema["const"] else []

    def _not(self, old: Node, new: Node, path: str) -> list[str]:
        wider = self._inner(new.place, new.schema["not"], old.place, old.schema["not"], f"{path}/not")
        return [f"NOT_TYPE_EXTENDED at {path}/not"] if wider else []

    def _array(self, old: Node, new: Node, path: str) -> list[str]:
        found = list(self._bounds(old, new, path, ("minItems", "maxItems", "minContains", "maxContains")))
        if new.schema.get("uniqueItems") and not old.schema.get("uniqueItems"):
            found.append(f"uniqueItems added at {path}")
        before, after = _items(old.schema), _items(new.schema)
        for i in range(max(len(before.listed), len(after.listed))):
            here = f"{path}/items/{i}"
            if i < len(before.listed) and i < len(after.listed):
                found += self._inner(old.place, before.listed[i], new.place, after.listed[i], here)
            elif i < len(before.listed):
                found += self._inner(old.place, before.listed[i], new.place, after.rest, here)
            elif before.rest is not False:
                is_open = not before.listed and "items" in old.schema  # as Confluent treats a list that becomes a tuple
                found += self._inner(old.place, is_open or before.rest, new.place, after.listed[i], here)
        return found + self._inner(old.place, before.rest, new.place, after.rest, f"{path}/items")

    def _object(self, old: Node, new: Node, path: str) -> list[str]:
        found = list(self._bounds(old, new, path, ("minProperties", "maxProperties")))
        before, after = old.schema.get("properties", {}), new.schema.get("properties", {})
        must, had_to = new.schema.get("required", ()), old.schema.get("required", ())
        for name in [*before, *(n for n in after if n not in before)]:
            here = f"{path}/properties/{name}"
            if name not in after:
                found += self._inner(old.place, before[name], new.place, _other_property(new.schema, name), here)
                continue
            needed = name in must and name not in had_to and "default" not in _as_dict(new.place.at(after[name]).schema)
            if needed:
                found.append(f"REQUIRED_PROPERTY_ADDED at {here}")
            if name in before:
                found += self._inner(old.place, before[name], new.place, after[name], here)
            else:
                found += self._inner(old.place, _other_property(old.schema, name), new.place, after[name], here)
        rests = (_other_property(s, None) for s in (old.schema, new.schema))
        found += self._inner(old.place, next(rests), new.place, next(rests), f"{path}/additionalProperties")
        return found + list(self._dependencies(old, new, path))

    def _dependencies(self, old: Node, new: Node, path: str) -> Iterator[str]:
        before, after = _dependencies(old.schema), _dependencies(new.schema)
        for name, wanted in after.items():
            here, had = f"{path}/dependencies/{name}", before.get(name)
            if had is None or isinstance(had, list) is not isinstance(wanted, list):
                yield f"dependency added at {here}"
            elif isinstance(wanted, list):
                if set(wanted) - set(had):
                    yield f"dependency extended at {here}"
            else:
                yield from self._inner(old.place, had, new.place, wanted, here)


@dataclass(frozen=True, slots=True)
class _Items:
    listed: list[Any]
    rest: Any
    """The schema of all further items, or false if none are allowed."""


def _items(schema: dict[str, Any]) -> _Items:
    further = schema.get("unevaluatedItems", True)
    if "prefixItems" in schema:
        return _Items(schema["prefixItems"], schema.get("items", further))
    items = schema.get("items", True)
    if isinstance(items, list):
        return _Items(items, schema.get("additionalItems", further))
    return _Items([], items if "items" in schema else schema.get("additionalItems", further))


def _other_property(schema: dict[str, Any], name: str | None) -> Any:
    """Return the schema for a property that is not listed in `properties`."""
    for expression, inner in schema.get("patternProperties", {}).items():
        if name is not None and pattern(expression).search(name):
            return inner
    return schema.get("additionalProperties", schema.get("unevaluatedProperties", True))


def _dependencies(schema: dict[str, Any]) -> dict[str, Any]:
    parts = (schema.get(k, {}) for k in ("dependencies", "dependentRequired", "dependentSchemas"))
    return {name: wanted for part in parts for name, wanted in part.items()}


def _as_dict(schema: Any) -> dict[str, Any]:
    return schema if isinstance(schema, dict) else {}


def _matching_size(fits: list[set[int]]) -> int:
    """Return the size of a maximum bipartite matching, where `fits[i]` has the candidates for item i."""
    partner: dict[int, int] = {}

    def find(left: int, tried: set[int]) -> bool:
        for right in fits[left] - tried:
            tried.add(right)
            if right not in partner or find(partner[right], tried):
                partner[right] = left
                return True
        return False

    return sum(find(left, set()) for left in range(len(fits)))
