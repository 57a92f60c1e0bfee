"""Reads the time of a record batch from its header, without decompressing it. Lag in seconds rests on this."""

from __future__ import annotations

import struct
from typing import Final

PEEK_BYTES: Final = 4096
"""A fetch of this size passes some fifty transaction markers. Brokers send a larger first batch whole."""

_HEADER: Final = struct.Struct(">8xi4xb4xh12xq")
"""Length, magic, attributes and max timestamp of a batch of format v2."""
_LOG_OVERHEAD: Final = 12
_CONTROL: Final = 0x20


def first_timestamp_ms(batches: bytes) -> int | None:
    """The time (Unix ms) of the first batch with user records; -1 if it has none; None if there is no such batch.

    Transaction markers are skipped: a consumer that has only a marker before it is not late.
    """
    position = 0
    while position + _HEADER.size <= len(batches):
        length, magic, attributes, timestamp_ms = _HEADER.unpack_from(batches, position)
        if magic != 2 or length <= 0:
            return -1
        if not attributes & _CONTROL:
            return max(int(timestamp_ms), -1)
        position += _LOG_OVERHEAD + length
    return None
