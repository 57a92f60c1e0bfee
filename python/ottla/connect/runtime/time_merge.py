"""A sans-I/O merge of a sink's partitions by time, for targets that accept only recent records."""

from __future__ import annotations

import heapq
from collections import Counter, deque
from collections.abc import Callable, Collection, Mapping, Sequence

from ottla.connect.api import DataError, SinkRecord, TopicPartition


class TimeMerge:
    """A buffer that releases a record once every other partition has a later one or has been read to its end.

    The records of one partition keep their order.

    Attributes:
        ends: The end offsets. The caller fetches them whenever `needs_ends` is set.
    """

    def __init__(self, time_ms_of: Callable[[SinkRecord], int]) -> None:
        self._time_ms_of = time_ms_of
        self._queues: dict[TopicPartition, deque[tuple[int, SinkRecord]]] = {}
        self._sizes: Counter[TopicPartition] = Counter()
        self._is_blocked = False
        self.ends: Mapping[TopicPartition, int] = {}

    @property
    def needs_ends(self) -> bool:
        """False while blocked, because a busy partition whose records are filtered out never reaches a moving end."""
        return bool(self._queues) and not self._is_blocked

    @property
    def is_waiting(self) -> bool:
        """Whether `take` can make progress only after more records have been read."""
        return not self.needs_ends

    @property
    def size_bytes(self) -> int:
        """The sum of the buffered records' `expanded_bytes`."""
        return self._sizes.total()

    def add(self, records: Sequence[SinkRecord]) -> None:
        for record in records:
            try:
                time_ms = self._time_ms_of(record)
            except DataError:  # the task reports this error later
                time_ms = 0
            self._queues.setdefault(record.origin, deque()).append((time_ms, record))
            if record.expanded_bytes:
                self._sizes[record.origin] += record.expanded_bytes

    def take(self, positions: Mapping[TopicPartition, int]) -> list[SinkRecord]:
        """Return the records that are due, given the next offset to read in each assigned partition."""
        if not self.ends.keys() >= positions.keys():  # A partition was assigned after the end offsets were fetched.
            self._is_blocked = False
            return []
        lagging = {partition for partition, offset in positions.items() if offset < self.ends[partition]}
        self._is_blocked = bool(self._queues and lagging - self._queues.keys())
        heads = [] if self._is_blocked else sorted((queue[0][0], p) for p, queue in self._queues.items())
        taken = []
        while heads:
            partition = heapq.heappop(heads)[1]
            taken.append((queue := self._queues[partition]).popleft()[1])
            self._sizes[partition] -= taken[-1].expanded_bytes
            if queue:
                heapq.heappush(heads, (queue[0][0], partition))
                continue
            del self._queues[partition]
            if partition in lagging:
                break
        return taken

    def full(self, count: int, size_bytes: int) -> set[TopicPartition]:
        """Return the partitions with `count` buffered records or `size_bytes`, which the caller should pause."""
        return {p for p, queue in self._queues.items() if len(queue) >= count or self._sizes[p] >= size_bytes}

    def held(self) -> dict[TopicPartition, int]:
        """Return the offset of the first buffered record of each partition."""
        return {partition: queue[0][1].offset for partition, queue in self._queues.items()}

    def remove(self, partitions: Collection[TopicPartition]) -> list[SinkRecord]:
        """Remove and return the buffered records of these partitions."""
        self._is_blocked = False
        for partition in partitions:
            del self._sizes[partition]
        return [record for partition in partitions for _, record in self._queues.pop(partition, ())]
