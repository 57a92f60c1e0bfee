"""Applies committed metadata to the partitions of this broker (Kafka: `ReplicaManager.applyDelta`).

For each new image, partitions are opened, led, followed, configured and deleted in the data plane. The image is
published only after its partitions are served, and before the files of its deleted topics are removed.

Opening and deleting run in worker threads. If a disk stalls, the image is published without waiting for that disk's
partitions. Requests for them get a retriable error, and the request that created or deleted them waits. The outcome of
such late work is applied between two publications.
"""

from __future__ import annotations

import contextlib
import math
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import cache, partial
from itertools import count, islice
from typing import TYPE_CHECKING, Any, Final

import trio
from msgspec import Struct, field

from ottla._common.queues import DELAY_SUFFIX
from ottla._common.topics import TRANSACTION_STATE
from ottla._native import RemoteLog
from ottla.broker.clock import clock_held, now_ms, wall_ms
from ottla.broker.config import LogConfig, ResourceType
from ottla.broker.config.bucket import URL, has_diskless_topic, is_in_bucket, native_settings
from ottla.broker.config.mirror import first_epoch, mirror_state
from ottla.broker.config.queues import native_queue_settings
from ottla.broker.config.sync import native_sync_settings
from ottla.broker.metadata.core.delta import MetadataDelta
from ottla.broker.metadata.core.image import (
    EMPTY_IMAGE,
    MetadataImage,
    PartitionRegistration,
    TopicImage,
)
from ottla.broker.metadata.runtime import MetadataPublisher
from ottla.broker.observability.event_log import EventLog
from ottla.broker.replication.core.roles import Leader, Role, role_of
from ottla.broker.security.listener_security import inter_broker_security
from ottla.broker.storage.directories import OfflineReplicas
from ottla.broker.storage.partition_inventory import PartitionInventory
from ottla.broker.storage.strays import rename_conflicting_partition
from ottla.broker.threads import in_thread
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla._native import DataPlane

log = EventLog("metadata")

PRODUCER_KEYS: Final = ("producer.id.expiration.ms", "producer.id.expiration.check.interval.ms")
"""Broker-level settings that every log needs."""
STALL_TIMEOUT_S: Final = 2.0
"""How long disk work may make no progress before the disk counts as stalled."""
RETRY_S: Final = 10.0
"""Delay between attempts to open partitions that failed to open."""
WORKERS: Final = 4
"""Threads that open the partitions of one publication. After a crash, opening includes log recovery."""
THREADS_MAX: Final = 32
"""A separate thread limit for all publications, so that a stalled disk cannot exhaust the shared limiter."""
PARTITIONS_PER_CALL: Final = 64
"""Partitions opened per call to a worker thread, and roles changed per native call. Each call wakes other threads."""
PARTITIONS_PER_SLICE: Final = 16 * PARTITIONS_PER_CALL
"""Roles that are applied before other tasks get a turn, so that a failover does not delay heartbeats."""


class _Opening(Struct, frozen=True, kw_only=True):
    topic: str
    partition: int
    topic_id: bytes
    role: Role
    config: dict[str, str]

    @property
    def leader_epoch(self) -> int:
        return self.role.leader_epoch


class _Work(Struct, eq=False, kw_only=True):
    """The disk work of one publication: delete partitions, then open others."""

    deletions: list[tuple[str, int]] = field(default_factory=list)
    """Partitions to delete. The worker pops from the end, and an entry can be removed if it is needed again."""
    openings: Sequence[_Opening] = ()
    topics: set[tuple[str, bytes]] = field(default_factory=set)
    """Names and ids of the topics that this work may still have open in the data plane. Set only for late work."""
    steps: int = 0
    """Partitions processed so far. While this grows, the disk is slow but not stalled."""
    failed: list[_Opening] = field(default_factory=list)
    done: trio.Event = field(default_factory=trio.Event)
    settled: trio.Event = field(default_factory=trio.Event)
    """Set when the outcome has been applied."""
    settles: list[_Work] = field(default_factory=list)
    """Earlier late work that counts as complete only after this work has completed."""


