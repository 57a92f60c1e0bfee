"""ISR changes proposed by leaders, and eligible leader replicas (KIP-966)."""

from __future__ import annotations

import uuid

import pytest

from ottla._protocol.messages.alter_partition import (
    AlterPartitionRequest,
)
from ottla._protocol.messages.create_topics import (
    CreatableReplicaAssignment,
    CreatableTopic,
    CreateTopicsRequest,
)
from ottla._protocol.messages.elect_leaders import ElectLeadersRequest, TopicPartitions
from ottla.broker.metadata.core.records import NO_LEADER, ConfigRecord
from ottla.errors import ErrorCode
from tests.kit.controller import Cluster, assign, come_back, crash, create, propose, report_log, started, summary


@pytest.mark.parametrize("version", [2, 3])
def test_a_leader_shrinks_and_grows_the_isr(version: int) -> None:
    cluster = started(1, 2, 3)
    response = propose(cluster, (1, 3), version=version)
    assert (response.error_code, response.isr, response.leader_epoch, response.partition_epoch) == (
        ErrorCode.NONE,
        (1, 3),
        0,
        1,
    )
    assert cluster.partition("t").isr == (1, 3)
    assert propose(cluster, (1, 3, 2), version=version).isr == (1, 3, 2)


def test_an_unchanged_isr_bumps_no_epoch() -> None:
    cluster = started(1, 2)
    assert propose(cluster, (1, 2)).partition_epoch == 0
    assert cluster.partition("t").partition_epoch == 0


