"""The descriptors of a registry's Protobuf schemas, and the position of a message type. Requires `protobuf`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from google.protobuf.message import DecodeError

from ottla._schemas.formats.protobuf_imports import with_imports

_FIELD: Final = descriptor_pb2.FieldDescriptorProto
_RANGES: Final = {
    _FIELD.Type.Value(f"TYPE_{name}"): bounds
    for names, bounds in (
        ("BOOL", range(2)),
        ("INT32 SINT32 SFIXED32 ENUM", range(-(2**31), 2**31)),
        ("INT64 SINT64 SFIXED64", range(-(2**63), 2**63)),
        ("UINT32 FIXED32", range(2**32)),
        ("UINT64 FIXED64", range(2**64)),
    )
    for name in names.split()
}


def pool_of(files: Iterable[Any]) -> Any:
    """Return a new descriptor pool with these files, which are in dependency order, and their built-in imports."""
    pool = descriptor_pool.DescriptorPool()
    for file in with_imports(files):
        pool.Add(file)
    return pool


def is_map(field: Any) -> bool:
    return field.message_type is not None and bool(field.message_type.GetOptions().map_entry)


def replaces(field: Any, old: Any) -> bool:
    """Return whether a field reserves the name of an earlier one with its number, or has an unrelated type."""

    def family(one: Any) -> str:
        if one.message_type is not None:
            return "map" if is_map(one) else str(one.message_type.name)
        return str(_FIELD.Type.Name(one.type)).rstrip("2346").replace("UINT", "INT").replace("BYTES", "STRING")

    field.containing_type.CopyToProto(message := descriptor_pb2.DescriptorProto())
    return old.name in message.reserved_name or family(field) != family(old)


def reconciler(
    written: Any, own: Any, is_reused: Callable[[Any, Any], bool], *, checks_ranges: bool
) -> Callable[[bytes], bytes] | None:
    """Return what prepares a writer's message for a reader that goes by number, or None if it needs nothing.

    It removes the fields whose numbers mean something else to the reader. With `checks_ranges`, it raises `ValueError`
    for an integer that the reader's type would truncate. `is_reused` gets the writer's field and the reader's.
    """
    found = _Reconciler(written, own)
    found.compare(is_reused, checks_ranges=checks_ranges)
    return found.prepare if found.dropped or found.bounds else None


class _Reconciler:
    """The differences between two versions of a message, by the descriptors of the writer's fields.

    Attributes:
        dropped: The fields whose numbers mean something else to the reader.
        bounds: The values that the reader can hold, for the integers that the writer has widened.
    """

    def __init__(self, written: Any, own: Any) -> None:
        self._written, self._own = written, own
        self.dropped: set[Any] = set()
        self.bounds: dict[Any, range] = {}

    def compare(self, is_reused: Callable[[Any, Any], bool], *, checks_ranges: bool) -> None:
        messages = [(self._written, self._own)]
        seen = set(messages)
        for written, own in messages:  # grows
            for field in written.fields:
                if (other := own.fields_by_number.get(field.number)) is None:
                    continue
                inner = field.message_type, other.message_type
                if other.name != field.name and (replaces(other, field) or is_reused(field, other)):
                    self.dropped.add(field)
                elif None not in inner and inner not in seen:
                    messages.append(inner)
                    seen.add(inner)
                elif checks_ranges and _is_wider(field.type, other.type):
                    self.bounds[field] = _RANGES[other.type]

    def prepare(self, data: bytes) -> bytes:
        try:
            message = message_factory.GetMessageClass(self._written).FromString(data)
        except DecodeError as error:
            raise ValueError(f"the bytes do not match their Protobuf schema: {error}") from None
        self._reconcile(message, "")
        return bytes(message.SerializePartialToString()) if self.dropped else data

    def _reconcile(self, message: Any, prefix: str) -> None:
        for field, value in message.ListFields():
            path = prefix + field.name
            if field in self.dropped:
                message.ClearField(field.name)
            elif is_map(field):
                self._visit(field.message_type.fields[0], value.keys(), path)
                self._visit(field.message_type.fields[1], value.values(), path)
            else:
                self._visit(field, value if field.is_repeated else [value], path)

    def _visit(self, field: Any, values: Iterable[Any], path: str) -> None:
        if field.message_type is not None:
            for message in values:
                self._reconcile(message, path + ".")
        elif field in self.bounds:
            for number in values:
                if int(number) not in self.bounds[field]:
                    problem = f"its type in the class {self._own.name} cannot hold"
                    raise ValueError(f"the field {path!r} is {number}, which {problem}")


def _is_wider(written_type: int, own_type: int) -> bool:
    """Return whether both are integer types, and the first has values that the second lacks."""
    if written_type not in _RANGES or own_type not in _RANGES:
        return False
    wide, narrow = _RANGES[written_type], _RANGES[own_type]
    return wide[0] not in narrow or wide[-1] not in narrow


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
