"""Compaction of a partition's objects, by its leader: download, clean, upload, and replace the rows in one write."""

from __future__ import annotations

import uuid
from functools import partial

import trio

from ottla._native import RemoteLog
from ottla.broker.clock import wall_ms
from ottla.broker.observability.event_log import EventLog
from ottla.broker.remote.context import Context
from ottla.broker.remote.core.manifest import Manifest
from ottla.broker.remote.folder import Folder
from ottla.broker.storage.runtime import CLEAN_STEP_BYTES, MaintenanceSettings
from ottla.broker.threads import in_thread

log = EventLog("bucket")


async def compact(context: Context, folder: Folder, remote: RemoteLog, count: int) -> Manifest:
    """Compact the first `count` rows, and return the manifest that names the result, unwritten."""
    manifest, bucket = folder.manifest, context.cache.bucket
    settings, rows = MaintenanceSettings.of(context.metadata.config), manifest.rows[:count]
    compaction = remote.compaction(uuid.uuid4().int)
    try:
        for row in rows:
            await in_thread(partial(compaction.add, row.base_offset, await folder.chunks(bucket, row)))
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
    return manifest.compacted(count, cleaned, clean_offset, wall_ms())
