"""A broker's role in each partition, as a pure function of the metadata.

A broker is the leader of a partition, a follower, or has no replica. The publisher reconciles the local state with that
role, so retries, slow disks and late startup use the same code path as a leadership change.
"""

from __future__ import annotations

from typing import TypeAlias

from msgspec import Struct

from ottla.broker.metadata.core.image import PartitionRegistration
from ottla.broker.metadata.core.records import NO_LEADER


class Leader(Struct, frozen=True, kw_only=True, cache_hash=True):
    """The leader role: the broker accepts writes and proposes ISR changes.

    `adding_replicas` fetch but do not count towards the replication factor yet. `is_recovering` means that the leader
    was elected uncleanly (KIP-704); it reports its recovery in its next AlterPartition request.
    """

    leader_epoch: int
    partition_epoch: int
    replicas: tuple[int, ...]
    isr: tuple[int, ...]
    adding_replicas: tuple[int, ...] = ()
    is_recovering: bool = False


class Follower(Struct, frozen=True, kw_only=True, cache_hash=True):
    """The follower role: the broker replicates from `leader_id`. If that is -1, it keeps its log and waits."""

    leader_id: int
    leader_epoch: int
    partition_epoch: int


Role: TypeAlias = Leader | Follower


def role_of(partition: PartitionRegistration, node_id: int, *, has_registered: bool = True) -> Role | None:
    """Return a broker's role in one partition, or None if it has no replica.

    Args:
        has_registered: False while the metadata still describes the broker's previous incarnation. The broker may have
            lost records since then, so it does not lead any partition that has other replicas.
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