class ReplicaManager:
    """Keeps the data plane's partitions consistent with the metadata, and publishes the images in order."""

    def __init__(
        self,
        plane: DataPlane,
        metadata: MetadataPublisher,
        *,
        inventory: PartitionInventory | None = None,
        offline: OfflineReplicas | None = None,
        was_clean: bool = False,
        on_not_opened: Callable[[bytes, int, bool], None] = lambda _topic_id, _index, _has_files: None,
        stall_timeout_s: float = STALL_TIMEOUT_S,
    ) -> None:
        """Create the manager.

        Args:
            inventory: The partitions found in the log directories at startup. None means that there were none.
            offline: Tracks the replicas in offline log directories.
            was_clean: Whether the last shutdown was clean, so that every partition ever created should exist.
            on_not_opened: Called with the topic id and index of a replicated partition that failed to open, and with
                whether startup had found its files.
            stall_timeout_s: How long a publication waits for a disk that makes no progress.
        """
        self.before_deletion: Callable[[list[tuple[str, int]], list[tuple[str, int]]], Awaitable[None]] | None = None
        """Awaited with the partitions that have moved to other brokers, before their files are deleted."""
        self._metadata = metadata
        self._image = EMPTY_IMAGE
        self._plane = plane
        self._node_id = metadata.node_id
        self._inventory = inventory or PartitionInventory({})
        self._offline = offline
        self._was_clean = was_clean
        self._on_not_opened = on_not_opened
        self._stall_timeout_s = stall_timeout_s
        self._is_started = False
        self._has_diskless = False
        self._is_alone = True
        """Whether the cluster has never had another broker."""
        self._nursery: trio.Nursery | None = None
        self._threads = trio.CapacityLimiter(THREADS_MAX)
        self._busy: dict[tuple[str, int], _Work] = {}
        """The work in progress, by partition. Other work must not touch that partition's directory."""
        self._late: list[_Work] = []
        """Work on stalled disks that publications no longer wait for."""
        self._unopened: list[_Opening] = []

    async def run(self) -> None:
        """Apply and publish committed metadata, until cancelled."""
        async with trio.open_nursery() as self._nursery:
            while True:
                is_woken = await self._metadata.wait_woken(RETRY_S if self._unopened else math.inf)
                settled = await self._apply_late_work()
                if settled or not is_woken:
                    await self._retry()
                for work in settled:
                    work.settled.set()
                if (change := self._metadata.take_change()) is not None:
                    await self._apply(*change)

    async def _retry(self) -> None:
        """Retry partitions that failed to open, for example because of a full disk or other work in progress."""
        unopened, self._unopened = self._unopened, []
        wanted = [o for o in unopened if self._is_wanted(o)]
        self._unopened = [o for o in wanted if self._is_blocked(o)]
        await self._execute(_Work(openings=[o for o in wanted if not self._is_blocked(o)]))
        self._update_unavailable()
        self._publish_late([o for o in wanted if self._is_served(o)])

    def _publish_late(self, opened: Sequence[_Opening]) -> None:
        if opened:
            log.info("partitions_opened_late", count=len(opened))
            self._metadata.publish(self._image, MetadataDelta(self._image), is_retry=True)

    async def _execute(self, work: _Work) -> bool:
        """Run the work. Return False if a disk stalls, in which case the outcome is applied later."""
        # There is no timeout at startup: clients are not served until all logs are recovered.
        stall_timeout_s = self._stall_timeout_s if self._is_started else math.inf
        left_to_others = {at for late in self._late for at in tuple(late.deletions)}
        work.deletions = [at for at in work.deletions if at not in left_to_others]
        if not work.deletions and not work.openings:
            return True
        assert self._nursery is not None
        for partition in (*work.deletions, *((o.topic, o.partition) for o in work.openings)):
            self._busy[partition] = work
        self._nursery.start_soon(self._do, work)
        steps = -1
        while not work.done.is_set() and steps < work.steps:
            steps = work.steps
            with clock_held(), trio.move_on_after(stall_timeout_s):
                await work.done.wait()
        if work.done.is_set():
            self._release(work)
            return True
        partitions = [f"{topic}-{index}" for topic, index in self._busy if self._busy[topic, index] is work]
        log.error("disk_stalled", waiting_for=partitions[:10], count=len(partitions))
        served = filter(None, (self._plane.partition(*at) for at in tuple(work.deletions)))
        work.topics = {(p.topic, p.topic_id) for p in served} | {(o.topic, o.topic_id) for o in work.openings}
        self._late.append(work)
        return False

    async def _do(self, work: _Work) -> None:
        if work.deletions:
            await in_thread(partial(self._delete_all, work), limiter=self._threads)
        await self._open(work)
        work.done.set()
        if work in self._late:
            self._metadata.wake()

    def _release(self, work: _Work) -> None:
        self._busy = {partition: other for partition, other in self._busy.items() if other is not work}
        self._unopened += work.failed
        for opening in work.failed:
            role = opening.role
            if len(role.replicas) > 1 if isinstance(role, Leader) else role.leader_id >= 0:
                has_files = self._inventory.holds(opening.topic, opening.partition, opening.topic_id)
                self._on_not_opened(opening.topic_id, opening.partition, has_files)

    async def _apply_late_work(self) -> list[_Work]:
        """Reconcile finished late work with the current metadata, and return the work that is now complete."""
        settled: list[_Work] = []
        for work in [work for work in self._late if work.done.is_set()]:
            self._late.remove(work)
            self._release(work)
            opened = [o for o in work.openings if self._is_served(o)]
            wanted = [o for o in opened if self._has_replica(o)]
            unwanted = [(o.topic, o.partition) for o in opened if o not in wanted]
            # Skip partitions with an operation in progress: they are deleted when that operation finishes.
            unwanted = [at for at in unwanted if at not in self._busy]
            for opening in wanted:
                self._catch_up(opening)
            self._update_unavailable()
            self._publish_late(wanted)
            if await self._execute(_Work(deletions=unwanted, settles=[work, *work.settles])):
                settled += [work, *work.settles]
        return settled

    def _role(self, opening: _Opening) -> Role | None:
        """Return this broker's current role, or None if the partition was deleted or reassigned elsewhere."""
        topic = self._image.topic(opening.topic)
        registration = None if topic is None else topic.partitions.get(opening.partition)
        if topic is None or topic.topic_id.bytes != opening.topic_id or registration is None:
            return None
        return self._role_of(registration, self._image)

    def _role_of(self, partition: PartitionRegistration, image: MetadataImage) -> Role | None:
        return role_of(partition, self._node_id, has_registered=self._metadata.is_registered(image))

    def _has_replica(self, opening: _Opening) -> bool:
        return self._role(opening) is not None

    def _catch_up(self, opening: _Opening) -> None:
        """Apply changes of role and configuration that happened while the partition was being opened."""
        role = self._role(opening)
        if role is not None and role != opening.role:
            self._set_role(opening.topic, [opening.partition], role)
        config = self._log_config(self._image, opening.topic)
        if config != opening.config:
            self._plane.update_config(opening.topic, opening.partition, config)

    def _is_wanted(self, opening: _Opening) -> bool:
        return self._role(opening) == opening.role and not self._is_served(opening)

    def _is_served(self, opening: _Opening) -> bool:
        partition = self._plane.partition(opening.topic, opening.partition)
        return partition is not None and partition.topic_id == opening.topic_id

    def _is_blocked(self, opening: _Opening) -> bool:
        """Return whether this partition, or an earlier one of the same name, is still being opened or removed."""
        return bool(self._awaited_by(opening)) or self._plane.partition(opening.topic, opening.partition) is not None

    def _awaited_by(self, opening: _Opening) -> list[_Work]:
        """Return late work on this partition or on an earlier topic of its name. The data plane needs unique names."""
        return [
            work
            for work in self._late
            if work is self._busy.get((opening.topic, opening.partition))
            or any(name == opening.topic and topic_id != opening.topic_id for name, topic_id in work.topics)
        ]

    async def _apply(self, image: MetadataImage, delta: MetadataDelta, is_reconfigured: bool) -> None:
        if (delta.changed_configs or delta.removed_topics) and self._metadata.config.text(URL):
            had_diskless, self._has_diskless = self._has_diskless, has_diskless_topic(image.configs)
            is_reconfigured |= had_diskless != self._has_diskless
        reconfigured = self._reconfigured(image, delta, changed=is_reconfigured)
        if self._offline is not None and not self._is_started:
            self._offline.on_start(image)
        removed = list(delta.removed_topics.values())
        # A recreated topic cannot be served until the old topic of that name is deleted.
        deletions = self._open_partitions_of(topic for topic in removed if topic.name in image.topic_ids)
        moved_away = self._moved_away(image, delta)
        if (moved_away or removed) and self.before_deletion is not None:
            await self.before_deletion(moved_away, self._open_partitions_of(removed))
        deletions += moved_away
        self._update_peers(image, delta)
        openings = await self._to_open(image, delta)
        if any(opening.topic.endswith(DELAY_SUFFIX) for opening in openings):
            self._plane.clear_permissions()  # a delay topic has its queue's, and another topic of that name its own
        blocked = [o for o in openings if self._awaited_by(o)]
        self._unopened += blocked
        work = _Work(deletions=deletions, openings=[o for o in openings if o not in blocked])
        is_late = not await self._execute(work)
        self._is_started = True
        for topic in reconfigured:
            self._configure(image, topic)
        self._image = image
        self._update_partition_counts(delta)
        self._update_unavailable()
        self._metadata.publish(image, delta)
        deleting = _Work(
            deletions=self._open_partitions_of(topic for topic in removed if topic.name not in image.topic_ids)
        )
        is_late_too = not await self._execute(deleting)
        self._update_unavailable()
        late = [work] * is_late + [deleting] * is_late_too
        late += dict.fromkeys(awaited for o in blocked for awaited in self._awaited_by(o))
        self._metadata.on_applied([work.settled for work in late])

    def _reconfigured(self, image: MetadataImage, delta: MetadataDelta, *, changed: bool) -> list[TopicImage]:
        """Return the topics whose log configuration changed: all of them if the broker's configuration changed."""
        names = [resource.name for resource in delta.changed_configs if resource.type == ResourceType.TOPIC]
        # Whether the transaction state is synced decides whether every topic syncs its transactional records.
        if changed or TRANSACTION_STATE in names:
            return list(image.topics.values())
        return [topic for name in names if (topic := image.topic(name)) is not None]

    def _log_config(self, image: MetadataImage, topic: str) -> dict[str, str]:
        overrides, config = image.config(ResourceType.TOPIC, topic), self._metadata.config
        of_topic = LogConfig.resolve(overrides, config).texts() | native_queue_settings(overrides)
        of_topic |= native_settings(topic, overrides, config, has_diskless=self._has_diskless)
        of_topic |= mirror_state(overrides)
        of_topic |= native_sync_settings(overrides, image.config(ResourceType.TOPIC, TRANSACTION_STATE), config)
        return of_topic | {key: str(self._metadata.config.integer(key)) for key in PRODUCER_KEYS}

    async def _to_open(self, image: MetadataImage, delta: MetadataDelta) -> list[_Opening]:
        """Update the roles of changed partitions that are open, and return those that must be opened first."""
        openings, counter = [], count(1)
        role_in = cache(partial(self._role_of, image=image))
        for topic_id, indexes in delta.changed_partitions.items():
            topic, id_bytes = image.topics[topic_id], topic_id.bytes
            config: dict[str, str] | None = None
            roles = defaultdict[Role, list[int]](list)
            for index in sorted(indexes):
                if (seen := next(counter)) % PARTITIONS_PER_CALL == 0:
                    self._set_roles(topic.name, roles)
                    if seen % PARTITIONS_PER_SLICE == 0:
                        await trio.lowlevel.checkpoint()
                if (role := role_in(topic.partitions[index])) is None:
                    continue
                partition = self._plane.partition(topic.name, index)
                if partition is not None and partition.topic_id == id_bytes and topic_id not in delta.removed_topics:
                    if (work := self._busy.get((topic.name, index))) is not None:
                        with contextlib.suppress(ValueError):  # cancel the partition's deletion, if one is queued
                            work.deletions.remove((topic.name, index))
                    roles[role].append(index)
                    continue
                if self._offline is not None and self._offline.is_offline(topic, index):
                    continue
                config = self._log_config(image, topic.name) if config is None else config
                openings.append(
                    _Opening(topic=topic.name, partition=index, topic_id=id_bytes, role=role, config=config)
                )
            self._set_roles(topic.name, roles)
        if self._offline is not None and (in_offline_dirs := self._offline.take_newly_offline()):
            reason = "their log directory is offline"
            log.error("partitions_offline", partitions=in_offline_dirs[:10], count=len(in_offline_dirs), reason=reason)
        return openings

    def _set_roles(self, topic: str, roles: dict[Role, list[int]]) -> None:
        """Apply and remove the roles, which map to partition indexes."""
        for role, indexes in roles.items():
            self._set_role(topic, indexes, role)
        roles.clear()

    def _set_role(self, topic: str, indexes: Sequence[int], role: Role) -> None:
        """Make open partitions leaders or followers. Repeating a partition's current role has no effect."""
        now, wall = now_ms(), wall_ms()
        if self._is_alone:
            for index in indexes:
                partition = self._plane.partition(topic, index)
                if partition is not None and partition.offsets().leader_epoch != role.leader_epoch:
                    self._plane.set_leadership(topic, index, role.leader_epoch, now, wall)
            return
        if isinstance(role, Leader):
            for index in indexes if role.is_recovering else ():
                partition = self._plane.partition(topic, index)
                if partition is not None and partition.offsets().leader_epoch < role.leader_epoch:
                    RemoteLog(partition).hold()  # after an unclean election, the bucket may have more than this log
            self._plane.lead(
                topic,
                indexes,
                leader_epoch=role.leader_epoch,
                partition_epoch=role.partition_epoch,
                replicas=role.replicas,
                isr=role.isr,
                now_ms=now,
                wall_ms=wall,
            )
        else:
            self._plane.follow(
                topic,
                indexes,
                leader_id=role.leader_id,
                leader_epoch=role.leader_epoch,
                partition_epoch=role.partition_epoch,
                now_ms=now,
                wall_ms=wall,
            )

    def _update_peers(self, image: MetadataImage, delta: MetadataDelta) -> None:
        """Pass the brokers' addresses to the data plane. A single broker needs none."""
        self._is_alone = self._is_alone and set(image.brokers) <= {self._node_id}
        if not delta.changed_brokers or self._is_alone:
            return
        name = inter_broker_security(self._metadata.config).name
        peers = {}
        for broker_id, broker in image.brokers.items():
            if (endpoint := broker.endpoint(name)) is not None:
                epoch = broker.broker_epoch if broker.is_live else -1
                peers[broker_id] = (endpoint.host, endpoint.port, epoch)
        self._plane.set_peers(peers)

    def _update_partition_counts(self, delta: MetadataDelta) -> None:
        """Pass partition counts to the data plane, so that it can distinguish remote partitions from unknown ones."""
        for topic in delta.removed_topics.values():
            self._plane.set_partition_count(topic.name, topic.topic_id.bytes, 0)  # also drops the topic's metrics
        if self._is_alone:
            return
        for topic_id in delta.changed_partitions:
            topic = self._image.topics[topic_id]
            self._plane.set_partition_count(topic.name, topic_id.bytes, len(topic.partitions))

    def _moved_away(self, image: MetadataImage, delta: MetadataDelta) -> list[tuple[str, int]]:
        """Return the open partitions that were reassigned away from this broker."""
        return [
            (topic.name, index)
            for topic_id, indexes in delta.changed_partitions.items()
            for topic in (image.topics[topic_id],)
            for index in indexes
            if self._node_id not in topic.partitions[index].replicas
            and (partition := self._plane.partition(topic.name, index)) is not None
            and partition.topic_id == topic_id.bytes
        ]

    def _update_unavailable(self) -> None:
        """Mark partitions that are assigned here but not open as unavailable, so that requests get a storage error."""
        self._unopened = [o for o in self._unopened if self._is_wanted(o)]
        late = [o for work in self._late for o in work.openings if self._is_wanted(o)]
        unavailable = {(o.topic, o.partition): o.topic_id for o in (*late, *self._unopened)}
        if self._offline is not None:
            self._metadata.in_offline_dirs = dict(self._offline.left(self._image))
            unavailable |= self._metadata.in_offline_dirs
        if unavailable != self._metadata.unavailable:
            self._metadata.unavailable = unavailable
            self._plane.set_unavailable([(*at, topic_id) for at, topic_id in unavailable.items()])

    async def _open(self, work: _Work) -> None:
        rest = iter(work.openings)

        async def worker() -> None:
            followed: list[_Opening] = []
            while chunk := list(islice(rest, PARTITIONS_PER_CALL)):
                await in_thread(partial(self._open_chunk, work, chunk), limiter=self._threads)
                followed += [opening for opening in chunk if not isinstance(opening.role, Leader)]
            # Start the followers together: each addition to a fetcher interrupts its fetch.
            roles = defaultdict[tuple[str, Role], list[int]](list)
            for opening in filter(self._is_served, followed):
                roles[opening.topic, opening.role].append(opening.partition)
            for (topic, role), indexes in roles.items():
                for start in range(0, len(indexes), PARTITIONS_PER_CALL):
                    self._set_role(topic, indexes[start : start + PARTITIONS_PER_CALL], role)

        async with trio.open_nursery() as nursery:
            for _ in range(min(WORKERS, len(work.openings) // PARTITIONS_PER_CALL + 1)):
                nursery.start_soon(worker)

    def _open_chunk(self, work: _Work, openings: Iterable[_Opening]) -> None:
        """Open partitions, in a worker thread. One that fails stays unavailable, and the others are served."""
        for opening in openings:
            work.steps += 1
            try:
                self._open_one(opening)
                self._log_if_lost(opening)
            except (KafkaError, OSError) as error:
                work.failed.append(opening)
                log.error("partition_not_opened", topic=opening.topic, partition=opening.partition, reason=str(error))

    def _log_if_lost(self, opening: _Opening) -> None:
        """Log possible data loss if a partition that should have existed was created empty."""
        if self._inventory.holds(opening.topic, opening.partition, opening.topic_id):
            return
        if not isinstance(opening.role, Leader) or is_in_bucket(opening.config):
            return  # a new replica, which fetches from its leader or from the bucket
        at: dict[str, Any] = {"topic": opening.topic, "partition": opening.partition}
        # Every startup bumps the leader epoch. An epoch above the first means that the partition had a leader before,
        # so its directory should have existed.
        if opening.leader_epoch > first_epoch(opening.config) or (self._was_clean and not self._is_started):
            reason = "not found in any log directory: any records that it had are lost"
            log.error("partition_recreated_empty", **at, reason=reason)
        elif not self._is_started:
            reason = "not found in any log directory: either the broker stopped before creating it, or it was lost"
            log.warning("partition_not_found", **at, reason=reason)

    def _open_one(self, opening: _Opening) -> None:
        role = opening.role
        is_alone = isinstance(role, Leader) and role.replicas == (self._node_id,)
        create = partial(
            self._plane.create_partition,
            opening.topic,
            opening.partition,
            topic_id=opening.topic_id,
            config=opening.config,
            leader_epoch=opening.leader_epoch if is_alone else None,
            wall_ms=wall_ms(),
        )
        try:
            create()
        except KafkaError as error:
            if error.code is not ErrorCode.INCONSISTENT_TOPIC_ID:
                raise
            rename_conflicting_partition(self._plane, opening.topic, opening.partition, is_alone=is_alone)
            create()
        if isinstance(role, Leader) and not is_alone:
            self._set_role(opening.topic, [opening.partition], role)

    def _configure(self, image: MetadataImage, topic: TopicImage) -> None:
        config = self._log_config(image, topic.name)
        for index in topic.partitions:
            if self._plane.partition(topic.name, index) is not None:
                self._plane.update_config(topic.name, index, config)

    def _open_partitions_of(self, topics: Iterable[TopicImage]) -> list[tuple[str, int]]:
        """Return the open partitions of removed topics."""
        return [
            (topic.name, index)
            for topic in topics
            for index in topic.partitions
            if (partition := self._plane.partition(topic.name, index)) is not None
            and partition.topic_id == topic.topic_id.bytes
        ]

    def _delete_all(self, work: _Work) -> None:
        """Delete partitions, in a worker thread."""
        while work.deletions:
            topic, index = work.deletions.pop()
            work.steps += 1
            try:
                with contextlib.suppress(KeyError):  # work delayed by a stalled disk may have deleted it already
                    self._plane.delete_partition(topic, index, now_ms(), wall_ms())
            except (KafkaError, OSError) as error:
                log.error("partition_not_deleted", topic=topic, partition=index, reason=str(error))
