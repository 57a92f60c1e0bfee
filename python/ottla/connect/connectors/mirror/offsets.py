"""The mapping from source offsets to target offsets.

Compaction, retention and transactions make the offsets differ. A run is a range of records whose offsets are
consecutive in both clusters. Runs are stored as JSON in a compacted topic of the target, with the ids of both topics:
offsets mean nothing in another topic of the same name.
"""

from __future__ import annotations

import json
from bisect import bisect_right
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from ottla._common.topic_partition import TopicPartition


class Run(NamedTuple):
    upstream: int
    downstream: int
    length: int


class TopicIds(NamedTuple):
    """The ids of a topic and of its copy. An id is None if its broker reports none (before Kafka 2.8)."""

    source: str | None = None
    target: str | None = None


class OffsetMap:
    """The runs of each source partition, in order."""

    def __init__(self) -> None:
        self._runs: dict[TopicPartition, list[Run]] = {}
        self._ids: dict[TopicPartition, TopicIds] = {}

    def ids(self, partition: TopicPartition) -> TopicIds:
        """Return the topics that a partition's runs belong to."""
        return self._ids.get(partition, TopicIds())

    def _identify(self, partition: TopicPartition, ids: TopicIds) -> None:
        """Discard the runs of an earlier topic with the same name."""
        if any(old not in (None, new) for old, new in zip(self.ids(partition), ids, strict=True)):
            self._runs.pop(partition, None)
        self._ids[partition] = ids

    def _add(self, partition: TopicPartition, run: Run) -> None:
        runs = self._runs.setdefault(partition, [])
        while runs and runs[-1].upstream >= run.upstream:  # the run has grown, or its records were copied again
            runs.pop()
        runs.append(run)

    def replay(self, key: bytes, value: bytes) -> None:
        topic, partition, downstream = json.loads(key)
        upstream, length, *history = json.loads(value)
        self._identify(TopicPartition(topic, partition), TopicIds(*history[:2]))
        self._add(TopicPartition(topic, partition), Run(upstream, downstream, length))

    def on_copied(
        self, copied: Iterable[tuple[TopicPartition, int, int]], ids: Mapping[str, TopicIds]
    ) -> list[tuple[bytes, bytes]]:
        """Record each (partition, source offset, target offset). Return records for `replay`."""
        changed = {}
        for partition, upstream, downstream in copied:
            if self._ids.get(partition) != ids[partition.topic]:
                self._identify(partition, ids[partition.topic])
            run = Run(upstream, downstream, 1)
            for last in self._runs.get(partition, [])[-1:]:
                if upstream - last.upstream == downstream - last.downstream == last.length:
                    run = Run(last.upstream, last.downstream, last.length + 1)
            self._add(partition, run)
            changed[*partition, run.downstream] = run.upstream, run.length, *ids[partition.topic]
        return [(json.dumps(key).encode(), json.dumps(value).encode()) for key, value in changed.items()]

    def translate(self, partition: TopicPartition, offset: int) -> int:
        """Translate a committed source offset. If runs are missing, the result is too low, never too high."""
        runs = self._runs.get(partition, [])
        if not (index := bisect_right(runs, offset, key=lambda run: run.upstream)):
            return 0
        run = runs[index - 1]
        return run.downstream + min(offset - run.upstream, run.length)
