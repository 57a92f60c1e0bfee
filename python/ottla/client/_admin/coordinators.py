"""Whether a listing of groups or transactional ids is complete.

Each broker lists what its own partitions of an internal topic hold. If one has no leader, no broker reports an error.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from ottla._protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse
from ottla._protocol.versions import ApiKey
from ottla.client._network.network import Network
from ottla.errors import ErrorCode, KafkaError


async def coordinator_leaders(network: Network, topic: str) -> dict[int, tuple[int, int]]:
    """Return each partition's leader and epoch. It is empty if the topic does not exist, or may not be described.

    Raises:
        KafkaError: `COORDINATOR_NOT_AVAILABLE` if a partition has no leader.
    """
    request = MetadataRequest(topics=(MetadataRequestTopic(name=topic),), allow_auto_topic_creation=False)
    response: MetadataResponse = await network.send_any(ApiKey.METADATA, request)
    live = {broker.node_id for broker in response.brokers}
    leaders = {p.partition_index: (p.leader_id, p.leader_epoch) for each in response.topics for p in each.partitions}
    if offline := sorted(index for index, (leader_id, _) in leaders.items() if leader_id not in live):
        more = f" and {len(offline) - 1} more partitions have" if offline[1:] else " has"
        raise KafkaError(
            ErrorCode.COORDINATOR_NOT_AVAILABLE, f"{topic}-{offline[0]}{more} no leader: see `ottla why topic {topic}`"
        )
    return leaders


@asynccontextmanager
async def all_coordinators(network: Network, topic: str) -> AsyncIterator[None]:
    """Raise `KafkaError` (COORDINATOR_NOT_AVAILABLE) unless each partition keeps one leader during the block."""
    before = await coordinator_leaders(network, topic)
    yield
    if await coordinator_leaders(network, topic) != before:
        raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE, f"a leader of {topic} has just changed: try again")
