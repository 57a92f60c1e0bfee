"""Metadata logs that Apache Kafka wrote."""

from __future__ import annotations

import struct
from collections.abc import Iterator
from pathlib import Path

GOLDEN = Path(__file__).parents[1] / "golden" / "metadata"
KAFKAS_LOG = GOLDEN / "kafka-4.3.1.log"
KAFKAS_RECORDS = [line.split() for line in (GOLDEN / "kafka-4.4.0-records.txt").read_text().splitlines()]
"""Kind, version and bytes of one record of each kind and version, written by Apache Kafka 4.4.0."""


def _varint(data: bytes, at: int) -> tuple[int, int]:
    shift = value = 0
    while True:
        byte = data[at]
        at += 1
        value |= (byte & 0x7F) << shift
        shift += 7
        if byte < 0x80:
            return (value >> 1) ^ -(value & 1), at


def values_in(log: bytes) -> Iterator[bytes]:
    """The values of the records in a log of uncompressed batches, control batches left out."""
    at = 0
    while at + 61 <= len(log):
        (length,) = struct.unpack_from(">i", log, at + 8)
        (attributes,) = struct.unpack_from(">h", log, at + 21)
        (count,) = struct.unpack_from(">i", log, at + 57)
        here = at + 61
        for _ in range(count if not attributes & 0x20 else 0):
            size, here = _varint(log, here)
            end = here + size
            _, here = _varint(log, here + 1)
            _, here = _varint(log, here)
            key_size, here = _varint(log, here)
            value_size, here = _varint(log, here + max(key_size, 0))
            yield log[here : here + value_size]
            here = end
        at += 12 + length
