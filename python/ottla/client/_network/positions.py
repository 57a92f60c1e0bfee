"""Checks that stored positions are in the history that the cluster has now."""

from __future__ import annotations

from collections.abc import Mapping

from ottla._common.position import Divergence, Position, divergence, topic_id_text
from ottla._common.topic_partition import TopicPartition
from ottla._protocol.messages.offset_for_leader_epoch import (
    OffsetForLeaderEpochRequest,
    OffsetForLeaderPartition,
    OffsetForLeaderTopic,
)
from ottla._protocol.versions import ApiKey
from ottla.client._network.network import Network
from ottla.errors import ErrorCode, KafkaError


def epoch_request(rows: Mapping[TopicPartition, tuple[int, int]]) -> OffsetForLeaderEpochRequest:
    """Build a consumer's request from each partition's current leader epoch and the epoch to look up."""
    topics: dict[str, list[OffsetForLeaderPartition]] = {}
    for (topic, partition), (current, epoch) in rows.items():
        row = OffsetForLeaderPartition(partition=partition, current_leader_epoch=current, leader_epoch=epoch)
        topics.setdefault(topic, []).append(row)
    requested = tuple(OffsetForLeaderTopic(topic=name, partitions=tuple(each)) for name, each in topics.items())
    return OffsetForLeaderEpochRequest(replica_id=-1, topics=requested)


async def check_positions(
    network: Network, positions: Mapping[TopicPartition, Position]
) -> dict[TopicPartition, Divergence]:
    """Find the stored positions at which reading must not resume (OffsetForLeaderEpoch, KIP-320).

    A field that a position lacks is not checked. Neither is whether retention has deleted its offset.

    Args:
        network: The connections of any open client.
        positions: The positions.

    Returns:
        An entry for each position that belongs to another history.

    Raises:
        KafkaError: A leader rejected the request, or retries ran out.
    """

    async def once() -> dict[TopicPartition, Divergence]:
        await network.refresh({at.topic for at in positions})
        view, ends = network.view, dict[TopicPartition, Position]()
        by_leader: dict[int, dict[TopicPartition, tuple[int, int]]] = {}
        for at, stored in positions.items():
            ends[at] = Position(stored.offset, -1, topic_id_text(view.topic_id(at.topic)), view.cluster_id)
            if stored.leader_epoch >= 0 and stored.is_in_topic(ends[at].topic_id):
                if (leader := view.leader(at)) is None:
                    raise KafkaError(ErrorCode.LEADER_NOT_AVAILABLE, f"{at} has no leader")
                by_leader.setdefault(leader, {})[at] = view.leader_epoch(at), stored.leader_epoch
        for leader, rows in by_leader.items():
            for topic in (await network.send(leader, ApiKey.OFFSET_FOR_LEADER_EPOCH, epoch_request(rows))).topics:
                for row in topic.partitions:
                    at = TopicPartition(topic.topic, row.partition)
                    if row.error_code is not ErrorCode.NONE:
                        raise KafkaError(row.error_code, f"OffsetForLeaderEpoch {at}: {row.error_code.name}")
                    ends[at] = ends[at]._replace(offset=row.end_offset)
        return {at: found for at, stored in positions.items() if (found := divergence(*at, stored, ends[at]))}

    return await network.retrying(once) if positions else {}
