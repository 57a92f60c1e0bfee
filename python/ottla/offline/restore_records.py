"""The records of a restore: the tails of backed-up topics, the cut at a time, and copies on the new node's disk."""

from __future__ import annotations

import math
import os
import struct
import uuid
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final, TypeAlias

import trio
from msgspec.structs import replace

from ottla._common.files import sync_path
from ottla._native import RemoteChunk, decode_batches
from ottla._objects.store import Listed, ObjectMissing
from ottla.broker.clock import wall_ms
from ottla.broker.remote.bucket import Bucket, concurrently
from ottla.broker.remote.core import layout
from ottla.broker.remote.core.manifest import Arrival
from ottla.broker.remote.core.wal import Entry, Piece, continuation
from ottla.broker.remote.folder import Folder
from ottla.broker.remote.janitor import HISTORY_MS
from ottla.broker.remote.past import PRECISION_MS, SavedArrivals
from ottla.broker.remote.wal_reader import READS_MAX, Claim, read_object
from ottla.broker.storage.data_dirs import kafka_uuid
from ottla.offline.bucket import StoredPartition

At: TypeAlias = tuple[uuid.UUID, int]
"""Topic id and partition index."""
Tails: TypeAlias = Mapping[At, Mapping[tuple[int, int], Sequence[Piece[RemoteChunk]]]]
"""The batches in the folder `tails`, by the generation and leader epoch of their writer."""

SEGMENT_BYTES: Final = 256 << 20
RECENT_OBJECTS: Final = 32
MOVE_MARGIN_MS: Final = 3 * PRECISION_MS
"""A job that left a partition this long before the time is before the cut of the partition that it entered."""
_HEADER: Final = struct.Struct(">qii5xhi8xq")
"""A batch's base offset, length, leader epoch, attributes, last offset delta and greatest timestamp."""
_LENGTH_END: Final = 12
_CONTROL: Final = 0x20


class _Everything:
    def __contains__(self, _: object) -> bool:
        return True


async def read_tails(bucket: Bucket) -> Tails:
    """Read all tails. Do so before the manifests, because a tail is deleted once a manifest covers it."""
    tails: dict[At, dict[tuple[int, int], list[Piece[RemoteChunk]]]] = defaultdict(lambda: defaultdict(list))

    async def read(listed: Listed) -> None:
        generation = layout.leading_number(listed.key.split("/")[1])
        for (topic_id, index, epoch), pieces in (await read_object(bucket, _Everything(), listed))[1].items():
            tails[topic_id, index][generation, epoch] += pieces

    await concurrently(read, await bucket.list("tails"), READS_MAX)
    return tails


def tail_of(folder: Folder, tails: Tails) -> list[RemoteChunk]:
    """Return the batches that continue a manifest. Of several leaders' tails, the one with the latest batch counts."""
    manifest, best = folder.manifest, (-1, -1)
    found: list[RemoteChunk] = []
    for (generation, _), pieces in tails.get((folder.topic_id, folder.index), {}).items():
        chunks, end_offset = continuation(pieces, manifest.end_offset, "")
        if chunks and generation == manifest.generation:
            first = decode_batches(chunks[0].batches(manifest.end_offset))[0]
            last = decode_batches(chunks[-1].batches(end_offset - 1))[-1].partition_leader_epoch, end_offset
            continues = first.base_offset >= manifest.end_offset and first.partition_leader_epoch >= manifest.last_epoch
            if continues and last > best:
                found, best = chunks, last
    return found


