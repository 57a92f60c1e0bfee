"""Downloads for readers below the local start, and the bound on the memory that they take.

The data plane serves cached chunks by itself. It reports a miss, and also the first read of each download, which
makes this module read ahead. A miss downloads one chunk, to be quick. Reading ahead downloads runs of chunks, to need
few requests. A download outlives the fetch that caused it.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from itertools import groupby
from typing import Final, NamedTuple

import trio

from ottla._common.topics import is_internal
from ottla._native import RemoteChunk, RemoteLog
from ottla._objects.store import ObjectMissing
from ottla.broker.observability.event_log import EventLog
from ottla.broker.remote.bucket import HUNG_S, Bucket, RateLimit
from ottla.broker.remote.core.manifest import Footer, Manifest
from ottla.broker.remote.folder import Folder
from ottla.broker.tasks import start_unless_stopped
from ottla.broker.threads import in_thread

log = EventLog("bucket")

CHUNK_BYTES: Final = 2 << 20
"""The usual size of a chunk."""
RUN_BYTES: Final = 12 << 20
"""The largest usual size of a request. With its last chunk, it still fits a reused buffer."""
AHEAD_BYTES: Final = 4 * RUN_BYTES
AHEAD_RUNS: Final = 3
"""The fewest requests into which the bytes that are read ahead are divided."""
AHEAD_OBJECTS: Final = 6
KEPT_S: Final = 60.0
"""How long a chunk stays in the cache."""
REPORTED_S: Final = 30.0
"""How long `ottla why` shows a failed read."""
REJECTION_DELAY_S: Final = 0.1
"""How long a reader waits for its error while a download hangs, so that it does not retry in a tight loop."""
CLIENTS_MAX: Final = 100
"""Client ids that are counted separately."""
OTHER_CLIENTS: Final = "(other)"
BROKER: Final = "(broker)"
"""The client for reads of share groups, coordinators and searches by time."""
ALL_OFFSETS: Final = -(2**63), 2**63 - 1


class _Run(NamedTuple):
    """Consecutive chunks of one object."""

    manifest: Manifest
    version: int
    """The reader's version when it had this manifest."""
    place: int
    """The index of the object's row."""
    footer: Footer
    numbers: range

    def offsets(self, number: int) -> tuple[int, int]:
        """Return the offsets that a chunk covers, with any gap before it."""
        before = self.footer.chunks[:number] or self.manifest.rows[max(self.place - 1, 0) : self.place]
        return before[-1].end_offset if before else self.manifest.start_offset, self.footer.chunks[number].end_offset

    def names(self) -> list[tuple[str, int]]:
        return [(self.manifest.rows[self.place].name, number) for number in self.numbers]


