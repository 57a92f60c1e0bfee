"""Drives the repair of each replica that has corrupt offsets: one task per replica, within limits for the broker."""

from __future__ import annotations

import uuid
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

import trio

from ottla._common.lost_offsets import accepted_offsets
from ottla._common.storage_conditions import ConditionKind
from ottla._native import DataPlane, Partition, RemoteLog
from ottla._protocol.messages.describe_log_dirs import StorageCondition
from ottla._protocol.messages.read_replica import ReadReplicaRequest, ReplicaLog
from ottla._protocol.versions import ApiKey
from ottla.broker.clock import now_ms, wall_ms
from ottla.broker.config import ResourceType
from ottla.broker.metadata.runtime import MetadataPublisher, Published
from ottla.broker.observability.event_log import EventLog
from ottla.broker.repair.api import READ_BYTES_MAX, describe
from ottla.broker.repair.core.repair import Fill, Peers, Read, Repair, Wait
from ottla.broker.rpc.broker_peers import BrokerPeers
from ottla.broker.storage.report import StorageReport
from ottla.broker.tasks import start_unless_stopped
from ottla.broker.threads import in_thread
from ottla.errors import KafkaError

log = EventLog("repair")

RATE_KEY: Final = "ottla.repair.max.bytes.per.second"
CONCURRENT_MAX: Final = 2
"""Replicas that are queried for or copied at a time. Each holds at most one piece in memory."""
REQUEST_TIMEOUT_S: Final = 15.0
UNAVAILABLE_S: Final = 0.2
"""How long to wait for a log that is offline or being rewritten."""


@dataclass(slots=True)
class _Replica:
    """A replica under repair."""

    partition: Partition
    index: int
    repair: Repair = field(default_factory=Repair)
    changed: trio.Event = field(default_factory=trio.Event)
    reported: list[StorageCondition] = field(default_factory=list)
    """The ranges without a copy that were last logged."""

    @property
    def topic_id(self) -> uuid.UUID:
        return uuid.UUID(bytes=self.partition.topic_id)

    def condition(self, kind: ConditionKind, offsets: range, reason: str, time_ms: int = -1) -> StorageCondition:
        return StorageCondition(
            kind=kind,
            topic=self.partition.topic,
            partition_index=self.index,
            first_offset=offsets.start,
            end_offset=offsets.stop,
            time_ms=time_ms,
            reason=reason,
        )

    def conditions(self) -> Iterator[StorageCondition]:
        for corrupt in self.partition.corrupt_ranges():
            offsets = range(corrupt.first_offset, corrupt.end_offset)
            if self.repair.is_stuck:
                reason = f"{corrupt.reason}; {self.repair.why_stuck(offsets)}"
                yield self.condition(ConditionKind.CORRUPT, offsets, reason)
            else:
                yield self.condition(ConditionKind.REPAIRING, offsets, corrupt.reason)


