"""Compaction and merging of a partition's objects, by its leader: download them, and upload what replaces them."""

from __future__ import annotations

import uuid
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

import trio
from msgspec.structs import replace

from ottla._native import RemoteLog, RemoteUpload
from ottla.broker.clock import wall_ms
from ottla.broker.config.bucket import is_backed_up
from ottla.broker.observability.event_log import EventLog
from ottla.broker.remote.bucket import concurrently
from ottla.broker.remote.context import Context
from ottla.broker.remote.core.manifest import Row
from ottla.broker.remote.folder import Folder
from ottla.broker.remote.past import Past
from ottla.broker.storage.runtime import CLEAN_STEP_BYTES, MaintenanceSettings
from ottla.broker.threads import in_thread

log = EventLog("bucket")


class Rewritten(NamedTuple):
    """The arguments of `Manifest.rewritten`."""

    old: Sequence[Row]
    new: Sequence[Row]
    clean_offset: int


async def merge(context: Context, folder: Folder, rows: Sequence[Row]) -> Rewritten:
    """Copy the batches of consecutive small objects into one."""
    manifest, bucket = folder.manifest, context.cache.bucket
    chunks = [chunk for each in await concurrently(partial(folder.chunks, bucket), rows, 4) for chunk in each]
    aborted = [txn for row in rows for txn in (await folder.footer(bucket, row)).aborted]
    upload, slots = RemoteUpload.of_chunks(chunks, 0, b""), context.upload_slots
    written = await folder.put_objects(upload, rows[0].base_offset, manifest.claim, slots, aborted=aborted)
    uploaded_ms = max(row.uploaded_ms for row in rows)
    log.info("objects_merged", topic=manifest.topic, partition=folder.index, objects=len(rows))
    return Rewritten(rows, [replace(row, uploaded_ms=uploaded_ms) for row, _ in written], manifest.clean_offset)


async def compact(context: Context, folder: Folder, remote: RemoteLog, count: int) -> Rewritten | None:
    """Compact the first `count` rows."""
    manifest, bucket = folder.manifest, context.cache.bucket
    settings, rows = MaintenanceSettings.of(context.metadata.config), manifest.rows[:count]
    compaction = remote.compaction(uuid.uuid4().int)
    try:
        past = Past(context.bucket, folder) if is_backed_up(manifest.topic, manifest.config) else None
        for row in rows:
            chunks = await folder.chunks(bucket, row)
            await in_thread(partial(compaction.add, row.base_offset, chunks))
            if past is not None:
                await past.add(row, chunks, is_last=row is rows[-1])
        base_offset, end_offset = rows[0].base_offset, rows[-1].end_offset
        aborted = await folder.aborted(bucket, manifest, base_offset, end_offset)
        dirty = max(manifest.clean_offset, base_offset), end_offset
        compaction.begin(dirty, aborted, manifest.producers, settings.cleaner_dedupe_buffer_bytes, wall_ms())
        while (done := await in_thread(partial(compaction.step, CLEAN_STEP_BYTES))) is None:  # noqa: ASYNC110  # a throttle
            await trio.sleep(CLEAN_STEP_BYTES / settings.cleaner_io_max_bytes_per_second)
        clean_offset, count, upload = done
        cleaned = [
            row for row, _ in await folder.put_objects(upload, base_offset, manifest.claim, context.upload_slots)
        ]
    finally:
        with trio.move_on_after(1, shield=True):
            await in_thread(compaction.discard)
    log.info(
        "objects_compacted",
        topic=manifest.topic,
        partition=folder.index,
        read_bytes=sum(row.size_bytes for row in rows[:count]),
        written_bytes=sum(row.size_bytes for row in cleaned),
    )
    return Rewritten(rows[:count], cleaned, clean_offset) if count else None
