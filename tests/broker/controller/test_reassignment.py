"""Partition reassignments can be started, listed and cancelled."""

from __future__ import annotations

from ottla._protocol.messages.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    ReassignablePartition,
    ReassignableTopic,
)
from ottla._protocol.messages.list_partition_reassignments import (
    ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsTopics,
)
from ottla.errors import ErrorCode
from tests.kit.controller import Cluster, crash, propose, started


def reassign(
    cluster: Cluster, replicas: tuple[int, ...] | None, *, topic: str = "t", allow_factor: bool = True
) -> ErrorCode:
    wanted = (ReassignablePartition(partition_index=0, replicas=replicas),)
    request = AlterPartitionReassignmentsRequest(
        topics=(ReassignableTopic(name=topic, partitions=wanted),), allow_replication_factor_change=allow_factor
    )
    code: ErrorCode = cluster.call(request).responses[0].partitions[0].error_code
    return code


def ongoing(cluster: Cluster) -> list[tuple[tuple[int, ...], ...]]:
    """Return the replicas, adding replicas and removing replicas of ongoing reassignments."""
    everything = cluster.call(ListPartitionReassignmentsRequest(topics=None)).topics
    named = ListPartitionReassignmentsTopics(name="t", partition_indexes=(0, 7))
    assert cluster.call(ListPartitionReassignmentsRequest(topics=(named,))).topics == everything
    return [(p.replicas, p.adding_replicas, p.removing_replicas) for topic in everything for p in topic.partitions]


def test_replicas_move_once_the_new_ones_are_in_sync() -> None:
    cluster = started(1, 2)
    cluster.start(3, 4)
    assert reassign(cluster, (3, 4)) is ErrorCode.NONE
    assert ongoing(cluster) == [((3, 4, 1, 2), (3, 4), (1, 2))]
    assert propose(cluster, (1, 2, 3)).error_code is ErrorCode.NONE
    assert ongoing(cluster), "one of two is not enough"
    assert propose(cluster, (1, 2, 3, 4)).error_code is ErrorCode.NEW_LEADER_ELECTED
    partition = cluster.partition("t")
    assert (partition.replicas, partition.isr, partition.leader) == ((3, 4), (3, 4), 3)
    assert partition.directories == tuple(cluster.image().brokers[broker].log_dirs[0] for broker in (3, 4))
    assert not ongoing(cluster)


def test_reordering_replicas_completes_immediately_without_moving_data() -> None:
    cluster = started(1, 2)
    assert reassign(cluster, (2, 1)) is ErrorCode.NONE
    partition = cluster.partition("t")
    assert (partition.replicas, partition.leader, partition.leader_epoch) == ((2, 1), 1, 0)
    assert partition.directories == tuple(cluster.image().brokers[broker].log_dirs[0] for broker in (2, 1))
    assert reassign(cluster, (2, 1)) is ErrorCode.NONE
    assert cluster.partition("t") == partition


def test_removing_a_replica_bumps_the_leader_epoch() -> None:
    cluster = started(1, 2, 3)
    assert reassign(cluster, (1, 2)) is ErrorCode.NONE
    partition = cluster.partition("t")
    assert (partition.replicas, partition.isr, partition.leader, partition.leader_epoch) == ((1, 2), (1, 2), 1, 1)


def test_a_cancelled_reassignment_restores_the_original_replicas() -> None:
    for second in (None, (1, 4), (1, 2), (4, 2)):
        cluster = started(1, 2)
        cluster.start(3, 4)
        reassign(cluster, (3, 1))
        if second is not None:
            assert reassign(cluster, second) is ErrorCode.NONE
        cancelled = reassign(cluster, None)
        partition = cluster.partition("t")
        assert sorted(partition.replicas) == [1, 2], second
        assert set(partition.isr) == {1, 2}
        assert not ongoing(cluster)
        assert cancelled is (ErrorCode.NO_REASSIGNMENT_IN_PROGRESS if second == (1, 2) else ErrorCode.NONE)


def test_a_cancel_that_would_lose_records_is_rejected() -> None:
    for unclean in (False, True):
        cluster = started(1, 2, unclean=unclean)
        cluster.start(3, 4)
        reassign(cluster, (3, 4))
        propose(cluster, (1, 3))
        crash(cluster, 1)
        assert cluster.partition("t").leader == 3
        assert reassign(cluster, None) is (ErrorCode.NONE if unclean else ErrorCode.INVALID_REPLICA_ASSIGNMENT)
        partition = cluster.partition("t")
        assert (partition.leader, partition.isr) == ((2, (2,)) if unclean else (3, (3,)))
        assert partition.leader_recovery_state == int(unclean)


def test_invalid_reassignments_are_rejected() -> None:
    cluster = started(1, 2)
    cluster.start(3)
    assert reassign(cluster, None) is ErrorCode.NO_REASSIGNMENT_IN_PROGRESS
    for replicas in ((), (1, 1), (1, 9)):
        assert reassign(cluster, replicas) is ErrorCode.INVALID_REPLICA_ASSIGNMENT
    assert reassign(cluster, (1,), topic="absent") is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    assert reassign(cluster, (1, 2, 3), allow_factor=False) is ErrorCode.INVALID_REPLICATION_FACTOR
    assert cluster.partition("t").replicas == (1, 2)
    assert reassign(cluster, (1, 3), allow_factor=False) is ErrorCode.NONE
    assert reassign(cluster, (2, 3), allow_factor=False) is ErrorCode.NONE, "counted without those that go"
