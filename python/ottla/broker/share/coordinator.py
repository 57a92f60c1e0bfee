"""The share coordinator of this broker: stores share partition state in the shards of `__share_group_state`.

Its methods implement APIs 83 to 87 (KIP-932). The group coordinator and partition leaders of this broker call them
directly, and other brokers send requests. A request is split by share partition, because each hashes to its own shard.
"""

from __future__ import annotations

import uuid
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Any, Final, TypeVar, cast

import trio

from ottla._common.topics import SHARE_GROUP_STATE, SYNC_ENABLE
from ottla._native import DataPlane
from ottla._protocol.messages.create_topics import CreateTopicsRequest, CreateTopicsResponse
from ottla._protocol.messages.delete_share_group_state import (
    DeleteShareGroupStateRequest,
    DeleteShareGroupStateResponse,
    DeleteStateResult,
)
from ottla._protocol.messages.delete_share_group_state import PartitionResult as DeleteResult
from ottla._protocol.messages.initialize_share_group_state import (
    InitializeShareGroupStateRequest,
    InitializeShareGroupStateResponse,
    InitializeStateResult,
)
from ottla._protocol.messages.initialize_share_group_state import PartitionResult as InitializeResult
from ottla._protocol.messages.read_share_group_state import PartitionResult as ReadResult
from ottla._protocol.messages.read_share_group_state import (
    ReadShareGroupStateRequest,
    ReadShareGroupStateResponse,
    ReadStateResult,
)
from ottla._protocol.messages.read_share_group_state_summary import PartitionResult as SummaryResult
from ottla._protocol.messages.read_share_group_state_summary import (
    ReadShareGroupStateSummaryRequest,
    ReadShareGroupStateSummaryResponse,
    ReadStateSummaryResult,
)
from ottla._protocol.messages.write_share_group_state import PartitionResult as WriteResult
from ottla._protocol.messages.write_share_group_state import (
    WriteShareGroupStateRequest,
    WriteShareGroupStateResponse,
    WriteStateResult,
)
from ottla.broker.config import BrokerConfig
from ottla.broker.coordinator.coordinated_topic import CoordinatedTopic, internal_replication_factor
from ottla.broker.coordinator.core.shard import Instant, Outcome
from ottla.broker.coordinator.runtime import CoordinatorRuntime
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.metadata.runtime import Published
from ottla.broker.observability.event_log import EventLog
from ottla.broker.share.core.coordinator.config import ShareCoordinatorConfig
from ottla.broker.share.core.coordinator.state import SharePartition
from ottla.errors import KafkaError

if TYPE_CHECKING:
    from ottla.broker.share.core.coordinator.machine import ShareCoordinatorMachine

log = EventLog("share_coordinator")

CODECS: Final = ("none", "gzip", "snappy", "lz4", "zstd")
"""Codec names, indexed by `share.coordinator.state.topic.compression.codec`."""

R = TypeVar("R")
Decide = Callable[["ShareCoordinatorMachine", SharePartition, Any, int, Instant], Outcome]


