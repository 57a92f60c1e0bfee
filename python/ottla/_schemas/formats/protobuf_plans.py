"""The plans for Protobuf, from the descriptor of a message. Requires `protobuf`."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from datetime import date, datetime, time
from functools import partial
from sys import intern
from typing import Any, Final

import msgspec
from google.protobuf import descriptor_pb2
from msgspec import UNSET

from ottla._native import PlanReader
from ottla._schemas.formats.plan import Node, Part, Source, calling, reader_of
from ottla._schemas.formats.protobuf import is_map
from ottla._schemas.formats.protobuf_types import JSON_MESSAGES, MESSAGES, WRAPPERS
from ottla._schemas.logical import Nanos, moment_of, nanoseconds_of, with_nanos
from ottla._schemas.types import TIMES, US, Kind, Type
from ottla._schemas.values import Convert, Converter, key_text

_FIELD: Final = descriptor_pb2.FieldDescriptorProto
_SCALARS: Final[Mapping[int, tuple[str, Any]]] = {
    _FIELD.TYPE_BOOL: ("boolean", "plain"),
    _FIELD.TYPE_BYTES: ("bytes", "plain"),
    _FIELD.TYPE_DOUBLE: ("double", "plain"),
    _FIELD.TYPE_FIXED32: ("unsigned-int", "fixed"),
    _FIELD.TYPE_FIXED64: ("unsigned-long", "fixed"),
    _FIELD.TYPE_FLOAT: ("float", "plain"),
    _FIELD.TYPE_INT32: ("int", "plain"),
    _FIELD.TYPE_INT64: ("long", "plain"),
    _FIELD.TYPE_SFIXED32: ("int", "fixed"),
    _FIELD.TYPE_SFIXED64: ("long", "fixed"),
    _FIELD.TYPE_SINT32: ("int", "zigzag"),
    _FIELD.TYPE_SINT64: ("long", "zigzag"),
    _FIELD.TYPE_STRING: ("string", "plain"),
    _FIELD.TYPE_UINT32: ("unsigned-int", "plain"),
    _FIELD.TYPE_UINT64: ("unsigned-long", "plain"),
}
_INTEGERS: Final = {type_ for type_, (kind, _) in _SCALARS.items() if kind.endswith(("int", "long"))}
_LOGICAL: Final = {name: kind for kind, name in MESSAGES.items()}


def _from_value(value: Mapping[str, Any]) -> Any:
    return next((part for name, part in value.items() if part is not None and name != "null_value"), None)


def _to_value(value: Any) -> dict[str, Any]:
    if value is None:
        return {"null_value": "NULL_VALUE"}
    if isinstance(value, bool | str):
        return {"bool_value" if isinstance(value, bool) else "string_value": value}
    if isinstance(value, int) and float(value) != value:
        raise ValueError(f"{value} would be rounded, because the numbers in a Struct are doubles")
    if isinstance(value, Mapping | list | tuple):
        return {"struct_value" if isinstance(value, Mapping) else "list_value": value}
    if isinstance(value, int | float) or type(value).__name__ == "Decimal":
        return {"number_value": float(value)}
    return _to_value(msgspec.to_builtins(value))


def _from_moment(kind: Kind, keeps_nanos: bool, fields: dict[str, int]) -> Any:
    """Convert a `Date`, a `TimeOfDay` or a `Timestamp`. One that Python cannot hold stays the fields of its message.

    `Date` allows 0 for its year, month and day, and `TimeOfDay` allows 24:00:00 and leap seconds.
    """
    microseconds, rest = divmod(fields.get("nanos", 0), US)
    if not 0 <= microseconds < 10**6:
        return fields
    try:
        if kind == "date":
            return date(fields["year"], fields["month"], fields["day"])
        if kind == "time":
            moment = time(fields["hours"], fields["minutes"], fields["seconds"], microseconds)
        else:
            moment = moment_of("timestamp", US, fields["seconds"] * 10**6 + microseconds)
    except ValueError:
        return fields
    return with_nanos(moment, rest) if keeps_nanos else moment


def _to_moment(convert: Convert, value: Any) -> Mapping[str, int]:
    """Return the fields of a `Date`, a `TimeOfDay` or a `Timestamp`. This is the inverse of `_from_moment`."""
    if isinstance(value, Mapping):
        return value
    moment: Any = value if isinstance(value, Nanos) else convert(value)
    seconds, nanos = divmod(nanoseconds_of(moment), 10**9)
    if isinstance(moment, datetime):
        return {"seconds": seconds, "nanos": nanos}
    if isinstance(moment, date):
        return {"year": moment.year, "month": moment.month, "day": moment.day}
    return {"hours": seconds // 3600, "minutes": seconds // 60 % 60, "seconds": seconds % 60, "nanos": nanos}


def _unwrapping(name: str) -> tuple[Convert, Convert] | None:
    """Return the conversions from and to the fields of a well-known message that stands for a plain value."""
    if name == "google.protobuf.Value":
        return _from_value, _to_value
    if (field := "value" if name in WRAPPERS else JSON_MESSAGES.get(name)) is None:
        return None
    return (lambda fields: fields[field]), (lambda value: {field: value})


def _part(field: Any, node: Node) -> Part:
    part = Part(node, field.name, "optional" if field.has_presence else "one", None, field.number)
    if field.is_repeated:
        part.shape = "entries" if is_map(field) else "packed" if field.is_packed else "repeated"
    part.is_group = field.type == _FIELD.TYPE_GROUP
    if (oneof := field.containing_oneof) is not None and len(oneof.fields) > 1:
        part.oneof = oneof.index + 1
    return part


def _by_number(message: Any) -> list[Any]:
    return sorted(message.fields, key=lambda field: field.number)


def message_reader(message: Any, written: Any = None, *, is_exact: bool = False) -> PlanReader:
    """Return the reader for a message's descriptor.

    Args:
        message: The descriptor.
        written: The writer's descriptor pool, if it has another version. An integer is read as its writer's type, since
            Protobuf's own rule would truncate one that was widened.
        is_exact: Times keep their nanoseconds, which is slower.
    """

    def plan(*, is_lenient: bool) -> Node:
        return Reading(written, is_exact=is_exact, is_lenient=is_lenient).message(message)

    return reader_of("PROTOBUF", plan(is_lenient=False), partial(plan, is_lenient=True))


class Reading:
    """Derives the nodes for `message_reader`. With `is_lenient`, Python converts all dates and times."""

    def __init__(self, written: Any = None, *, is_exact: bool = False, is_lenient: bool = False) -> None:
        self._written, self._is_exact, self._is_lenient = written, is_exact, is_lenient
        self._known: dict[str, Node] = {}
        self._queue: list[tuple[Node, Any]] = []

    def message(self, message: Any) -> Node:
        root = self._declared(message)
        for node, described in self._queue:  # grows; a chain of messages can be longer than the stack
            node.parts = [_part(field, self._element(field)) for field in _by_number(described)]
        return root

    def _declared(self, message: Any) -> Node:
        if (node := self._known.get(message.full_name)) is None:
            node = self._known[message.full_name] = Node(
                "record", object=dict.fromkeys(intern(f.name) for f in message.fields)
            )
            self._queue.append((node, message))
        return node

    def _element(self, field: Any) -> Node:
        if (enum := field.enum_type) is not None:
            if enum.full_name not in self._known:
                names = {value.number: value.name for value in reversed(list(enum.values))}  # the first alias counts
                parts = [Part(name=name, number=number) for number, name in sorted(names.items())]
                self._known[enum.full_name] = Node("enum", parts, encoding="closed" if enum.is_closed else "plain")
            return self._known[enum.full_name]
        if field.message_type is None:
            kind, encoding = _SCALARS[self._stored_type(field)]
            return Node(kind, encoding=encoding)
        name = field.message_type.full_name
        if (logical := _LOGICAL.get(name)) is not None:
            needs_nanos = self._is_exact and logical in ("time", "timestamp")
            if needs_nanos or (self._is_lenient and logical in TIMES):
                return calling(partial(_from_moment, logical, self._is_exact), self._declared(field.message_type))
            return Node(logical)
        node = self._declared(field.message_type)
        return calling(functions[0], node) if (functions := _unwrapping(name)) else node

    def _stored_type(self, field: Any) -> int:
        found = field
        if self._written is not None and field.type in _INTEGERS:
            with suppress(KeyError):
                message = self._written.FindMessageTypeByName(field.containing_type.full_name)
                found = message.fields_by_number[field.number]
        return int(found.type if found.type in _INTEGERS else field.type)


class Writing:
    """Derives the nodes for writing. A class's own types say what its texts hold, and which fields may be null."""

    def __init__(self, source: Source) -> None:
        self._source, self._known = source, dict[str, Node]()

    def message(self, message: Any, own: Type | None = None) -> Node:
        if (node := self._known.get(message.full_name)) is None:
            fields, types = _by_number(message), {f.name: f for f in own.fields} if own else {}
            node = self._known[message.full_name] = self._source.record(message.name, [f.name for f in fields])
            has_attributes = bool(node.object and self._source.model and self._source.model.is_direct)
            for field in fields:
                type_ = types[field.name].type if field.name in types else None
                part = _part(field, self._field(field, type_))
                may_be_absent = type_ is None or (not has_attributes and types[field.name].default is not UNSET)
                if field.is_required or not (may_be_absent or (type_ and type_.nullable)):
                    part.default = UNSET
                node.parts.append(part)
        return node

    def _field(self, field: Any, own: Type | None) -> Node:
        own = own.parts[0] if own and own.kind in ("array", "map") and field.is_repeated else own
        if not is_map(field):
            return self._element(field, own)
        key, value = _by_number(field.message_type)
        entry = self._source.node("map")
        entry.kind, entry.parts = (
            "record",
            [_part(key, self._element(key, None)), _part(value, self._element(value, own))],
        )
        entry.parts[0].node.coerce = key_text if key.type == _FIELD.TYPE_STRING else msgspec.json.decode
        return entry

    def _element(self, field: Any, own: Type | None) -> Node:
        source = self._source
        if (enum := field.enum_type) is not None:
            if enum.full_name not in self._known:
                numbers, encoding = {v.name: v.number for v in enum.values}, "closed" if enum.is_closed else "plain"
                label = f"one of {list(numbers)}"[:200]
                self._known[enum.full_name] = source.node("enum", label, object=numbers, encoding=encoding)
            return self._known[enum.full_name]
        if field.type == _FIELD.TYPE_STRING and own is not None and own.kind != "string":
            return self._text(own)
        if field.message_type is None:
            return source.node(_SCALARS[field.type][0], encoding=_SCALARS[field.type][1])
        kind = _LOGICAL.get(name := field.message_type.full_name)
        if kind == "decimal" and own is not None and own.precision:  # more digits would not fit the field's column
            label = f"a decimal with at most {own.scale} places and {own.precision} digits"
            return source.node(kind, label, scale=own.scale, precision=own.precision)
        if kind in TIMES and source.is_exact:
            return calling(partial(_to_moment, Converter(Type(kind))), self.message(field.message_type))
        if kind is not None:
            return source.node(kind)
        if functions := _unwrapping(name):
            return calling(functions[1], self.message(field.message_type))
        return self.message(field.message_type, own)

    def _text(self, own: Type) -> Node:
        """Return the node for a kind that Protobuf lacks."""
        if own.kind == "uuid":
            return self._source.node("uuid")
        coerce: Any = self._source.node(own.kind).coerce
        if own.kind == "enum":
            convert = partial(_symbol, frozenset(own.symbols), Converter(own), coerce)
            return calling(convert, Node("string"))
        return calling(lambda value: coerce(value).isoformat(), Node("string"))


def _symbol(symbols: frozenset[str], check: Convert, coerce: Convert, value: Any) -> Any:
    text = getattr(value, "_value_", value)
    return text if type(text) is str and text in symbols else check(coerce(text))
