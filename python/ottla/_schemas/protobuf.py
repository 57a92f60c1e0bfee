"""Reads and writes Protobuf messages as plain values, with descriptors from a registry. Requires `protobuf`."""

from __future__ import annotations

import base64
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, date, time
from typing import Any, Final

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from google.protobuf.message import DecodeError

from ottla._schemas.protobuf_imports import with_imports
from ottla._schemas.protobuf_types import DATE, DECIMAL, TIME, TIMESTAMP, is_map
from ottla._schemas.types import decimal_of

Readers = Mapping[str, Callable[[Any], Any]]
LOGICAL_READERS: Final[Readers] = {
    TIMESTAMP: lambda found: found.ToDatetime(UTC),
    DECIMAL: lambda found: decimal_of(found.value, found.scale),
    DATE: lambda found: date(found.year, found.month, found.day),
    TIME: lambda found: time(found.hours, found.minutes, found.seconds, found.nanos // 1000),
}
"""The messages that are read as one Python value, by name."""
WIDE_FIELDS: Final = 256
WIDE_FIELD_BYTES_MAX: Final = 1 << 26
"""The limit for bytes times fields, if a nested message is wide. The parser reserves space for absent fields too."""


def pool_of(files: Iterable[Any]) -> Any:
    """Return a new descriptor pool with these files, which are in dependency order, and their built-in imports."""
    pool = descriptor_pool.DescriptorPool()
    for file in with_imports(files):
        pool.Add(file)
    return pool


def write_indexes(path: Sequence[int]) -> bytes:
    """Encode the position of a message type in its file. A single zero stands for the first message."""
    out = bytearray()
    for number in [0] if list(path) == [0] else [len(path), *path]:
        number <<= 1
        while number > 0x7F:
            out.append(number & 0x7F | 0x80)
            number >>= 7
        out.append(number)
    return bytes(out)


def read_indexes(data: bytes) -> tuple[tuple[int, ...], int]:
    """Return the position of a message type in its file, and where the message begins. May raise `ValueError`."""
    if data[:1] == b"\0":
        return (0,), 1
    numbers: list[int] = []
    number = shift = 0
    for position, byte in enumerate(data[:200], 1):
        number, shift = number | (byte & 0x7F) << shift, shift + 7
        if byte < 0x80:
            if number & 1:  # negative in zigzag encoding
                break
            numbers.append(number >> 1)
            number = shift = 0
            if len(numbers) > numbers[0]:
                return tuple(numbers[1:]) or (0,), position
    raise ValueError("the index of the Protobuf message type is malformed")


class _Budget:
    """The fields that a value may still have. An empty message takes two bytes, and yields all of its fields."""

    def __init__(self, data: bytes) -> None:
        self._left = 100_000 + 8 * len(data)

    def spend(self, fields: int) -> None:
        self._left -= fields
        if self._left < 0:
            raise ValueError("the value expands to more than 8 fields per byte")


def _widest_nested(messages: Iterable[Any]) -> int:
    widths = [len(field.message_type.fields) for one in messages for field in one.fields if field.message_type]
    return max([0, *widths, *(_widest_nested(one.nested_types) for one in messages)])


class MessageReader:
    """A reader of the messages of one file.

    Args:
        files: Base64 descriptors by name, in dependency order, with the main file last.
        logical: The messages to read as one value.
    """

    def __init__(self, files: Mapping[str, str], logical: Readers = LOGICAL_READERS) -> None:
        parsed = []
        for name, text in files.items():
            file = descriptor_pb2.FileDescriptorProto.FromString(base64.b64decode(text))
            file.name = name or file.name or "default"
            parsed.append(file)
        self._pool, self._logical = pool_of(parsed), logical
        described = [self._pool.FindFileByName(file.name).message_types_by_name for file in parsed]
        self._messages = [described[-1][message.name] for message in parsed[-1].message_type]
        self._widest = max(_widest_nested(list(messages.values())) for messages in described)
        self._fields: dict[str, list[tuple[str, Any, str]]] = {}

    def message_type(self, path: Sequence[int]) -> Any:
        """Return the descriptor at a position in the file, or raise `ValueError`."""
        try:
            found = self._messages[path[0]]
            for index in path[1:]:
                found = list(found.nested_types)[index]
        except (IndexError, OverflowError):
            raise ValueError(f"the Protobuf schema has no message at the index {list(path)}") from None
        return found

    def read(self, data: bytes) -> tuple[Any, dict[str, Any]]:
        """Return the descriptor and the value of a message that follows its index, or raise `ValueError`."""
        if self._widest > WIDE_FIELDS and len(data) * self._widest > WIDE_FIELD_BYTES_MAX:
            raise ValueError(f"the value is too large for a schema with messages of {self._widest} fields")
        path, position = read_indexes(data)
        message_type = self.message_type(path)
        try:
            message = message_factory.GetMessageClass(message_type).FromString(data[position:])
        except DecodeError as error:
            raise ValueError(str(error)) from None
        return message_type, self._value_of(message, message_type, _Budget(data))

    def _fields_of(self, message_type: Any) -> list[tuple[str, Any, str]]:
        """Return the name of each field, the descriptor of its values, and its shape."""
        if (found := self._fields.get(message_type.full_name)) is None:
            found = self._fields[message_type.full_name] = [
                (field.name, field.message_type.fields_by_name["value"], "map")
                if is_map(field)
                else (field.name, field, "list" if field.is_repeated else "optional" if field.has_presence else "one")
                for field in message_type.fields
            ]
        return found

    def _value_of(self, message: Any, message_type: Any, budget: _Budget) -> dict[str, Any]:
        fields = self._fields_of(message_type)
        budget.spend(len(fields))
        found: dict[str, Any] = {}
        for name, field, shape in fields:
            if shape == "map":
                found[name] = {key: self._part(field, part, budget) for key, part in getattr(message, name).items()}
            elif shape == "list":
                found[name] = [self._part(field, part, budget) for part in getattr(message, name)]
            elif shape == "optional" and not message.HasField(name):
                found[name] = None
            else:
                found[name] = self._part(field, getattr(message, name), budget)
        return found

    def _part(self, field: Any, value: Any, budget: _Budget) -> Any:
        if field.message_type is None:
            if field.enum_type is None:
                return value
            known = field.enum_type.values_by_number.get(value)
            return known.name if known is not None else str(value)
        if (read := self._logical.get(field.message_type.full_name)) is None:
            return self._value_of(value, field.message_type, budget)
        try:
            return read(value)
        except (ValueError, OverflowError, AttributeError, TypeError) as error:
            raise ValueError(f"the field {field.name!r} is not a valid date, time or decimal: {error}") from None
