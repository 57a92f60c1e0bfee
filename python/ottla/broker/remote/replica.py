"""One tiered or diskless partition on this broker: one task, which follows the partition's role.

A leader claims the manifest for its epoch, and from then on changes it only by If-Match. Whatever interrupts a leader
(a conflict, a fence, a reloaded log) makes it start again with a read of the manifest. The decisions are in
`core/takeover.py` and `core/schedule.py`, and the work after a claim is in `upkeep.py`.
"""

from __future__ import annotations

import math
import uuid
from collections.abc import Mapping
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
from ottla.broker.config import bucket as settings
from ottla.broker.metadata.core.history import TERMS
from ottla.broker.observability.event_log import EventLog
from ottla.broker.remote.bucket import Conflict
from ottla.broker.remote.cache import ALL_OFFSETS, Reader
from ottla.broker.remote.context import Context
from ottla.broker.remote.core import layout, policy, takeover
from ottla.broker.remote.core.manifest import Manifest
from ottla.broker.remote.core.schedule import Polling, Tail
from ottla.broker.remote.core.takeover import Deposed, History, Loss, Relation
from ottla.broker.remote.core.wal import continuation
from ottla.broker.remote.diskless import RELEASE_S, Tenure
from ottla.broker.remote.folder import Folder
from ottla.broker.remote.recall import Recall
from ottla.broker.remote.upkeep import RETRY_MAX_S, RETRY_S, Upkeep
from ottla.broker.remote.wal import Member
from ottla.broker.threads import in_thread
from ottla.errors import ErrorCode, KafkaError

log = EventLog("bucket")

HANDOVER_S: Final = 3.0
"""How long a new leader waits for a live predecessor to release a diskless partition, before it fences it."""
TAKEOVER_WAIT_S: Final = 1.0
"""How long after its election the leader of a diskless partition delays Metadata responses, unless it serves."""
STALE_S: Final = 60.0
"""The age at which a follower reads the manifest again before it downloads."""
MANIFEST_WAIT_S: Final = 5.0
"""How long a reader waits for the manifest, before it gets a retriable error."""


async def continues_bucket(remote: RemoteLog, manifest: Manifest) -> bool:
    """Return whether a local log reaches the end of a manifest, in the same history."""
    if (continues := remote.continues(manifest.end_offset, manifest.last_epoch)) is not None:
        return continues
    # A replica that fetched after compaction may never have seen the last epoch. It then has no batch there.
    return not await in_thread(partial(remote.has_batch_in, manifest.epochs[-1][1], manifest.end_offset))