class Cache:
    """The chunks in memory, of all partitions. The oldest is evicted first."""

    def __init__(self, bucket: Bucket, capacity_bytes: int, limit: RateLimit) -> None:
        self.bucket, self.limit = bucket, limit
        self.size_bytes = 0
        self.bytes_by_client: Counter[str] = Counter()
        """Downloaded bytes, by the id of the client that caused the download."""
        self._capacity_bytes = capacity_bytes
        self._chunks: dict[tuple[Reader, int], tuple[int, float]] = {}
        """Size and expiry time, by partition and end offset."""
        self._unmissed: set[tuple[Reader, int]] = set()
        self._readers: Counter[Reader] = Counter()
        self._added = trio.Event()

    def ahead_bytes(self) -> int:
        """Return how far a partition may read ahead without evicting the chunks that others have not read yet."""
        # With a rate limit, more would make other readers wait for seconds.
        share_bytes = min(self._capacity_bytes // 2, self.limit.rate()) // max(len(self._readers), 1)
        return min(share_bytes - share_bytes % CHUNK_BYTES, AHEAD_BYTES)

    def has(self, reader: Reader, end_offset: int) -> bool:
        return (reader, end_offset) in self._chunks

    def may_have_crossed(self, reader: Reader, end_offset: int) -> bool:
        """Return True for the first miss of a cached chunk, which may be older than it. A second one needs a reload."""
        is_first = (reader, end_offset) in self._unmissed
        self._unmissed.discard((reader, end_offset))
        return is_first

    def add(self, reader: Reader, end_offset: int, size_bytes: int) -> None:
        """Account for a chunk that is about to be cached. It is kept even if it alone exceeds the capacity."""
        if self.has(reader, end_offset):
            self._evict(reader, end_offset)
        while self._chunks and self.size_bytes + size_bytes > self._capacity_bytes:
            self._evict(*next(iter(self._chunks)))
        self._chunks[reader, end_offset] = size_bytes, trio.current_time() + KEPT_S
        self._unmissed.add((reader, end_offset))
        self._readers[reader] += 1
        self.size_bytes += size_bytes
        self._added.set()

    def count(self, client_id: str, size_bytes: int) -> None:
        is_counted = client_id in self.bytes_by_client or len(self.bytes_by_client) < CLIENTS_MAX
        self.bytes_by_client[client_id if is_counted else OTHER_CLIENTS] += size_bytes

    def _evict(self, reader: Reader, end_offset: int) -> None:
        self.size_bytes -= self._chunks.pop((reader, end_offset))[0]
        self._unmissed.discard((reader, end_offset))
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
        self._failure = "", -math.inf
        self.downloaded_bytes = 0
        self._cache, self._folder, self._manifest = cache, folder, manifest
        self._downloads: dict[tuple[str, int], trio.Event] = {}
        self._misses: dict[int, tuple[trio.Event, float]] = {}
        """By offset that is being loaded for a reader: the end of that, and the time from which it counts as hung."""
        self._searches: set[int] = set()
        self._version = 0
        self._missed_end = -1
        """The end offset of the last chunk that a reader needed before it was being downloaded."""

    @property
    def last_error(self) -> str | None:
        """Why a read has recently failed. Reads of other objects may have succeeded since."""
        return self._failure[0] if trio.current_time() < self._failure[1] + REPORTED_S else None

    def clear(self) -> None:
        """Drop the cached chunks and the downloads in flight, because compaction or a new leader has replaced them."""
        self._version += 1
        self._cache.evict_all(self)

    def serve(self, nursery: trio.Nursery) -> None:
        """Start the downloads that the data plane has requested."""
        offsets, ahead, timestamps = self.remote.take_wants()
        for offset, client_id in offsets:
            self.last_client_id = (client_id or BROKER)[:200]
            start_unless_stopped(nursery, self._serve_offset, nursery, offset)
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
            self._report(str(error))
            return False
        return True

    def _report(self, reason: str) -> None:
        self._failure = reason, trio.current_time()
        log.error("remote_read_failed", client_id=self.last_client_id, reason=reason)

    async def _serve_offset(self, nursery: trio.Nursery, offset: int) -> None:
        """Have a chunk loaded. While that hangs, its readers get a retriable error, and the download continues."""
        if offset not in self._misses:
            self._misses[offset] = trio.Event(), trio.current_time() + HUNG_S
            nursery.start_soon(self._load_missed, offset)
        done, hung_s = self._misses[offset]
        with trio.move_on_at(max(hung_s, trio.current_time() + REJECTION_DELAY_S)):
            await done.wait()
        if not done.is_set() and self._cache.limit.is_limiting:
            self._misses[offset] = done, trio.current_time() + HUNG_S
            await in_thread(partial(self.remote.wake_readers, (offset, offset + 1), False))
        elif not done.is_set():
            url = f"{self._cache.bucket.store.url}/{self._folder.path}"
            self._report(f"the download of offset {offset} from {url} has taken more than {HUNG_S:g} s")
            await in_thread(partial(self.remote.wake_readers, (offset, offset + 1), True))

    async def _load_missed(self, offset: int) -> None:
        try:
            is_loaded = await self._attempt(partial(self._load, offset))
        finally:
            self._misses.pop(offset)[0].set()
        await in_thread(partial(self.remote.wake_readers, (offset, offset + 1), not is_loaded))

    async def _load(self, offset: int, manifest: Manifest) -> None:
        """Cache the chunk that has `offset`, or wait for the task that is downloading it."""
        if not manifest.start_offset <= offset < manifest.end_offset:
            return
        version, place = self._version, manifest.row_number(offset)
        if place == len(manifest.rows):  # compaction has removed all records from here on
            self._cache.add(self, manifest.end_offset, 0)
            self.remote.cache((offset, manifest.end_offset), RemoteChunk(b"", 0), [], None, False)
            return
        footer = await self._folder.footer(self._cache.bucket, manifest.rows[place])
        number = bisect_right(footer.chunks, offset, key=lambda chunk: chunk.end_offset)
        run = _Run(manifest, version, place, footer, range(number, number + 1))
        if (download := self._downloads.get(run.names()[0])) is not None:
            await download.wait()
        elif not self._cache.may_have_crossed(self, footer.chunks[number].end_offset):
            self._missed_end = footer.chunks[number].end_offset
            await self._download(run, self._begin(run))

    def _begin(self, run: _Run) -> trio.Event:
        """Register a download. `_download` must follow."""
        done = trio.Event()
        self._downloads |= dict.fromkeys(run.names(), done)
        return done

    async def _download(self, run: _Run, done: trio.Event) -> None:
        manifest, bucket = run.manifest, self._cache.bucket
        try:
            if not is_internal(manifest.topic):  # a coordinator is loading
                await self._cache.limit.take(run.footer.span(run.numbers[-1])[1] - run.footer.span(run.numbers[0])[0])
            chunks = await self._folder.run(bucket, manifest.rows[run.place], run.footer, run.numbers)
            for number, chunk in zip(run.numbers, chunks, strict=True):
                offsets, (start, end) = run.offsets(number), run.footer.span(number)
                aborted = await self._folder.aborted(bucket, manifest, *offsets)
                self.downloaded_bytes += end - start
                self._cache.count(self.last_client_id, end - start)
                if run.version == self._version:
                    is_undecided = manifest.open_from is not None and manifest.open_from < offsets[1]
                    undecided_at = manifest.end_offset if is_undecided else None
                    self._cache.add(self, offsets[1], end - start)
                    self.remote.cache(offsets, chunk, aborted, undecided_at, number == run.numbers[0])
        finally:
            for key in run.names():
                del self._downloads[key]
            done.set()

    async def _read_ahead(self, nursery: trio.Nursery, offset: int) -> None:
        """Start downloading the chunks from `offset` on. An error is left to the reader that needs the chunk."""

        async def download(run: _Run, done: trio.Event) -> None:
            with suppress(OSError):
                await self._download(run, done)

        with suppress(OSError):
            manifest = await self._manifest(False)
            version, first, left_bytes = self._version, manifest.row_number(offset), self._cache.ahead_bytes()
            run_bytes = min(left_bytes // AHEAD_RUNS, RUN_BYTES)
            if offset == self._missed_end:
                left_bytes = run_bytes  # this reader may want only a few records
            for place, row in enumerate(manifest.rows[first : first + AHEAD_OBJECTS], first):
                if left_bytes <= 0:
                    return
                footer = await self._folder.footer(self._cache.bucket, row)
                for numbers in footer.runs(offset, left_bytes, run_bytes):
                    left_bytes -= footer.span(numbers[-1])[1] - footer.span(numbers[0])[0]
                    for missing in self._missing(row.name, footer, numbers):
                        run = _Run(manifest, version, place, footer, missing)
                        nursery.start_soon(download, run, self._begin(run))

    def _missing(self, name: str, footer: Footer, numbers: range) -> list[range]:
        """Return the parts of a run that are neither cached nor being downloaded."""

        def is_missing(number: int) -> bool:
            return (name, number) not in self._downloads and not self._cache.has(self, footer.chunks[number].end_offset)

        parts = [list(part) for missing, part in groupby(numbers, is_missing) if missing]
        return [range(part[0], part[-1] + 1) for part in parts]

    async def _serve_time(self, timestamp: int) -> None:
        try:
            if not await self._attempt(partial(self._search, timestamp)):
                await trio.sleep(1)  # the caller keeps retrying
        finally:
            self._searches.discard(timestamp)

    async def _search(self, timestamp: int, manifest: Manifest) -> None:
        """Find the first record at or after `timestamp`, or for a negative one, the first with the greatest."""
        bucket, start_offset = self._cache.bucket, manifest.start_offset
        wanted = timestamp if timestamp >= 0 else await self._greatest_timestamp(manifest)
        for row in (row for row in manifest.rows if row.max_timestamp >= wanted):
            footer = await self._folder.footer(bucket, row)
            for number, chunk in enumerate(footer.chunks):
                if chunk.max_timestamp >= wanted and chunk.end_offset > start_offset:
                    content = await self._folder.chunk(bucket, row, footer, number)
                    start, end = footer.span(number)
                    self._cache.count(BROKER, end - start)
                    if found := await in_thread(partial(content.find_time, wanted, start_offset)):
                        self.remote.resolve_timestamp(timestamp, found)
                        return
        self.remote.resolve_timestamp(timestamp, None)

    async def _greatest_timestamp(self, manifest: Manifest) -> int:
        """Return the greatest timestamp from the log start on, or 0. The first object may have deleted records."""
        bucket, start_offset, rows = self._cache.bucket, manifest.start_offset, manifest.rows
        greatest = max([0, *(row.max_timestamp for row in rows if row.base_offset >= start_offset)])
        if not rows or rows[0].max_timestamp <= greatest:
            return greatest
        footer = await self._folder.footer(bucket, rows[0])
        number = bisect_right(footer.chunks, start_offset, key=lambda chunk: chunk.end_offset)
        greatest = max([greatest, *(chunk.max_timestamp for chunk in footer.chunks[number + 1 :])])
        content = await self._folder.chunk(bucket, rows[0], footer, number)
        limit = footer.chunks[number].max_timestamp
        while greatest < limit:  # a binary search
            middle = (greatest + limit + 1) // 2
            found = await in_thread(partial(content.find_time, middle, start_offset))
            greatest, limit = (middle, limit) if found else (greatest, middle - 1)
        return greatest
