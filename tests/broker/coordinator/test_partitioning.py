"""Groups map to the same partitions as in Kafka."""

from __future__ import annotations

import pytest

from ottla.broker.coordinator.core.partitioning import partition_of


@pytest.mark.parametrize(
    ("group_id", "partition"),
    [
        # java.lang.String.hashCode, computed by a JVM
        ("", 0),
        ("a", 47),
        ("golden-848", 32),
        ("polygenelubricants", 0),  # hash code Integer.MIN_VALUE
        ("\U0001f600", 49),
        ("group-é", 33),
    ],
)
def test_the_partition_follows_javas_hash(group_id: str, partition: int) -> None:
    assert partition_of(group_id, 50) == partition
