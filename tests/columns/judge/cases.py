"""Draws a schema, a chain of compatible changes and values, and says what a reader must return.

Nothing here uses Ottla's type model. `writers.check_resolution` compares `resolve` with each format's own library.
"""

from __future__ import annotations

import base64
import json
import random
import struct
from collections.abc import Iterator
from dataclasses import dataclass, replace
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from itertools import count
from typing import Any, Final, NamedTuple
from uuid import UUID

PARTITIONS: Final = 3
REQUIRED: Final[Any] = object()


@dataclass(frozen=True)
class Shape:
    """A type. `parts` holds the element of an array or a map, or the branches of a union."""

    kind: str
    optional: bool = False
    name: str = ""
    columns: tuple[Column, ...] = ()
    parts: tuple[Shape, ...] = ()
    symbols: tuple[str, ...] = ()


@dataclass(frozen=True)
class Column:
    """A field. Its number identifies it in all versions. Protobuf writes it as `reuses`, if that is set."""

    number: int
    name: str
    shape: Shape
    default: Any = REQUIRED
    aliases: tuple[str, ...] = ()
    reuses: int = 0
    is_declared: bool = True


class Branch(NamedTuple):
    """The value of a union."""

    name: str
    value: dict[str, Any]


class Row(NamedTuple):
    """A record, and the index of the version that it is written with."""

    version: int
    key: dict[str, Any]
    value: dict[str, Any]


DIGITS: Final = {"money": (10, 2), "decimal": (38, 9), "wide decimal": (65, 30)}
_BASIC: Final = ("boolean", "long", "double", "string", "date", "timestamp")
_BINARY: Final = (*_BASIC, "int", "float", "bytes")
_TIMES: Final = ("time", "timestamp ms", "local timestamp", "uuid")
_KINDS: Final = {
    "AVRO": (*_BINARY, *_TIMES, *DIGITS, "enum", "union"),
    "PROTOBUF": (*_BINARY, "unsigned", "any decimal", "object", "enum"),
    "JSON": (*_BASIC, "uuid", "enum"),
    "converter": (*_BINARY, *_TIMES, *DIGITS, "day number"),
    "class": (*_BASIC, "money", "uuid", "enum"),
}
_CHANGES: Final = {
    "AVRO": ("add", "add with default", "remove", "rename", "reorder", "widen", "bytes to string", "add symbol"),
    "PROTOBUF": ("add", "remove", "rename", "reorder", "widen", "bytes to string", "add symbol"),
    "JSON": ("add", "reorder", "add symbol"),
    "converter": ("add", "widen"),
    "class": ("add", "add symbol"),
}
_MESSAGES: Final = ("record", "date", "timestamp", "any decimal", "object")
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


