"""The objects of one partition: reading and replacing its manifest, and writing and reading its batches."""

from __future__ import annotations

import uuid
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import AsyncExitStack
from functools import partial
from typing import Final, NamedTuple, TypeAlias

import trio
from msgspec.structs import replace

from ottla._native import RemoteChunk, RemoteUpload
from ottla._objects.buffers import BUFFER_BYTES, take_buffer
from ottla._objects.store import ObjectMissing, StoreError
from ottla.broker.clock import wall_ms
from ottla.broker.config.bucket import check_stored
from ottla.broker.remote.bucket import Bucket, concurrently
from ottla.broker.remote.core.layout import MANIFEST, claim_of, partition_folder, seal, unseal
from ottla.broker.remote.core.manifest import PAGE_ROWS, Aborted, Arrival, Chunk, Footer, Manifest, Row, describe_object
from ottla.broker.threads import in_thread

OBJECT_BYTES: Final = 32 << 20
"""The size at which an upload continues in another object. Each object is one PUT, from memory."""
FOOTERS_MAX: Final = 16
"""Footers that are cached per partition."""

Pace: TypeAlias = Callable[[int], Awaitable[int]]
"""Given the size of the next object, waits for a rate limit. Returns the size that it allows, or 0 to stop early."""


def _decode_manifest(content: memoryview) -> Manifest:
    manifest = unseal(Manifest, content)
    check_stored(manifest.config)
    return manifest


class Built(NamedTuple):
    """An object in memory."""

    content: memoryview
    footer: Footer
    epochs: list[tuple[int, int]]
    """Each leader epoch in it, with its first offset there."""


def next_object(upload: RemoteUpload, bytes_max: int = 0, known: Sequence[Aborted] | None = None) -> Built | None:
    """Read and verify some batches, and append the footer. Return None at the end. Blocking.

    Args:
        bytes_max: The size of the object, if it is not to be `OBJECT_BYTES`.
        known: The aborted transactions, if the upload lacks the producer state from which to derive them.
    """
    bytes_max, found = bytes_max or OBJECT_BYTES, None
    while found is None:
        size_bytes = min(bytes_max, upload.left_bytes())
        buffer = take_buffer(max(size_bytes, BUFFER_BYTES))
        bytes_max, found = 2 * bytes_max, upload.read_into(buffer[:size_bytes])
    chunks, aborted, epochs = found
    if not chunks:
        return None
    if known is not None:
        aborted = [txn for txn in known if int.from_bytes(buffer[:8]) <= txn[2] < chunks[-1][0]]
    footer = Footer(tuple(map(Chunk._make, chunks)), tuple(aborted))
    sealed, position = seal(footer), footer.chunks[-1].end_position
    if (end := position + len(sealed)) > len(buffer):
        return Built(memoryview(b"".join((buffer[:position], sealed))), footer, epochs)
    buffer[position:end] = sealed
    return Built(buffer[:end], footer, epochs)


