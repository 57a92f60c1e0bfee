"""Replicas on full disks, and partitions whose disks are lost."""

from __future__ import annotations

import uuid

import pytest

from ottla._common.topics import CONSUMER_OFFSETS, ELECTION_ACCEPT_LOSS
from ottla._protocol.messages.elect_leaders import ElectLeadersRequest, PartitionResult, TopicPartitions
from ottla.broker.metadata.core.records import DIRECTORY_FAILED, DIRECTORY_FULL, DIRECTORY_LOST
from ottla.errors import ErrorCode
from tests.kit.controller import Cluster, assign, come_back, crash, propose, started, summary

UNCLEAN = 1
NEW_DISK = uuid.UUID(int=900)


def report(cluster: Cluster, broker_id: int, directory: uuid.UUID | None) -> None:
    """Report the directory of a replica of t-0. None means the broker's real one."""
    assign(cluster, broker_id, {(cluster.image().topic_ids["t"], 0): directory or uuid.UUID(int=100 + broker_id)})


def replace_disk(cluster: Cluster, broker_id: int) -> None:
    crash(cluster, broker_id)
    cluster.register(broker_id, log_dirs=(uuid.UUID(int=NEW_DISK.int + broker_id - 1),))
    cluster.heartbeat(broker_id)


def elect(cluster: Cluster, election_type: int) -> PartitionResult:
    wanted = (TopicPartitions(topic="t", partitions=(0,)),)
    response = cluster.call(ElectLeadersRequest(election_type=election_type, topic_partitions=wanted))
    result: PartitionResult = response.replica_election_results[0].partition_result[0]
    return result


@pytest.mark.parametrize("elr", [False, True])
def test_a_full_leader_is_replaced_and_rejoins_when_it_has_space(elr: bool) -> None:
    cluster = started(1, 2, 3, min_isr=2, elr=elr)
    report(cluster, 1, DIRECTORY_FULL)
    assert summary(cluster.partition("t")) == (2, (2, 3), (), ())
    assert propose(cluster, (2, 3, 1)).error_code is ErrorCode.INELIGIBLE_REPLICA
    report(cluster, 1, None)
    assert propose(cluster, (2, 3, 1)).isr == (2, 3, 1)


def test_a_partition_stays_readable_when_all_disks_are_full() -> None:
    cluster = started(1, 2, 3, min_isr=2, elr=True)
    for broker_id in (1, 2, 3):
        report(cluster, broker_id, DIRECTORY_FULL)
    assert summary(cluster.partition("t")) == (2, (2, 3), (), ())
    assert cluster.image().is_online(cluster.partition("t"), 2)
    report(cluster, 1, None)
    report(cluster, 3, None)
    assert propose(cluster, (2, 3, 1)).error_code is ErrorCode.NEW_LEADER_ELECTED
    assert summary(cluster.partition("t")) == (1, (3, 1), (), ())


@pytest.mark.parametrize("elr", [False, True])
@pytest.mark.parametrize("name", [CONSUMER_OFFSETS, "t"])
def test_a_full_replica_of_an_internal_topic_is_in_the_isr_while_it_is_needed(name: str, elr: bool) -> None:
    cluster = started(1, 2, 3, min_isr=2, elr=elr, name=name)
    assign(cluster, 1, {(cluster.image().topic_ids[name], 0): DIRECTORY_FULL})
    assert propose(cluster, (2, 3, 1), name=name).error_code is ErrorCode.INELIGIBLE_REPLICA
    crash(cluster, 3)
    propose(cluster, (2, 1), name=name)
    assert cluster.partition(name).isr == ((2,) if name == "t" else (2, 1))
    come_back(cluster, 3, clean=True)
    assert propose(cluster, (*cluster.partition(name).isr, 3), name=name).isr == (2, 3)


def test_a_full_replica_is_lost_if_its_broker_returns_without_a_directory() -> None:
    cluster = started(1, 2, 3)
    report(cluster, 1, DIRECTORY_FULL)
    replace_disk(cluster, 1)
    assert cluster.partition("t").directory_of(1) == DIRECTORY_LOST


@pytest.mark.parametrize("elr", [False, True])
@pytest.mark.parametrize("replicas", [(1,), (1, 2)])
def test_only_an_accepted_loss_elects_an_empty_disk(replicas: tuple[int, ...], elr: bool) -> None:
    cluster = started(*replicas, elr=elr)
    assert elect(cluster, ELECTION_ACCEPT_LOSS).error_code is ErrorCode.ELECTION_NOT_NEEDED
    for broker_id in replicas:
        replace_disk(cluster, broker_id)
    before, rejected = cluster.partition("t"), elect(cluster, UNCLEAN)
    assert rejected.error_code is ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE
    assert "ottla topics accept-loss t 0" in (rejected.error_message or "")
    everywhere = cluster.call(ElectLeadersRequest(election_type=ELECTION_ACCEPT_LOSS, topic_partitions=None))
    assert (everywhere.error_code, cluster.partition("t")) == (ErrorCode.INVALID_REQUEST, before)
    assert elect(cluster, ELECTION_ACCEPT_LOSS).error_code is ErrorCode.NONE
    after = cluster.partition("t")
    assert (summary(after), after.replicas, after.directory_of(1)) == ((1, (1,), (), ()), replicas, NEW_DISK)
    assert after.leader_epoch > before.leader_epoch


@pytest.mark.parametrize("is_dead", [False, True])
def test_another_broker_replaces_a_sole_replica_that_is_dead_or_failing(is_dead: bool) -> None:
    cluster = started(1)
    if is_dead:
        crash(cluster, 1)
    else:
        report(cluster, 1, DIRECTORY_FAILED)
    assert elect(cluster, ELECTION_ACCEPT_LOSS).error_code is ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE
    assert elect(cluster.start(2), ELECTION_ACCEPT_LOSS).error_code is ErrorCode.NONE
    assert (cluster.partition("t").leader, cluster.partition("t").replicas) == (2, (2,))


def test_a_replica_that_is_reported_lost_is_the_last_resort() -> None:
    cluster = started(1)
    for leader in (1, 2):
        report(cluster, 1, DIRECTORY_LOST)
        if leader == 2:
            cluster.start(2)
        assert elect(cluster, ELECTION_ACCEPT_LOSS).error_code is ErrorCode.NONE
        assert cluster.partition("t").replicas == (leader,)


def test_an_accepted_loss_prefers_an_out_of_sync_replica_to_an_empty_one() -> None:
    cluster = started(1, 2)
    propose(cluster, (1,))
    replace_disk(cluster, 1)
    assert elect(cluster, ELECTION_ACCEPT_LOSS).error_code is ErrorCode.NONE
    assert cluster.partition("t").leader == 2
