"""Timestamp extractors, for `timestamp_extractor=` and `default.timestamp.extractor`.

Without an extractor, a record keeps the timestamp that it has in its topic, and a negative timestamp stops the
application.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any, TypeAlias

from ottla.streams.records import Record

TimestampExtractor: TypeAlias = Callable[[Record[Any, Any], int], int]
"""Called as `(record, partition_time)`. Returns milliseconds since the Unix epoch; a negative result skips the record.

`partition_time` is the highest timestamp of the partition so far, or -1. Kafka's `TimestampExtractor`.
"""


def skip_on_invalid_timestamp(record: Record[Any, Any], partition_time: int) -> int:
    """Use the record's timestamp, and skip the record if it has none. Kafka's `LogAndSkipOnInvalidTimestamp`.

    Args:
        record: The input record.
        partition_time: Unused.

    Returns:
        Milliseconds since the Unix epoch, or a negative number.
    """
    return record.timestamp


def use_partition_time_on_invalid_timestamp(record: Record[Any, Any], partition_time: int) -> int:
    """Use the record's timestamp, or else the partition time. Kafka's `UsePartitionTimeOnInvalidTimestamp`.

    Args:
        record: The input record.
        partition_time: The highest timestamp of the partition so far, or -1.

    Returns:
        Milliseconds since the Unix epoch.

    Raises:
        ValueError: Neither the record nor an earlier one has a timestamp.
    """
    if record.timestamp >= 0:
        return record.timestamp
    if partition_time < 0:
        raise ValueError("the record has no timestamp, and neither has one before it")
    return partition_time


def wall_clock_timestamp(record: Record[Any, Any], partition_time: int) -> int:
    """Use the time at which the record is read. Kafka's `WallclockTimestampExtractor`.

    Args:
        record: Unused.
        partition_time: Unused.

    Returns:
        Milliseconds since the Unix epoch.
    """
    return time.time_ns() // 1_000_000
