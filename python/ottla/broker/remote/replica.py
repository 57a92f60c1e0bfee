"""One tiered or diskless partition on this broker: one task, which follows the partition's role.

A leader claims the manifest for its epoch, and from then on changes it only by If-Match. Whatever interrupts a leader
(a conflict, a fence, a reloaded log) makes it start again with a read of the manifest.
"""

from __future__ import annotations

import math
import uuid
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import trio
from msgspec.structs import replace

from ottla._common.backoff import backoff
from ottla._native import Partition, RemoteLog, RemoteStatus, RemoteUpload
from ottla._objects.store import StoreError
from ottla.broker.clock import wall_ms
from ottla.broker.config import BrokerConfig, LogConfig, ResourceType
from ottla.broker.config.bucket import UNCLEAN, accepts_loss, is_backed_up, is_diskless
from ottla.broker.observability.event_log import EventLog
from ottla.broker.remote.bucket import Conflict, concurrently
from ottla.broker.remote.cache import ALL_OFFSETS, Reader
from ottla.broker.remote.compaction import compact
from ottla.broker.remote.context import Context
from ottla.broker.remote.core import layout, policy
from ottla.broker.remote.core.manifest import Manifest
from ottla.broker.remote.core.wal import continuation
from ottla.broker.remote.folder import Folder
from ottla.broker.remote.wal import Member, WriteAheadLog
from ottla.broker.threads import in_thread
from ottla.errors import ErrorCode, KafkaError

log = EventLog("bucket")

RETRY_S: Final = 0.1
RETRY_MAX_S: Final = 10.0
OBJECTS_PER_WRITE: Final = 8
"""A backlog is added to the manifest in steps of this many objects."""
HANDOVER_S: Final = 3.0
"""How long a new leader waits for a live predecessor to release a diskless partition, before it fences it."""
TAKEOVER_WAIT_S: Final = 1.0
"""How long after its election the leader of a diskless partition delays Metadata responses, unless it serves."""
RELEASE_S: Final = 30.0
TAIL_REST_S: Final = 0.1
"""The shortest wait for records that are due, so that a tiny `segment.ms` does not make each batch an object."""
LATE_PUT_S: Final = 5.0
"""The shortest wait for a cancelled PUT, which can still take effect."""
STALE_S: Final = 60.0
"""The age at which a follower reads the manifest again before it downloads."""
MANIFEST_WAIT_S: Final = 5.0
"""How long a reader waits for the manifest, before it gets a retriable error."""
POLL_FACTOR_MAX: Final = 16
"""A follower that waits for an upload reads the manifest less and less often, down to once in so many intervals."""


class _Deposed(Exception):
    """A later leader has claimed the manifest."""