class ShareCoordinator:
    """The share coordinator of this broker."""

    def __init__(
        self,
        plane: DataPlane,
        *,
        node_id: int,
        image: Callable[[], MetadataImage],
        create_topics: Callable[[CreateTopicsRequest], Awaitable[CreateTopicsResponse]],
        config: BrokerConfig,
        is_alone: Callable[[], bool],
    ) -> None:
        """Initialize with no shards.

        Args:
            image: Returns the current metadata.
            create_topics: Creates topics and waits until they are served.
            config: The initial broker configuration; `on_published` updates it.
            is_alone: Returns whether this is a single-broker cluster that cannot grow, so topics have one replica.
        """
        self._plane = plane
        self._image = image
        self._config = config
        self._is_alone = is_alone
        self.runtime: CoordinatorRuntime[ShareCoordinatorMachine] = CoordinatorRuntime(
            SHARE_GROUP_STATE,
            self._new_machine,
            write_timeout_ms=config.integer("share.coordinator.write.timeout.ms"),
            is_compacted=False,  # update records are deltas, so all must be replayed
            on_decided=self._prune,
        )
        self.topic = CoordinatedTopic(
            SHARE_GROUP_STATE, self.runtime, plane=plane, node_id=node_id, image=image, create_topics=create_topics
        )

    def _new_machine(self) -> ShareCoordinatorMachine:
        # Imported lazily, because most brokers start without share groups.
        from ottla.broker.share.core.coordinator.machine import ShareCoordinatorMachine

        return ShareCoordinatorMachine(share_coordinator_config(self._config), self._image())

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the coordinator until cancelled."""
        await self.runtime.run(task_status=task_status)

    def on_published(self, published: Published) -> None:
        """Apply new metadata after its partitions are served: leadership and deleted topics."""
        self._config = published.config
        before, after = published.delta.base, published.image
        if before.topics is after.topics and not published.is_retry:
            return
        self.runtime.for_each_machine(lambda machine: machine.follow(after))
        self.topic.follow(
            published, compression=CODECS[self._config.integer("share.coordinator.state.topic.compression.codec")]
        )
        deleted = before.topics.keys() - after.topics.keys()
        if deleted:
            for partition in self.runtime.partitions():
                self.runtime.command(partition, lambda machine, _: machine.on_topics_deleted(deleted))

    def _prune(self, partition: int, machine: ShareCoordinatorMachine) -> None:
        """Delete the records that later snapshots have superseded."""
        prunable = machine.take_prunable()
        native = None if prunable is None else self._plane.partition(SHARE_GROUP_STATE, partition)
        if prunable is None or native is None or prunable <= native.offsets().log_start_offset:
            return
        try:
            native.delete_records(prunable)
        except KafkaError as error:
            log.warning("share_state_not_pruned", partition=partition, offset=prunable, error=error)

    # Routing

    def partition_for(self, key: str) -> int:
        """Return the state topic partition for a key `group:topic id:partition`, with the id in Kafka's base64.

        Raises:
            KafkaError: NOT_COORDINATOR if the state topic does not exist yet.
        """
        return self.topic.partition_for(key)

    def leader_of(self, partition: int) -> int:
        """Return the leader of a state topic partition, or -1 if it has none."""
        return self.topic.leader_of(partition)

    def has_topic(self) -> bool:
        return SHARE_GROUP_STATE in self._image().topic_ids

    async def ensure_topic(self) -> None:
        """Create `__share_group_state` unless it exists. On failure, raise `KafkaError` (COORDINATOR_NOT_AVAILABLE)."""
        if self.topic.exists:
            return
        config = self._config
        replicas = internal_replication_factor(
            config, "share.coordinator.state.topic.replication.factor", is_alone=self._is_alone()
        )
        await self.topic.ensure(
            partitions=config.integer("share.coordinator.state.topic.num.partitions"),
            replication_factor=replicas,
            configs={
                "cleanup.policy": "delete",
                "compression.type": "producer",
                "min.insync.replicas": str(min(replicas, config.integer("share.coordinator.state.topic.min.isr"))),
                "retention.ms": "-1",
                SYNC_ENABLE: "true",  # queues rely on it, whatever the brokers' default
                "segment.bytes": str(config.integer("share.coordinator.state.topic.segment.bytes")),
            },
        )

    # The APIs. Errors are reported per partition in the results.

    async def initialize_share_group_state(
        self, request: InitializeShareGroupStateRequest
    ) -> InitializeShareGroupStateResponse:
        """Initialize or reinitialize the state of share partitions."""
        found = await self._write_each(
            request, lambda machine, *rest: machine.initialize(*rest), InitializeResult, may_be_empty=True
        )
        return InitializeShareGroupStateResponse(
            results=tuple(InitializeStateResult(topic_id=i, partitions=tuple(p)) for i, p in found)
        )

    async def read_share_group_state(self, request: ReadShareGroupStateRequest) -> ReadShareGroupStateResponse:
        """Return the state of share partitions, and record the epochs of their leaders."""
        found = await self._write_each(request, lambda machine, *rest: machine.read(*rest), ReadResult)
        return ReadShareGroupStateResponse(
            results=tuple(ReadStateResult(topic_id=i, partitions=tuple(p)) for i, p in found)
        )

    async def write_share_group_state(self, request: WriteShareGroupStateRequest) -> WriteShareGroupStateResponse:
        """Store state updates from partition leaders, and wait until they are committed."""
        found = await self._write_each(request, lambda machine, *rest: machine.write(*rest), WriteResult)
        return WriteShareGroupStateResponse(
            results=tuple(WriteStateResult(topic_id=i, partitions=tuple(p)) for i, p in found)
        )

    async def delete_share_group_state(self, request: DeleteShareGroupStateRequest) -> DeleteShareGroupStateResponse:
        """Delete the state of share partitions."""
        found = await self._write_each(request, lambda machine, *rest: machine.delete(*rest), DeleteResult)
        return DeleteShareGroupStateResponse(
            results=tuple(DeleteStateResult(topic_id=i, partitions=tuple(p)) for i, p in found)
        )

    async def read_share_group_state_summary(
        self, request: ReadShareGroupStateSummaryRequest
    ) -> ReadShareGroupStateSummaryResponse:
        """Return the start offsets and epochs of share partitions."""
        found = await self._write_each(request, lambda machine, *rest: machine.summarize(*rest), SummaryResult)
        return ReadShareGroupStateSummaryResponse(
            results=tuple(ReadStateSummaryResult(topic_id=i, partitions=tuple(p)) for i, p in found)
        )

    async def _write_each(
        self, request: Any, decide: Decide, result: Callable[..., R], *, may_be_empty: bool = False
    ) -> list[tuple[uuid.UUID | None, list[R]]]:
        """Run `decide` concurrently for each share partition. Without a group or partitions, return nothing."""
        topics: Sequence[Any] = request.topics
        if not request.group_id or (not may_be_empty and any(not topic.partitions for topic in topics)):
            return []
        # If a partition is repeated, its last entry wins, as in Kafka.
        requested = {SharePartition(request.group_id, t.topic_id, p.partition): p for t in topics for p in t.partitions}
        results: dict[SharePartition, R] = {}

        async def write_one(key: SharePartition, data: Any) -> None:
            try:
                validation = await self.runtime.write(
                    self.partition_for(key.coordinator_key),
                    lambda machine, token, now: decide(machine, key, data, token, now),
                )
                results[key] = cast(R, validation)
            except KafkaError as error:
                results[key] = result(partition=key.partition, error_code=error.code, error_message=str(error))

        if len(requested) == 1:
            for key, data in requested.items():
                await write_one(key, data)
        else:
            async with trio.open_nursery() as nursery:
                for key, data in requested.items():
                    nursery.start_soon(write_one, key, data)
        return _by_topic((key, results[key]) for key in requested)


def _by_topic(results: Iterable[tuple[SharePartition, R]]) -> list[tuple[uuid.UUID | None, list[R]]]:
    found: dict[uuid.UUID | None, list[R]] = {}
    for key, result in results:
        found.setdefault(key.topic_id, []).append(result)
    return list(found.items())


def share_coordinator_config(config: BrokerConfig) -> ShareCoordinatorConfig:
    """Build the state machine's settings from the broker configuration."""
    return ShareCoordinatorConfig(
        snapshot_update_records_per_snapshot=config.integer("share.coordinator.snapshot.update.records.per.snapshot"),
        state_topic_prune_interval_ms=config.integer("share.coordinator.state.topic.prune.interval.ms"),
        cold_partition_snapshot_interval_ms=config.integer("share.coordinator.cold.partition.snapshot.interval.ms"),
    )
