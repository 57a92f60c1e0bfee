"""The leader of a diskless partition. Its records are in the bucket, so any live broker can be its only replica."""

from __future__ import annotations

import uuid
from collections.abc import Callable, Sequence

from ottla.broker.metadata.core.image import PartitionRegistration
from ottla.broker.metadata.core.records import DIRECTORY_FAILED, DIRECTORY_LOST, NO_LEADER, PartitionChangeRecord


def move_diskless(
    topic_id: uuid.UUID,
    index: int,
    partition: PartitionRegistration,
    *,
    wanted: int,
    live: Sequence[int],
    bumps_epoch: bool,
    directory_of: Callable[[int], uuid.UUID],
) -> PartitionChangeRecord | None:
    """Return the record that gives the partition to `wanted` or another live broker, or None for no change.

    Args:
        live: The brokers that may lead, in ascending order. The partitions of a broker that left are spread over them.
        bumps_epoch: Whether to start a new epoch even if the leader stays.
        directory_of: Returns the log directory for a new replica on a broker.
    """
    if partition.directory_of(wanted) in (DIRECTORY_FAILED, DIRECTORY_LOST):
        live = [broker_id for broker_id in live if broker_id != wanted] or live
    if not live:
        change = PartitionChangeRecord(partition_id=index, topic_id=topic_id, leader=NO_LEADER)
        return None if partition.leader == NO_LEADER else change
    leader = wanted if wanted in live else live[(topic_id.int + index) % len(live)]
    if leader == partition.leader and not bumps_epoch:
        return None
    return PartitionChangeRecord(
        partition_id=index,
        topic_id=topic_id,
        leader=leader,
        replicas=(leader,),
        isr=(leader,),
        directories=(directory_of(leader),),
    )
