"""The assignment of this broker's replicas to log directories, and the replicas that are offline (KIP-858).

The metadata records a directory for each replica. For a broker with one directory, the controller assigns it. A broker
with several chooses one and reports it afterwards. At startup the broker therefore knows which partitions are on a
failed, unmounted or missing disk, and does not recreate them empty in a healthy directory. The exception is a replaced
disk: a replica that is out of sync and has a leader is replicated again.
"""

from __future__ import annotations

import uuid
from collections.abc import Awaitable, Callable, Collection, Mapping
from itertools import islice
from typing import TYPE_CHECKING, Final

import trio

from ottla.broker.metadata.core.image import EMPTY_IMAGE, MetadataImage, PartitionRegistration, Replica, TopicImage
from ottla.broker.metadata.core.records import (
    DIRECTORY_CORRUPT,
    DIRECTORY_FAILED,
    DIRECTORY_FULL,
    DIRECTORY_LOST,
    DIRECTORY_MIGRATING,
    DIRECTORY_UNASSIGNED,
)
from ottla.broker.observability.event_log import EventLog
from ottla.broker.storage.data_dirs import DataDirs
from ottla.broker.storage.partition_inventory import PartitionInventory
from ottla.errors import KafkaError

if TYPE_CHECKING:
    from ottla._native import DataPlane, Partition
    from ottla.broker.metadata.runtime import Published

log = EventLog("directories")

_UNASSIGNED: Final = frozenset({DIRECTORY_UNASSIGNED, DIRECTORY_MIGRATING, DIRECTORY_FULL, DIRECTORY_CORRUPT})
"""The ids that do not say which directory a replica is in."""
ASSIGNMENTS_MAX: Final = 2000
"""Maximum replicas per request to the controller."""
RETRY_S: Final = 0.5


class OfflineReplicas:
    """The partitions that should exist on this broker but are not in any online log directory."""

    def __init__(self, node_id: int, dirs: DataDirs, inventory: PartitionInventory) -> None:
        """Create the tracker. `inventory` lists the partitions found in the online directories at startup."""
        self._node_id = node_id
        self._online = frozenset(dirs.directory_ids.values())
        self._is_any_offline = bool(dirs.offline)
        self._inventory = inventory
        self._uncertain: dict[tuple[str, int], bytes] = {}
        self._found: dict[tuple[str, int], bytes] = {}
        self._newly_offline: list[str] = []

    def on_start(self, image: MetadataImage) -> None:
        """Record the replicas whose directory is uncertain. Call this at startup, before the broker registers.

        A replica without an assigned directory may be in an offline one, if it was created just before the previous run
        ended. It stays uncertain across leadership changes. For later startups the controller handles this
        (`DirectoryControl.on_broker_registered`).
        """
        registered = image.brokers.get(self._node_id)
        had = () if registered is None else registered.log_dirs
        if self._is_any_offline or not self._online.issuperset(had):
            self._uncertain = {
                (topic.name, index): topic.topic_id.bytes
                for topic in image.topics.values()
                for index, partition in topic.partitions.items()
                if self._node_id in partition.replicas and partition.directory_of(self._node_id) in _UNASSIGNED
            }

    def is_offline(self, topic: TopicImage, index: int) -> bool:
        """Return whether a replica is offline and must not be recreated on this broker. If so, record it."""
        at, topic_id = (topic.name, index), topic.topic_id.bytes
        directory = topic.partitions[index].directory_of(self._node_id)
        if (
            directory in self._online
            or self._inventory.holds(*at, topic_id)
            or (directory in _UNASSIGNED and self._uncertain.get(at) != topic_id)
            or self._can_be_copied(topic.partitions[index])
        ):
            self._found.pop(at, None)
            return False
        if self._found.get(at) != topic_id:
            self._found[at] = topic_id
            self._newly_offline.append(f"{topic.name}-{index}")
        return True

    def _can_be_copied(self, partition: PartitionRegistration) -> bool:
        """Return whether it is safe to recreate the log empty and replicate it from the leader.

        It is never safe while a directory is offline, because that directory may still hold the replica.
        """
        relied_on = (partition.leader, *partition.isr, *partition.eligible_leader_replicas)
        return not self._is_any_offline and partition.leader >= 0 and self._node_id not in relied_on

    def take_newly_offline(self) -> list[str]:
        """Return the partitions found offline since the last call."""
        found, self._newly_offline = self._newly_offline, []
        return found

    def left(self, image: MetadataImage) -> Mapping[tuple[str, int], bytes]:
        """Return the topic ids of the offline partitions that still exist in the metadata."""
        for (name, index), topic_id in list(self._found.items()):
            topic = image.topic(name)
            if topic is None or topic.topic_id.bytes != topic_id:
                del self._found[name, index]
        return self._found


