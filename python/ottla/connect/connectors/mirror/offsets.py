"""The mapping from source offsets to target offsets.

Compaction, retention and transactions make the offsets differ. A run is a range of records whose offsets are
consecutive in both clusters. Runs are stored as JSON in a compacted topic of the target.
"""

from __future__ import annotations

import json
from bisect import bisect_right
from collections.abc import Iterable
from typing import NamedTuple

from ottla._common.topic_partition import TopicPartition


class Run(NamedTuple):
    upstream: int
    downstream: int
    length: int


class OffsetMap:
    """The runs of each source partition, in order."""

    def __init__(self) -> None:
        self._runs: dict[TopicPartition, list[Run]] = {}

    def _add(self, partition: TopicPartition, run: Run) -> None:
        runs = self._runs.setdefault(partition, [])
        while runs and runs[-1].upstream >= run.upstream:  # the run has grown, or its records were copied again
            runs.pop()
        runs.append(run)

    def replay(self, key: bytes, value: bytes) -> None:
        topic, partition, downstream = json.loads(key)
        upstream, length = json.loads(value)
        self._add(TopicPartition(topic, partition), Run(upstream, downstream, length))

    def begin(self, partition: TopicPartition, downstream: int) -> tuple[bytes, bytes]:
        """Record that a partition's copy starts at this target offset. Return the key and value for `replay`."""
        record = json.dumps([*partition, downstream]).encode(), b"[0, 0]"
        self.replay(*record)
        return record

    def on_copied(self, copied: Iterable[tuple[TopicPartition, int, int]]) -> list[tuple[bytes, bytes]]:
        """Record each (partition, source offset, target offset). Return the keys and values for `replay`."""
        changed = {}
        for partition, upstream, downstream in copied:
            run = Run(upstream, downstream, 1)
            for last in self._runs.get(partition, [])[-1:]:
                if upstream - last.upstream == downstream - last.downstream == last.length:
                    run = Run(last.upstream, last.downstream, last.length + 1)
            self._add(partition, run)
            changed[*partition, run.downstream] = run.upstream, run.length
        return [(json.dumps(key).encode(), json.dumps(value).encode()) for key, value in changed.items()]

    def next_offset(self, partition: TopicPartition) -> int | None:
        """Return the source offset after the last copied record, or None if nothing was copied."""
        runs = self._runs.get(partition)
        return runs[-1].upstream + runs[-1].length if runs else None

    def translate(self, partition: TopicPartition, offset: int) -> int:
        """Translate a committed source offset. If runs are missing, the result is too low, never too high."""
        runs = self._runs.get(partition, [])
        if not (index := bisect_right(runs, offset, key=lambda run: run.upstream)):
            return 0
        run = runs[index - 1]
        return run.downstream + min(offset - run.upstream, run.length)
