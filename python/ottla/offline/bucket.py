"""Reading a cluster's bucket without a broker: its metadata, and the records of its partitions."""

from __future__ import annotations

import logging
import threading
import uuid
from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, datetime
from functools import partial
from typing import Final, NamedTuple, TypeVar

import trio

from ottla._native import RemoteChunk, RemoteUpload
from ottla._objects.opening import open_store
from ottla._objects.store import Listed, ObjectMissing, StoreError
from ottla.broker.config import ResourceType
from ottla.broker.config.bucket import tiering_epoch
from ottla.broker.metadata.core.image import EMPTY_IMAGE, MetadataImage
from ottla.broker.remote.bucket import HUNG_S, Bucket, ObjectCorrupt, concurrently
from ottla.broker.remote.core import layout
from ottla.broker.remote.core.manifest import Aborted, Chunk, Row
from ottla.broker.remote.core.snapshot import decode_snapshot
from ottla.broker.remote.core.wal import MissingRecords, continuation
from ottla.broker.remote.folder import Folder, next_object
from ottla.broker.remote.runtime import read_cluster
from ottla.broker.remote.wal_reader import read_log

log = logging.getLogger("ottla.client")

T = TypeVar("T")

ATTEMPTS: Final = 6
UNKNOWN_PARTITIONS_MAX: Final = 100_000
"""How far a manifest's partition may lie beyond those in the metadata. A restore creates all partitions before it."""


class NoCluster(StoreError):
    """The URL is not that of a cluster's bucket."""


def _watched(url: str, request: Callable[[], T]) -> T:
    """Make a request, and log a warning if it hangs. Blocking."""
    timer = threading.Timer(HUNG_S, log.warning, ("%s has not responded for %g s; still waiting", url, HUNG_S))
    timer.daemon = True
    timer.start()
    try:
        return request()
    finally:
        timer.cancel()


class _WatchedBucket(Bucket):
    async def send(self, operation: str, key: str, request: Callable[[], T], is_long: bool = False) -> T:
        return await super().send(operation, key, partial(_watched, f"{self.store.url}/{key}", request), is_long)


def open_bucket(url: str) -> tuple[Bucket, layout.Cluster, str]:
    """Return the bucket with the content and tag of its `cluster.json`. Blocking. Raises `StoreError`."""
    try:
        store = open_store(url, timeout_s=30)
    except ValueError as error:
        raise NoCluster(str(error)) from None
    try:
        return _WatchedBucket(store, attempts=ATTEMPTS), *_watched(store.url, partial(read_cluster, store))
    except ObjectMissing:
        raise NoCluster(f"{store.url} has no {layout.CLUSTER_KEY}: use a cluster's ottla.remote.storage.url") from None