class DirectoryAssignments:
    """Reports the log directories of this broker's replicas to the controller."""

    def __init__(
        self,
        plane: DataPlane,
        assign: Callable[[Mapping[Replica, uuid.UUID]], Awaitable[None]],
        *,
        node_id: int,
        directory_ids: Mapping[str, uuid.UUID],
    ) -> None:
        """Create the reporter.

        Args:
            assign: Sends up to `ASSIGNMENTS_MAX` assignments of replica to directory. It may raise `KafkaError`.
            directory_ids: The directory ids by path, in the data plane's order.
        """
        self._plane = plane
        self._assign = assign
        self._node_id = node_id
        self._directory_ids = tuple(directory_ids.values())
        self._image = EMPTY_IMAGE
        self._failed: dict[Replica, uuid.UUID] = {}
        self._pending: dict[Replica, uuid.UUID] = {}
        self._woken = trio.Event()
        self._full: set[int] = set()
        self._corrupt: set[Replica] = set()
        self.has_peers = trio.Event()
        """Set once another broker has registered."""

    def on_published(self, published: Published) -> None:
        self._image = image = published.image
        if len(image.brokers) > 1:
            self.has_peers.set()
        if published.delta.removed_topics:
            self._corrupt = {replica for replica in self._corrupt if replica[0] in image.topics}
        self._report_changes(None if published.is_retry else published.delta.changed_partitions)

    def set_full(self, log_dirs: set[int]) -> None:
        """Set the full directories. The controller lets other replicas take over from the replicas in them."""
        if log_dirs != self._full:
            self._full = log_dirs
            self._report_changes(None)

    def on_corruption_changed(self, topic: str, index: int) -> None:
        """Report that a replica is corrupt, so that the controller lets another one lead, or that it is repaired."""
        partition = self._plane.partition(topic, index)
        if partition is None:
            return
        replica = uuid.UUID(bytes=partition.topic_id), index
        is_corrupt = bool(partition.corrupt_ranges())
        if is_corrupt == (replica in self._corrupt):
            return
        if is_corrupt:
            self._corrupt.add(replica)
        else:
            self._corrupt.remove(replica)
        self.on_moved(topic, index)

    async def report_corruption(self) -> None:
        """Report the corruption that startup has found. Call it before the broker is unfenced, and could be elected."""
        corrupt = [self._plane.partition(topic, index) for topic, index in self._plane.corrupt_partitions()]
        partitions = [partition for partition in corrupt if partition is not None]
        if not partitions:
            return
        # Only a clean shutdown records the exact end of a log. Otherwise a log with a corrupt tail may have been
        # longer, and would be too short to lead even after its repair. Reporting it as lost ends its eligibility.
        log_dirs = self._plane.log_dirs()
        uncertain = [p for p in partitions if not log_dirs[p.log_dir]["was_clean"] and self._has_corrupt_tail(p)]
        for partition in uncertain:
            self.set_failed(partition.topic, partition.partition, partition.topic_id, DIRECTORY_LOST)
        await self._send_pending()
        for partition in uncertain:
            self.set_failed(partition.topic, partition.partition, partition.topic_id, None)
        for partition in partitions:
            self.on_corruption_changed(partition.topic, partition.partition)
        await self._send_pending()

    def _has_corrupt_tail(self, partition: Partition) -> bool:
        end_offset = partition.offsets().log_end_offset
        is_at_end = any(corrupt.end_offset >= end_offset for corrupt in partition.corrupt_ranges())
        return is_at_end and self._has_other_replicas(partition)

    def _has_other_replicas(self, partition: Partition) -> bool:
        registration = self._image.partition(partition.topic, partition.partition)
        return registration is not None and len(registration.replicas) > 1

    def on_not_opened(self, topic_id: bytes, index: int, has_files: bool) -> None:
        """Report a replica that could not be opened, so that other replicas take over until it is."""
        # A replica on a full disk can still be elected. One with unreadable files would then lead for good, because
        # no follower could join its ISR.
        self._pending[uuid.UUID(bytes=topic_id), index] = DIRECTORY_FAILED if has_files else DIRECTORY_FULL
        self._woken.set()

    def _report_changes(self, changed: Mapping[uuid.UUID, Collection[int]] | None) -> None:
        """Queue a report for each of these partitions (None: all) whose directory differs from the metadata."""
        image = self._image
        if changed is None:
            changed = {topic.topic_id: topic.partitions.keys() for topic in image.topics.values()}
        for topic_id, indexes in changed.items():
            topic = image.topics[topic_id]
            if not (self._failed or self._full or self._corrupt):
                states = {topic.partitions[index] for index in indexes}
                if all(self._directory_ids == (state.directory_of(self._node_id),) for state in states):
                    continue
            for index in indexes:
                directory = self._moved_to(topic, index, topic.partitions[index])
                if directory is not None:
                    self._pending[topic_id, index] = directory
        if self._pending:
            self._woken.set()

    def on_moved(self, topic: str, index: int) -> None:
        """Queue a report for a replica that may have changed its log directory."""
        if (partition := self._plane.partition(topic, index)) is not None:
            replica = uuid.UUID(bytes=partition.topic_id), index
            self._pending[replica] = self._failed.get(replica) or self._directory_of(partition)
            self._woken.set()

    def set_failed(self, topic: str, index: int, topic_id: bytes, how: uuid.UUID | None) -> None:
        """Mark a log as offline or as recovered. While it is offline, the controller elects another leader.

        Args:
            how: DIRECTORY_FAILED; DIRECTORY_LOST if the log is known to have lost records, which a later
                DIRECTORY_FAILED does not override; or None after recovery.
        """
        replica = uuid.UUID(bytes=topic_id), index
        before = self._failed.pop(replica, None)
        if how is not None:
            self._failed[replica] = how = DIRECTORY_LOST if before == DIRECTORY_LOST else how
        if how != before:
            self.on_moved(topic, index)

    def must_recover_fully(self, topic: str, index: int, topic_id: bytes) -> bool:
        """Return whether a failed log must be recovered without losing records.

        A replica with missing records could lead, and make the other replicas truncate. That risk ends when the
        controller has committed the report of the loss and this broker no longer leads.
        """
        replica, partition = (uuid.UUID(bytes=topic_id), index), self._image.partition(topic, index)
        if partition is None or len(partition.replicas) == 1:
            return False
        is_reported = self._failed.get(replica) == DIRECTORY_LOST and replica not in self._pending
        return (
            not is_reported
            or partition.directory_of(self._node_id) != DIRECTORY_LOST
            or partition.leader == self._node_id
        )

    def _moved_to(self, topic: TopicImage, index: int, registration: PartitionRegistration) -> uuid.UUID | None:
        """Return the id of a partition's directory if it differs from the metadata, else None."""
        if self._node_id not in registration.replicas:
            return None
        known = registration.directory_of(self._node_id)
        if (failed := self._failed.get((topic.topic_id, index))) is not None:
            # Accepting a loss overwrites the new leader's marker with a real directory.
            return None if known in (DIRECTORY_FAILED, DIRECTORY_LOST) else failed
        if self._directory_ids == (known,) and not (self._full or self._corrupt):
            return None
        partition = self._plane.partition(topic.name, index)
        if partition is None or partition.topic_id != topic.topic_id.bytes:
            return None
        directory = self._directory_of(partition)
        return None if directory == known else directory

    def _directory_of(self, partition: Partition) -> uuid.UUID:
        """Return the id to report for an online replica. No other broker could take over from a sole replica."""
        if self._has_other_replicas(partition):
            if partition.corrupt_ranges():
                return DIRECTORY_CORRUPT
            if partition.log_dir in self._full:
                return DIRECTORY_FULL
        return self._directory_ids[partition.log_dir]

    async def run(self) -> None:
        """Send queued assignments until cancelled."""
        while True:
            await self._woken.wait()
            self._woken = trio.Event()
            await self._send_pending()

    async def _send_pending(self) -> None:
        while batch := dict(islice(self._pending.items(), ASSIGNMENTS_MAX)):
            try:
                await self._assign(batch)
            except KafkaError as error:
                log.info("assignments_postponed", count=len(self._pending), reason=str(error))
                await trio.sleep(RETRY_S)
            else:
                self._pending = {at: to for at, to in self._pending.items() if batch.get(at) != to}
