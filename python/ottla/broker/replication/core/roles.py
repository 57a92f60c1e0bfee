"""The role of one broker in each partition, as one pure function of the metadata.

A broker leads a partition, follows its leader, or has nothing of it. The publisher compares that role with what is
there, so a retry, a slow disk or a late start needs no other path than a change of leadership.
"""

from __future__ import annotations

import uuid
from typing import TypeAlias

from ottla._common.frozen import frozen
from ottla.broker.metadata.core.image import PartitionRegistration
from ottla.broker.metadata.core.records import NO_LEADER

Replica: TypeAlias = tuple[uuid.UUID, int]
"""Topic id and partition: a topic that is made again under its name is another one."""


@frozen
class Leader:
    """This broker leads: it takes writes, and proposes who is in sync.

    `adding_replicas` are fetching but do not count for the replication factor yet; `is_recovering`: it was elected
    uncleanly (KIP-704), and says with its next AlterPartition that it has dealt with that.
    """

    leader_epoch: int
    partition_epoch: int
    replicas: tuple[int, ...]
    isr: tuple[int, ...]
    adding_replicas: tuple[int, ...] = ()
    is_recovering: bool = False


@frozen
class Follower:
    """This broker copies what `leader_id` has. Where nobody leads that is -1: it keeps its log and waits."""

    leader_id: int
    leader_epoch: int
    partition_epoch: int


Role: TypeAlias = Leader | Follower


def role_of(partition: PartitionRegistration, node_id: int, *, has_registered: bool = True) -> Role | None:
    """What a broker is to one partition; None: it has no replica.

    has_registered: False while the metadata does not have this start of the broker yet, and so speaks of its last run.
        It may have lost records since then that others have, so it leads nothing of which there are others.
    """
    if node_id not in partition.replicas:
        return None
    if partition.leader != node_id or not (has_registered or len(partition.replicas) == 1):
        return Follower(
            leader_id=partition.leader if partition.leader != node_id else NO_LEADER,
            leader_epoch=partition.leader_epoch,
            partition_epoch=partition.partition_epoch,
        )
    return Leader(
        leader_epoch=partition.leader_epoch,
        partition_epoch=partition.partition_epoch,
        replicas=partition.replicas,
        isr=partition.isr,
        adding_replicas=partition.adding_replicas,
        is_recovering=partition.leader_recovery_state != 0,
    )