async def read_arrivals(bucket: Bucket, folders: Sequence[Folder], at_ms: int | None) -> dict[At, list[Arrival]]:
    """Return each partition's samples around a time, or with None its latest ones."""
    arrivals = {(folder.topic_id, folder.index): list(folder.manifest.arrivals) for folder in folders}

    async def read(listed: Listed) -> None:
        try:
            saved = await bucket.get(listed.key, partial(layout.unseal, SavedArrivals))
        except ObjectMissing:
            return
        for topic_id, index, samples in saved:
            if (topic_id, index) in arrivals:
                arrivals[topic_id, index] += samples
                if at_ms is not None and samples[-1].wall_ms > at_ms:
                    wanted.discard((topic_id, index))

    found, wanted = await bucket.list("arrivals"), set[At]()
    if at_ms is None:
        await concurrently(read, found[-RECENT_OBJECTS:], READS_MAX)
    else:
        from_ms = at_ms - MOVE_MARGIN_MS
        wanted |= {at for at, samples in arrivals.items() if samples and samples[0].wall_ms > from_ms}
        later = [each for each in found if layout.leading_number(each.key.split("/")[1]) >= from_ms]
        for start in range(0, len(later), RECENT_OBJECTS):
            if wanted:
                await concurrently(read, later[start : start + RECENT_OBJECTS], READS_MAX)
    # The write-ahead log has the arrivals that no manifest has yet.
    stored: dict[Claim, list[tuple[int, Entry]]] = defaultdict(list)
    for wal in sorted({folder.manifest.wal for folder in folders if folder.manifest.wal is not None}):
        objects = await bucket.list(f"wal/{wal}")
        directories = await concurrently(partial(read_object, bucket, ()), objects, READS_MAX)
        for listed, (entries, _) in zip(objects, directories, strict=True):
            for entry in entries:
                stored[entry.topic_id, entry.partition, entry.claim].append((listed.modified_ms, entry))
    for folder in folders:
        epoch = folder.manifest.leader_epoch
        for stored_ms, entry in stored[folder.topic_id, folder.index, folder.manifest.claim]:
            by_ms = stored_ms + (999 if stored_ms % 1000 == 0 else 0)  # S3 reports whole seconds
            samples = Arrival(stored_ms - 1, epoch, entry.base_offset), Arrival(by_ms, epoch, entry.end_offset)
            arrivals[folder.topic_id, folder.index] += samples
    return arrivals


class Cut:
    """Finds the first batch of a partition that arrived after a time.

    The samples on both sides of the time decide. Between them, a batch's timestamp does, if it lies between them too.
    """

    def __init__(self, at_ms: int, arrivals: Sequence[Arrival], *, has_broker_timestamps: bool) -> None:
        self._at_ms, self._arrivals = at_ms, arrivals
        self._before = self._arrived_by(at_ms)
        self._after = min((each for each in arrivals if each.wall_ms > at_ms), default=None)
        until_ms = wall_ms() if self._after is None else self._after.wall_ms
        self._timestamp_max = math.inf if has_broker_timestamps else until_ms + PRECISION_MS

    def _arrived_by(self, at_ms: int) -> tuple[int, int]:
        return max(((a.leader_epoch, a.offset) for a in self._arrivals if a.wall_ms <= at_ms), default=(-1, 0))

    def early_offset(self, epochs: Iterable[tuple[int, int]]) -> int:
        """Return an offset below which the objects with these leader epochs need not be examined."""
        epoch, offset = self._arrived_by(self._at_ms - PRECISION_MS)
        return min([offset, *(first_offset for later, first_offset in epochs if later > epoch)])

    def find(self, batches: bytes) -> int:
        """Return the position of the first late batch, or the length."""
        position = 0
        while position < len(batches):
            base_offset, length, epoch, attributes, delta, timestamp = _HEADER.unpack_from(batches, position)
            if attributes & _CONTROL and timestamp > self._at_ms:
                break  # the broker's own timestamp, by which the coordinators' topics are cut too
            if epoch > self._before[0] or base_offset + delta >= self._before[1]:
                after = self._after
                if after is not None and (epoch > after.leader_epoch or base_offset >= after.offset):
                    break
                if self._at_ms < timestamp <= self._timestamp_max:
                    break
            position += _LENGTH_END + length
        return position


def _from_offset(batches: bytes, offset: int) -> tuple[bytes, int]:
    """Return the batches that end at or after an offset, and the offset after them."""
    position, start, end_offset = 0, 0, offset
    while position < len(batches):
        base_offset, length, _, _, delta, _ = _HEADER.unpack_from(batches, position)
        position += _LENGTH_END + length
        if base_offset + delta < offset:
            start = position
        end_offset = max(end_offset, base_offset + delta + 1)
    return batches[start:], end_offset


def _verified(content: memoryview) -> bytes:
    batches = bytes(content)
    if sum(batch.size_bytes for batch in decode_batches(batches)) != len(batches):
        raise ValueError("it is truncated")
    return batches


async def read_past(folder: Folder, at_ms: int) -> list[str]:
    """Return the keys of the batches that were put into `past` after a time, oldest first."""
    found = await folder.bucket.list(layout.past_folder(folder.topic_id, folder.index))
    return [each.key for each in found if layout.leading_number(each.key.rpartition("/")[2]) > at_ms]


