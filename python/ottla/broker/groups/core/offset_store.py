"""The offsets that groups have committed, and those of transactions that are still open.

Source: Kafka's `OffsetMetadataManager`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Any, TypeAlias

from ottla.broker.coordinator.core.timeline import Timeline, TimelineDict
from ottla.broker.groups.core.records import OffsetCommitKey, OffsetCommitValue

TopicPartition: TypeAlias = tuple[str, int]


class OffsetStore:
    """Offsets by group, topic and partition, with a committed and a latest view.

    Thousands of transactions may be open at a time, each with many partitions: nothing here looks through all of them
    for one.
    """

    def __init__(self, timeline: Timeline) -> None:
        self._timeline = timeline
        self._groups: dict[str, TimelineDict[TopicPartition, OffsetCommitValue]] = {}
        self._pending: dict[int, TimelineDict[tuple[str, TopicPartition], OffsetCommitValue]] = {}
        """What the open transaction of each producer wants to commit, by group and partition."""
        self._wanting: dict[str, TimelineDict[TopicPartition, frozenset[int]]] = {}
        """The same by group: the producers whose open transactions want to commit for a partition."""

    def put(self, key: OffsetCommitKey, value: OffsetCommitValue, *, producer_id: int, offset: int) -> None:
        """Replay an offset commit; with a producer id it is part of a transaction and pends until its end."""
        at = (key.topic, key.partition)
        if producer_id < 0:
            self._put(key.group, at, value, offset)
            return
        pending = self._pending.get(producer_id)
        if pending is None:
            pending = self._pending[producer_id] = TimelineDict(self._timeline)
        pending.put((key.group, at), value, offset=offset)
        wanting = self._wanting.get(key.group)
        if wanting is None:
            wanting = self._wanting[key.group] = TimelineDict(self._timeline)
        producers = wanting.get(at) or frozenset()
        if producer_id not in producers:
            wanting.put(at, producers | {producer_id}, offset=offset)

    def _put(self, group_id: str, at: TopicPartition, value: OffsetCommitValue, offset: int) -> None:
        group = self._groups.get(group_id)
        if group is None:
            group = self._groups[group_id] = TimelineDict(self._timeline)
        group.put(at, value, offset=offset)

    def remove(self, key: OffsetCommitKey, *, offset: int) -> None:
        """Replay a tombstone: it ends what open transactions want for the partition, too."""
        at = (key.topic, key.partition)
        group = self._groups.get(key.group)
        if group is not None:
            group.remove(at, offset=offset)
            if group.is_blank:
                del self._groups[key.group]
        wanting = self._wanting.get(key.group)
        if wanting is not None:
            for producer_id in wanting.get(at) or ():
                self._pending[producer_id].remove((key.group, at), offset=offset)
            wanting.remove(at, offset=offset)

    def end_transaction(self, producer_id: int, *, commit: bool, offset: int) -> None:
        """Replay a marker. An offset committed later outside of the transaction wins over one from inside."""
        pending = self._pending.get(producer_id)
        if pending is None:
            return
        for (group_id, at), value in list(pending.items()):
            pending.remove((group_id, at), offset=offset)
            wanting = self._wanting[group_id]
            others = (wanting.get(at) or frozenset()) - {producer_id}
            if others:
                wanting.put(at, others, offset=offset)
            else:
                wanting.remove(at, offset=offset)
            existing = self.get(group_id, *at)
            if commit and (existing is None or existing.record_offset < value.record_offset):
                self._put(group_id, at, value, offset)

    def sweep(self) -> None:
        """Forget groups whose last offset is gone for good, and transactions that have ended."""
        for kept in (self._groups, self._pending, self._wanting):
            _forget_blank(kept)

    # The latest view, for writes

    def get(self, group_id: str, topic: str, partition: int) -> OffsetCommitValue | None:
        group = self._groups.get(group_id)
        return None if group is None else group.get((topic, partition))

    def items(self, group_id: str) -> list[tuple[TopicPartition, OffsetCommitValue]]:
        group = self._groups.get(group_id)
        return [] if group is None else list(group.items())

    def is_pending(self, group_id: str, topic: str, partition: int) -> bool:
        """Whether an open transaction wants to commit for a partition."""
        wanting = self._wanting.get(group_id)
        return wanting is not None and (topic, partition) in wanting

    def pending_partitions(self, group_id: str) -> Collection[TopicPartition]:
        """Partitions for which an open transaction wants to commit."""
        wanting = self._wanting.get(group_id)
        return () if wanting is None else dict(wanting.items())

    def pending_items(self) -> Iterator[tuple[str, TopicPartition, OffsetCommitValue]]:
        """What open transactions want to commit, with the group: a partition once for each of them."""
        return ((*at, value) for pending in self._pending.values() for at, value in pending.items())

    def group_ids(self) -> set[str]:
        """Groups with offsets, pending ones included."""
        return {group_id for kept in (self._groups, self._wanting) for group_id, found in kept.items() if len(found)}

    def has_group(self, group_id: str) -> bool:
        return bool(self._groups.get(group_id) or self._wanting.get(group_id))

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


def _forget_blank(kept: dict[Any, TimelineDict[Any, Any]]) -> None:
    for key in [key for key, found in kept.items() if found.is_blank]:
        del kept[key]
