"""Downloads for readers below the local start, and the bound on the memory that they take.

The data plane serves cached chunks by itself. It reports a miss, and also the first read of each chunk, which makes
this module read ahead. A download outlives the fetch that caused it.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final

import trio

from ottla._native import RemoteChunk, RemoteLog
from ottla._objects.store import ObjectMissing
from ottla.broker.observability.event_log import EventLog
from ottla.broker.remote.bucket import Bucket
from ottla.broker.remote.core.manifest import Manifest
from ottla.broker.remote.folder import Folder
from ottla.broker.tasks import start_unless_stopped
from ottla.broker.threads import in_thread

log = EventLog("bucket")

CHUNK_BYTES: Final = 2 << 20
"""The usual size of a chunk."""
AHEAD_CHUNKS: Final = 6
KEPT_S: Final = 60.0
"""How long a chunk stays in the cache."""
CLIENTS_MAX: Final = 100
"""Client ids that are counted separately."""
OTHER_CLIENTS: Final = "(other)"
BROKER: Final = "(broker)"
"""The client for reads of share groups, coordinators and searches by time."""
ALL_OFFSETS: Final = -(2**63), 2**63 - 1


class Cache:
    """The chunks in memory, of all partitions. The oldest is evicted first."""

    def __init__(self, bucket: Bucket, capacity_bytes: int) -> None:
        self.bucket = bucket
        self.size_bytes = 0
        self.bytes_by_client: Counter[str] = Counter()
        """Downloaded bytes, by the id of the client that caused the download."""
        self._capacity_bytes = capacity_bytes
        self._chunks: dict[tuple[Reader, int], tuple[int, float]] = {}
        """Size and expiry time, by partition and end offset."""
        self._readers: Counter[Reader] = Counter()
        self._added = trio.Event()

    def ahead_count(self) -> int:
        """Return how many chunks a partition may read ahead without evicting those that others have not read yet."""
        return min(self._capacity_bytes // (2 * CHUNK_BYTES * max(len(self._readers), 1)), AHEAD_CHUNKS)

    def has(self, reader: Reader, end_offset: int) -> bool:
        return (reader, end_offset) in self._chunks

    def add(self, reader: Reader, end_offset: int, size_bytes: int) -> None:
        """Account for a chunk that is about to be cached. It is kept even if it alone exceeds the capacity."""
        if self.has(reader, end_offset):
            self._evict(reader, end_offset)
        while self._chunks and self.size_bytes + size_bytes > self._capacity_bytes:
            self._evict(*next(iter(self._chunks)))
        self._chunks[reader, end_offset] = size_bytes, trio.current_time() + KEPT_S
        self._readers[reader] += 1
        self.size_bytes += size_bytes
        self._added.set()

    def count(self, client_id: str, size_bytes: int) -> None:
        is_counted = client_id in self.bytes_by_client or len(self.bytes_by_client) < CLIENTS_MAX
        self.bytes_by_client[client_id if is_counted else OTHER_CLIENTS] += size_bytes

    def _evict(self, reader: Reader, end_offset: int) -> None:
        self.size_bytes -= self._chunks.pop((reader, end_offset))[0]
        self._readers[reader] -= 1
        if not self._readers[reader]:
            del self._readers[reader]
        reader.remote.evict(end_offset)

    def evict_all(self, reader: Reader) -> None:
        if reader in self._readers:
            for key in [key for key in self._chunks if key[0] is reader]:
                self._evict(*key)

    async def run(self) -> None:
        """Evict expired chunks, until cancelled."""
        while True:
            key, (_, expires_s) = next(iter(self._chunks.items()), (None, (0, math.inf)))
            if key is None:
                self._added = trio.Event()
                await self._added.wait()
            elif expires_s > trio.current_time():
                await trio.sleep_until(expires_s)
            else:
                self._evict(*key)


class Reader:
    """Serves the misses of one partition."""

    def __init__(
        self, cache: Cache, folder: Folder, remote: RemoteLog, manifest: Callable[[bool], Awaitable[Manifest]]
    ) -> None:
        """`manifest` returns the manifest in use. Its argument says that an object in it was missing."""
        self.remote = remote
        self.last_client_id = ""
        self.last_error: str | None = None
        self.downloaded_bytes = 0
        self._cache, self._folder, self._manifest = cache, folder, manifest
        self._downloads: dict[tuple[str, int], trio.Event] = {}
        self._searches: set[int] = set()
        self._version = 0

    def clear(self) -> None:
        """Drop the cached chunks and the downloads in flight, because compaction or a new leader has replaced them."""
        self._version += 1
        self._cache.evict_all(self)

    def serve(self, nursery: trio.Nursery) -> None:
        """Start the downloads that the data plane has asked for."""
        offsets, ahead, timestamps = self.remote.take_wants()
        for offset, client_id in offsets:
            self.last_client_id = (client_id or BROKER)[:200]
            start_unless_stopped(nursery, self._serve_offset, offset)
        for offset in ahead:
            start_unless_stopped(nursery, self._read_ahead, nursery, offset)
        for timestamp in set(timestamps) - self._searches:
            self._searches.add(timestamp)
            start_unless_stopped(nursery, self._serve_time, timestamp)

    async def _attempt(self, work: Callable[[Manifest], Awaitable[None]]) -> bool:
        """Run `work`, once more with a fresh manifest if an object is missing. Return whether it succeeded."""
        try:
            try:
                await work(await self._manifest(False))
            except ObjectMissing:
                await work(await self._manifest(True))
        except OSError as error:
            self.last_error = str(error)
            log.error("remote_read_failed", client_id=self.last_client_id, reason=str(error))
            return False
        self.last_error = None
        return True

    async def _serve_offset(self, offset: int) -> None:
        is_loaded = await self._attempt(partial(self._load, offset))
        await in_thread(partial(self.remote.wake_readers, (offset, offset + 1), not is_loaded))

    async def _load(self, offset: int, manifest: Manifest, is_wanted: bool = True) -> None:
        """Cache the chunk that has `offset`, or wait for the task that is downloading it."""
        if not manifest.start_offset <= offset < manifest.end_offset:
            return
        version, bucket, place = self._version, self._cache.bucket, manifest.row_number(offset)
        if place == len(manifest.rows):  # compaction has removed all records from here on
            self._cache.add(self, manifest.end_offset, 0)
            self.remote.cache((offset, manifest.end_offset), RemoteChunk(b"", 0), [], None)
            return
        row = manifest.rows[place]
        footer = await self._folder.footer(bucket, row)
        number = bisect_right(footer.chunks, offset, key=lambda chunk: chunk.end_offset)
        before = footer.chunks[:number] or manifest.rows[max(place - 1, 0) : place]
        offsets = before[-1].end_offset if before else manifest.start_offset, footer.chunks[number].end_offset
        if (download := self._downloads.get((row.name, number))) is not None:
            await download.wait()
            return
        if not is_wanted and self._cache.has(self, offsets[1]):
            return
        download = self._downloads[row.name, number] = trio.Event()
        try:
            chunk = await self._folder.chunk(bucket, row, footer, number)
            aborted = await self._folder.aborted(bucket, manifest, *offsets)
            start, end = footer.span(number)
            self.downloaded_bytes += end - start
            self._cache.count(self.last_client_id, end - start)
            if version == self._version:
                is_undecided = manifest.open_from is not None and manifest.open_from < offsets[1]
                self._cache.add(self, offsets[1], end - start)
                self.remote.cache(offsets, chunk, aborted, manifest.end_offset if is_undecided else None)
        finally:
            del self._downloads[row.name, number]
            download.set()

    async def _read_ahead(self, nursery: trio.Nursery, offset: int) -> None:
        """Start downloading the chunks from `offset` on. An error is left to the reader that needs the chunk."""

        async def load(offset: int) -> None:
            with suppress(OSError):
                await self._load(offset, manifest, is_wanted=False)

        with suppress(OSError):
            manifest, left = await self._manifest(False), self._cache.ahead_count()
            for row in manifest.rows[manifest.row_number(offset) :][:left]:
                for chunk in (await self._folder.footer(self._cache.bucket, row)).chunks if left else ():
                    if chunk.end_offset > offset and left:
                        if not self._cache.has(self, chunk.end_offset):
                            nursery.start_soon(load, offset)
                        offset, left = chunk.end_offset, left - 1

    async def _serve_time(self, timestamp: int) -> None:
        try:
            if not await self._attempt(partial(self._search, timestamp)):
                await trio.sleep(1)  # the caller keeps asking
        finally:
            self._searches.discard(timestamp)

    async def _search(self, timestamp: int, manifest: Manifest) -> None:
        """Find the first record at or after `timestamp`, or for a negative one, the first with the greatest."""
        bucket, start_offset = self._cache.bucket, manifest.start_offset
        wanted = timestamp if timestamp >= 0 else max((row.max_timestamp for row in manifest.rows), default=0)
        for row in (row for row in manifest.rows if row.max_timestamp >= wanted):
            footer = await self._folder.footer(bucket, row)
            for number, chunk in enumerate(footer.chunks):
                if chunk.max_timestamp >= wanted and chunk.end_offset > start_offset:
                    content = await self._folder.chunk(bucket, row, footer, number)
                    start, end = footer.span(number)
                    self._cache.count(BROKER, end - start)
                    if found := await in_thread(partial(content.find_time, wanted, start_offset)):
                        self.remote.answer_time(timestamp, found)
                        return
        self.remote.answer_time(timestamp, None)
