"""A coordinator's internal topic: creates it, and runs a shard for each partition that this broker leads.

The first FindCoordinator request creates the topic, and the response waits until the topic is served, so the client's
next request succeeds. Kafka responds with COORDINATOR_NOT_AVAILABLE instead, and clients back off.
"""

from __future__ import annotations

import functools
import uuid
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, Protocol

import trio

from ottla._native import CommitGate, DataPlane, Partition, RecordBatch, build_batch, decode_batches
from ottla._protocol.messages.create_topics import (
    CreatableTopic,
    CreatableTopicConfig,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from ottla.broker.coordinator.core.partitioning import partition_of
from ottla.broker.coordinator.runtime import LostTail
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.observability.event_log import EventLog
from ottla.broker.storage.reads import through_bucket
from ottla.broker.threads import in_thread
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla.broker.config import BrokerConfig
    from ottla.broker.coordinator.core.shard import Batch
    from ottla.broker.coordinator.runtime import CoordinatorRuntime
    from ottla.broker.metadata.runtime import Published

log = EventLog("coordinated_topic")

CREATE_TIMEOUT_MS: Final = 30_000
METADATA_WAIT_S: Final = 2.0
METADATA_POLL_S: Final = 0.01


def internal_replication_factor(config: BrokerConfig, key: str, *, is_alone: bool) -> int:
    """Return an internal topic's replication factor: the setting `key`, or 1 on a node that is the whole cluster."""
    wanted = config.integer(key)
    if not is_alone:
        return wanted
    if key in config.static and wanted > 1:
        remedy = "this is the only broker: after adding more, run `ottla topics set-replicas`"
        log.unlimited_warning("configuration_overridden", key=key, given=wanted, effective=1, remedy=remedy)
    return 1


class NativePartitionLog:
    """A native partition as a shard's log."""

    def __init__(self, partition: Partition, *, compression: str, leader_epoch: int) -> None:
        self._partition = partition
        self._compression = compression
        self._leader_epoch = leader_epoch

    def append(self, batch: Batch) -> None:
        expected = self._leader_epoch, batch.base_offset
        if batch.marker is not None:
            self._partition.append_marker(**batch.marker._asdict(), wall_ms=batch.wall_ms, expected=expected)
            return
        rows = [(record.key, record.value, batch.wall_ms, ()) for record in batch.records]
        if batch.producer is None:
            built, guard = build_batch(rows, compression=self._compression), None
        else:
            producer_id, producer_epoch, guard = batch.producer
            built = build_batch(
                rows,
                compression=self._compression,
                producer_id=producer_id,
                producer_epoch=producer_epoch,
                transactional=True,
            )
        self._partition.append_batch(built, wall_ms=batch.wall_ms, expected=expected, guard=guard)

    async def read(self, offset: int, *, bytes_max: int, latest_only: bool) -> Sequence[RecordBatch]:
        read = functools.partial(self._partition.read_records, offset, max_bytes=bytes_max, latest_only=latest_only)
        try:
            return decode_batches(await through_bucket(functools.partial(in_thread, read)))
        except KafkaError as error:
            # A log in a bucket starts at 0 until its manifest has been read.
            start_offset, high_watermark, _ = self.offsets()
            if error.code is not ErrorCode.OFFSET_OUT_OF_RANGE or not offset < start_offset < high_watermark:
                raise
        return await self.read(start_offset, bytes_max=bytes_max, latest_only=latest_only)

    def offsets(self) -> tuple[int, int, int]:
        if self._partition.is_held:
            return 0, 0, 1  # the log is not known yet, so the shard waits as it does for uncommitted records
        found = self._partition.offsets()
        return found.log_start_offset, found.high_watermark, found.log_end_offset

    def take_lost_tail(self) -> LostTail | None:
        cut = self._partition.take_lost_tail()
        return None if cut is None else LostTail(*cut)

    def create_gate(self) -> CommitGate:
        return CommitGate(self._partition, leader_epoch=self._leader_epoch, compression=self._compression)

    def unwatch(self) -> None:
        self._partition.watch(False)


class TopicCoordinator(Protocol):
    """The interface that FindCoordinator needs from the group, transaction and share coordinators."""

    @property
    def topic(self) -> CoordinatedTopic: ...

    async def ensure_topic(self) -> None:
        """Create the topic unless it exists. On failure, raise `KafkaError` (COORDINATOR_NOT_AVAILABLE)."""


class CoordinatedTopic:
    """The internal topic of one coordinator on this broker."""

    def __init__(
        self,
        name: str,
        runtime: CoordinatorRuntime[Any],
        *,
        plane: DataPlane,
        node_id: int,
        image: Callable[[], MetadataImage],
        create_topics: Callable[[CreateTopicsRequest], Awaitable[CreateTopicsResponse]],
    ) -> None:
        """Initialize with no partitions led.

        Args:
            runtime: Runs the shards of the partitions that this broker leads.
            image: Returns the current metadata.
            create_topics: Creates topics and waits until they are served.
        """
        self.name = name
        self._runtime = runtime
        self._plane = plane
        self._node_id = node_id
        self._image = image
        self._create_topics = create_topics
        self._creating = trio.Lock()
        self._led: dict[int, tuple[uuid.UUID, int]] = {}
        """Topic id and leader epoch of the partitions that this broker leads."""
        self._logs: dict[int, NativePartitionLog] = {}
        """The latest log of each partition that was led. Each is watched once."""
        self._partition_count = 0

    def follow(self, published: Published, *, compression: str) -> None:
        """Start and stop shards to match the partition leadership. Shards run only while the broker is registered.

        Args:
            published: Metadata whose partitions are already served.
            compression: The codec for the shards that this call starts.
        """
        topic = published.image.topic(self.name)
        led: dict[int, tuple[uuid.UUID, int]] = {}
        if topic is not None and published.is_registered:
            led = {
                i: (topic.topic_id, p.leader_epoch) for i, p in topic.partitions.items() if p.leader == self._node_id
            }
        self._partition_count = 0 if topic is None else len(topic.partitions)
        for partition in self._led.keys() - led.keys():
            self._runtime.stop(partition)
        for partition, lead in list(led.items()):
            if self._led.get(partition) != lead and not self._start(partition, lead[1], compression):
                del led[partition]
        self._led = led

    def _start(self, partition: int, leader_epoch: int, compression: str) -> bool:
        """Start the shard of a partition. Return False if the partition is not served."""
        native = self._plane.partition(self.name, partition)
        if native is None:
            # The log failed to open, which is already logged. Its keys have no coordinator until it opens.
            self._runtime.stop(partition)
            return False
        native.watch()
        if (before := self._logs.get(partition)) is not None:
            before.unwatch()
        self._logs[partition] = NativePartitionLog(native, compression=compression, leader_epoch=leader_epoch)
        self._runtime.start(partition, self._logs[partition])
        return True

    def gate(self, partition: int) -> CommitGate:
        """Return the gate of a partition whose state machine is handling a write."""
        return self._runtime.gate(partition, lambda index: self._logs[index].create_gate())

    def leader_epoch(self, partition: int) -> int | None:
        """Return the leader epoch of a partition, or None if this broker does not lead it."""
        lead = self._led.get(partition)
        return None if lead is None else lead[1]

    @property
    def exists(self) -> bool:
        return self._partition_count > 0

    def partition_for(self, key: str) -> int:
        """Return the partition of a key. Raise `KafkaError` (NOT_COORDINATOR) if the topic does not exist yet."""
        if not self._partition_count:
            raise KafkaError(ErrorCode.NOT_COORDINATOR)
        return partition_of(key, self._partition_count)

    def leader_of(self, partition: int) -> int:
        """Return the id of the partition's leader, or -1 if it has none."""
        found = self._image().partition(self.name, partition)
        return -1 if found is None else found.leader

    async def ensure(self, *, partitions: int, replication_factor: int, configs: Mapping[str, str]) -> None:
        """Create the topic unless it exists. On failure, raise `KafkaError` (COORDINATOR_NOT_AVAILABLE)."""
        if self._partition_count:
            return
        async with self._creating:
            if self._partition_count:
                return
            topic = CreatableTopic(
                name=self.name,
                num_partitions=partitions,
                replication_factor=replication_factor,
                configs=tuple([CreatableTopicConfig(name=name, value=value) for name, value in configs.items()]),
            )
            try:
                response = await self._create_topics(CreateTopicsRequest(topics=(topic,), timeout_ms=CREATE_TIMEOUT_MS))
            except KafkaError as error:
                raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE, str(error)) from error
            (result,) = response.topics
            if result.error_code is ErrorCode.TOPIC_ALREADY_EXISTS:
                # Another broker has just created it. Wait for the metadata update.
                with trio.move_on_after(METADATA_WAIT_S):
                    while not self._partition_count:  # noqa: ASYNC110  # as rare as it is short
                        await trio.sleep(METADATA_POLL_S)
            if result.error_code not in (ErrorCode.NONE, ErrorCode.TOPIC_ALREADY_EXISTS) or not self._partition_count:
                code, reason = result.error_code.name, result.error_message
                log.warning("internal_topic_not_created", topic=self.name, error=code, reason=reason)
                raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE)