class Replica:
    """Keeps a local partition and its folder in the bucket consistent."""

    def __init__(self, context: Context, partition: Partition) -> None:
        self.topic, self.index = partition.topic, partition.partition
        self.remote = RemoteLog(partition)
        self.folder = Folder(context.bucket, uuid.UUID(bytes=partition.topic_id), self.index)
        self.reader = Reader(context.cache, self.folder, self.remote, self.manifest_for_reads)
        self.manifest: Manifest | None = None
        """The manifest that the data plane knows."""
        self.leader_epoch: int | None = None
        """The epoch in which the metadata makes this broker the leader."""
        self.last_error: str | None = None
        self.tail = Tail()
        self.tenure: Tenure | None = None
        self.recall = Recall(context, self)
        self.stopped = trio.Event()
        self._context, self.partition = context, partition
        self._overrides = self._current_overrides() or {}
        self.is_diskless = settings.is_diskless(self._overrides)
        self.tiering_epoch = settings.tiering_epoch(self._overrides)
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
        """If this broker has just become the leader of a diskless or new partition, wait briefly for its claim.

        A new tiered partition accepts records before that, but the claim reveals a restore that forbids them.
        """
        if not self._is_serving and (self.is_diskless or (self.leader_epoch == 0 and not self.is_backed_up)):
            with trio.move_on_at(self._role_since_s + TAKEOVER_WAIT_S):
                while self.leader_epoch is not None and not self._is_serving:
                    await self._adopted.wait()

    def wake(self) -> None:
        self._woken.set()

    def start_recall(self) -> None:
        if self._nursery is not None and not self._is_stopping:
            self.recall.start_if_needed(self._nursery)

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
        if self.tenure is not None:
            self.tenure.wal.on_status(self.tenure.member, status)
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
        if self.tenure is not None and self.tenure.wal.is_closed:
            self._scope.cancel()
        self.wake()

    # Settings

    def _current_overrides(self) -> Mapping[str, str] | None:
        """Return the topic's own settings, or None if it was deleted."""
        image = self._context.metadata.image
        return image.config(ResourceType.TOPIC, self.topic) if self.folder.topic_id in image.topics else None

    def _own_settings(self) -> Mapping[str, str]:
        """Return the topic's own settings, or its last ones."""
        current = self._current_overrides()
        self._overrides = self._overrides if current is None else current
        return self._overrides

    @property
    def config(self) -> LogConfig:
        key = self._own_settings(), self._context.metadata.config
        if self._resolved is None or self._resolved[:2] != key:
            config = LogConfig.resolve(*key)
            self._resolved = *key, replace(config, remote_log_copy_disable=True) if self.is_leaving else config
        return self._resolved[2]

    @property
    def is_backed_up(self) -> bool:
        return settings.is_backed_up(self.topic, self._own_settings()) and not self.is_diskless

    @property
    def is_leaving(self) -> bool:
        return settings.is_leaving(self._own_settings())

    @property
    def tiering_changes(self) -> int:
        return settings.tiering_changes(self._own_settings())

    @property
    def keeps_local(self) -> bool:
        return settings.keeps_local(self.topic, self._own_settings(), self._context.metadata.config)

    # The task

    async def run(self) -> None:
        """Follow the role until `stop`."""
        try:
            async with trio.open_nursery() as self._nursery:
                await self._context.is_open.wait()
                self.on_moved()
                await self._follow_roles()
                self._nursery.cancel_scope.cancel()
            self._nursery = None
            self.reader.clear()
            await in_thread(partial(self.remote.wake_readers, ALL_OFFSETS, False))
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
                except Deposed:
                    deposed_in = epoch
                    self.report("a later leader has claimed its manifest")
                except Conflict:
                    log.info("manifest_conflict", topic=self.topic, partition=self.index)
                except (KafkaError, OSError) as error:
                    self.report(error)
            if self._is_serving or self._scope.cancelled_caught:
                delays_s = backoff(RETRY_S, RETRY_MAX_S)
            delay_s = 0 if self._scope.cancelled_caught else next(delays_s)
            self._is_serving = False
            await self._release()

    def report(self, error: Exception | str) -> None:
        if isinstance(error, KafkaError) and error.code is ErrorCode.NOT_LEADER_OR_FOLLOWER:
            return  # the role has changed, and the metadata that says so is about to be published
        self.last_error = str(error)
        log.error("remote_partition_failed", topic=self.topic, partition=self.index, reason=self.last_error)

    async def rest(self, seconds: float) -> None:
        with trio.move_on_after(seconds):
            await self._woken.wait()
        self._woken = trio.Event()

    def adopt(self, manifest: Manifest) -> None:
        """Let the data plane rely on a manifest that is in the bucket."""
        if self._is_stopping:
            return  # the data plane may be in the next tiering epoch
        before, status = self.manifest, self.remote.status()
        if before is not None and (before.claim, before.rewrites) != (manifest.claim, manifest.rewrites):
            self.reader.clear()
        self.manifest, self._adopted_s, self.last_error = manifest, trio.current_time(), None
        self.remote.set_in_bucket(takeover.adopted_offsets(manifest, status.local_start_offset), manifest.epochs)
        self.start_recall()
        self._adopted.set()
        self._adopted = trio.Event()
        if self.tenure is not None:
            self.tenure.wal.on_covered(self.tenure.member, manifest.end_offset)
        if before is not None and manifest.start_offset > before.start_offset:
            self._context.on_log_start(self.topic, self.index)

    async def manifest_for_reads(self, is_suspect: bool) -> Manifest:
        """Return a recent manifest. Raises `StoreError` if there is none in time, while the task keeps trying."""
        is_stale = is_suspect or trio.current_time() > self._adopted_s + STALE_S
        with trio.move_on_after(MANIFEST_WAIT_S):
            while self.manifest is None or (is_stale and not self._is_serving):
                self._must_read, is_stale = True, False
                self.wake()
                await self._adopted.wait()
            return self.manifest
        bucket = self._context.bucket
        reason = self.error or bucket.usage.current_error() or "the store has not responded"
        raise StoreError(f"{self._url} is still unavailable after {MANIFEST_WAIT_S:g} s: {reason}")

    def _history(self) -> History:
        terms = self._context.metadata.committed_configs.get(TERMS, {})
        return History(generation=self._context.generation, tiering_epoch=self.tiering_epoch, terms=terms)

    async def _read(self) -> Manifest:
        """Read the manifest, and return what this history has of it. Raise `StoreError` if another has taken it."""
        found = await self.folder.read()
        match takeover.relation(found, self._history()):
            case Relation.VOID:
                return takeover.voided(found, self._history(), 0, wall_ms())
            case Relation.AHEAD:
                await trio.sleep_forever()  # the metadata that stops this task is on its way
            case Relation.REPLACED:
                self._context.janitor.on_replaced()
                raise StoreError(f"a restored cluster has claimed {self._url}. Stop this cluster, and use that one")
            case Relation.FORKED:
                raise StoreError(
                    f"a cluster that runs on a copy of this one's directories has claimed {self._url}. Stop one of the "
                    "two. If the other cannot serve all partitions, rebuild it with `ottla restore`"
                )
        return found

    @property
    def _url(self) -> str:
        return f"{self._context.bucket.store.url}/{self.folder.key(layout.MANIFEST)}"

    async def _check_for_loss(self) -> None:
        """Raise `StoreError` if the manifest that was just read is missing or old, unless the topic accepts that."""
        found, offsets = (
            self.folder.manifest,
            (self.remote.status().local_start_offset, self.partition.offsets().log_end_offset),
        )
        if takeover.relation(found, self._history()) is Relation.SHARED:
            loss = takeover.loss(
                found, is_diskless=self.is_diskless, local_offsets=offsets, has_predecessor=bool(self.leader_epoch)
            )
            if loss is Loss.YES or (loss is Loss.IF_OBJECTS and await self.folder.has_records()):
                self._on_loss(found.end_offset, offsets[0])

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
        problem = f"{self._url} {takeover.describe_loss(self.folder.manifest, end_offset, reached_offset)}"
        if not settings.accepts_loss(self._current_overrides() or {}):
            raise StoreError(
                f"{problem}. Put its latest version back, with any other missing objects, or set "
                f"{settings.UNCLEAN}=true on the topic to continue without the records"
            )
        log.warning("bucket_loss_accepted", topic=self.topic, partition=self.index, reason=problem)

    async def delete_local_segments(self) -> RemoteStatus:
        if count := await in_thread(partial(self.remote.delete_local_segments, wall_ms())):
            log.info("local_segments_deleted", topic=self.topic, partition=self.index, segments=count)
        return self.remote.status()

    # A follower

    async def _follow(self) -> None:
        """Read the manifest when that may free disk space, and restart from it when the leader says so."""
        if self.is_diskless:
            await trio.sleep_forever()
        interval_s, polling, self._must_read = self._context.interval_s, Polling(self._context.interval_s), True
        while True:
            status, manifest = await self.delete_local_segments(), self.manifest or Manifest()
            is_compacted, now_s = "compact" in self.config.cleanup_policy, trio.current_time()
            is_due = polling.is_due(status, manifest, is_compacted=is_compacted, read_s=self._adopted_s, now_s=now_s)
            if not (self._must_read or status.must_restart or is_due):
                await self.rest(interval_s if status.high_watermark > status.local_start_offset else math.inf)
                continue
            self._must_read, epoch = False, self.partition.offsets().leader_epoch
            manifest = await self._read()
            await self._check_for_loss()
            if status.must_restart:
                await self._restart(manifest, epoch)
                log.info("replica_starts_from_bucket", topic=self.topic, partition=self.index, at=manifest.end_offset)
            self.adopt(manifest)
            polling.on_read(trio.current_time())

    async def _restart(self, manifest: Manifest, epoch: int) -> int:
        self.reader.clear()
        return await in_thread(
            partial(self.remote.restart, manifest.offsets, manifest.producers, manifest.epochs, epoch, wall_ms())
        )

    # A leader

    async def _lead(self, epoch: int) -> None:
        await (self._take_over(epoch) if self.is_diskless else self._claim(epoch))
        self._is_serving, self.tail.since_s = True, None
        self.on_moved()
        await Upkeep(self._context, self).run()

    async def _read_for_claim(self, epoch: int) -> Manifest:
        """Read the manifest, and return it as this leader will write it."""
        context, found = self._context, await self._read()
        claimed = takeover.claimed(found, self._history(), leader_epoch=epoch, writer=context.writer, topic=self.topic)
        if not found.counter or found is not self.folder.manifest:
            await context.janitor.check_owner()  # no manifest can fence a new partition
            await context.janitor.mark_position()
        return self.with_settings(claimed)

    async def _write_claim(self, manifest: Manifest) -> Manifest:
        """Write a claim, and make sure that no restore has missed it.

        A restore replaces `cluster.json` and then lists the manifests, and a leader does the reverse. So either the
        restore finds and fences this manifest, or this leader finds the restore before it serves.
        """
        manifest = await self.folder.write(manifest)
        await self._context.janitor.check_owner()
        return manifest

    def with_settings(self, manifest: Manifest) -> Manifest:
        """Return a manifest with the settings that a restore needs, which is the same object if it has them."""
        broker_settings, overrides = self._context.broker_settings, self._own_settings()
        if manifest.config == overrides and manifest.broker_settings == broker_settings:
            return manifest
        return replace(manifest, config=dict(overrides), broker_settings=broker_settings)

    async def _claim(self, epoch: int) -> None:
        """Claim a tiered partition. If the local log does not continue the bucket's records, the bucket wins."""
        manifest = await self._read_for_claim(epoch)
        await self._check_for_loss()
        if manifest.end_offset < (local_start_offset := self.remote.status().local_start_offset):
            manifest = manifest.emptied(local_start_offset, wall_ms())
        manifest = await self._write_claim(manifest)
        continues = await continues_bucket(self.remote, manifest)
        if self.remote.status().is_held or not continues:
            term, _ = self.remote.hold()
            if not continues:
                at = {"local_end": self.partition.offsets().log_end_offset, "bucket_end": manifest.end_offset}
                log.warning("log_replaced_by_bucket", topic=self.topic, partition=self.index, **at)
                term = await self._restart(manifest, epoch)
            self.remote.resume(term, epoch)
        self.adopt(manifest)

    async def _take_over(self, epoch: int) -> None:
        """Claim a diskless partition: upload what its write-ahead log has of it, and name this broker's log."""
        context, folder, metadata = self._context, self.folder, self._context.metadata
        manifest = await self._read_for_claim(epoch)
        until_s, pauses_s = trio.current_time() + HANDOVER_S, backoff(0.02, 0.2)
        while (
            takeover.may_be_released(folder.manifest, context.generation, metadata.image, metadata.node_id)
            and trio.current_time() < until_s
        ):
            await trio.sleep(next(pauses_s))
            manifest = await self._read_for_claim(epoch)
        await self._check_for_loss()
        if (name := manifest.wal) is None:
            await self._check_acknowledged(manifest.end_offset)
        else:
            pieces = await context.fenced_log(name).read((folder.topic_id, self.index, folder.manifest.claim))
            chunks, end_offset = continuation(pieces, manifest.end_offset, f"{context.bucket.store.url}/wal/{name}")
            await self._check_acknowledged(end_offset)
            upload = RemoteUpload.of_chunks(chunks, manifest.end_offset, manifest.producers)
            manifest = await folder.append(manifest, upload, context.upload_slots)
            del pieces, chunks, upload
        wal = context.open_wal()
        manifest = await self._write_claim(replace(manifest, wal=wal.name))
        member = Member(self.remote, folder.topic_id, self.index, manifest.claim, self._on_wal_changed)
        self.tenure = tenure = Tenure(folder, wal, member)
        member.term = await self._restart(manifest, epoch)
        self.adopt(manifest)
        tenure.serve(epoch)
        log.info("partition_taken_over", topic=self.topic, partition=self.index, offset=manifest.end_offset, wal=name)

    async def freeze(self) -> None:
        """Prepare the release of a diskless partition whose files are about to be deleted."""
        if self.tenure is not None:
            await self.tenure.freeze()

    async def _release(self) -> None:
        """Leave a diskless partition to its next leader.

        A deleted topic's records are uploaded for a restore as of an earlier time, unless its objects could be deleted
        before that is done. Otherwise the write-ahead log keeps them until the bucket knows of the deletion: a restore
        that does not would bring the topic back without them.
        """
        if (tenure := self.tenure) is not None:
            await tenure.freeze()
            self.tenure = None
            is_needed = self._current_overrides() is not None or self._context.delete_delay_ms > RELEASE_S * 1000
            needs_log = not (is_needed and await tenure.upload_tail(self._context.upload_slots))
            if needs_log and self._current_overrides() is None:
                with trio.move_on_after(RELEASE_S), suppress(StoreError):
                    await self._context.janitor.mark_deleted(self.folder.topic_id)
                    needs_log = False
            tenure.end(needs_log=needs_log)
