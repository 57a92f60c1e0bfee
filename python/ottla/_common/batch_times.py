"""Timestamps and transaction markers, read from the headers of record batches without decompression."""

from __future__ import annotations

import struct
from typing import Final

PEEK_BYTES: Final = 4096
"""A fetch of this size covers about fifty transaction markers. Brokers send a larger first batch in full."""

_HEADER: Final = struct.Struct(">8xi4xb4xh12xq")
"""Length, magic, attributes and max timestamp of a batch of format v2."""
_OFFSETS: Final = struct.Struct(">qi4xb4xhi")
"""Base offset, length, magic, attributes and last offset delta."""
_LOG_OVERHEAD: Final = 12
_TRANSACTIONAL: Final = 0x10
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


def record_share(batches: bytes, offsets: range) -> float | None:
    """Return the fraction of these offsets that are not transaction markers, as far as the batches cover them.

    Returns None if none of the batches is transactional.
    """
    position, records, markers, is_transactional = 0, 0, 0, False
    while position + _OFFSETS.size <= len(batches):
        first, length, magic, attributes, last_delta = _OFFSETS.unpack_from(batches, position)
        if magic != 2 or length <= 0 or first >= offsets.stop:
            break
        count = max(0, min(first + last_delta + 1, offsets.stop) - max(first, offsets.start))
        if attributes & _CONTROL:
            markers += count
        else:
            records += count
        is_transactional |= bool(attributes & _TRANSACTIONAL)
        position += _LOG_OVERHEAD + length
    return records / (records + markers) if is_transactional and records + markers else None