def test_a_stale_or_invalid_proposal_is_rejected() -> None:
    cluster = started(1, 2, 3)
    propose(cluster, (1, 2))
    for wanted, code in (
        ({"partition_epoch": 0}, ErrorCode.INVALID_UPDATE_VERSION),
        ({"partition_epoch": 5}, ErrorCode.NOT_CONTROLLER),
        ({"leader_epoch": 5}, ErrorCode.NOT_CONTROLLER),
        ({"leader": 2}, ErrorCode.INVALID_REQUEST),
        ({"recovering": 1}, ErrorCode.INVALID_REQUEST),
        ({"index": 9}, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        ({"topic_id": uuid.UUID(int=99)}, ErrorCode.UNKNOWN_TOPIC_ID),
    ):
        assert propose(cluster, (1,), **wanted).error_code is code, wanted  # type: ignore[arg-type]
    for isr in ((2,), (1, 1), (1, 9), ()):
        assert propose(cluster, isr).error_code is ErrorCode.INVALID_REQUEST, isr
    crash(cluster, 1)
    assert propose(cluster, (1, 2), leader=1, leader_epoch=0).error_code is ErrorCode.FENCED_LEADER_EPOCH
    assert cluster.partition("t").isr == (2,)


def test_only_the_observed_broker_incarnation_may_join_the_isr() -> None:
    cluster = started(1, 2, 3)
    seen = cluster.epochs[2]
    crash(cluster, 2)
    assert propose(cluster, (1, 2, 3)).error_code is ErrorCode.INELIGIBLE_REPLICA, "fenced"
    come_back(cluster, 2, clean=False)
    assert propose(cluster, (1, 2, 3), broker_epochs={2: seen}).error_code is ErrorCode.INELIGIBLE_REPLICA
    assert propose(cluster, (1, 2, 3)).error_code is ErrorCode.NONE
    cluster.heartbeat(3, want_shut_down=True)
    assert propose(cluster, (1, 2, 3)).error_code is ErrorCode.INELIGIBLE_REPLICA, "on its way out"


def test_a_delayed_duplicate_of_a_rejected_proposal_is_stale() -> None:
    """The leader no longer waits for the replica, so it may lack acknowledged records."""
    cluster = started(1, 2, 3)
    propose(cluster, (1, 2))
    crash(cluster, 3)
    epoch = cluster.partition("t").partition_epoch
    assert propose(cluster, (1, 2, 3), partition_epoch=epoch).error_code is ErrorCode.INELIGIBLE_REPLICA
    cluster.heartbeat(3)
    assert propose(cluster, (1, 2, 3), partition_epoch=epoch).error_code is ErrorCode.INVALID_UPDATE_VERSION
    assert propose(cluster, (1, 2, 3)).error_code is ErrorCode.NONE


def test_a_proposal_with_another_broker_epoch_is_rejected() -> None:
    cluster = started(1, 2)
    request = AlterPartitionRequest(broker_id=1, broker_epoch=cluster.epochs[1] + 1)
    assert cluster.call(request).error_code is ErrorCode.STALE_BROKER_EPOCH


def test_a_replica_that_leaves_the_isr_below_the_minimum_stays_eligible() -> None:
    cluster = started(1, 2, 3, min_isr=2, elr=True)
    crash(cluster, 2)
    assert summary(cluster.partition("t")) == (1, (1, 3), (), ()), "above it no replica needs to stay eligible"
    crash(cluster, 3)
    assert summary(cluster.partition("t")) == (1, (1,), (3,), ())
    crash(cluster, 1)
    assert summary(cluster.partition("t")) == (NO_LEADER, (), (1, 3), (1,))
    come_back(cluster, 2, clean=True)
    assert cluster.partition("t").leader == NO_LEADER, "it missed what was acknowledged since"
    come_back(cluster, 3, clean=True)
    assert summary(cluster.partition("t")) == (3, (3,), (1,), ())
    assert cluster.partition("t").leader_recovery_state == 0, "nothing acknowledged is missing"
    assert propose(cluster, (3, 2)).error_code is ErrorCode.NONE
    assert summary(cluster.partition("t")) == (3, (3, 2), (), ())


def test_a_crashed_replica_is_not_eligible() -> None:
    cluster = started(1, 2, min_isr=2, elr=True)
    crash(cluster, 2)
    crash(cluster, 1)
    assert summary(cluster.partition("t")) == (NO_LEADER, (), (1, 2), (1,))
    come_back(cluster, 2, clean=False)
    assert summary(cluster.partition("t")) == (NO_LEADER, (), (1,), (1,))
    come_back(cluster, 1, clean=False)
    assert summary(cluster.partition("t")) == (NO_LEADER, (), (), (1,)), "their logs must be compared"
    for broker_id in cluster.partition("t").replicas:
        report_log(cluster, broker_id)
    partition = cluster.partition("t")
    assert summary(partition) == (1, (1,), (), ())
    assert partition.leader_recovery_state == 1
    assert propose(cluster, (1, 2), recovering=1).error_code is ErrorCode.INVALID_REQUEST, "alone until recovered"
    assert propose(cluster, (1, 2)).leader_recovery_state == 0


def test_without_eligible_replicas_a_partition_waits_for_the_last_isr_member() -> None:
    cluster = started(1, 2, min_isr=2)
    crash(cluster, 2)
    crash(cluster, 1)
    assert summary(cluster.partition("t")) == (NO_LEADER, (1,), (), ())
    come_back(cluster, 2, clean=True)
    assert cluster.partition("t").leader == NO_LEADER
    come_back(cluster, 1, clean=False)
    assert summary(cluster.partition("t")) == (1, (1,), (), ())


@pytest.mark.parametrize("elr", [False, True])
def test_an_unclean_election_must_be_enabled(elr: bool) -> None:
    for unclean in (False, True):
        cluster = started(1, 2, min_isr=1, elr=elr, unclean=unclean)
        crash(cluster, 2)
        come_back(cluster, 2, clean=True)
        crash(cluster, 1)
        partition = cluster.partition("t")
        assert (partition.leader, partition.leader_recovery_state) == ((2, 1) if unclean else (NO_LEADER, 0))
        if not unclean:
            assert not cluster.controller.balance_leaders()
            by_hand = ElectLeadersRequest(
                election_type=1, topic_partitions=(TopicPartitions(topic="t", partitions=(0,)),)
            )
            cluster.call(by_hand)
            partition = cluster.partition("t")
            assert (partition.leader, partition.isr, partition.leader_recovery_state) == (2, (2,), 1)


def test_a_failed_log_directory_loses_only_its_own_leaderships() -> None:
    good, bad = uuid.UUID(int=801), uuid.UUID(int=802)
    cluster = Cluster()
    cluster.register(1, log_dirs=(good, bad))
    cluster.heartbeat(1)
    cluster.start(2)
    assignments = tuple(CreatableReplicaAssignment(partition_index=i, broker_ids=(1, 2)) for i in range(2))
    topic = CreatableTopic(name="t", num_partitions=-1, replication_factor=-1, assignments=assignments)
    cluster.call(CreateTopicsRequest(topics=(topic,)))
    topic_id = cluster.image().topic_ids["t"]
    assign(cluster, 1, {(topic_id, 0): good, (topic_id, 1): bad})
    cluster.heartbeat(1, offline_log_dirs=(bad,))
    assert [cluster.partition("t", index).leader for index in range(2)] == [1, 2]
    assert cluster.image().brokers[1].log_dirs == (good,)
    length = len(cluster.log)
    cluster.heartbeat(1, offline_log_dirs=(bad,))
    assert len(cluster.log) == length, "it is said with every heartbeat, and is news once"


def test_equal_diskless_partitions_of_a_lost_broker_are_spread_over_the_others() -> None:
    cluster = Cluster().start(1, 2, 3)
    create(cluster, "t", *[(1,)] * 4)
    cluster.take([ConfigRecord(resource_type=2, resource_name="t", name="diskless.enable", value="true")])
    crash(cluster, 1)
    assert sorted(cluster.partition("t", index).leader for index in range(4)) == [2, 2, 3, 3]
