"""Draws schemas with alternatives, references and odd names at every level, and values that they accept."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from datetime import UTC, date, datetime
from decimal import Decimal
from itertools import count
from typing import Any, Final, NamedTuple

from jsonschema import Draft202012Validator

from tests.wheel.judge.topics import Topic

VALUES: Final = 12
_DEPTH_MAX: Final = 3
_ODD_NAMES: Final = (
    *("$schema", "10", "session.status", "session", "session_status", "unit price", "größe", "名前", "id", "ID"),
    *("value", "_offset", "select", 'say "it"', "100%", "a/b", "", " padded ", "xmin", "long" * 20, "line\nbreak"),
)
_ANYTHING: Final[list[Any]] = [8, 8.32, "8", "text", True, [], [1, "a"], {}, {"a": {"b": 2**64}}]
_JSON_SCALARS: Final[list[tuple[Any, list[Any]]]] = [
    ({"type": "integer"}, [0, -7, 2**53 + 1]),
    ({"type": "integer"}, [1, 2.0, 2**64 - 1, -(2**70)]),
    ({"type": "integer"}, [1, 10**40 + 1]),
    ({"type": "integer", "minimum": 0, "maximum": 2**64 - 1}, [1, 2**64 - 1]),
    ({"type": "number"}, [8, 8.32, 1e300, 0.1 + 0.2]),
    ({"type": "number"}, [0.5, 2**53 + 1]),
    ({"type": "boolean"}, [True, False]),
    ({"type": "string"}, ["", "12", "größe"]),
    ({"type": ["string", "integer", "null"]}, ["5", 5, "five", None]),
    ({"enum": ["a", 1, [2]]}, ["a", 1, [2]]),
    ({"type": "string", "contentEncoding": "base64"}, ["aGVsbG8=", "QR==", "not Base64!"]),
    ({"type": "string", "format": "date-time"}, ["2026-01-02T03:04:05.5Z", "2016-12-31T23:59:60Z", "yesterday", ""]),
    ({"type": "string", "format": "date"}, ["2026-01-02", "2026-02-30", "today"]),
    ({"type": "string", "format": "time"}, ["03:04:05", "noon"]),
    ({"type": "string", "format": "uuid"}, ["123e4567-e89b-12d3-a456-426614174000", "none"]),
    ({"type": "string", "format": "decimal"}, ["1.5", "0.0000000001", "n/a"]),
    ({"properties": {"a": {"type": "integer"}}}, [{"a": 1}, "no object", [1]]),
    ({"type": "array", "prefixItems": [{"type": "integer"}]}, [[1], [1, "more"]]),
    (
        {"type": "object", "patternProperties": {"^s": {"type": "string"}}, "additionalProperties": {"type": "number"}},
        [{"n": 1.5}, {"s": "text", "n": 2}],
    ),
    (True, _ANYTHING),
]
_AVRO_SCALARS: Final[list[tuple[Any, list[Any]]]] = [
    ("long", [0, -(2**63), 2**53 + 1]),
    ("double", [0.1, 1e300]),
    ("string", ["", "12", "größe"]),
    ("bytes", [b"", b"\xff\0"]),
    ("boolean", [True, False]),
    (["null", "long", "string"], [None, 5, "5"]),
    ({"type": "int", "logicalType": "date"}, [date(1, 1, 1), date(9999, 12, 31)]),
    ({"type": "long", "logicalType": "timestamp-micros"}, [datetime(9999, 1, 2, 3, 4, 5, 6, UTC)]),
    ({"type": "bytes", "logicalType": "decimal", "precision": 20, "scale": 2}, [Decimal("-123456789012345678.91")]),
]
_AVRO_NAMES: Final = ("id", "ID", "value", "_offset", "select", "xmin", "long" * 20, "name", "type")


class Shape(NamedTuple):
    """A schema, and a function that draws one of its values."""

    schema: Any
    draw: Callable[[], Any]


class _JsonSchemas:
    def __init__(self, chance: random.Random) -> None:
        self._chance = chance
        self.definitions: dict[str, Any] = {}

    def any(self, depth: int) -> Shape:
        if depth >= _DEPTH_MAX or self._chance.random() < 0.55:
            schema, values = self._chance.choice(_JSON_SCALARS)
            return Shape(schema, lambda: self._chance.choice(values))
        kinds = [self.object, self.object, self.array, self.map, self.alternatives, self.parts, self.reference]
        return self._chance.choice([*kinds, self.tree])(depth + 1)

    def object(self, depth: int) -> Shape:
        """An open object, whose values lack some of its properties and have others."""
        chance = self._chance
        fields = {name: self.any(depth) for name in chance.sample(_ODD_NAMES, 7 - 2 * min(depth, 2))}

        def draw() -> Any:
            value = {name: field.draw() for name, field in fields.items() if chance.random() < 0.85}
            return value | ({"undeclared": chance.choice(_ANYTHING)} if chance.random() < 0.2 else {})

        return Shape({"type": "object", "properties": {name: field.schema for name, field in fields.items()}}, draw)

    def array(self, depth: int) -> Shape:
        schema, draw = self.any(depth)
        return Shape({"type": "array", "items": schema}, lambda: [draw() for _ in range(self._chance.randrange(3))])

    def map(self, depth: int) -> Shape:
        schema, draw = self.any(depth)
        return Shape(
            {"type": "object", "additionalProperties": schema},
            lambda: {name: draw() for name in self._chance.sample(_ODD_NAMES, 2)},
        )

    def alternatives(self, depth: int) -> Shape:
        """Open objects, of which one may use the field of another with any type."""
        branches = [self.object(depth) for _ in range(2)]
        for kind, branch in enumerate(branches):
            branch.schema["properties"]["kind"] = {"const": kind}
            branch.schema["required"] = ["kind"]

        def draw() -> Any:
            kind = self._chance.randrange(2)
            foreign = self._chance.choice(list(branches[1 - kind].schema["properties"]))
            value = branches[kind].draw() | {"kind": kind}
            if foreign not in branches[kind].schema["properties"]:
                value[foreign] = self._chance.choice(_ANYTHING)
            return value

        return Shape({self._chance.choice(["oneOf", "anyOf"]): [branch.schema for branch in branches]}, draw)

    def parts(self, depth: int) -> Shape:
        schema, draw = self.reference(depth)
        return Shape({"allOf": [schema, {"description": "A part without constraints."}]}, draw)

    def reference(self, depth: int) -> Shape:
        schema, draw = self._chance.choice([self.object, self.alternatives])(depth)
        name = f"shared-{len(self.definitions)}"
        self.definitions[name] = schema
        return Shape({"$ref": f"#/$defs/{name}"}, draw)

    def tree(self, depth: int) -> Shape:
        leaf = self.any(depth)
        name = f"tree.{len(self.definitions)}"
        reference = {"$ref": f"#/$defs/{name}"}
        self.definitions[name] = {"type": "object", "properties": {"leaf": leaf.schema, "next": reference}}
        return Shape(reference, lambda: {"leaf": leaf.draw(), "next": {"leaf": leaf.draw(), "next": {}}})


def _avro(chance: random.Random, numbers: Iterator[int], depth: int = 0) -> Shape:
    """A record with arrays, maps, unions of records, and second uses of its named types."""
    fields: dict[str, Shape] = {}
    for name in chance.sample(_AVRO_NAMES, 6 - 2 * depth):
        if depth == 2 or chance.random() < 0.5:
            schema, values = chance.choice(_AVRO_SCALARS)
            fields[name] = Shape(schema, lambda values=values: chance.choice(values))  # type: ignore[misc]
        else:
            inner = _avro(chance, numbers, depth + 1)
            fields[name] = _avro_container(chance, inner)
            fields[f"{name}_again"] = _avro_container(chance, Shape(inner.schema["name"], inner.draw))
    declared = [{"name": name, "type": field.schema} for name, field in fields.items()]
    record = {"type": "record", "name": f"R{next(numbers)}", "fields": declared}
    return Shape(record, lambda: {name: field.draw() for name, field in fields.items()})


def _avro_container(chance: random.Random, inner: Shape) -> Shape:
    return chance.choice(
        [
            inner,
            Shape({"type": "array", "items": inner.schema}, lambda: [inner.draw()] * chance.randrange(3)),
            Shape({"type": "map", "values": inner.schema}, lambda: {chance.choice(_ODD_NAMES): inner.draw()}),
            Shape(["null", inner.schema, "string"], lambda: chance.choice([None, inner.draw(), "text"])),
        ]
    )


def generated(seed: int) -> Iterator[Topic]:
    """Yield an Avro topic, and JSON topics whose roots are an object, alternatives and an array."""
    chance = random.Random(seed)
    schema, draw = _avro(chance, count())
    yield Topic(f"drawn_{seed}_avro", "avro", schema, [draw() for _ in range(VALUES)])
    for root in ("object", "alternatives", "array"):
        schemas = _JsonSchemas(chance)
        schema, draw = getattr(schemas, root)(0)
        schema |= {"$schema": "https://json-schema.org/draft/2020-12/schema", "$defs": schemas.definitions}
        values = [draw() for _ in range(VALUES)]
        for value in values:
            Draft202012Validator(schema).validate(value)
        yield Topic(f"drawn_{seed}_{root}", "json", schema, values)
