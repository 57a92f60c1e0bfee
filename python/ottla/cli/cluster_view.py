"""The data of `ottla cluster up`: each broker's leader count, replicas and replica lag."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from ottla._protocol.messages.describe_log_dirs import DescribeLogDirsRequest, DescribeLogDirsResponse
from ottla._protocol.messages.describe_quorum import (
    DescribeQuorumRequest,
    DescribeQuorumRequestPartitionData,
    DescribeQuorumRequestTopicData,
    DescribeQuorumResponse,
)
from ottla._protocol.versions import ApiKey
from ottla.client import Admin
from ottla.errors import KafkaError


@dataclass(slots=True)
class BrokerRow:
    """One broker."""

    leads: int = 0
    """The number of partitions that the broker leads."""
    replicas: int = 0
    in_sync: int = 0
    lag_bytes: int = 0
    """The total size by which its replicas lag behind their leaders."""


@dataclass(slots=True)
class ClusterState:
    """A snapshot of a cluster, as reported by its brokers."""

    controller_id: int = -1
    brokers: dict[int, BrokerRow] = field(default_factory=dict)
    """The live brokers."""
    leaderless: int = 0
    """The number of partitions without a leader."""


async def fetch_state(admin: Admin) -> ClusterState:
    """Fetch the state of a cluster, or raise `KafkaError`."""
    network = admin.network
    await network.refresh(None)
    state = ClusterState(brokers={broker_id: BrokerRow() for broker_id in sorted(network.view.brokers)})
    leaders: dict[tuple[str, int], int] = {}
    for topic in network.view.topics.values():
        for index, partition in topic.partitions.items():
            leaders[topic.name, index] = partition.leader_id
            state.leaderless += partition.leader_id < 0
            if partition.leader_id in state.brokers:
                state.brokers[partition.leader_id].leads += 1
            for replica in state.brokers.keys() & partition.replicas:
                state.brokers[replica].replicas += 1
                state.brokers[replica].in_sync += replica in partition.isr
    state.controller_id = await _controller(admin)
    sizes = {broker_id: await _sizes(admin, broker_id) for broker_id in state.brokers}
    for broker_id, row in state.brokers.items():
        for at, size in sizes[broker_id].items():
            row.lag_bytes += max(0, sizes.get(leaders.get(at, -1), {}).get(at, 0) - size)
    return state


async def _controller(admin: Admin) -> int:
    partition = DescribeQuorumRequestPartitionData(partition_index=0)
    topic = DescribeQuorumRequestTopicData(topic_name="__cluster_metadata", partitions=(partition,))
    response: DescribeQuorumResponse = await admin.network.send_any(
        ApiKey.DESCRIBE_QUORUM, DescribeQuorumRequest(topics=(topic,))
    )
    return response.topics[0].partitions[0].leader_id if response.topics else -1


async def _sizes(admin: Admin, broker_id: int) -> Mapping[tuple[str, int], int]:
    """Return the size in bytes of each partition on a broker, or nothing if the request fails."""
    try:
        response: DescribeLogDirsResponse = await admin.network.send(
            broker_id, ApiKey.DESCRIBE_LOG_DIRS, DescribeLogDirsRequest(topics=None)
        )
    except KafkaError:
        return {}
    return {
        (topic.name, partition.partition_index): partition.partition_size
        for log_dir in response.results
        for topic in log_dir.topics
        for partition in topic.partitions
    }
