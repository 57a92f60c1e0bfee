"""Maps a group id or transactional id to its partition of the internal topic, and thereby to its coordinator."""

from __future__ import annotations

import functools

_CACHED_CHARS_MAX = 1000


def partition_of(key: str, partition_count: int) -> int:
    """Return Java's `String.hashCode` of `key` (over UTF-16 code units) modulo the partition count."""
    return (_cached if len(key) <= _CACHED_CHARS_MAX else _partition_of)(key, partition_count)


def _partition_of(key: str, partition_count: int) -> int:
    units = key.encode("utf-16-be", "surrogatepass")
    found = 0
    for i in range(0, len(units), 2):
        found = (31 * found + (units[i] << 8 | units[i + 1])) & 0xFFFFFFFF
    signed = found - (1 << 32) if found & 0x80000000 else found
    # As in Kafka's `Utils.abs`, the smallest int32 has no positive counterpart and maps to 0.
    return (0 if signed == -(1 << 31) else abs(signed)) % partition_count


_cached = functools.lru_cache(maxsize=10_000)(_partition_of)
