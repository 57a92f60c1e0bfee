"""Log reads for share fetches, at a cost per record that depends neither on the backlog nor on the size of batches.

A fetch often wants a single record. So a small read from the page cache runs on the event loop, the batches that it
does not use are kept for the next fetches, and a large batch is cut down to the acquired records.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

import trio
from msgspec import Struct

from ottla._native import BatchSlicer
from ottla.broker.share.core.partition import Acquired, FetchedBatch
from ottla.broker.storage.reads import through_bucket
from ottla.broker.threads import in_thread
from ottla.errors import KafkaError

if TYPE_CHECKING:
    from ottla._native import BatchTuple
    from ottla.broker.share.runtime import LedSharePartition

DOWNLOAD_WAIT_S: Final = 5.0
"""How long a fetch waits for records in the bucket. Their download continues for the next fetch."""
INLINE_READ_BYTES: Final = 32 << 10
READ_BYTES: Final = 1 << 20
"""The size of a read in a thread, unless `min_bytes` is larger. A member acquires only a limited number of records."""
SLICED_BYTES_MIN: Final = 8 << 10
SLICED_RECORDS_MIN: Final = 64
"""A batch with this many bytes or records is sliced for a fetch with a strict limit of at most half of its records."""
SLICED_BYTES_MAX: Final = 32 << 20
"""A batch that expands to more is sent whole."""
CHUNKS_MAX: Final = 2
"""The chunks to keep for a share partition: one for new records, and one for redeliveries."""
KEPT_BYTES_MAX: Final = 64 << 20
"""The size of all chunks together. Beyond it, those of the share partition that read least recently are dropped."""
_BATCH_BYTES: Final = 200
"""The memory that a chunk needs to describe one batch."""
_ATTRIBUTES_AT, _CONTROL_FLAG = 22, 0x20


class Read(Struct, frozen=True, gc=False):
    """What a fetch wants from a share partition."""

    offset: int
    count: int
    end_offset: int
    """The end of the visible records."""
    committed_only: bool
    is_strict: bool
    """Whether `count` is a strict limit (KIP-1206). Transaction markers are then skipped, so as not to count."""


class Chunk:
    """Consecutive batches of a log."""

    __slots__ = ("_data", "_lasts", "_positions", "_read", "_slicers", "batches", "last_offset", "size_bytes")

    def __init__(self, read: Read, data: bytes, batches: Sequence[BatchTuple]) -> None:
        self._read, self._data = read, data
        self.batches: list[FetchedBatch] = []
        self._lasts: list[int] = []
        self._positions: list[int] = []
        for base, last, position, is_aborted in batches:
            self.batches.append(FetchedBatch(base, last, is_aborted or (read.is_strict and is_control(data, position))))
            self._lasts.append(last)
            self._positions.append(position)
        self._positions.append(len(data))
        self._slicers: dict[int, BatchSlicer | None] = {}
        """By the index of the batch. None if it cannot be sliced."""
        self.last_offset = self._lasts[-1] if batches else -1
        self.size_bytes = len(data) + _BATCH_BYTES * len(batches)

    def serves(self, read: Read) -> bool:
        """Return whether another read of the log would be no better."""
        first = self._read
        is_alike = read.committed_only == first.committed_only and read.is_strict == first.is_strict
        if not (is_alike and first.offset <= read.offset <= self.last_offset):
            return False
        is_enough = min(read.offset + read.count, read.end_offset) <= self.last_offset + 1
        return is_enough or bisect_left(self._lasts, read.offset) in self._slicers

    def needs_slicer(self, read: Read) -> bool:
        """Return whether `add_slicer` should be called before this read is served."""
        i = bisect_left(self._lasts, read.offset)
        if not read.is_strict or i in self._slicers or i == len(self.batches):
            return False
        batch = self.batches[i]
        count = batch.last_offset - batch.base_offset + 1
        if 2 * read.count > count or batch.is_skipped:
            return False
        return count >= SLICED_RECORDS_MIN or self._positions[i + 1] - self._positions[i] >= SLICED_BYTES_MIN

    def add_slicer(self, offset: int) -> None:
        """Prepare to slice the batch with an offset. Blocking."""
        i = bisect_left(self._lasts, offset)
        try:
            slicer = BatchSlicer(self._data[self._positions[i] : self._positions[i + 1]], limit_bytes=SLICED_BYTES_MAX)
        except ValueError:
            slicer = None  # the client reports a corrupt batch
        self.size_bytes -= sum(each.size_bytes for each in self._slicers.values() if each is not None)
        self._slicers = {**dict(list(self._slicers.items())[-1:]), i: slicer}
        self.size_bytes += sum(each.size_bytes for each in self._slicers.values() if each is not None)

    def within(self, offset: int, bytes_max: int) -> Sequence[FetchedBatch]:
        """Return the batches up to `bytes_max` from the one with an offset, which is included whatever its size.

        A batch that is sliced comes alone, because the next one would have to be sent whole.
        """
        i = bisect_left(self._lasts, offset)
        if i in self._slicers:
            return self.batches[i : i + 1]
        if bytes_max >= len(self._data):
            return self.batches
        return self.batches[i : max(i + 1, bisect_right(self._positions, self._positions[i] + bytes_max) - 1)]

    def records(self, acquired: Sequence[Acquired]) -> bytes:
        """Return the batches that have acquired records."""
        parts, end = [], 0
        for first, last, _ in acquired:
            begin, end = max(end, bisect_left(self._lasts, first)), bisect_left(self._lasts, last) + 1
            if begin < end and (slicer := self._slicers.get(begin)) is not None:
                parts.append(slicer.slice(first, acquired[-1].last_offset))
                begin += 1
            parts.append(self._data[self._positions[begin] : self._positions[end]])
        return b"".join(parts)


def is_control(data: bytes, position: int) -> bool:
    """Return whether the batch at a position is a transaction marker."""
    return bool(data[position + _ATTRIBUTES_AT] & _CONTROL_FLAG)


class ShareReads:
    """Reads chunks, and keeps those that further fetches may use."""

    def __init__(self, disk_threads: Sequence[trio.CapacityLimiter]) -> None:
        """Initialize with the limiter of read threads for each log directory."""
        self._disk_threads = disk_threads
        self._kept: dict[LedSharePartition, tuple[list[Chunk], int]] = {}
        """The chunks of each share partition, newest first, and their size."""
        self.kept_bytes = 0

    def read_nowait(self, led: LedSharePartition, read: Read) -> Chunk | None:
        """Return a chunk with at least one batch, or None if `read` is needed."""
        chunk = self._find(led, read)
        if chunk is None:
            try:
                found = led.native.read_cached_batches(
                    read.offset, max_bytes=INLINE_READ_BYTES, committed_only=read.committed_only
                )
            except (KafkaError, OSError):
                return None  # `read` waits for a download, or reports the error
            chunk = None if found is None else Chunk(read, *found)
            if chunk is None or not chunk.serves(read):
                return None
            if chunk.last_offset >= read.offset + read.count:
                self._keep(led, chunk)
        return None if chunk.needs_slicer(read) else chunk

    async def read(self, led: LedSharePartition, read: Read, *, min_bytes: int) -> Chunk:
        """Return a chunk, which is empty if the log has nothing up to its end. May raise `KafkaError` or OSError."""

        def read_chunk(chunk: Chunk | None) -> Chunk:
            if chunk is None:
                size = max(READ_BYTES, min_bytes)
                found = led.native.read_batches(read.offset, max_bytes=size, committed_only=read.committed_only)
                chunk = Chunk(read, *found)
            if chunk.needs_slicer(read):
                chunk.add_slicer(read.offset)
            return chunk

        work, threads = partial(read_chunk, self._find(led, read)), self._disk_threads[led.native.log_dir]
        chunk = await through_bucket(partial(in_thread, work, limiter=threads), wait_s=DOWNLOAD_WAIT_S)
        if chunk.last_offset >= read.offset + read.count and led.error is None:
            self._keep(led, chunk)
        return chunk

    def _find(self, led: LedSharePartition, read: Read) -> Chunk | None:
        if led in self._kept:
            for chunk in self._kept[led][0]:
                if chunk.serves(read):
                    return chunk
        return None

    def _keep(self, led: LedSharePartition, chunk: Chunk) -> None:
        """Keep a chunk, and of the others those with the highest offsets, which have the next new records."""
        others = [other for other in self._pop(led) if other is not chunk and _is_needed(led, other)]
        chunks = [chunk, *sorted(others, key=lambda other: -other.last_offset)][:CHUNKS_MAX]
        size_bytes = sum(each.size_bytes for each in chunks)
        while self._kept and self.kept_bytes + size_bytes > KEPT_BYTES_MAX:
            self._pop(next(iter(self._kept)))
        self._kept[led] = chunks, size_bytes
        self.kept_bytes += size_bytes

    def trim(self, led: LedSharePartition) -> None:
        """Drop a share partition's chunks if it was evicted, or if all of their records are completed."""
        if led in self._kept and not any(_is_needed(led, chunk) for chunk in self._kept[led][0]):
            self._pop(led)

    def _pop(self, led: LedSharePartition) -> list[Chunk]:
        chunks, size_bytes = self._kept.pop(led, ([], 0))
        self.kept_bytes -= size_bytes
        return chunks


def _is_needed(led: LedSharePartition, chunk: Chunk) -> bool:
    return led.error is None and chunk.last_offset >= led.machine.start_offset