class Repairs:
    def __init__(
        self,
        plane: DataPlane,
        metadata: MetadataPublisher,
        peers: BrokerPeers,
        report: StorageReport,
        disk_threads: Sequence[trio.CapacityLimiter],
    ) -> None:
        self._plane, self._metadata, self._peers = plane, metadata, peers
        self._report, self._disk_threads = report, disk_threads
        self._replicas: dict[tuple[bytes, int], _Replica] = {}
        """By topic id and partition."""
        self._nursery: trio.Nursery | None = None
        self._slots = trio.Semaphore(CONCURRENT_MAX)
        self._paid_until_s = 0.0
        """The time at which the rate limit has allowed all bytes so far."""
        self.copied_bytes = 0

    async def run(self) -> None:
        """Repair replicas until cancelled."""
        async with trio.open_nursery() as self._nursery:
            for topic, index in self._plane.corrupt_partitions():
                self.on_corruption_changed(topic, index)
            await trio.sleep_forever()

    def on_corruption_changed(self, topic: str, index: int) -> None:
        partition = self._plane.partition(topic, index)
        if partition is None or self._nursery is None:
            return
        if (replica := self._replicas.get((partition.topic_id, index))) is not None:
            replica.partition = partition  # it may have been closed and opened again
            replica.changed.set()
        elif partition.corrupt_ranges():
            replica = self._replicas[partition.topic_id, index] = _Replica(partition, index)
            start_unless_stopped(self._nursery, self._repair, replica)

    def on_published(self, published: Published) -> None:
        """Wake the repairs whose peers or settings may have changed."""
        delta = published.delta
        for replica in self._replicas.values():
            is_changed = replica.index in delta.changed_partitions.get(replica.topic_id, ())
            if is_changed or delta.changed_brokers or delta.changed_configs or replica.topic_id in delta.removed_topics:
                replica.changed.set()

    def conditions(self) -> Iterator[StorageCondition]:
        for replica in self._replicas.values():
            yield from replica.conditions()

    def is_stuck(self, partition: Partition) -> bool:
        """Return whether no other replica has been found to have a copy, although all that are up were queried."""
        replica = self._replicas.get((partition.topic_id, partition.partition))
        return replica is None or replica.repair.is_stuck

    async def _repair(self, replica: _Replica) -> None:
        while self._is_corrupt(replica):
            async with self._slots:
                replica.changed = trio.Event()
                wait_s = await self._work(replica)
            with trio.move_on_after(wait_s):
                await replica.changed.wait()
        del self._replicas[replica.partition.topic_id, replica.index]

    def _is_corrupt(self, replica: _Replica) -> bool:
        current = self._plane.partition(replica.partition.topic, replica.index)
        if current is None or current.topic_id != replica.partition.topic_id:
            return False
        replica.partition = current
        return bool(current.corrupt_ranges())

    async def _work(self, replica: _Replica) -> float:
        """Take steps until one piece is in the log, or none can be found. Return the seconds until the next attempt."""
        while True:
            try:
                own = describe(replica.partition)
            except KafkaError:
                replica.repair.abandon_piece()
                return UNAVAILABLE_S
            if not own.corrupt:
                replica.repair.abandon_piece()
                return 0
            peers = self._peers_of(replica)
            match replica.repair.next_step(own, peers, now_ms()):
                case Read() as step:
                    await self._read(replica, step, own)
                case Fill() as step:
                    await self._fill(replica, step)
                    return 0
                case Wait(until_ms):
                    await self._rely_on_bucket(replica, own)
                    self._log_stuck(replica)
                    # The setting may be left over from an earlier loss, so it must not take the place of a repair.
                    if replica.repair.is_lost_everywhere(peers) and await self._accept_loss(replica):
                        return 0
                    return max(0, until_ms - now_ms()) / 1000

    def _peers_of(self, replica: _Replica) -> Peers:
        image = self._metadata.image
        topic = image.topics.get(replica.topic_id)
        registration = None if topic is None else topic.partitions.get(replica.index)
        if registration is None:
            return Peers((), (), -1)
        others = [broker_id for broker_id in registration.replicas if broker_id != self._metadata.node_id]
        # An in-sync follower is the most likely to have a copy, and serves no producers.
        others.sort(key=lambda broker_id: (broker_id not in registration.isr, broker_id == registration.leader))
        live = tuple(each for each in others if (broker := image.brokers.get(each)) is not None and not broker.fenced)
        return Peers(live, tuple(each for each in others if each not in live), registration.partition_epoch)

    async def _read(self, replica: _Replica, step: Read, own: ReplicaLog) -> None:
        rate = self._metadata.broker_config.integer(RATE_KEY)
        request = ReadReplicaRequest(
            topic_id=replica.topic_id,
            partition_index=replica.index,
            first_offset=step.offsets.start,
            end_offset=step.offsets.stop,
            max_bytes=min(READ_BYTES_MAX, rate),
        )
        try:
            response = await self._peers.request(
                step.peer_id, ApiKey.READ_REPLICA, request, timeout_s=REQUEST_TIMEOUT_S
            )
        except KafkaError as error:
            replica.repair.on_failure(f"did not respond ({error.code.name})")
            return
        replica.repair.on_response(own, response)
        if size_bytes := len(response.records):
            self.copied_bytes += size_bytes
            self._paid_until_s = max(self._paid_until_s, trio.current_time()) + size_bytes / rate
            await trio.sleep_until(self._paid_until_s)

    async def _fill(self, replica: _Replica, step: Fill) -> None:
        partition, offsets = replica.partition, step.offsets
        fill = partial(partition.fill, offsets.start, offsets.stop, bytes(step.batches), wall_ms=wall_ms())
        try:
            is_filled = await in_thread(fill, limiter=self._disk_threads[partition.log_dir])
        except (KafkaError, OSError) as error:
            log.error("repair_failed", **_fields(replica, offsets), source=step.peer_id, reason=str(error))
            replica.repair.on_failure(f"has a copy that could not be used ({error})")
            return
        if is_filled:
            replica.repair.on_filled()
            self._record_repaired(replica, offsets, f"copied from broker {step.peer_id}")
        else:
            replica.repair.on_failure("has a copy of offsets that this log no longer lacks")

    def _accepted(self, replica: _Replica) -> range | None:
        """Return the first corrupt offsets whose loss the operator has accepted."""
        overrides = self._metadata.image.config(ResourceType.TOPIC, replica.partition.topic)
        for accepted in accepted_offsets(overrides, replica.index):
            for corrupt in replica.partition.corrupt_ranges():
                if lost := range(max(accepted.start, corrupt.first_offset), min(accepted.stop, corrupt.end_offset)):
                    return lost
        return None

    async def _accept_loss(self, replica: _Replica) -> bool:
        """Let readers pass some offsets whose loss the operator has accepted. Return whether there were any."""
        lost, partition = self._accepted(replica), replica.partition
        if lost is None:
            return False
        accept = partial(partition.accept_loss, lost.start, lost.stop, wall_ms=wall_ms())
        try:
            is_accepted = await in_thread(accept, limiter=self._disk_threads[partition.log_dir])
        except (KafkaError, OSError) as error:
            log.error("loss_not_accepted", **_fields(replica, lost), reason=str(error))
            return False
        if is_accepted:
            log.warning("loss_accepted", **_fields(replica, lost))
            self._report.record(replica.condition(ConditionKind.ACCEPTED, lost, "readers skip them", wall_ms()))
        return is_accepted

    async def _rely_on_bucket(self, replica: _Replica, own: ReplicaLog) -> None:
        """Delete the local segments up to corrupt offsets that the bucket has, so that readers get them from there."""
        partition = replica.partition
        if not partition.is_remote:
            return
        try:
            delete = partial(RemoteLog(partition).delete_local_segments, wall_ms())
            await in_thread(delete, limiter=self._disk_threads[partition.log_dir])
            start_offset = describe(partition).start_offset
        except (KafkaError, OSError) as error:
            log.error("retention_failed", topic=partition.topic, partition=replica.index, reason=str(error))
            return
        for corrupt in own.corrupt:
            # Offsets below the log start offset have expired, and are not in the bucket either.
            if partition.offsets().log_start_offset < corrupt.end_offset <= start_offset:
                offsets = range(corrupt.first_offset, corrupt.end_offset)
                self._record_repaired(replica, offsets, "they are read from the bucket now")

    def _record_repaired(self, replica: _Replica, offsets: range, how: str) -> None:
        log.warning("records_repaired", **_fields(replica, offsets), reason=how)
        self._report.record(replica.condition(ConditionKind.REPAIRED, offsets, how, wall_ms()))

    def _log_stuck(self, replica: _Replica) -> None:
        conditions = list(replica.conditions())
        for each in conditions:
            if each not in replica.reported:
                offsets = range(each.first_offset, each.end_offset)
                log.error("no_intact_copy", **_fields(replica, offsets), reason=each.reason)
        replica.reported = conditions


def _fields(replica: _Replica, offsets: range) -> dict[str, Any]:
    return {"topic": replica.partition.topic, "partition": replica.index, "offsets": f"{offsets[0]}-{offsets[-1]}"}
