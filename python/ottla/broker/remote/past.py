"""What a restore to an earlier time needs: when records arrived, and what was removed from backed-up topics and queues.

A batch's timestamp is its producer's claim. So a leader samples the high watermarks of its busy partitions, and
writes the samples to one object every `SAVE_S`. Each manifest has its partition's latest ones too, so a crash
loses none that the bucket's records need.
"""

from __future__ import annotations

import uuid
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final, TypeAlias

import trio

from ottla._common.topics import is_internal
from ottla._native import Partition, RemoteChunk
from ottla._objects.store import StoreError
from ottla.broker.clock import wall_ms
from ottla.broker.observability.event_log import EventLog
from ottla.broker.remote.bucket import Bucket, concurrently
from ottla.broker.remote.context import Context
from ottla.broker.remote.core import layout
from ottla.broker.remote.core.manifest import ARRIVALS_MAX, Arrival, Row
from ottla.broker.remote.folder import OBJECT_BYTES, Folder
from ottla.broker.remote.janitor import HISTORY_MS
from ottla.broker.remote.view import ReplicaView

log = EventLog("bucket")

SavedArrivals: TypeAlias = list[tuple[uuid.UUID, int, list[Arrival]]]
"""The content of an object: topic id, partition index and samples, which begin with the last one that was saved."""

PRECISION_MS: Final = 1000
NOTICE_MS: Final = 100
"""How long before its notification the high watermark of a quiet partition is assumed to have moved."""
SAVE_S: Final = 30.0
PRUNE_S: Final = 6 * 3600.0
UNSAVED_MAX: Final = 3600
"""Samples that are kept per partition during an outage."""


@dataclass(eq=False, slots=True)
class _Sampled:
    replica: ReplicaView
    partition: Partition
    epoch: int
    samples: deque[Arrival] = field(default_factory=partial(deque, maxlen=UNSAVED_MAX))
    is_quiet: bool = False
    """Whether the data plane reports the next move of the high watermark, so that nothing polls it."""

    def set_quiet(self, is_quiet: bool) -> None:
        if is_quiet != self.is_quiet:
            self.is_quiet = is_quiet
            self.partition.watch(is_quiet)


