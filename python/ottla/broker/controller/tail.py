"""A cache of the latest committed metadata, from which broker-only nodes fetch."""

from __future__ import annotations

import itertools
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import Final

import trio

from ottla.broker.controller.messages import MetadataPart
from ottla.broker.controller.quorum import CommittedBatch

KEPT_BYTES_MAX: Final = 8 << 20
"""The memory of the cached records. A broker that lags by more than these receives a snapshot."""
RECORD_OVERHEAD_BYTES: Final = 48


def _memory_bytes(batch: CommittedBatch) -> int:
    return sum(map(len, batch.records)) + RECORD_OVERHEAD_BYTES * len(batch.records)


class MetadataTail:
    """Committed batches in order; `read` returns what follows an offset."""

    def __init__(self, snapshot: Callable[[], Iterable[bytes]], leader_id: Callable[[], int]) -> None:
        """Create an empty cache. `snapshot` returns the records of a snapshot as of the last batch."""
        self.last_offset = -1
        self.epoch = -1
        self._snapshot = snapshot
        self._leader_id = leader_id
        self._batches: deque[CommittedBatch] = deque()
        self._kept_bytes = 0
        self._base_offset = 0
        """The first cached offset."""
        self._moved = trio.Event()

    def on_committed(self, batches: Sequence[CommittedBatch]) -> None:
        """Append committed batches, and evict the oldest beyond `KEPT_BYTES_MAX`."""
        for batch in batches:
            self._batches.append(batch)
            self._kept_bytes += _memory_bytes(batch)
        while self._kept_bytes > KEPT_BYTES_MAX and len(self._batches) > 1:
            dropped = self._batches.popleft()
            self._kept_bytes -= _memory_bytes(dropped)
            self._base_offset = dropped.last_offset + 1
        self._move(batches[-1].last_offset, batches[-1].epoch)

    def on_snapshot(self, last_offset: int, epoch: int) -> None:
        """Clear the cache, because a snapshot has replaced the log up to `last_offset`."""
        self._batches.clear()
        self._kept_bytes = 0
        self._base_offset = last_offset + 1
        self._move(last_offset, epoch)

    def _move(self, last_offset: int, epoch: int) -> None:
        self.last_offset, self.epoch = last_offset, epoch
        self._moved.set()
        self._moved = trio.Event()

    async def wait_for(self, offset: int) -> None:
        """Wait until everything up to and including `offset` is committed on this node."""
        while self.last_offset < offset:
            await self._moved.wait()

    async def read(self, offset: int, *, wait_max_ms: int) -> MetadataPart:
        """Return the records after `offset`, waiting up to `wait_max_ms` if there are none yet."""
        with trio.move_on_after(wait_max_ms / 1000):
            await self.wait_for(offset + 1)
        if self.last_offset <= offset:
            return self._part(offset, [], is_snapshot=False)
        if offset + 1 < self._base_offset:
            return self.snapshot()
        missed = list(itertools.takewhile(lambda batch: batch.base_offset > offset, reversed(self._batches)))
        records = [record for batch in reversed(missed) for record in batch.records]
        return self._part(self.last_offset, records, is_snapshot=False)

    def snapshot(self) -> MetadataPart:
        return self._part(self.last_offset, list(self._snapshot()), is_snapshot=True)

    def _part(self, last_offset: int, records: Sequence[bytes], *, is_snapshot: bool) -> MetadataPart:
        return MetadataPart(
            leader_id=self._leader_id(),
            last_offset=last_offset,
            epoch=self.epoch,
            is_snapshot=is_snapshot,
            records=records,
        )
