"""The default partitioner."""

from __future__ import annotations

from ottla._native import murmur2


def partition_for(key: bytes, partitions: int) -> int:
    """Return the partition of `key` among `partitions` partitions, as Java's producer does (Murmur2)."""
    return (murmur2(key) & 0x7FFFFFFF) % partitions
