"""What a leader does after its claim: uploads, retention, compaction, merging and deletion.

Only `_maintain` writes the manifest. Objects are rewritten concurrently, so a long compaction holds no upload back.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import trio
from msgspec.structs import replace

from ottla._common.backoff import backoff
from ottla._common.topics import is_internal
from ottla._config.definition import LONG_MAX
from ottla._native import RemoteStatus
from ottla._objects.store import StoreError
from ottla.broker.clock import wall_ms
from ottla.broker.config import LogConfig
from ottla.broker.config.queues import keeps_past
from ottla.broker.remote.bucket import concurrently
from ottla.broker.remote.compaction import Rewritten, compact, merge
from ottla.broker.remote.context import Context
from ottla.broker.remote.core import policy
from ottla.broker.remote.core.manifest import Manifest
from ottla.broker.remote.core.schedule import inherited_age_s
from ottla.broker.remote.past import archive
from ottla.broker.remote.view import ReplicaView
from ottla.broker.threads import in_thread
from ottla.errors import KafkaError

RETRY_S: Final = 0.1
RETRY_MAX_S: Final = 10.0
OBJECTS_PER_WRITE: Final = 8
"""A backlog is added to the manifest in steps of this many objects."""
TAIL_REST_S: Final = 0.1
"""The shortest wait for records that are due, so that a tiny `segment.ms` does not make each batch an object."""
INTERNAL_INTERVALS: Final = 60
"""How many task intervals an internal topic's records wait for their manifest. `tails.py` backs them up meanwhile."""
_MAX_TIMESTAMP: Final = slice(35, 43)
"""Its place in the header of a batch."""