class Folder:
    """One partition in the bucket. `manifest` is the version that was last read or written."""

    def __init__(self, bucket: Bucket, topic_id: uuid.UUID, index: int) -> None:
        self.bucket = bucket
        self.topic_id, self.index = topic_id, index
        self.path = partition_folder(topic_id, index)
        self.manifest = Manifest()
        self.tiering_epoch = 0
        """For a reader without a broker: a manifest of an earlier epoch reads as empty."""
        self.latest_arrivals: Callable[[], Iterable[Arrival]] = tuple
        """Returns what each write adds to the manifest's."""
        self._tag: str | None = None
        self._footers: dict[str, Footer] = {}

    def key(self, name: str) -> str:
        return f"{self.path}/{name}"

    async def read(self) -> Manifest:
        """Read the manifest, which is empty if there is none. Raises `ObjectMissing` if one of its pages is missing."""
        try:
            stored, tag = await self.bucket.get_tagged(self.key(MANIFEST), _decode_manifest)
        except ObjectMissing:
            self.manifest, self._tag = Manifest(), None
            return self.manifest
        known, have = self.manifest, set(self.manifest.pages)
        reused = [page for page in stored.pages if page in have]
        rows = list(known.rows[: known.row_number(reused[-1][1])]) if reused else []
        decode = partial(unseal, list[Row])
        new = [self.key(name) for name, _ in stored.pages[len(reused) :]]
        for page in await concurrently(partial(self.bucket.get, decode=decode), new, 8) if new else ():
            rows += page
        self.manifest, self._tag = stored.with_pages(rows), tag
        return self.limit_to(self.tiering_epoch)

    def limit_to(self, tiering_epoch: int) -> Manifest:
        """Set `tiering_epoch`, and apply it to the manifest."""
        self.tiering_epoch = tiering_epoch
        if self.manifest.tiering_epoch < tiering_epoch:
            self.manifest = self.manifest.emptied(0, wall_ms())
        return self.manifest

    async def has_records(self) -> bool:
        """Return whether the folder has objects of records, other than those that the manifest is about to delete."""
        garbage = {self.key(name) for name, _ in self.manifest.garbage}
        return any(each.key.endswith(".log") and each.key not in garbage for each in await self.bucket.list(self.path))

    async def orphans(self) -> list[str]:
        """Return the names of the objects that earlier claims have uploaded, and that no manifest can name again."""
        manifest = self.manifest
        named = manifest.names() | {name for name, _ in manifest.garbage}
        names = (found.key.rpartition("/")[2] for found in await self.bucket.list(self.path))
        return [name for name in names if name not in named and (claim_of(name) or manifest.claim) < manifest.claim]

    async def read_unless_lost(self) -> Manifest:
        """Like `read`, but raise `StoreError` for objects without a manifest, which is always written before them."""
        if not (await self.read()).counter and await self.has_records() and not (await self.read()).counter:
            url = f"{self.bucket.store.url}/{self.path}"
            raise StoreError(f"{url} has records, but no {MANIFEST}: put that object back, or delete the folder")
        return self.manifest

    async def write(self, manifest: Manifest) -> Manifest:
        """Replace the version that was last read or written, or raise `Conflict`."""
        while len(rows := manifest.unpaged_rows()) > PAGE_ROWS:
            name = f"page-{manifest.claim}-{uuid.uuid4().hex}"
            await self.bucket.put(self.key(name), seal(rows[:PAGE_ROWS]))
            manifest = replace(manifest, pages=(*manifest.pages, (name, rows[PAGE_ROWS - 1].end_offset)))
        manifest = replace(manifest.with_arrivals(self.latest_arrivals()), counter=self.manifest.counter + 1)
        content = seal(replace(manifest, rows=rows))
        self._tag = await self.bucket.replace(self.key(MANIFEST), content, self._tag, _decode_manifest)
        self.manifest = manifest
        return manifest

    async def put_objects(
        self,
        upload: RemoteUpload,
        base_offset: int,
        claim: int,
        slots: trio.Semaphore,
        count_max: int | None = None,
        *,
        pace: Pace | None = None,
        aborted: Sequence[Aborted] | None = None,
    ) -> list[tuple[Row, list[tuple[int, int]]]]:
        """Write an upload's batches, or the first `count_max` objects. Return each row with its leader epochs.

        Args:
            slots: Limits the objects that are in memory, across partitions.
            aborted: See `next_object`.
        """
        written: list[tuple[Row, list[tuple[int, int]]]] = []
        reading = trio.Lock()
        is_read = False

        async def worker(_: int) -> None:
            nonlocal is_read
            while not is_read:
                async with AsyncExitStack() as slot:
                    async with reading:
                        is_read = is_read or len(written) == count_max or not upload.left_bytes()
                        made, bytes_max = None, OBJECT_BYTES
                        if not is_read and pace is not None:  # without a slot, for which a takeover may be waiting
                            bytes_max = await pace(min(bytes_max, upload.left_bytes()))
                        if not is_read and bytes_max:
                            await slot.enter_async_context(slots)
                            made = await in_thread(partial(next_object, upload, bytes_max, aborted))
                        if made is None:
                            is_read = True
                            return
                        content, footer, epochs = made
                        footer_bytes = len(content) - footer.chunks[-1].end_position
                        base = written[-1][0].end_offset if written else base_offset
                        name = f"{base:020}-{claim}-{uuid.uuid4().hex}.log"
                        row = describe_object(name, base, footer, footer_bytes=footer_bytes, wall_ms=wall_ms())
                        written.append((row, epochs))
                    await self.bucket.put(self.key(name), content)
                    del made, content

        await concurrently(worker, range(3), 3)
        return written

    async def append(
        self,
        manifest: Manifest,
        upload: RemoteUpload,
        slots: trio.Semaphore,
        count_max: int | None = None,
        pace: Pace | None = None,
    ) -> Manifest:
        """Upload the batches that continue `manifest`, and return the manifest that names them, unwritten."""
        written = await self.put_objects(upload, manifest.end_offset, manifest.claim, slots, count_max, pace=pace)
        if not written:
            return manifest
        for row, epochs in written:
            manifest = manifest.appended(row, epochs)
        producers, open_from = upload.producers()
        return replace(manifest, producers=producers, open_from=open_from)

    async def footer(self, bucket: Bucket, row: Row) -> Footer:
        footer = row.implied_footer() or self._footers.get(row.name)
        if footer is None:
            span = row.size_bytes, row.size_bytes + row.footer_bytes
            footer = self._footers[row.name] = await bucket.get(self.key(row.name), partial(unseal, Footer), span)
            if len(self._footers) > FOOTERS_MAX:
                del self._footers[next(iter(self._footers))]
        return footer

    async def chunk(self, bucket: Bucket, row: Row, footer: Footer, number: int) -> RemoteChunk:
        return (await self.run(bucket, row, footer, range(number, number + 1)))[0]

    async def run(self, bucket: Bucket, row: Row, footer: Footer, numbers: range) -> list[RemoteChunk]:
        """Download consecutive chunks in one request. They share its memory."""
        spans = [(*footer.span(number), footer.chunks[number].crc) for number in numbers]
        first = spans[0][0]

        def verify(content: memoryview) -> list[RemoteChunk]:
            return [RemoteChunk(content[start - first : end - first], crc) for start, end, crc in spans]

        return await bucket.get(self.key(row.name), verify, (first, spans[-1][1]))

    async def chunks(self, bucket: Bucket, row: Row) -> list[RemoteChunk]:
        """Download a whole object."""
        footer = await self.footer(bucket, row)
        return await concurrently(partial(self.chunk, bucket, row, footer), range(len(footer.chunks)), 4)

    async def aborted(self, bucket: Bucket, manifest: Manifest, from_offset: int, end_offset: int) -> list[Aborted]:
        """Return the aborted transactions that overlap these offsets and have ended in the bucket."""
        footers = [await self.footer(bucket, row) for row in manifest.rows_with_aborts(from_offset, end_offset)]
        return [txn for footer in footers for txn in footer.aborted if txn[1] < end_offset and txn[2] >= from_offset]
