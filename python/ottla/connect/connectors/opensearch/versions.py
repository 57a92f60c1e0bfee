"""External document versions that survive recreated, grown and shared topics. Sans-I/O.

A version holds the record's time and a tag of its topic id and partition. The cluster settles most races by comparing
versions, and `Versions.override` settles the rest. Each write raises the version, so a late copy of it is rejected.
See docs/decisions/document-versions.md.
"""

from __future__ import annotations

import math
import zlib
from collections.abc import Iterable, Mapping
from typing import Final

from ottla.connect.api import SinkRecord, TopicPartition

_EPOCH_MS: Final = 10**12
"""September 2001. The 41 bits of a version's time last until 2071."""
_PARTITION_BITS: Final = 6
_TOPIC_MASK: Final = (1 << 14) - 1
_TAG_END: Final = 1 << 20
_TIED: Final = 1 << 20
"""Marks a version that is a millisecond above that of an earlier record of its partition, whose time was not lower."""
_RAISED: Final = 1 << 21
"""Marks a version whose time was raised above another version, and is no longer its record's."""
_TIME_SHIFT: Final = 22
_VERSION_MAX: Final = (1 << 63) - 1


def _topic_tag(topic_id: str) -> int:
    return zlib.crc32(topic_id.encode()) & _TOPIC_MASK


def first_writer_version(topic_id: str, now_ms: int) -> int:
    """Return a version that descends with time, so that writing an existing id is a conflict that reveals its topic."""
    time = (_VERSION_MAX >> _TIME_SHIFT) - max(0, now_ms - _EPOCH_MS)
    return time << _TIME_SHIFT | zlib.crc32(topic_id.encode()) % (1 << _TIME_SHIFT)


def next_version(version: int) -> int:
    """Return the next higher version with the same tag."""
    return version + (1 << _TIME_SHIFT) if version >> _TIME_SHIFT < _VERSION_MAX >> _TIME_SHIFT else version


def is_same_topic(version: int, other: int) -> bool:
    """Return whether two results of `first_writer_version` have the same topic id."""
    return (version - other) % (1 << _TIME_SHIFT) == 0


class Versions:
    """The versions of one task's records."""

    def __init__(self) -> None:
        self._opened: set[TopicPartition] = set()
        self._newest: dict[TopicPartition, float] = {}
        """An upper bound for the times of a partition's records up to the last one seen."""

    def on_opened(self, partitions: Iterable[TopicPartition]) -> None:
        for partition in partitions:
            self._opened.add(partition)
            self._newest.pop(partition, None)

    def of(self, record: SinkRecord, topic_ids: Mapping[str, str], now_ms: int) -> int:
        """Return a record's version. A missing or future timestamp counts as `now_ms`."""
        partition, time_ms = record.origin, record.timestamp_ms
        time = max(0, (time_ms if time_ms is not None and 0 <= time_ms < now_ms else now_ms) - _EPOCH_MS)
        if (newest := self._newest.get(partition)) is None:
            newest = 0 if record.offset == 0 and partition in self._opened else math.inf
        self._newest[partition] = max(newest, time)
        tag = _topic_tag(topic_ids.get(partition.topic, partition.topic))
        return time << _TIME_SHIFT | tag << _PARTITION_BITS | partition.partition % (1 << _PARTITION_BITS)

    def override(self, record: SinkRecord, version: int, stored: int, topic_ids: Mapping[str, str]) -> int | None:
        """Return the version with which to resend a record after a conflict, or None if the document is newer.

        The caller must have confirmed after the conflict that it still owns the partition.

        Args:
            record: The record.
            version: The result of `of` for it.
            stored: The version of the document.
            topic_ids: The ids of all topics that the connector consumes.
        """
        tag, stored_tag, stored_time = version % _TAG_END, stored % _TAG_END, stored >> _TIME_SHIFT
        if stored_tag == tag:
            # Within a partition, offsets decide the order, not timestamps. A stored time later than any seen so far can
            # only come from a record with a higher offset.
            is_older = stored & (_RAISED | _TIED) or stored_time <= self._newest[record.origin]
            return next_version(stored | _TIED) if is_older else None
        is_consumed = stored_tag >> _PARTITION_BITS in map(_topic_tag, topic_ids.values())
        if is_consumed and not stored & _RAISED and stored_time > version >> _TIME_SHIFT:
            return None
        # The times are equal, or the document came from a deleted topic or another writer. Overwrite it.
        return min(_VERSION_MAX, (stored_time + 1) << _TIME_SHIFT | _RAISED | tag)