def utc(unix_ms: int) -> str:
    """Format a time as `ottla restore --at` takes it."""
    return datetime.fromtimestamp(unix_ms / 1000, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


async def read_snapshot(bucket: Bucket, at_ms: int | None = None) -> tuple[MetadataImage, int]:
    """Return the newest metadata, or the newest that was written by `at_ms`, with its time. It may be empty."""
    found = await bucket.list("metadata")
    if at_ms is not None and found and all(each.modified_ms > at_ms for each in found):
        first_ms = min(each.modified_ms for each in found)
        raise StoreError(f"{bucket.store.url} has no metadata as of {utc(at_ms)}: choose {utc(first_ms)} or later")
    found = [each for each in found if at_ms is None or each.modified_ms <= at_ms]
    return (await bucket.get(found[-1].key, decode_snapshot), found[-1].modified_ms) if found else (EMPTY_IMAGE, -1)


async def read_folders(
    bucket: Bucket, image: MetadataImage, until_ms: int | None = None
) -> tuple[list[tuple[Folder, int]], set[uuid.UUID]]:
    """Return each partition with its manifest and that manifest's time, and the ids of the deleted topics.

    Partitions of topics that were deleted by `until_ms`, or at any time, are omitted. So is what a fenced cluster has
    written after the restore that `image` descends from: each manifest that a restore adopts gets its generation.
    """
    generation = layout.generation_of(image.configs)

    def is_own(folder: Folder) -> bool:
        manifest, topic = folder.manifest, image.topics.get(folder.topic_id)
        is_put_back = topic is not None and folder.index in topic.partitions and bool(manifest.rows or manifest.wal)
        return manifest.generation >= generation or is_put_back

    marks = [mark for mark in await bucket.list("deleted") if until_ms is None or mark.modified_ms <= until_ms]
    tombstones = (layout.parse_tombstone(mark.key) for mark in marks)
    deleted = {topic_id for topic_id, by in tombstones if by >= generation or topic_id not in image.topics}

    async def read(found: tuple[tuple[uuid.UUID, int], Listed]) -> tuple[Folder, int]:
        folder = Folder(bucket, *found[0])
        topic = image.topics.get(folder.topic_id)
        if folder.index > UNKNOWN_PARTITIONS_MAX + (0 if topic is None else len(topic.partitions)):
            raise ObjectCorrupt(
                f"{bucket.store.url}/{found[1].key} is of no partition of its topic: delete that folder"
            )
        try:
            await folder.read()
        except ObjectCorrupt as error:
            remedy = (
                f"Put a good version back, or delete the folder {folder.path} to do without that partition's records"
            )
            raise ObjectCorrupt(f"{error}. {remedy}") from None
        return folder, found[1].modified_ms

    listed = ((layout.partition_of_manifest(each.key), each) for each in await bucket.list("topics"))
    folders = await concurrently(read, [(at, each) for at, each in listed if at and at[0] not in deleted], 16)
    return [each for each in folders if is_own(each[0])], deleted


class Part(NamedTuple):
    """A chunk of a partition: in an object, or already in memory."""

    chunk: Chunk
    source: tuple[Row, int] | memoryview


class StoredPartition:
    """All that the bucket has of one partition, including its entries in a write-ahead log."""

    def __init__(self, folder: Folder) -> None:
        self.folder = folder
        self.open_from: int | None = None
        """The first offset of the oldest open transaction."""
        self.tail: list[Part] = []
        self.may_lack_tail = False
        """Whether the topic was deleted without an upload of its tail, which the write-ahead log then does not keep."""
        self._tail_aborted: list[Aborted] = []

    @property
    def end_offset(self) -> int:
        return self.tail[-1].chunk.end_offset if self.tail else self.folder.manifest.end_offset

    @classmethod
    async def read(cls, folder: Folder) -> StoredPartition:
        """Read the manifest and the write-ahead log, without disturbing a leader that is still writing."""
        await folder.read_unless_lost()
        return (await cls.read_all([folder]))[0]

    @classmethod
    async def read_all(cls, folders: Sequence[Folder]) -> list[StoredPartition]:
        """Like `read`, for folders whose manifests were read. They share one pass over each write-ahead log."""
        partitions = [cls(folder) for folder in folders]
        for partition in partitions:
            partition.open_from = partition.folder.manifest.open_from
        unread = [partition for partition in partitions if partition.folder.manifest.wal is not None]
        while unread:
            bucket, wal = unread[0].folder.bucket, unread[0].folder.manifest.wal
            members = {
                (p.folder.topic_id, p.folder.index, p.folder.manifest.claim): p
                for p in unread
                if p.folder.manifest.wal == wal
            }
            pieces = await read_log(bucket, await bucket.list(f"wal/{wal}"), members)
            # A leader trims the log only after it has written the manifest.
            await concurrently(Folder.read, [partition.folder for partition in members.values()], 16)
            deleted = {layout.parse_tombstone(mark.key)[0] for mark in await bucket.list("deleted")}
            for claim, partition in members.items():
                manifest = partition.folder.manifest
                partition.open_from = manifest.open_from
                if (manifest.wal, manifest.claim) == (wal, claim[2]):
                    where, found = f"{bucket.store.url}/wal/{wal}", pieces.pop(claim)
                    try:
                        await partition.add_tail(continuation(found, manifest.end_offset, where)[0])
                    except MissingRecords:
                        if claim[0] not in deleted:
                            raise
                    partition.may_lack_tail = claim[0] in deleted
                elif manifest.wal is not None:
                    continue
                unread.remove(partition)
        return partitions

    async def add_tail(self, chunks: Sequence[RemoteChunk]) -> None:
        """Add the batches that continue the manifest."""
        if chunks:
            upload = RemoteUpload.of_chunks(chunks, self.folder.manifest.end_offset, self.folder.manifest.producers)
            await trio.to_thread.run_sync(self._index_tail, upload)

    def _index_tail(self, upload: RemoteUpload) -> None:
        while (made := next_object(upload)) is not None:
            content = memoryview(bytes(made.content))  # the buffer is far larger than most tails
            for number, chunk in enumerate(made.footer.chunks):
                self.tail.append(Part(chunk, content[slice(*made.footer.span(number))]))
            self._tail_aborted += made.footer.aborted
        self.open_from = upload.producers()[1]

    def rows_from(self, offset: int) -> Iterator[Row | None]:
        """Yield the rows from the one that has `offset`, and then None, which stands for the write-ahead log."""
        manifest = self.folder.manifest
        yield from (*manifest.rows[manifest.row_number(offset) :], None)

    async def parts(self, row: Row | None) -> list[Part]:
        if row is None:
            return self.tail
        footer = await self.folder.footer(self.folder.bucket, row)
        return [Part(chunk, (row, number)) for number, chunk in enumerate(footer.chunks)]

    async def batches(self, part: Part, from_offset: int) -> bytes:
        """Return a part's batches from the one that has `from_offset`."""
        if isinstance(part.source, memoryview):
            return RemoteChunk(part.source, part.chunk.crc).batches(from_offset)
        folder, (row, number) = self.folder, part.source
        footer = await folder.footer(folder.bucket, row)
        return (await folder.chunk(folder.bucket, row, footer, number)).batches(from_offset)

    async def aborted(self, from_offset: int, end_offset: int) -> list[tuple[int, int]]:
        """Return (producer id, first offset) of the aborted transactions that overlap these offsets, in order."""
        found = await self.folder.aborted(self.folder.bucket, self.folder.manifest, from_offset, end_offset)
        found += [txn for txn in self._tail_aborted if txn[1] < end_offset and txn[2] >= from_offset]
        return [(txn[0], txn[1]) for txn in sorted(found, key=lambda txn: txn[1])]


def locate_topic(source: str) -> tuple[Bucket, str | None]:
    """Split `URL/TOPIC` into a bucket and a topic. The topic is None if `source` is the bucket itself. Blocking."""
    try:
        return open_bucket(source)[0], None
    except NoCluster:
        url, _, topic = source.rstrip("/").rpartition("/")
        return open_bucket(url)[0], topic


async def find_topic(bucket: Bucket, name: str | None) -> tuple[str, list[Folder]]:
    """Return a topic's name and the folders of its partitions. Without a name, the bucket must have only one topic.

    Raises:
        ValueError: The bucket has no such topic, or several and `name` is None.
    """
    image, _ = await read_snapshot(bucket)
    topic = image.topic(name or "")
    folders = [] if topic is None else [Folder(bucket, topic.topic_id, index) for index in sorted(topic.partitions)]
    if not folders or not (await folders[0].read()).counter:
        everything = [
            folder for folder, _ in sorted((await read_folders(bucket, image))[0], key=lambda found: found[1])
        ]
        ids = {folder.manifest.topic: folder.topic_id for folder in everything}
        names = sorted(each for each in ids if not each.startswith("_"))
        name = names[0] if name is None and len(names) == 1 else name
        if name not in ids:
            raise ValueError(
                f"scan one of the bucket's topics as {bucket.store.url}/TOPIC: {', '.join(names) or 'none'}"
            )
        folders = sorted((each for each in everything if each.topic_id == ids[name]), key=lambda each: each.index)
    for folder in folders:
        folder.limit_to(tiering_epoch(image.config(ResourceType.TOPIC, name or "")) * (folder.topic_id in image.topics))
    return name or "", folders
