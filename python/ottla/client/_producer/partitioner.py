"""Which partition a record belongs to."""

from __future__ import annotations

from ottla._native import murmur2


def partition_for(key: bytes, partitions: int) -> int:
    """As producers choose it, Java's and this one, of a topic with so many partitions."""
    return (murmur2(key) & 0x7FFFFFFF) % partitions