class Upkeep:
    """The work of one claim."""

    def __init__(self, context: Context, replica: ReplicaView) -> None:
        self._context, self._replica, self._folder = context, replica, replica.folder
        self._inherited_offset = replica.partition.offsets().log_end_offset
        self._deletes_at_s = -math.inf
        self._retention_due_s = math.inf
        self._may_rewrite = trio.Event()
        self._rewritten: Rewritten | None = None
        """New objects that the next manifest will name."""
        self._wanted_bytes = 0
        """The size of the object for which the copy limit is being awaited, or has been."""
        self._is_wanted, self._is_allowed = trio.Event(), trio.Event()

    async def run(self) -> None:
        """Work until cancelled. Raises `Conflict` if another writer has replaced the manifest."""
        await concurrently(lambda work: work(), (self._keep_maintaining, self._keep_rewriting, self._keep_pacing), 3)

    async def _date_inherited_tail(self, status: RemoteStatus) -> None:
        """Continue the wait of the records that earlier leaders have not uploaded."""
        replica, manifest = self._replica, self._folder.manifest
        if replica.tail.since_s is None and manifest.end_offset < min(self._inherited_offset, status.high_watermark):
            with suppress(KafkaError, OSError):  # the upload reports it
                batch = await in_thread(partial(replica.partition.read_records, manifest.end_offset, max_bytes=1))
                timestamp_ms = int.from_bytes(batch[_MAX_TIMESTAMP], signed=True) if batch else -1
                replica.tail.since_s = trio.current_time() - inherited_age_s(timestamp_ms, manifest, wall_ms())

    async def _keep_maintaining(self) -> None:
        context, replica, delays_s = self._context, self._replica, backoff(RETRY_S, RETRY_MAX_S)
        sweep_s = trio.current_time() + context.delete_delay_ms / 1000 if self._folder.manifest.claim > 1 else math.inf
        while True:
            try:
                has_changed = await self._maintain()
                if trio.current_time() >= sweep_s:
                    sweep_s = trio.current_time() + context.interval_s  # also after an error
                    sweep_s = math.inf if await self._delete_orphans() else sweep_s
            except (KafkaError, OSError) as error:
                replica.report(error)
                await trio.sleep(next(delays_s))
                continue
            delays_s, manifest, status = backoff(RETRY_S, RETRY_MAX_S), self._folder.manifest, replica.remote.status()
            has_records = status.pending_bytes or status.high_watermark > manifest.start_offset
            has_work = has_records or manifest.garbage or manifest.trimmed
            rest_s = context.interval_s if has_work else max(sweep_s - trio.current_time(), 0)
            rest_s = min(rest_s, max(replica.tail.due_s - trio.current_time(), TAIL_REST_S))
            await replica.rest(0 if has_changed else rest_s)

    def _wants_tail(self, status: RemoteStatus, config: LogConfig) -> bool:
        replica, interval_s = self._replica, self._context.interval_s
        age_s_max = math.inf if replica.is_diskless else policy.tail_age_ms_max(config) / 1000
        # Records with old timestamps expire as they arrive. The interval keeps each batch from becoming an object.
        if status.expired_offset > status.closed_offset or replica.is_backed_up:
            is_patient = is_internal(replica.topic) and status.expired_offset <= status.closed_offset
            age_s_max = min(age_s_max, interval_s * (INTERNAL_INTERVALS if is_patient else 1))
        has_tail = status.high_watermark > self._folder.manifest.end_offset
        is_due = replica.tail.is_due(has_tail, age_s_max, trio.current_time())
        return is_due or (replica.tenure is not None and replica.tenure.member.must_upload)

    async def _maintain(self) -> bool:
        """Do one round of uploads, retention and deletion. Return whether the manifest has changed."""
        context, replica, folder, config = self._context, self._replica, self._folder, self._replica.config
        status = await replica.delete_local_segments()
        await self._date_inherited_tail(status)
        manifest = before = folder.manifest
        keeps = keeps_past(replica.topic, replica.with_settings(manifest).config)
        wants_tail = self._wants_tail(status, config)
        target = policy.upload_target(manifest, status, is_diskless=replica.is_diskless, wants_tail=wants_tail)
        can_upload = target > manifest.end_offset and not config.remote_log_copy_disable
        if (rewritten := self._rewritten) is not None:
            manifest = manifest.rewritten(*rewritten, wall_ms())
        # Uploads come first, but a steady producer must not hold retention back for ever.
        elif not can_upload or trio.current_time() >= self._retention_due_s:
            self._retention_due_s = math.inf
            retained = min(
                policy.retained_from(manifest, status, config, wall_ms()), replica.partition.retention_limit()
            )
            manifest = manifest.starting_at(max(retained, manifest.start_offset), wall_ms(), keeps_past=keeps)
            if manifest is before and self._is_rewrite_due(manifest):
                self._may_rewrite.set()
        if can_upload and manifest is before:
            self._retention_due_s = min(self._retention_due_s, trio.current_time() + context.interval_s)
            manifest = await self._upload(manifest, target)
            # The bytes that were just uploaded must not count twice, so only DeleteRecords applies in this round.
            start_offset = min(status.log_start_offset, manifest.end_offset)
            manifest = manifest.starting_at(start_offset, wall_ms(), keeps_past=keeps)
        if manifest.trimmed and (count := policy.rows_to_archive(manifest, wall_ms())):
            try:
                await archive(context.cache.bucket, folder, manifest.trimmed[:count])
            except StoreError as error:  # a restore reports the gap, and uploads must go on
                replica.report(error)
            manifest = manifest.without_trimmed(count, wall_ms())
        due = [name for name, since_ms in before.garbage if wall_ms() - since_ms >= context.delete_delay_ms]
        if deleted := await self._delete(due):
            manifest = replace(manifest, garbage=tuple(each for each in manifest.garbage if each[0] not in deleted))
        manifest = replica.with_settings(manifest)
        if manifest is not before:
            replica.adopt(await folder.write(manifest))
            replica.on_moved()  # the tail may be gone, and the next record must then start its timer
        if rewritten is not None:
            self._rewritten = None
        if manifest.end_offset >= status.high_watermark:
            replica.tail.on_covered()
            if replica.tenure is not None:
                replica.tenure.member.must_upload = False
        return manifest is not before

    async def _upload(self, manifest: Manifest, end_offset: int) -> Manifest:
        context, replica = self._context, self._replica
        registration = context.metadata.image.partition(replica.topic, replica.index)
        if not replica.is_diskless and registration is not None and len(registration.isr) == 1:
            await in_thread(replica.partition.flush)  # after a power failure, this log must not end before the bucket
        upload = await in_thread(partial(replica.remote.upload, manifest.end_offset, end_offset, manifest.producers))
        is_exempt = replica.is_diskless or replica.is_backed_up or context.copy_limit.rate() == LONG_MAX
        pace = None if is_exempt else self._pace
        return await self._folder.append(manifest, upload, context.upload_slots, OBJECTS_PER_WRITE, pace)

    async def _pace(self, bytes_max: int) -> int:
        """See `Pace`. The round ends when retention is due, and the next one continues the same wait."""
        if not self._wanted_bytes:
            self._wanted_bytes = min(bytes_max, max(self._context.copy_limit.rate(), 2 * policy.SMALL_BYTES))
            self._is_wanted.set()
        with trio.move_on_at(self._retention_due_s):
            await self._is_allowed.wait()
        if not self._is_allowed.is_set():
            self._replica.wake()
            return 0
        size_bytes, self._wanted_bytes, self._is_allowed = self._wanted_bytes, 0, trio.Event()
        return size_bytes

    async def _keep_pacing(self) -> None:
        """Wait in the broker's queue for the copy limit, so that `_pace` does not lose its place there."""
        while True:
            await self._is_wanted.wait()
            self._is_wanted = trio.Event()
            await self._context.copy_limit.take(self._wanted_bytes)
            self._is_allowed.set()

    def _rows_to_compact(self, manifest: Manifest) -> int:
        is_enabled = self._context.metadata.config.boolean("log.cleaner.enable") and not self._replica.is_leaving
        return policy.rows_to_compact(manifest, self._replica.config, wall_ms()) if is_enabled else 0

    def _is_rewrite_due(self, manifest: Manifest) -> bool:
        return bool(self._rows_to_compact(manifest) or policy.rows_to_merge(manifest, self._replica.config))

    async def _keep_rewriting(self) -> None:
        """Compact or merge objects, each in the broker's queue for that work."""
        context, replica, folder = self._context, self._replica, self._folder
        while True:
            await self._may_rewrite.wait()
            start_offset = folder.manifest.start_offset
            try:
                if self._rows_to_compact(folder.manifest):
                    async with context.compacting:
                        if count := self._rows_to_compact(folder.manifest):
                            self._rewritten = await compact(context, folder, replica.remote, count)
                else:
                    async with context.merging:
                        if rows := policy.rows_to_merge(folder.manifest, replica.config):
                            self._rewritten = await merge(context, folder, rows)
            except (KafkaError, OSError) as error:
                if folder.manifest.start_offset == start_offset:  # else retention may have deleted its input
                    replica.report(error)
                await trio.sleep(context.interval_s)
            self._may_rewrite = trio.Event()
            if self._rewritten is not None:
                replica.wake()

    async def _delete(self, names: Sequence[str]) -> set[str]:
        """Delete objects, and return those that are gone. A store that rejects this must not hold uploads back."""
        deleted: set[str] = set()

        async def delete_one(name: str) -> None:
            await self._context.deletions.delete([self._folder.key(name)])
            deleted.add(name)

        if names and trio.current_time() >= self._deletes_at_s:
            try:
                await concurrently(delete_one, names, 8)
            except StoreError as error:
                self._replica.report(error)
                self._deletes_at_s = trio.current_time() + self._context.interval_s
        return deleted

    async def _delete_orphans(self) -> bool:
        """Delete what earlier leaders uploaded and can no longer name. Return whether all of it is gone."""
        orphans = await self._folder.orphans()
        return len(await self._delete(orphans)) == len(orphans)