class Arrivals:
    """Samples the partitions that this broker leads. Internal topics need none: their timestamps are the broker's."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._sampled: dict[ReplicaView, _Sampled] = {}
        self._busy: dict[_Sampled, None] = {}
        self._unsaved: dict[_Sampled, None] = {}
        self._has_busy = trio.Event()
        self._has_unsaved = trio.Event()

    def track(self, replica: ReplicaView) -> None:
        """Follow a replica's role."""
        if replica in self._sampled and self._sampled[replica].epoch == replica.leader_epoch:
            return
        self.untrack(replica)
        if replica.leader_epoch is not None and not is_internal(replica.topic):
            sampled = self._sampled[replica] = _Sampled(replica, replica.partition, replica.leader_epoch)
            replica.folder.latest_arrivals = partial(self._latest, sampled)
            self._sample(sampled)
            self._busy[sampled] = None
            self._has_busy.set()

    def untrack(self, replica: ReplicaView) -> None:
        if (sampled := self._sampled.pop(replica, None)) is not None:
            sampled.set_quiet(False)
            self._busy.pop(sampled, None)

    def on_moved(self, replica: ReplicaView) -> None:
        sampled = self._sampled.get(replica)
        if sampled is not None and (sampled.is_quiet or not sampled.samples) and self._sample(sampled):
            sampled.set_quiet(False)
            self._busy[sampled] = None
            self._has_busy.set()

    def _latest(self, sampled: _Sampled) -> list[Arrival]:
        self._sample(sampled)
        return list(sampled.samples)[-ARRIVALS_MAX:]

    def _sample(self, sampled: _Sampled) -> bool:
        """Add a sample, and return True, if the high watermark or the log start offset has moved."""
        offsets, samples, now_ms = sampled.partition.offsets(), sampled.samples, wall_ms()
        if offsets.leader_epoch != sampled.epoch:
            return False
        if not samples:
            if sampled.partition.is_held:
                return False
        elif offsets.high_watermark <= samples[-1].offset and offsets.log_start_offset <= samples[-1].start_offset:
            return False
        else:
            if sampled.is_quiet and now_ms - NOTICE_MS > samples[-1].wall_ms:
                samples.append(samples[-1]._replace(wall_ms=now_ms - NOTICE_MS))
            self._unsaved[sampled] = None
            self._has_unsaved.set()
        samples.append(Arrival(now_ms, sampled.epoch, offsets.high_watermark, offsets.log_start_offset))
        return True

    async def run(self) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._keep_saving)
            nursery.start_soon(self._keep_pruning)
            while True:
                self._has_busy = trio.Event()
                if not self._busy:
                    await self._has_busy.wait()
                await trio.sleep(PRECISION_MS / 1000)
                for sampled in list(self._busy):
                    sampled.partition.watch()  # before the sample, so that no move goes unnoticed
                    if not self._sample(sampled) and sampled.samples:
                        sampled.set_quiet(True)
                        del self._busy[sampled]
                    sampled.partition.watch(False)

    async def _keep_saving(self) -> None:
        while True:
            await self._has_unsaved.wait()
            await trio.sleep(SAVE_S)
            self._has_unsaved = trio.Event()
            await self.save()

    async def save(self) -> None:
        """Write the samples that no object has yet."""
        unsaved, self._unsaved = self._unsaved, {}
        saved: SavedArrivals = [(s.replica.folder.topic_id, s.replica.index, list(s.samples)) for s in unsaved]
        if saved:
            key = layout.arrivals_key(wall_ms(), self._context.metadata.node_id)
            await self._context.bucket.put(key, layout.seal(saved))
        for sampled, (_, _, samples) in zip(unsaved, saved, strict=True):
            while len(sampled.samples) > 1 and sampled.samples[1] <= samples[-1]:
                sampled.samples.popleft()

    async def _keep_pruning(self) -> None:
        bucket = self._context.deletions
        while True:
            try:
                found = [each for folder in ("arrivals", "past") for each in await bucket.list(folder)]
                await bucket.delete(each.key for each in found if each.modified_ms < wall_ms() - HISTORY_MS)
            except StoreError as error:
                log.error("bucket_upkeep_failed", url=bucket.store.url, reason=str(error))
            await trio.sleep(PRUNE_S)


async def archive(bucket: Bucket, folder: Folder, rows: Sequence[Row]) -> None:
    """Copy the batches of consecutive deleted rows to one object in `past`. Raises `StoreError` if one is missing."""
    batches, offset = bytearray(), rows[0].base_offset
    for row, chunks in zip(rows, await concurrently(partial(folder.chunks, bucket), rows, 8), strict=True):
        batches += b"".join(chunk.batches(offset) for chunk in chunks)  # a merged row may overlap the one before
        offset = row.end_offset
    key = layout.trimmed_key(folder.topic_id, folder.index, wall_ms(), range(rows[0].base_offset, offset))
    await bucket.put(key, bytes(batches))


class Past:
    """Keeps the input of one compaction. It has each key's value at any time since the compaction before."""

    def __init__(self, bucket: Bucket, folder: Folder) -> None:
        self._bucket = bucket
        self._prefix = f"{layout.past_folder(folder.topic_id, folder.index)}/{wall_ms():015}"
        self._batches = bytearray()

    async def add(self, row: Row, chunks: Sequence[RemoteChunk], *, is_last: bool) -> None:
        for chunk in chunks:
            self._batches += chunk.batches(0)
        if is_last or len(self._batches) >= OBJECT_BYTES:
            content, self._batches = bytes(self._batches), bytearray()
            await self._bucket.put(f"{self._prefix}-{row.end_offset:020}", content)
