"""The objects of one partition: reading and replacing its manifest, and writing and reading its batches."""

from __future__ import annotations

import uuid
from collections.abc import Callable
from functools import partial
from typing import Final

import trio
from msgspec.structs import replace

from ottla._native import RemoteChunk, RemoteUpload
from ottla._objects.store import ObjectMissing
from ottla.broker.clock import wall_ms
from ottla.broker.remote.bucket import Bucket, concurrently
from ottla.broker.remote.core.layout import MANIFEST, partition_folder, seal, unseal
from ottla.broker.remote.core.manifest import PAGE_ROWS, Aborted, Chunk, Footer, Manifest, Row, describe_object
from ottla.broker.threads import in_thread

OBJECT_BYTES: Final = 32 << 20
"""The size at which an upload continues in another object. Each object is one PUT, from memory."""
FOOTERS_MAX: Final = 16
"""Footers that are cached per partition."""

_decode_manifest: Final[Callable[[memoryview], Manifest]] = partial(unseal, Manifest)


class Folder:
    """One partition in the bucket. `manifest` is the version that was last read or written."""

    def __init__(self, bucket: Bucket, topic_id: uuid.UUID, index: int) -> None:
        self.bucket = bucket
        self.topic_id, self.index = topic_id, index
        self.path = partition_folder(topic_id, index)
        self.manifest = Manifest()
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
        return self.manifest

    async def write(self, manifest: Manifest) -> Manifest:
        """Replace the version that was last read or written, or raise `Conflict`."""
        while len(rows := manifest.unpaged_rows()) > PAGE_ROWS:
            name = f"page-{manifest.claim}-{uuid.uuid4().hex}"
            await self.bucket.put(self.key(name), seal(rows[:PAGE_ROWS]))
            manifest = replace(manifest, pages=(*manifest.pages, (name, rows[PAGE_ROWS - 1].end_offset)))
        manifest = replace(manifest, counter=self.manifest.counter + 1)
        content = seal(replace(manifest, rows=rows))
        self._tag = await self.bucket.replace(self.key(MANIFEST), content, self._tag, _decode_manifest)
        self.manifest = manifest
        return manifest

    async def put_objects(
        self, upload: RemoteUpload, base_offset: int, claim: int, slots: trio.Semaphore, count_max: int | None = None
    ) -> list[tuple[Row, list[tuple[int, int]]]]:
        """Write an upload's batches, or the first `count_max` objects. Return each row with its leader epochs.

        Args:
            slots: Limits the objects that are in memory, across partitions.
        """
        written: list[tuple[Row, list[tuple[int, int]]]] = []
        reading = trio.Lock()
        is_read = False

        async def worker(_: int) -> None:
            nonlocal is_read
            while not is_read:
                async with slots:
                    async with reading:
                        is_read = is_read or len(written) == count_max
                        made = None if is_read else await in_thread(partial(upload.next_object, OBJECT_BYTES))
                        if made is None:
                            is_read = True
                            return
                        content, chunks, aborted, epochs = made
                        footer = Footer(tuple(map(Chunk._make, chunks)), tuple(aborted))
                        content += (sealed := seal(footer))
                        base = written[-1][0].end_offset if written else base_offset
                        name = f"{base:020}-{claim}-{uuid.uuid4().hex}.log"
                        row = describe_object(name, base, footer, footer_bytes=len(sealed), wall_ms=wall_ms())
                        written.append((row, epochs))
                    await self.bucket.put(self.key(name), memoryview(content))
                    del made, content

        await concurrently(worker, range(3), 3)
        return written

    async def append(
        self, manifest: Manifest, upload: RemoteUpload, slots: trio.Semaphore, count_max: int | None = None
    ) -> Manifest:
        """Upload the batches that continue `manifest`, and return the manifest that names them, unwritten."""
        written = await self.put_objects(upload, manifest.end_offset, manifest.claim, slots, count_max)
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
        crc = footer.chunks[number].crc
        return await bucket.get(self.key(row.name), lambda content: RemoteChunk(content, crc), footer.span(number))

    async def chunks(self, bucket: Bucket, row: Row) -> list[RemoteChunk]:
        """Download a whole object."""
        footer = await self.footer(bucket, row)
        return await concurrently(partial(self.chunk, bucket, row, footer), range(len(footer.chunks)), 4)

    async def aborted(self, bucket: Bucket, manifest: Manifest, from_offset: int, end_offset: int) -> list[Aborted]:
        """Return the aborted transactions that overlap these offsets and have ended in the bucket."""
        footers = [await self.footer(bucket, row) for row in manifest.rows_with_aborts(from_offset, end_offset)]
        return [txn for footer in footers for txn in footer.aborted if txn[1] < end_offset and txn[2] >= from_offset]
