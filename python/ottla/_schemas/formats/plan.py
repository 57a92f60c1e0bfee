"""Plans: what the native codec does for each type of a schema. A plan is derived once, and run for every record."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence, Set
from contextlib import suppress
from datetime import date, datetime, time
from decimal import Decimal
from enum import Enum
from functools import cache, partial
from numbers import Integral, Real
from sys import intern
from typing import TYPE_CHECKING, Any, Final, Literal
from uuid import UUID

from msgspec import UNSET, Struct, field
from msgspec.structs import replace

from ottla._native import PlanReader, PlanWriter
from ottla._schemas.logical import Nanos
from ottla._schemas.types import TIMES, Kind, Type
from ottla._schemas.values import Convert, Converter, key_text

if TYPE_CHECKING:
    from ottla._schemas.classes.models import Model

_KINDS: Final[Mapping[str, Kind]] = {"unsigned-int": "unsigned", "unsigned-long": "unsigned", "enum": "string"}
_EXACT: Final[Mapping[type, Convert]] = {
    str: str.__str__,
    datetime: lambda value: datetime.combine(value.date(), value.timetz()),
    date: lambda value: date(value.year, value.month, value.day),
    Decimal: Decimal,
    UUID: lambda value: UUID(int=value.int),
    bytearray: bytes,
    memoryview: bytes,
    Integral: int,
    Real: float,
}
"""Conversions from subclasses and similar types, such as NumPy's numbers, to the types that the native codec takes."""
_NATIVE: Final = frozenset((bool, int, float, str, bytes, date, datetime, Decimal, UUID))


class Part(Struct):
    """A field of a record, a branch of a union, a symbol of an enum, or the one inner node of other kinds."""

    node: Any = 0
    name: str = ""
    shape: Literal["one", "skipped", "optional", "repeated", "packed", "entries"] = "one"
    default: Any = UNSET
    """What is written if the field is missing."""
    number: int = 0
    oneof: int = 0
    is_group: bool = False


class Node(Struct, eq=False):
    """One step of a plan. Nodes may form cycles. See `rust/ottla-codec` for the attributes.

    The kinds are those of `Type`, `null`, `unsigned-int`, `unsigned-long`, and:

    - `call` applies `object` to what its inner node reads, or to what it is to write.
    - `default` reads its inner node from `data`.
    - `fail` raises an error with the text `label`.

    The `object` of a record that is read is the dict to copy. For writing, it has the attributes by class,
    and that of an enum or a union has the numbers by name.
    """

    kind: str
    parts: list[Part] = field(default_factory=list)
    object: Any = None
    label: str = ""
    coerce: Convert | None = None
    """Converts a value that the node does not take as it is, or raises any exception."""
    size: int | None = None
    unit_us: int = 1
    scale: int | None = None
    precision: int | None = None
    encoding: Literal["plain", "zigzag", "fixed", "closed"] = "plain"
    """A `closed` time or decimal is written only from its Python type, and not from its stored form."""
    data: bytes = b""


def calling(function: Convert, inner: Node) -> Node:
    return Node("call", [Part(inner)], function)


def _flattened(root: Node) -> list[Node]:
    """Return all nodes, beginning with the root, with indexes in place of their inner nodes."""
    nodes, indexes = [root], {id(root): 0}

    def indexed(part: Part) -> Part:
        if isinstance(part.node, Node) and indexes.setdefault(id(part.node), len(nodes)) == len(nodes):
            nodes.append(part.node)
        return replace(part, node=indexes.get(id(part.node), 0), name=intern(part.name))

    return [replace(node, parts=list(map(indexed, node.parts))) for node in nodes]  # `nodes` grows


def reader_of(format: str, root: Node, lenient: Callable[[], Node] | None = None) -> PlanReader:
    """Return the reader for a plan.

    A schema accepts dates and times that Python cannot hold, and the native nodes reject them. `lenient` returns a
    slower plan that keeps such values. It is derived at the first failure, and runs only for the records that fail.
    """
    if lenient is None:
        return PlanReader(format, _flattened(root))
    second = cache(lambda: reader_of(format, lenient()))
    return PlanReader(format, _flattened(root), lambda data: second()(data))  # noqa: PLW0108  # not derived yet