class Case:
    """The history of one topic. Its keys gain a field in the last version, which updates some earlier keys."""

    def __init__(self, format_: str, writer: str, seed: int) -> None:
        self.format, self.writer, self.seed = format_, writer, seed
        self.topic = f"{format_}_{writer}_{seed}".lower()
        self.changes: list[str] = []
        self._chance, self._numbers = random.Random(self.topic), count(2)
        self._dialect = writer if writer in _KINDS else format_
        self._kinds = _KINDS[self._dialect]
        identifier = Column(1, "id", Shape("long"))
        kinds = [*self._kinds, "array", "map", "record"]
        self._chance.shuffle(kinds)
        self.versions = [Shape("record", name="Row", columns=(identifier, *(self._column(k, 0) for k in kinds)))]
        for _ in range(2):
            shape = self.versions[-1]
            for _ in range(3):
                shape = self._changed(shape, self._chance.choice(_CHANGES[self._dialect]))
            self.versions.append(shape)
        self.versions = [replace(one, columns=one.columns + self._extras(at)) for at, one in enumerate(self.versions)]
        key = Shape("record", name="Key", columns=(identifier,))
        region = Column(2, "region", Shape("string", optional=True), None)
        self.key_versions = [key, key, replace(key, columns=(identifier, region))]
        ids = [(0, n) for n in range(6)] + [(1, n) for n in range(6, 12)] + [(2, n) for n in (1, 8, 12, 13, 14)]
        self.rows = [
            Row(at, {"id": n} | ({"region": None} if at == 2 else {}), self._value(self.versions[at]) | {"id": n})
            for at, n in ids
        ]

    def _extras(self, version: int) -> tuple[Column, ...]:
        """Return the fields of a version that no drawn change touches."""
        text, number = Shape("string"), Shape("long")
        if self._dialect == "PROTOBUF":
            return [(Column(900, "removed", text),), (), (Column(901, "reused", text, "", reuses=900),)][version]
        if self._dialect != "JSON":
            return ()
        inner = Column(1, "declared", number), Column(2, "undeclared", number, is_declared=False)
        absent = Shape("array", optional=True, parts=(number,))
        return Column(900, "open", Shape("record", name="Open", columns=inner)), Column(901, "absent", absent, None)

    def _column(self, kind: str, depth: int) -> Column:
        number = next(self._numbers)
        shape = self._shape(kind, depth)
        if self.format == "PROTOBUF" and kind in ("array", "map"):
            optional = False
        else:
            optional = self._chance.random() < 0.4 or (self._dialect == "PROTOBUF" and kind in _MESSAGES)
        name = f"{kind.replace(' ', '_')}_{number}"
        return Column(number, name, replace(shape, optional=optional), None if optional else REQUIRED)

    def _shape(self, kind: str, depth: int) -> Shape:
        name = f"T{next(self._numbers)}"
        if kind in ("array", "map"):
            return Shape(kind, parts=(self._shape(self._chance.choice((*self._kinds, *["record"] * 5)), depth + 1),))
        if kind == "record":
            kinds = self._chance.sample((*self._kinds, *["array", "map", "record"] * (depth < 1)), 3)
            return Shape(kind, name=name, columns=tuple(self._column(each, depth + 1) for each in kinds))
        if kind == "union":  # only their names tell these branches apart
            amount = (Column(1, "amount", Shape("long")),)
            return Shape(kind, parts=tuple(Shape("record", name=name + end, columns=amount) for end in ("In", "Out")))
        return Shape(kind, name=name, symbols=(f"{name}_A", f"{name}_B") if kind == "enum" else ())

    def _changed(self, record: Shape, change: str) -> Shape:
        """Apply a change to a record, or to one within it. A change that fits no field does nothing."""
        columns, chance = list(record.columns), self._chance
        inner = [at for at, column in enumerate(columns) if _record_in(column.shape)]
        if inner and chance.random() < 0.3:
            column = columns[at := chance.choice(inner)]
            changed = self._changed(_record_in(column.shape), change)
            columns[at] = replace(
                column, shape=replace(column.shape, parts=(changed,)) if column.shape.parts else changed
            )
            return replace(record, columns=tuple(columns))
        needed = {"widen": ("int", "float")[: 1 + (self.format == "AVRO")], "bytes to string": ("bytes",)}
        needed["add symbol"] = ("enum",)
        fitting = [
            at for at, c in enumerate(columns) if c.name != "id" and c.shape.kind in needed.get(change, c.shape.kind)
        ]
        if (self.format, change) == ("PROTOBUF", "remove"):  # the registry rejects the removal of a message type
            fitting = [at for at in fitting if columns[at].shape.kind not in ("record", "array", "map")]
        if not fitting or (change == "remove" and len(columns) < 3):
            return record
        column = columns[at := chance.choice(fitting)]
        if change == "add":
            added = self._column(chance.choice(self._kinds), 1)
            columns.append(column := replace(added, shape=replace(added.shape, optional=True), default=None))
        elif change == "add with default":
            kind, default = chance.choice([("long", 10), ("string", "none"), ("boolean", True)])
            added = self._column(kind, 1)
            columns.append(column := replace(added, shape=Shape(kind), default=default))
        elif change == "remove":
            del columns[at]
        elif change == "rename":
            columns[at] = replace(column, name=column.name + "r", aliases=(*column.aliases, column.name))
        elif change == "reorder":
            chance.shuffle(columns)
        elif change == "add symbol":
            symbols = (*column.shape.symbols, column.shape.symbols[-1] + "X")
            columns[at] = replace(column, shape=replace(column.shape, symbols=symbols))
        else:
            kind = {"int": "long", "float": "double", "bytes": "string"}[column.shape.kind]
            columns[at] = replace(column, shape=replace(column.shape, kind=kind))
        self.changes.append(f"{change}: {column.name}")
        return replace(record, columns=tuple(columns))

    def _value(self, shape: Shape) -> Any:
        chance = self._chance
        if shape.optional and chance.random() < 0.3:
            return None
        if shape.kind == "record":
            return {column.name: self._value(column.shape) for column in shape.columns}
        if shape.kind == "array":
            return [self._value(shape.parts[0]) for _ in range(chance.randrange(3))]
        if shape.kind == "map":
            return {key: self._value(shape.parts[0]) for key in ("a", "b c")[: chance.randrange(3)]}
        if shape.kind == "union":
            return Branch((branch := chance.choice(shape.parts)).name, self._value(branch))
        if shape.kind in DIGITS:
            precision, scale = DIGITS[shape.kind]
            unscaled = chance.choice((0, 1250, -1, 10**precision - 1, chance.randrange(-(10**precision), 0) + 1))
            return Decimal(f"{unscaled}E-{scale}")
        moment = _EPOCH + timedelta(microseconds=chance.choice((0, -1001, chance.randrange(-(10**15), 4 * 10**15))))
        choices: dict[str, tuple[Any, ...]] = {
            "any decimal": (Decimal("12.50"), Decimal(-7), Decimal("0.000000000001234"), Decimal(10**30 + 1)),
            "boolean": (False, True),
            "bytes": (b"", b"hello", "\1é".encode()),
            "date": (moment.date(),),
            "day number": (moment.date(),),
            "double": (0.0, 0.1, -2.5, 3.0, 1e300, 5e-324),
            "enum": shape.symbols,
            "float": (0.0, -2.5, _single(0.1), _single(3e38)),
            "int": (0, 7, -(2**31), 2**31 - 1),
            "local timestamp": (moment.replace(tzinfo=None),),
            "long": (0, 7, 2**53 + 1, -(2**63), 2**63 - 1),
            "object": ({"a": 1.5, "b": ["x", None]}, {"c": {"d": True}}),
            "string": ("", "hello", "12", "2026-01-02", 'é"\n', "null"),
            "time": (moment.time(),),
            "timestamp": (moment,),
            "timestamp ms": (moment.replace(microsecond=moment.microsecond // 1000 * 1000),),
            "unsigned": (0, 2**63, 2**64 - 1),
            "uuid": (UUID(int=chance.getrandbits(128)),),
        }
        return chance.choice(choices[shape.kind])

    def resolved(self, row: Row) -> dict[str, Any]:
        """Return a row's value in the last version."""
        return dict(resolve(row.value, self.versions[row.version], self.versions[-1]))

    def has(self, change: str) -> bool:
        return any(each.startswith(change + ":") for each in self.changes)


def _record_in(shape: Shape) -> Any:
    element = shape.parts[0] if shape.kind in ("array", "map") else shape
    return element if element.kind == "record" else None


def _single(number: float) -> float:
    return float(struct.unpack("f", struct.pack("f", number))[0])


def resolve(value: Any, writer: Shape, reader: Shape) -> Any:
    """Convert a value to a later version of its type."""
    if value is None:
        return None
    if reader.kind == "record":
        written = {column.number: column for column in writer.columns}
        return {
            new.name: resolve(value[old.name], old.shape, new.shape)
            if (old := written.get(new.number))
            else new.default
            for new in reader.columns
        }
    if reader.kind == "array":
        return [resolve(part, writer.parts[0], reader.parts[0]) for part in value]
    if reader.kind == "map":
        return {key: resolve(part, writer.parts[0], reader.parts[0]) for key, part in value.items()}
    return value.decode() if (writer.kind, reader.kind) == ("bytes", "string") else value


def differences(shape: Shape, expected: Any, found: Any, *, is_text: bool, path: str = "") -> Iterator[str]:
    """Name each place where a reader's result is not the expected value.

    Args:
        shape: The type of the expected value. Further fields in the result do not count.
        expected: The value.
        found: The result.
        is_text: The reader writes JSON, so times, bytes and decimals may be text. Otherwise they must keep their types.
        path: The field that the value is in.
    """
    nested = {"is_text": is_text}
    if shape.kind in ("object", "union") and isinstance(found, str):
        found = json.loads(found)
    if shape.kind == "map" and isinstance(found, list):
        found = dict(entry.values() if isinstance(entry, dict) else entry for entry in found)
    if expected is None or found is None:
        if found is not expected:
            yield f"{path}: {found!r} instead of {expected!r}"
    elif shape.kind == "record" and isinstance(found, dict):
        for c in shape.columns:
            yield from differences(c.shape, expected[c.name], found.get(c.name), path=f"{path}.{c.name}", **nested)
    elif shape.kind == "array" and isinstance(found, list) and len(found) == len(expected):
        for pair in zip(expected, found, strict=True):
            yield from differences(shape.parts[0], *pair, path=path + "[]", **nested)
    elif shape.kind == "map" and isinstance(found, dict) and found.keys() == expected.keys():
        for key in expected:
            yield from differences(shape.parts[0], expected[key], found[key], path=path + "{}", **nested)
    elif not _is_equal(shape.kind, expected, found, is_text):
        yield f"{path}: {found!r} instead of {expected!r}"


def _is_equal(kind: str, expected: Any, found: Any, is_text: bool) -> bool:
    try:
        if kind == "union":
            found = (found.name, found) if isinstance(found, dict) and hasattr(found, "name") else found
            pairs = [found] if isinstance(found, tuple) else [pair for pair in found.items() if pair[1] is not None]
            return [(name.rpartition(".")[2], value) for name, value in pairs] == [expected]
        if kind in ("float", "double") and type(found) in (int, float, Decimal):
            return bool(expected == (_single(float(found)) if kind == "float" else float(found)))
        if kind == "uuid":
            return bool(expected == (UUID(bytes=found) if isinstance(found, bytes) else UUID(str(found))))
        if isinstance(expected, Decimal) or kind == "unsigned":
            may_be_text = is_text or kind in ("wide decimal", "any decimal")
            return type(found) in (int, Decimal, *[str] * may_be_text) and Decimal(found) == expected
        if is_text and isinstance(expected, bytes):
            found = base64.b64decode(found, validate=True)
        elif is_text and isinstance(expected, date | time):
            found = type(expected).fromisoformat(found)
            if kind == "local timestamp" and found.utcoffset() == timedelta(0):
                found = found.replace(tzinfo=None)
    except (ArithmeticError, AttributeError, TypeError, ValueError):
        return False
    return isinstance(found, type(expected)) and bool(found == expected)