async def rewind(folder: Folder, at_ms: int, arrivals: Sequence[Arrival]) -> tuple[list[str], bool]:
    """Lower a manifest's start offset to that of a time, or further, for a topic that `keeps_past`.

    Returns:
        The keys of the batches before its rows, and whether no record of that time is missing.
    """
    manifest, by_ms = folder.manifest, at_ms - MOVE_MARGIN_MS
    if manifest.trimmed_ms <= by_ms or not manifest.start_offset:
        return [], bool(manifest.counter)
    rows = manifest.trimmed + manifest.rows
    first_offset = min([manifest.start_offset, *(row.base_offset for row in rows[:1])])
    spans = {key: offsets for key in await read_past(folder, by_ms) if (offsets := layout.trimmed_offsets(key))}
    keys = sorted(spans, key=lambda key: spans[key].stop)
    for key in reversed(keys):
        first_offset = spans[key].start if first_offset - 1 in spans[key] else first_offset
    if known := [each for each in arrivals if each.wall_ms <= by_ms and each.start_offset >= 0]:
        wanted = min(max(known).start_offset, manifest.start_offset)
    elif first_offset < manifest.start_offset and by_ms > wall_ms() - HISTORY_MS:
        wanted = min([first_offset, *(offsets.start for offsets in spans.values())])
    else:
        wanted = 0
    folder.manifest = replace(manifest, start_offset=(start_offset := max(first_offset, wanted)), rows=rows)
    return [key for key in keys if spans[key].stop > start_offset], first_offset <= wanted


async def read_until(
    partition: StoredPartition,
    cut: Cut | None,
    consume: Callable[[bytes], Awaitable[None]] | None,
    past: Sequence[str] = (),
) -> int | None:
    """Pass a partition's batches to `consume`, and return the offset of the first late one, if there is one.

    Args:
        past: The result of `read_past`. Those batches come first.
    """
    manifest, bucket = partition.folder.manifest, partition.folder.bucket
    offset, early_offset = manifest.start_offset, math.inf if cut is None else cut.early_offset(manifest.epochs)

    async def take(batches: bytes, is_early: bool) -> int | None:
        size_bytes = len(batches) if cut is None or is_early else cut.find(batches)
        if size_bytes and consume is not None:
            await consume(batches[:size_bytes])
        return int.from_bytes(batches[size_bytes : size_bytes + 8]) if size_bytes < len(batches) else None

    for key in past:
        batches, offset = _from_offset(await bucket.get(key, _verified), offset)
        if (late_offset := await take(batches, False)) is not None:
            return late_offset
    for row in partition.rows_from(offset):
        if consume is None and row is not None and row.end_offset <= early_offset:
            continue
        for part in await partition.parts(row):
            if part.chunk.end_offset > offset:
                is_early = row is not None and part.chunk.end_offset <= early_offset
                if (late_offset := await take(await partition.batches(part, offset), is_early)) is not None:
                    return late_offset
                offset = part.chunk.end_offset
    return None


class LocalLog:
    """A partition's directory on the new node."""

    def __init__(self, path: Path, folder: Folder) -> None:
        self._path, self._start_offset = path, folder.manifest.start_offset
        self._segment: Path | None = None
        self._segment_bytes = 0
        path.mkdir()
        append_file(path / "partition.metadata", f"version: 0\ntopic_id: {kafka_uuid(folder.topic_id)}".encode())
        append_file(path / ".has-gaps", b"")  # the topic may have been compacted

    async def append(self, batches: bytes) -> None:
        if self._segment is None or self._segment_bytes >= SEGMENT_BYTES:
            base_offset = int.from_bytes(batches[:8])
            if self._segment is None:
                base_offset = min(self._start_offset, base_offset)  # the log start may be inside a batch
            self._segment, self._segment_bytes = self._path / f"{base_offset:020}.log", 0
        await trio.to_thread.run_sync(append_file, self._segment, batches)
        self._segment_bytes += len(batches)

    def close(self, end_offset: int) -> None:
        """Finish a log whose next record gets this offset."""
        if self._segment is None and end_offset:
            append_file(self._path / f"{end_offset:020}.log", b"")
        sync_path(self._path)


def append_file(path: Path, content: bytes) -> None:
    with path.open("ab") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