class Source(Struct, frozen=True):
    """Where the values that are written come from.

    Attributes:
        model: Their class. Without it, records are dicts.
        is_text: They are parsed JSON, which has bytes in Base64.
        takes_zones: A `time` with a zone is written in UTC. Otherwise it is rejected, since it would be read as naive.
        is_exact: A Protobuf date or time may have nanoseconds, or be the fields of its message. That is slower.
    """

    model: Model | None = None
    is_text: bool = False
    takes_zones: bool = False
    is_exact: bool = False

    def writer(self, format: str, root: Node, prefix: bytes) -> PlanWriter:
        if self.model is None:
            return PlanWriter(format, _flattened(root), prefix, is_strict=self.is_text)
        prepared = self.model.kind if self.model.is_direct else None
        return PlanWriter(
            format, _flattened(root), prefix, is_strict=True, prepare=self.model.prepare, prepared=prepared
        )

    def node(self, kind: str, label: str = "", **attributes: Any) -> Node:
        """Return a node for writing a value that is not a record."""
        convert = {"array": _list, "map": _with_text_keys}.get(kind) or partial(self._scalar, kind)
        if kind == "decimal" and label and self.model is not None:
            label += ". Round it, or declare more in the class (docs/schemas.md)"
        if kind in ("time", "timestamp", "local-timestamp"):
            label = f"of type {kind}, in whole microseconds"
            label += " and without a zone. Use a str to keep the zone" * (kind == "time" and not self.takes_zones)
        if kind in (*TIMES, "decimal") and self.model is not None and self.model.is_direct:
            attributes["encoding"] = "closed"  # a number in place of a datetime has no known unit
            convert = partial(_not_stored, convert) if kind in TIMES else convert
        coerce = partial(self._coerce, convert, kind in ("enum", "string"))
        return Node(kind, label=label or f"of type {kind}", coerce=coerce, **attributes)

    def record(self, name: str, fields: Sequence[str]) -> Node:
        """Return the node for a record, without its parts."""
        classes = {} if self.model is None else self.model.attributes(name, fields)

        def convert(value: Any) -> Any:
            return _dict(
                value if self.model is None or isinstance(value, Mapping) else self.model.fields(classes, value)
            )

        return Node("record", object=classes, label=f"of type {name}", coerce=convert)

    def _coerce(self, convert: Convert, takes_text: bool, value: Any) -> Any:
        if isinstance(value, Enum):
            value = value._value_
            if type(value) is str and takes_text:
                return value
        if self.model is None:
            return convert(value)
        with suppress(TypeError, ValueError):
            return convert(value)
        return convert(self.model.plain(value))

    def _scalar(self, kind: Any, value: Any) -> Any:
        if type(value) not in _NATIVE and not isinstance(value, Nanos):
            value = next((exact(value) for base, exact in _EXACT.items() if isinstance(value, base)), value)
        if kind == "bytes" and not self.is_text:
            return value
        if kind not in _CONVERTERS:
            _CONVERTERS[kind] = Converter(Type(_KINDS.get(kind, kind)))
        found = _CONVERTERS[kind](value)
        if kind == "time" and (found.tzinfo or (isinstance(value, time) and value.tzinfo)):
            if not self.takes_zones:
                raise TypeError
            return found if isinstance(found, Nanos) else found.replace(tzinfo=None)
        return found


_CONVERTERS: Final[dict[str, Callable[[Any], Any]]] = {}
PLAIN: Final = Source(takes_zones=True)
FROM_JSON: Final = Source(is_text=True, takes_zones=True, is_exact=True)


def _not_stored(convert: Convert, value: Any) -> Any:
    if isinstance(value, Real):
        raise TypeError
    return convert(value)


def _list(value: Any) -> list[Any]:
    if isinstance(value, str | bytes | bytearray) or not isinstance(value, Sequence | Set):
        raise TypeError
    return list(value)


def _dict(value: Any) -> dict[Any, Any]:
    if not isinstance(value, Mapping):
        raise TypeError
    return dict(value)


def _with_text_keys(value: Any) -> dict[str, Any]:
    return {key_text(key): part for key, part in _dict(value).items()}
