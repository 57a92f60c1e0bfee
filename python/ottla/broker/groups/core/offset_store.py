"""The committed offsets of groups, and the pending offsets of open transactions.

Source: Kafka's `OffsetMetadataManager`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import Any, TypeAlias

from ottla.broker.coordinator.core.timeline import Timeline, TimelineDict
from ottla.broker.groups.core.records import OffsetCommitKey, OffsetCommitValue

TopicPartition: TypeAlias = tuple[str, int]


class OffsetStore:
    """Offsets by group, topic and partition, with a committed and a latest view.

    Thousands of transactions may be open, each with many partitions, so no lookup scans all of them.
    """

    def __init__(self, timeline: Timeline) -> None:
        self._timeline = timeline
        self._groups: dict[str, TimelineDict[TopicPartition, OffsetCommitValue]] = {}
        self._pending: dict[int, TimelineDict[tuple[str, TopicPartition], OffsetCommitValue]] = {}
        """The pending offsets by producer id, then by group and partition."""
        self._producers: dict[str, TimelineDict[TopicPartition, frozenset[int]]] = {}
        """The reverse index: the producers that have a pending offset, by group and partition."""

    def put(self, key: OffsetCommitKey, value: OffsetCommitValue, *, producer_id: int, offset: int) -> None:
        """Replay an offset commit. With a producer id, the offset stays pending until the transaction ends."""
        at = (key.topic, key.partition)
        if producer_id < 0:
            self._put(key.group, at, value, offset)
            return
        pending = self._pending.get(producer_id)
        if pending is None:
            pending = self._pending[producer_id] = TimelineDict(self._timeline)
        pending.put((key.group, at), value, offset=offset)
        by_partition = self._producers.get(key.group)
        if by_partition is None:
            by_partition = self._producers[key.group] = TimelineDict(self._timeline)
        producers = by_partition.get(at) or frozenset()
        if producer_id not in producers:
            by_partition.put(at, producers | {producer_id}, offset=offset)

    def put_all(self, group_id: str, values: Mapping[TopicPartition, OffsetCommitValue], *, offset: int) -> None:
        """Replay the offsets of one commit outside a transaction, whose records start at `offset`."""
        group = self._groups.get(group_id)
        if group is None:
            group = self._groups[group_id] = TimelineDict(self._timeline)
        group.put_all(values, offset=offset)

    def _put(self, group_id: str, at: TopicPartition, value: OffsetCommitValue, offset: int) -> None:
        group = self._groups.get(group_id)
        if group is None:
            group = self._groups[group_id] = TimelineDict(self._timeline)
        group.put(at, value, offset=offset)

    def remove(self, key: OffsetCommitKey, *, offset: int) -> None:
        """Replay a tombstone, which also discards the partition's pending offsets."""
        at = (key.topic, key.partition)
        group = self._groups.get(key.group)
        if group is not None:
            group.remove(at, offset=offset)
            if group.is_blank:
                del self._groups[key.group]
        by_partition = self._producers.get(key.group)
        if by_partition is not None:
            for producer_id in by_partition.get(at) or ():
                self._pending[producer_id].remove((key.group, at), offset=offset)
            by_partition.remove(at, offset=offset)

    def end_transaction(self, producer_id: int, *, commit: bool, offset: int) -> None:
        """Replay a transaction marker. An offset committed later outside the transaction takes precedence."""
        pending = self._pending.get(producer_id)
        if pending is None:
            return
        for (group_id, at), value in list(pending.items()):
            pending.remove((group_id, at), offset=offset)
            by_partition = self._producers[group_id]
            others = (by_partition.get(at) or frozenset()) - {producer_id}
            if others:
                by_partition.put(at, others, offset=offset)
            else:
                by_partition.remove(at, offset=offset)
            existing = self.get(group_id, *at)
            if commit and (existing is None or existing.record_offset < value.record_offset):
                self._put(group_id, at, value, offset)

    def sweep(self) -> None:
        """Evict groups without offsets and finished transactions, once no rollback can restore them."""
        for kept in (self._groups, self._pending, self._producers):
            _evict_blank(kept)

    # The latest view, for writes

    def get(self, group_id: str, topic: str, partition: int) -> OffsetCommitValue | None:
        group = self._groups.get(group_id)
        return None if group is None else group.get((topic, partition))

    def items(self, group_id: str) -> list[tuple[TopicPartition, OffsetCommitValue]]:
        group = self._groups.get(group_id)
        return [] if group is None else list(group.items())

    def is_pending(self, group_id: str, topic: str, partition: int) -> bool:
        """Whether an open transaction has a pending offset for the partition."""
        by_partition = self._producers.get(group_id)
        return by_partition is not None and (topic, partition) in by_partition

    def pending_partitions(self, group_id: str) -> Collection[TopicPartition]:
        """Return the partitions that have a pending offset."""
        by_partition = self._producers.get(group_id)
        return () if by_partition is None else dict(by_partition.items())

    def pending_items(self) -> Iterator[tuple[str, TopicPartition, OffsetCommitValue]]:
        """Iterate over all pending offsets with their group. A partition appears once per transaction."""
        return ((*at, value) for pending in self._pending.values() for at, value in pending.items())

    def group_ids(self) -> set[str]:
        """Groups with offsets, pending ones included."""
        return {group_id for kept in (self._groups, self._producers) for group_id, found in kept.items() if len(found)}

    def has_group(self, group_id: str) -> bool:
        return bool(self._groups.get(group_id) or self._producers.get(group_id))

    # The committed view, for reads

    def get_committed(self, group_id: str, topic: str, partition: int) -> OffsetCommitValue | None:
        group = self._groups.get(group_id)
        return None if group is None else group.get_committed((topic, partition))

    def committed_items(self, group_id: str) -> Iterator[tuple[TopicPartition, OffsetCommitValue]]:
        group = self._groups.get(group_id)
        return iter(()) if group is None else group.committed_items()

    def has_committed_group(self, group_id: str) -> bool:
        group = self._groups.get(group_id)
        return group is not None and group.has_committed


def _evict_blank(kept: dict[Any, TimelineDict[Any, Any]]) -> None:
    for key in [key for key, found in kept.items() if found.is_blank]:
        del kept[key]
