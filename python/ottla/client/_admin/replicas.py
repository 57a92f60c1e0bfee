"""SHELL. Which brokers have and lead a partition, as an administrator says it."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

from ottla._common.topic_partition import TopicPartition
from ottla._protocol.messages import alter_replica_log_dirs as moving
from ottla._protocol.messages import elect_leaders as electing
from ottla._protocol.messages.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse,
    ReassignablePartition,
    ReassignableTopic,
)
from ottla._protocol.messages.describe_log_dirs import (
    DescribableLogDirTopic,
    DescribeLogDirsRequest,
    DescribeLogDirsResponse,
)
from ottla._protocol.messages.list_partition_reassignments import (
    ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse,
)
from ottla._protocol.versions import ApiKey
from ottla.client._network.network import Network
from ottla.client._results import check, error_of
from ottla.errors import ErrorCode, KafkaError

Errors = dict[TopicPartition, KafkaError]
"""By partition, those that were refused."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Reassignment:
    """A partition on its way to other brokers."""

    replicas: tuple[int, ...]
    adding: tuple[int, ...]
    removing: tuple[int, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicaLogDir:
    """Where a broker keeps a replica. `is_future`: this is the copy that a move is making."""

    partition: TopicPartition
    path: str
    size_bytes: int
    offset_lag: int
    is_future: bool


class ReplicasClient:
    def __init__(self, network: Network) -> None:
        self._network = network

    async def elect_leaders(
        self, partitions: Collection[TopicPartition] | None = None, *, unclean: bool = False, timeout_ms: int = 30_000
    ) -> Errors:
        """Have the preferred replicas lead, of these partitions or of all.

        Args:
            unclean: Where no replica of the ISR is alive, have another one lead, which lacks records.
        Raises: KafkaError, if the request as a whole was refused.
        """
        named = None if partitions is None else _by_topic(partitions)
        topics = (
            None
            if named is None
            else tuple(
                electing.TopicPartitions(topic=topic, partitions=tuple(indexes)) for topic, indexes in named.items()
            )
        )
        request = electing.ElectLeadersRequest(
            topic_partitions=topics, timeout_ms=timeout_ms, election_type=int(unclean)
        )
        response: electing.ElectLeadersResponse = await self._network.send_any(ApiKey.ELECT_LEADERS, request)
        check(response, "ElectLeaders")
        return {
            TopicPartition(topic.topic, row.partition_id): KafkaError(row.error_code, row.error_message)
            for topic in response.replica_election_results
            for row in topic.partition_result
            if row.error_code not in (ErrorCode.NONE, ErrorCode.ELECTION_NOT_NEEDED)
        }

    async def reassign(
        self, replicas: Mapping[TopicPartition, Sequence[int] | None], *, timeout_ms: int = 30_000
    ) -> Errors:
        """Have other brokers hold partitions; None gives up a reassignment that is under way. Raises: as above."""
        topics = tuple(
            ReassignableTopic(
                name=topic,
                partitions=tuple(
                    ReassignablePartition(partition_index=index, replicas=None if ids is None else tuple(ids))
                    for index in indexes
                    for ids in [replicas[TopicPartition(topic, index)]]
                ),
            )
            for topic, indexes in _by_topic(replicas).items()
        )
        request = AlterPartitionReassignmentsRequest(timeout_ms=timeout_ms, topics=topics)
        response: AlterPartitionReassignmentsResponse = await self._network.send_any(
            ApiKey.ALTER_PARTITION_REASSIGNMENTS, request
        )
        check(response, "AlterPartitionReassignments")
        return {
            TopicPartition(topic.name, row.partition_index): KafkaError(row.error_code, row.error_message)
            for topic in response.responses
            for row in topic.partitions
            if row.error_code is not ErrorCode.NONE
        }

    async def reassignments(self) -> dict[TopicPartition, Reassignment]:
        """Those under way."""
        response: ListPartitionReassignmentsResponse = await self._network.send_any(
            ApiKey.LIST_PARTITION_REASSIGNMENTS, ListPartitionReassignmentsRequest(topics=None)
        )
        check(response, "ListPartitionReassignments")
        return {
            TopicPartition(topic.name, row.partition_index): Reassignment(
                replicas=row.replicas, adding=row.adding_replicas, removing=row.removing_replicas
            )
            for topic in response.topics
            for row in topic.partitions
        }

    async def log_dirs(self, node_id: int, partitions: Collection[TopicPartition] | None = None) -> list[ReplicaLogDir]:
        """The replicas on a broker, of these partitions or of all. Raises: KafkaError."""
        named = tuple(
            DescribableLogDirTopic(topic=t, partitions=tuple(ps)) for t, ps in _by_topic(partitions or ()).items()
        )
        request = DescribeLogDirsRequest(topics=None if partitions is None else named)
        await self._network.refresh(())
        response: DescribeLogDirsResponse = await self._network.send(node_id, ApiKey.DESCRIBE_LOG_DIRS, request)
        check(response, f"broker {node_id}")
        return [
            ReplicaLogDir(
                partition=TopicPartition(topic.name, row.partition_index),
                path=result.log_dir,
                size_bytes=row.partition_size,
                offset_lag=row.offset_lag,
                is_future=row.is_future_key,
            )
            for result in response.results
            for topic in result.topics
            for row in topic.partitions
        ]

    async def move_to_log_dir(self, node_id: int, partitions: Collection[TopicPartition], path: str) -> Errors:
        """Have a broker move its replicas of these partitions to another of its log directories."""
        named = tuple(
            moving.AlterReplicaLogDirTopic(name=t, partitions=tuple(ps)) for t, ps in _by_topic(partitions).items()
        )
        request = moving.AlterReplicaLogDirsRequest(dirs=(moving.AlterReplicaLogDir(path=path, topics=named),))
        await self._network.refresh(())
        response = await self._network.send(node_id, ApiKey.ALTER_REPLICA_LOG_DIRS, request)
        rows = {TopicPartition(t.topic_name, p.partition_index): p for t in response.results for p in t.partitions}
        return {at: error for at, row in rows.items() if (error := error_of(row, f"{at} to {path}"))}


def _by_topic(partitions: Collection[TopicPartition]) -> dict[str, list[int]]:
    found: dict[str, list[int]] = {}
    for topic, index in partitions:
        found.setdefault(topic, []).append(index)
    return found
