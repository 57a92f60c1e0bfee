"""The offsets file of a standalone worker, in Kafka Connect's format: a serialized Java HashMap of byte arrays.

Source: the Java Object Serialization Specification, chapter 6. Only what such a map needs is implemented.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from typing import Final

from ottla.connect.worker.codec import StorageRecord

_MAP: Final = (
    b"\xac\xed\x00\x05sr\x00\x11java.util.HashMap\x05\x07\xda\xc1\xc3\x16\x60\xd1\x03\x00\x02"
    b"F\x00\x0aloadFactorI\x00\x09thresholdxp\x3f\x40\x00\x00"
)
_NEW_ARRAY: Final = b"ur\x00\x02[B\xac\xf3\x17\xf8\x06\x08\x54\xe0\x02\x00\x00xp"
"""The prefix of the first byte array, with its class descriptor."""
_ARRAY: Final = b"uq\x00\x7e\x00\x02"
"""The prefix of later byte arrays, which refer to the class descriptor as the stream's third handle."""
_NULL: Final = b"p"
_END: Final = b"x"


class MalformedOffsetsFile(ValueError):
    """The file is not a serialized map of offsets."""


def write_offsets(records: Iterable[StorageRecord]) -> bytes:
    """Serialize records as the content of an offsets file."""
    entries = list(records)
    capacity = 16
    while len(entries) > capacity * 3 // 4:
        capacity *= 2
    out = bytearray(_MAP + struct.pack(">ibbii", capacity * 3 // 4, 0x77, 8, capacity, len(entries)))
    prefix = _NEW_ARRAY
    for entry in entries:
        for part in entry:
            if part is None:
                out += _NULL
            else:
                out += prefix + struct.pack(">i", len(part)) + part
                prefix = _ARRAY
    return bytes(out + _END)


def read_offsets(data: bytes) -> list[StorageRecord]:
    """Parse an offsets file.

    Raises:
        MalformedOffsetsFile: The file is truncated or has another format.
    """
    if not data:
        return []
    if not data.startswith(_MAP):
        raise MalformedOffsetsFile("it does not have the header of a Kafka Connect offsets file")
    position = len(_MAP) + 4
    try:
        _, length, _, count = struct.unpack_from(">bbii", data, position)
        position += 2 + length
        found = []
        for _ in range(count):
            key, position = _read_array(data, position)
            value, position = _read_array(data, position)
            if key is not None:
                found.append(StorageRecord(key, value))
    except struct.error:
        raise MalformedOffsetsFile("it is truncated") from None
    return found


def _read_array(data: bytes, position: int) -> tuple[bytes | None, int]:
    if data.startswith(_NULL, position):
        return None, position + 1
    for prefix in (_ARRAY, _NEW_ARRAY):
        if data.startswith(prefix, position):
            start = position + len(prefix) + 4
            (length,) = struct.unpack_from(">i", data, start - 4)
            if length < 0 or start + length > len(data):
                raise MalformedOffsetsFile(f"an entry at byte {position} is truncated")
            return data[start : start + length], start + length
    raise MalformedOffsetsFile(f"there is no entry at byte {position}")