class Replica:
    """Keeps a local partition and its folder in the bucket consistent."""

    def __init__(self, context: Context, partition: Partition) -> None:
        self.topic, self.index = partition.topic, partition.partition
        self.remote = RemoteLog(partition)
        self.folder = Folder(context.bucket, uuid.UUID(bytes=partition.topic_id), self.index)
        self.reader = Reader(context.cache, self.folder, self.remote, self._manifest_for_reads)
        self.manifest: Manifest | None = None
        """The manifest that the data plane knows."""
        self.leader_epoch: int | None = None
        """The epoch in which the metadata makes this broker the leader."""
        self.last_error: str | None = None
        self.pending_since_s: float | None = None
        """Since when committed records have been waiting for their upload, on Trio's clock."""
        self._tail_due_s = math.inf
        self.stopped = trio.Event()
        self._context, self._partition = context, partition
        self._overrides = self._current_overrides() or {}
        self.is_diskless = is_diskless(self._overrides)
        self._resolved: tuple[Mapping[str, str], BrokerConfig, LogConfig] | None = None
        self._is_stopping = False
        self._is_serving = False
        self._role_since_s = -math.inf
        self._scope = trio.CancelScope()
        self._woken = trio.Event()
        self._adopted = trio.Event()
        self._adopted_s = -math.inf
        self._must_read = False
        self._seen: tuple[object, ...] = ()
        self._nursery: trio.Nursery | None = None
        self._membership: tuple[WriteAheadLog, Member] | None = None
        self._freezing = trio.Lock()
        self._frozen: tuple[Manifest, RemoteUpload, int] | None = None
        """A manifest, the records that continue it, and the high watermark at which they end."""
        self._is_frozen = False
        self._deletes_at_s = -math.inf
        self._cleanup_due_s = math.inf
        self.wants_tail = False
        """Whether to upload all committed records now, and not only closed segments."""

    @property
    def error(self) -> str | None:
        """Why this partition's task has failed, or keeps retrying the request for its manifest."""
        return self.last_error or self._context.bucket.usage.failing.get(self.folder.key(layout.MANIFEST))

    # Events

    def set_role(self, leader_epoch: int | None) -> None:
        """Lead in an epoch, or with None, follow."""
        if leader_epoch != self.leader_epoch:
            self.leader_epoch, self._role_since_s = leader_epoch, trio.current_time()
            self._scope.cancel()

    async def wait_taken_over(self) -> None:
        """If this broker has just become the leader of a diskless partition, wait briefly until it accepts records."""
        if self.is_diskless and not self._is_serving:
            with trio.move_on_at(self._role_since_s + TAKEOVER_WAIT_S):
                while self.leader_epoch is not None and not self._is_serving:
                    await self._adopted.wait()

    def wake(self) -> None:
        self._woken.set()

    def stop(self) -> None:
        self._is_stopping = True
        self._scope.cancel()

    def on_moved(self) -> None:
        """Handle a notification of the data plane."""
        try:
            status = self.remote.status()
        except KafkaError:
            return  # tiering was turned off
        if self._nursery is not None:
            self.reader.serve(self._nursery)
        if self._membership is not None:
            self._membership[0].on_status(self._membership[1], status)
        if self._is_serving and status.is_held:
            self._scope.cancel()
        # The data plane announces a diskless partition's appends, but not the high watermark that follows them.
        has_tail = status.high_watermark > self.folder.manifest.end_offset, status.pending_bytes > 0
        is_large = status.pending_bytes >= policy.TAIL_BYTES_MAX
        seen = status.closed_offset, status.log_start_offset, has_tail, is_large
        if seen != self._seen or status.must_restart:
            self._seen = seen
            self.wake()

    def _on_wal_changed(self) -> None:
        if self._membership is not None and self._membership[0].is_closed:
            self._scope.cancel()
        self.wake()

    # Settings

    def _current_overrides(self) -> Mapping[str, str] | None:
        """Return the topic's own settings, or None if it was deleted."""
        image = self._context.metadata.image
        return image.config(ResourceType.TOPIC, self.topic) if self.folder.topic_id in image.topics else None

    @property
    def _config(self) -> LogConfig:
        current = self._current_overrides()
        self._overrides = self._overrides if current is None else current
        key = self._overrides, self._context.metadata.config
        if self._resolved is None or self._resolved[:2] != key:
            self._resolved = *key, LogConfig.resolve(*key)
        return self._resolved[2]

    # The task

    async def run(self) -> None:
        """Follow the role until `stop`."""
        try:
            async with trio.open_nursery() as self._nursery:
                await self._context.is_open.wait()
                self.on_moved()
                await self._follow_roles()
                self._nursery.cancel_scope.cancel()
            self.reader.clear()
            await in_thread(partial(self.remote.wake_readers, ALL_OFFSETS, False))
            if self.leader_epoch is not None and not self._partition.is_remote:
                await self._delete_all(self.leader_epoch)
        finally:
            self.stopped.set()

    async def _follow_roles(self) -> None:
        delays_s, delay_s, deposed_in = backoff(RETRY_S, RETRY_MAX_S), 0.0, None
        while not self._is_stopping:
            epoch = self.leader_epoch
            with trio.CancelScope() as self._scope:
                try:
                    await trio.sleep(delay_s)
                    await (self._follow() if epoch is None or epoch == deposed_in else self._lead(epoch))
                except _Deposed:
                    deposed_in = epoch
                    self._report("a later leader, or a restored cluster, has claimed its manifest")
                except Conflict:
                    log.info("manifest_conflict", topic=self.topic, partition=self.index)
                except (KafkaError, OSError) as error:
                    self._report(error)
            if self._is_serving or self._scope.cancelled_caught:
                delays_s = backoff(RETRY_S, RETRY_MAX_S)
            delay_s = 0 if self._scope.cancelled_caught else next(delays_s)
            self._is_serving = False
            await self._release()

    def _report(self, error: Exception | str) -> None:
        if isinstance(error, KafkaError) and error.code is ErrorCode.NOT_LEADER_OR_FOLLOWER:
            return  # the role has changed, and the metadata that says so is about to be published
        self.last_error = str(error)
        log.error("remote_partition_failed", topic=self.topic, partition=self.index, reason=self.last_error)

    async def _rest(self, seconds: float) -> None:
        with trio.move_on_after(seconds):
            await self._woken.wait()
        self._woken = trio.Event()

    def _adopt(self, manifest: Manifest) -> None:
        """Let the data plane rely on a manifest that is in the bucket."""
        before, status = self.manifest, self.remote.status()
        if before is not None and (before.claim, before.clean_offset) != (manifest.claim, manifest.clean_offset):
            self.reader.clear()
        offsets = manifest.offsets
        if manifest.end_offset < status.local_start_offset:
            offsets = status.local_start_offset, *offsets[1:]  # the records in between were deleted before any upload
        self.manifest, self._adopted_s, self.last_error = manifest, trio.current_time(), None
        self.remote.set_in_bucket(offsets, manifest.epochs)
        self._adopted.set()
        self._adopted = trio.Event()
        if self._membership is not None:
            self._membership[0].on_covered(self._membership[1], manifest.end_offset)
        if before is not None and manifest.start_offset > before.start_offset:
            self._context.on_log_start(self.topic, self.index)

    async def _manifest_for_reads(self, is_suspect: bool) -> Manifest:
        """Return a recent manifest. Raises `StoreError` if there is none in time, while the task keeps trying."""
        is_stale = is_suspect or trio.current_time() > self._adopted_s + STALE_S
        with trio.move_on_after(MANIFEST_WAIT_S):
            while self.manifest is None or (is_stale and not self._is_serving):
                self._must_read, is_stale = True, False
                self.wake()
                await self._adopted.wait()
            return self.manifest
        bucket = self._context.bucket
        reason = self.error or bucket.usage.trouble() or "the store has not responded"
        url = f"{bucket.store.url}/{self.folder.key(layout.MANIFEST)}"
        raise StoreError(f"{url} is still unavailable after {MANIFEST_WAIT_S:g} s: {reason}")

    async def _check_for_loss(self) -> None:
        """Raise `StoreError` if the manifest that was just read is missing or old, unless the topic accepts that.

        Relying on it would skip records or reuse their offsets, and then delete their objects. The evidence is the
        local start, which never passes a manifest's end, and the objects, which are written after the first manifest.
        """
        is_missing, end_offset = not self.folder.manifest.counter, self.folder.manifest.end_offset
        local_start_offset = self.remote.status().local_start_offset
        is_lost, is_empty = end_offset < local_start_offset, not self._partition.offsets().log_end_offset
        if is_missing and is_empty:
            is_lost = bool(self.leader_epoch) and await self.folder.has_records()  # epoch 0 has no predecessor
        elif self.is_diskless:
            is_lost = is_lost or is_missing
        elif is_lost:
            # Retention leaves a gap too, before tiering is turned on or while it is off.
            may_be_left_over = self._config.remote_log_delete_on_disable and not is_missing
            is_lost = not may_be_left_over and await self.folder.has_records()
        if is_lost:
            self._on_loss(end_offset, local_start_offset)

    async def _check_acknowledged(self, end_offset: int) -> None:
        """Like `_check_for_loss`, given where a diskless partition's manifest and write-ahead log end together.

        The evidence is this broker's checkpointed high watermark.
        """
        counter, acknowledged_offset = self.folder.manifest.counter, self.remote.status().acknowledged_offset
        if end_offset < acknowledged_offset:
            if (await self.folder.read()).counter != counter:
                raise Conflict(self.folder.path)  # a later manifest may have let the log be trimmed
            self._on_loss(end_offset, acknowledged_offset)

    def _on_loss(self, end_offset: int, reached_offset: int) -> None:
        is_missing = not self.folder.manifest.counter
        state = "is missing" if is_missing else f"ends at offset {end_offset}, but once reached {reached_offset}"
        problem = f"{self._context.bucket.store.url}/{self.folder.key(layout.MANIFEST)} {state}"
        if not accepts_loss(self._current_overrides() or {}):
            raise StoreError(
                f"{problem}. Put its latest version back, with any other missing objects, or set {UNCLEAN}=true on the "
                "topic to continue without the records"
            )
        log.warning("bucket_loss_accepted", topic=self.topic, partition=self.index, reason=problem)

    async def _delete_local_segments(self) -> RemoteStatus:
        if count := await in_thread(partial(self.remote.delete_local_segments, wall_ms())):
            log.info("local_segments_deleted", topic=self.topic, partition=self.index, segments=count)
        return self.remote.status()

    # A follower

    async def _follow(self) -> None:
        """Read the manifest when that may free disk space, and restart from it when the leader says so."""
        if self.is_diskless:
            await trio.sleep_forever()
        interval_s = self._context.interval_s
        self._must_read, poll_s, pause_s, closed_offset = True, 0.0, interval_s, -1
        while True:
            status, manifest = await self._delete_local_segments(), self.folder.manifest
            if status.closed_offset != closed_offset:
                closed_offset, pause_s, poll_s = status.closed_offset, interval_s, self._adopted_s + interval_s
            is_compacted = "compact" in self._config.cleanup_policy
            is_dirty = is_compacted and max(status.local_start_offset, manifest.clean_offset) < closed_offset
            awaits_compaction = is_dirty and pause_s < POLL_FACTOR_MAX * interval_s  # else, until the next segment
            awaits_upload = max(status.expired_offset, status.log_start_offset) > manifest.end_offset
            is_due = (awaits_compaction or awaits_upload) and trio.current_time() >= poll_s
            if not (self._must_read or status.must_restart or is_due):
                await self._rest(interval_s if status.high_watermark > status.local_start_offset else math.inf)
                continue
            self._must_read, epoch = False, self._partition.offsets().leader_epoch
            manifest = await self.folder.read()
            await self._check_for_loss()
            if status.must_restart:
                await self._restart(manifest, epoch)
                log.info("replica_starts_from_bucket", topic=self.topic, partition=self.index, at=manifest.end_offset)
            self._adopt(manifest)
            poll_s, pause_s = trio.current_time() + pause_s, min(2 * pause_s, POLL_FACTOR_MAX * interval_s)

    async def _restart(self, manifest: Manifest, epoch: int) -> int:
        self.reader.clear()
        return await in_thread(
            partial(self.remote.restart, manifest.offsets, manifest.producers, manifest.epochs, epoch, wall_ms())
        )

    # A leader

    async def _lead(self, epoch: int) -> None:
        await (self._take_over(epoch) if self.is_diskless else self._claim(epoch))
        self._is_serving, self.pending_since_s = True, None
        self.on_moved()
        context, delays_s = self._context, backoff(RETRY_S, RETRY_MAX_S)
        sweep_s = trio.current_time() + context.delete_delay_ms / 1000 if self.folder.manifest.claim > 1 else math.inf
        while True:
            try:
                has_changed = await self._maintain()
                if trio.current_time() >= sweep_s:
                    sweep_s = trio.current_time() + context.interval_s  # also after an error
                    sweep_s = math.inf if await self._delete_orphans() else sweep_s
            except (KafkaError, OSError) as error:
                self._report(error)
                await trio.sleep(next(delays_s))
                continue
            delays_s, manifest, status = backoff(RETRY_S, RETRY_MAX_S), self.folder.manifest, self.remote.status()
            has_work = manifest.garbage or status.pending_bytes or status.high_watermark > manifest.start_offset
            rest_s = context.interval_s if has_work else max(sweep_s - trio.current_time(), 0)
            rest_s = min(rest_s, max(self._tail_due_s - trio.current_time(), TAIL_REST_S))
            await self._rest(0 if has_changed else rest_s)

    async def _read_for_claim(self, epoch: int) -> Manifest:
        """Read the manifest, and return it as this leader will write it."""
        context, found = self._context, await self.folder.read()
        if found.deposes(context.generation, epoch):
            raise _Deposed
        if not found.counter:
            await context.janitor.check_owner()  # no manifest can fence a new partition
            await context.janitor.mark_position()
        claimed = replace(found, generation=context.generation, leader_epoch=epoch, writer=context.writer)
        return self._with_settings(replace(claimed, claim=found.counter + 1, topic=self.topic))

    def _with_settings(self, manifest: Manifest) -> Manifest:
        """Return a manifest with the settings that a restore needs, which is the same object if it has them."""
        broker_settings = self._context.broker_settings
        if manifest.config == self._overrides and manifest.broker_settings == broker_settings:
            return manifest
        return replace(manifest, config=dict(self._overrides), broker_settings=broker_settings)

    async def _claim(self, epoch: int) -> None:
        """Claim a tiered partition. If the local log does not continue the bucket's records, the bucket wins."""
        manifest = await self._read_for_claim(epoch)
        await self._check_for_loss()
        if manifest.end_offset < (local_start_offset := self.remote.status().local_start_offset):
            manifest = manifest.emptied(local_start_offset, wall_ms())
        manifest = await self.folder.write(manifest)
        continues = self.remote.continues(manifest.end_offset, manifest.last_epoch)
        if self.remote.status().is_held or not continues:
            term, _ = self.remote.hold()
            if not continues:
                at = {"local_end": self._partition.offsets().log_end_offset, "bucket_end": manifest.end_offset}
                log.warning("log_replaced_by_bucket", topic=self.topic, partition=self.index, **at)
                term = await self._restart(manifest, epoch)
            self.remote.resume(term, epoch)
        self._adopt(manifest)

    async def _take_over(self, epoch: int) -> None:
        """Claim a diskless partition: upload what its write-ahead log has of it, and name this broker's log."""
        context = self._context
        manifest = await self._read_for_claim(epoch)
        until_s, pauses_s = trio.current_time() + HANDOVER_S, backoff(0.02, 0.2)
        while self._may_be_released(self.folder.manifest) and trio.current_time() < until_s:
            await trio.sleep(next(pauses_s))
            manifest = await self._read_for_claim(epoch)
        await self._check_for_loss()
        if (name := manifest.wal) is None:
            await self._check_acknowledged(manifest.end_offset)
        else:
            pieces = await context.fenced_log(name).read((self.folder.topic_id, self.index, self.folder.manifest.claim))
            chunks, end_offset = continuation(pieces, manifest.end_offset, f"{context.bucket.store.url}/wal/{name}")
            await self._check_acknowledged(end_offset)
            upload = RemoteUpload.of_chunks(chunks, manifest.end_offset, manifest.producers)
            manifest = await self.folder.append(manifest, upload, context.upload_slots)
            del pieces, chunks, upload
        wal = context.open_wal()
        manifest = await self.folder.write(replace(manifest, wal=wal.name))
        member = Member(self.remote, self.folder.topic_id, self.index, manifest.claim, self._on_wal_changed)
        # Until the partition serves, releasing it uploads nothing.
        self._membership, self._is_frozen = (wal, member), True
        self._frozen = manifest, RemoteUpload.of_chunks([], 0, b""), manifest.end_offset
        member.term = await self._restart(manifest, epoch)
        self._adopt(manifest)
        if wal.is_closed:
            raise Conflict(wal.name)
        self.remote.resume(member.term, epoch)
        self._is_frozen, self._frozen = False, None
        wal.join(member)
        log.info("partition_taken_over", topic=self.topic, partition=self.index, offset=manifest.end_offset, wal=name)

    def _may_be_released(self, manifest: Manifest) -> bool:
        """Return whether the manifest's writer is another live broker, which is about to release the partition."""
        metadata = self._context.metadata
        if manifest.wal is None or manifest.generation != self._context.generation or not manifest.writer:
            return False
        broker = metadata.image.brokers.get(node_id := layout.node_of(manifest.wal))
        return node_id != metadata.node_id and broker is not None and not broker.fenced

    async def freeze(self) -> None:
        """Stop acknowledging, and open the files of the records that no manifest covers. They may then be deleted."""
        async with self._freezing:
            if self._membership is None or self._is_frozen:
                return
            wal, member = self._membership
            wal.leave(member)
            self._is_frozen, manifest = True, self.folder.manifest
            _, high_watermark = self.remote.hold()
            if high_watermark is not None:
                upload = partial(self.remote.upload, manifest.end_offset, high_watermark, manifest.producers)
                with suppress(KafkaError, OSError):
                    self._frozen = manifest, await in_thread(upload), high_watermark

    async def _release(self) -> None:
        """Upload a diskless partition's acknowledged records, and write a manifest that names no write-ahead log.

        If that fails, the next leader fences the log, so it is abandoned at once. A deleted topic's records are
        uploaded for a restore as of an earlier time, unless its objects could be deleted before that is done.
        """
        if self._membership is None:
            return
        await self.freeze()
        (wal, member), frozen, is_released = self._membership, self._frozen, self._current_overrides() is None
        self._membership = self._frozen = None
        is_needed = not is_released or self._context.delete_delay_ms > RELEASE_S * 1000
        if frozen is not None and frozen[0] is self.folder.manifest and is_needed:
            with trio.move_on_after(RELEASE_S), suppress(Conflict, KafkaError, OSError):
                manifest = await self.folder.append(frozen[0], frozen[1], self._context.upload_slots)
                if manifest.end_offset == frozen[2]:
                    await self.folder.write(replace(manifest, wal=None))
                    is_released = True
        if is_released or self._current_overrides() is None:
            wal.on_covered(member, math.inf)
        else:
            wal.close()

    def _wants_tail(self, status: RemoteStatus, config: LogConfig) -> bool:
        if status.high_watermark <= self.folder.manifest.end_offset:
            self.pending_since_s = None
        elif self.pending_since_s is None:
            self.pending_since_s = trio.current_time()
        age_s_max = math.inf if self.is_diskless else policy.tail_age_ms_max(config) / 1000
        # Records with old timestamps expire as they arrive. The interval keeps each batch from becoming an object.
        if status.expired_offset > status.closed_offset or (is_backed_up(self.topic) and not self.is_diskless):
            age_s_max = min(age_s_max, self._context.interval_s)
        due_s = math.inf if self.pending_since_s is None else self.pending_since_s + age_s_max
        is_old = trio.current_time() >= due_s
        self._tail_due_s = math.inf if is_old else due_s
        return self.wants_tail or is_old or (self._membership is not None and self._membership[1].must_upload)

    async def _maintain(self) -> bool:
        """Do one round of uploads, retention, compaction and deletion. Return whether the manifest has changed."""
        context, folder, config = self._context, self.folder, self._config
        status = await self._delete_local_segments()
        manifest = before = folder.manifest
        wants_tail = self._wants_tail(status, config)
        target = policy.upload_target(manifest, status, is_diskless=self.is_diskless, wants_tail=wants_tail)
        can_upload = target > manifest.end_offset and not config.remote_log_copy_disable
        # Uploads come first, but a steady producer must not hold retention and compaction back for ever.
        if not can_upload or trio.current_time() >= self._cleanup_due_s:
            self._cleanup_due_s = math.inf
            manifest = manifest.starting_at(policy.retained_from(manifest, status, config, wall_ms()), wall_ms())
            manifest = await self._compacted(manifest, config) if manifest is before else manifest
        if can_upload and manifest is before:
            self._cleanup_due_s = min(self._cleanup_due_s, trio.current_time() + context.interval_s)
            registration = context.metadata.image.partition(self.topic, self.index)
            if not self.is_diskless and registration is not None and len(registration.isr) == 1:
                await in_thread(self._partition.flush)  # after a power failure, this log must not end before the bucket
            upload = await in_thread(partial(self.remote.upload, manifest.end_offset, target, manifest.producers))
            manifest = await folder.append(manifest, upload, context.upload_slots, OBJECTS_PER_WRITE)
            # The bytes that were just uploaded must not count twice, so only DeleteRecords applies in this round.
            manifest = manifest.starting_at(min(status.log_start_offset, manifest.end_offset), wall_ms())
        due = [name for name, since_ms in before.garbage if wall_ms() - since_ms >= context.delete_delay_ms]
        if deleted := await self._delete(due):
            manifest = replace(manifest, garbage=tuple(each for each in manifest.garbage if each[0] not in deleted))
        manifest = self._with_settings(manifest)
        if manifest is not before:
            self._adopt(await folder.write(manifest))
            self.on_moved()  # the tail may be gone, and the next record must then start its timer
        if manifest.end_offset >= status.high_watermark:
            self.wants_tail, self.pending_since_s = False, None
            if self._membership is not None:
                self._membership[1].must_upload = False
        return manifest is not before

    async def _delete(self, names: Sequence[str]) -> set[str]:
        """Delete objects, and return those that are gone. A store that rejects this must not hold uploads back."""
        deleted: set[str] = set()

        async def delete_one(name: str) -> None:
            await self._context.deletions.delete([self.folder.key(name)])
            deleted.add(name)

        if names and trio.current_time() >= self._deletes_at_s:
            try:
                await concurrently(delete_one, names, 8)
            except StoreError as error:
                self._report(error)
                self._deletes_at_s = trio.current_time() + self._context.interval_s
        return deleted

    async def _compacted(self, manifest: Manifest, config: LogConfig) -> Manifest:
        context = self._context
        count = policy.rows_to_compact(manifest, config, wall_ms())
        if not count or context.is_compacting or not context.metadata.config.boolean("log.cleaner.enable"):
            return manifest
        context.is_compacting = True
        try:
            return await compact(context, self.folder, self.remote, count)
        finally:
            context.is_compacting = False

    async def _delete_orphans(self) -> bool:
        """Delete what earlier leaders uploaded and can no longer name. Return whether all of it is gone."""
        manifest = self.folder.manifest
        named = manifest.names() | {name for name, _ in manifest.garbage}
        names = (found.key.rpartition("/")[2] for found in await self._context.bucket.list(self.folder.path))
        orphans = [n for n in names if n not in named and (layout.claim_of(n) or manifest.claim) < manifest.claim]
        return len(await self._delete(orphans)) == len(orphans)

    async def _delete_all(self, epoch: int) -> None:
        """Empty the folder, after tiering was turned off with `remote.log.delete.on.disable`."""
        with suppress(_Deposed, Conflict, OSError):
            manifest = None
            while manifest is None:
                found = await self._read_for_claim(epoch)
                if self._partition.is_remote:
                    return  # tiering was turned on again during the read
                with suppress(Conflict):  # a cancelled write of the manifest can still take effect
                    manifest = await self.folder.write(found.emptied(0, wall_ms()))
            await self._context.bucket.delete(self.folder.key(name) for name, _ in manifest.garbage)
            await self.folder.write(replace(manifest, garbage=()))
            await self._delete_orphans()  # no manifest names the objects of the upload that was cancelled
            await trio.sleep(max(self._context.delete_delay_ms / 1000, LATE_PUT_S))
            await self._delete_orphans()
