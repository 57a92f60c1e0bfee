"""The descriptors of a registry's Protobuf schemas, and the position of a message type. Requires `protobuf`."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Any

from google.protobuf import descriptor_pool

from ottla._schemas.protobuf_imports import with_imports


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
