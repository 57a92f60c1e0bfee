"""The timestamp of a record batch, read from its header without decompression. Used to compute lag in seconds."""

from __future__ import annotations

import struct
from typing import Final

PEEK_BYTES: Final = 4096
"""A fetch of this size covers about fifty transaction markers. Brokers send a larger first batch in full."""

_HEADER: Final = struct.Struct(">8xi4xb4xh12xq")
"""Length, magic, attributes and max timestamp of a batch of format v2."""
_LOG_OVERHEAD: Final = 12
_CONTROL: Final = 0x20


def first_timestamp_ms(batches: bytes) -> int | None:
    """Return the timestamp (Unix ms) of the first data batch, -1 if it has none, or None without such a batch.

    Transaction markers are skipped: a consumer with only a marker left to read is not lagging.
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
