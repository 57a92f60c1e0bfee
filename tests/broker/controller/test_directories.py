"""Brokers report the log directories of their replicas."""

from __future__ import annotations

import uuid
from collections.abc import Callable

import pytest

from ottla.broker.metadata.core.records import (
    DIRECTORY_FAILED,
    DIRECTORY_LOST,
    DIRECTORY_MIGRATING,
    DIRECTORY_UNASSIGNED,
    NO_LEADER,
)
from ottla.errors import ErrorCode
from tests.broker.controller import test_isr
from tests.kit.controller import Cluster, assign, come_back, crash, create, report_log, request_assignment, summary

FIRST, SECOND, THIRD = (uuid.UUID(int=500 + number) for number in range(3))
UNKNOWN = uuid.UUID(int=999)


def started() -> tuple[Cluster, uuid.UUID]:
    """Start three brokers and create topic `t`. Broker 1 has two log directories and a replica of t-0."""
    cluster = Cluster()
    cluster.register(1, log_dirs=(FIRST, SECOND))
    cluster.heartbeat(1)
    cluster.start(2, 3)
    create(cluster, "t", (1, 2), (2, 3))
    topic = cluster.image().topic("t")
    assert topic is not None
    return cluster, topic.topic_id


def test_one_replica_is_assigned_and_nothing_else_changes() -> None:
    cluster, topic_id = started()
    before = cluster.partition("t")
    assert before.directory_of(1) == DIRECTORY_UNASSIGNED
    assert assign(cluster, 1, {(topic_id, 0): SECOND}) == [ErrorCode.NONE]
    after = cluster.partition("t")
    assert (after.directory_of(1), after.directory_of(2)) == (SECOND, before.directory_of(2))
    assert (after.leader, after.leader_epoch, after.isr) == (before.leader, before.leader_epoch, before.isr)
    cluster.change_leader(through_snapshot=True)
    assert cluster.partition("t") == after


@pytest.mark.parametrize("reported", [None, SECOND])
@pytest.mark.parametrize(
    ("comes_with", "is_dir_offline"),
    [((FIRST, SECOND), False), ((FIRST, SECOND, THIRD), False), ((SECOND, THIRD), True)],
)
def test_an_unreported_replica_is_lost_if_a_directory_is_offline(
    reported: uuid.UUID | None, comes_with: tuple[uuid.UUID, ...], is_dir_offline: bool
) -> None:
    cluster, topic_id = started()
    other = cluster.partition("t").directory_of(2)
    if reported is not None:
        assign(cluster, 1, {(topic_id, 0): reported})
    cluster.tick(cluster.now_ms + 60_000)
    cluster.register(1, log_dirs=comes_with)
    now = cluster.partition("t")
    assert now.directory_of(1) == (reported or (DIRECTORY_LOST if is_dir_offline else DIRECTORY_UNASSIGNED))
    assert now.directory_of(2) == other
    cluster.change_leader(through_snapshot=True)
    assert cluster.partition("t") == now
    assert assign(cluster, 1, {(topic_id, 0): SECOND}) == [ErrorCode.NONE]
    assert cluster.partition("t").directory_of(1) == SECOND


def fail_log(cluster: Cluster, broker_id: int, how: uuid.UUID = DIRECTORY_FAILED) -> Callable[[], object]:
    """Report the broker's log of t-0 as failed. Return a function that reports its recovery."""
    replica, directory = (cluster.image().topic_ids["t"], 0), cluster.partition("t").directory_of(broker_id)
    assign(cluster, broker_id, {replica: how})
    return lambda: assign(cluster, broker_id, {replica: directory})


def test_a_failed_log_is_awaited_when_the_only_other_replica_in_sync_loses_power() -> None:
    cluster = test_isr.started(3, 1, 2, min_isr=2, elr=True)
    crash(cluster, 2)
    bring_back = fail_log(cluster, 3)
    assert summary(cluster.partition("t")) == (1, (1,), (3,), ())
    crash(cluster, 1)
    come_back(cluster, 1, clean=False)
    assert summary(cluster.partition("t")) == (NO_LEADER, (), (3,), (1,))
    bring_back()
    assert summary(cluster.partition("t")) == (3, (3,), (), ())


def test_an_eligible_replica_takes_over_when_the_log_of_the_last_isr_member_fails() -> None:
    cluster = test_isr.started(1, 2, min_isr=2, elr=True)
    test_isr.propose(cluster, (1,))
    fail_log(cluster, 1)
    assert summary(cluster.partition("t")) == (2, (2,), (1,), ())


def test_a_log_that_has_lost_records_is_neither_eligible_nor_in_sync_until_it_has_fetched_them() -> None:
    cluster = test_isr.started(1, 2, min_isr=2, elr=True)
    bring_back = fail_log(cluster, 2)
    assert summary(cluster.partition("t")) == (1, (1,), (2,), ())
    fail_log(cluster, 2, DIRECTORY_LOST)
    assert summary(cluster.partition("t")) == (1, (1,), (), ())
    assert test_isr.propose(cluster, (1, 2)).error_code is ErrorCode.INELIGIBLE_REPLICA
    bring_back()
    assert test_isr.propose(cluster, (1, 2)).isr == (1, 2)


def test_a_restart_ends_the_eligibility_of_a_failed_log() -> None:
    cluster = test_isr.started(1, 2, min_isr=2, elr=True)
    crash(cluster, 2)
    bring_back = fail_log(cluster, 1)
    crash(cluster, 1)
    come_back(cluster, 1, clean=True)
    bring_back()
    assert summary(cluster.partition("t")) == (NO_LEADER, (), (2,), (1,))


@pytest.mark.parametrize("elr", [False, True])
@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("how", [DIRECTORY_FAILED, DIRECTORY_LOST])
def test_the_last_replica_in_sync_leads_again_when_its_log_is_back(elr: bool, restarts: bool, how: uuid.UUID) -> None:
    cluster = test_isr.started(1, 2, elr=elr)
    crash(cluster, 2)
    bring_back = fail_log(cluster, 1, how)
    if restarts:
        crash(cluster, 1)
        come_back(cluster, 1, clean=True)
    assert cluster.partition("t").leader == NO_LEADER
    bring_back()
    if elr and (restarts or how == DIRECTORY_LOST):
        assert cluster.partition("t").leader == NO_LEADER, "it may have lost records that the other replica has"
        come_back(cluster, 2, clean=True)
        report_log(cluster, 1, 200)
        report_log(cluster, 2, 100)
    assert summary(cluster.partition("t")) == (1, (1,), (), ())


def test_a_repeated_assignment_writes_no_record() -> None:
    cluster, topic_id = started()
    assign(cluster, 1, {(topic_id, 0): FIRST})
    length = len(cluster.log)
    assert assign(cluster, 1, {(topic_id, 0): FIRST}) == [ErrorCode.NONE]
    assert len(cluster.log) == length
    assign(cluster, 1, {(topic_id, 0): THIRD})
    assert cluster.partition("t").directory_of(1) == THIRD


def test_assignments_of_foreign_replicas_are_rejected_and_the_rest_is_applied() -> None:
    cluster, topic_id = started()
    wanted = [(UNKNOWN, 0), (topic_id, 7), (topic_id, 1), (topic_id, 0)]
    assert assign(cluster, 1, dict.fromkeys(wanted, FIRST)) == [
        ErrorCode.UNKNOWN_TOPIC_ID,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.NONE,
    ]
    assert cluster.partition("t").directory_of(1) == FIRST


def test_an_assignment_requires_the_current_broker_epoch() -> None:
    cluster, topic_id = started()
    length = len(cluster.log)
    for broker_id, epoch, code in (
        (1, cluster.epochs[1] - 1, ErrorCode.STALE_BROKER_EPOCH),
        (4, 0, ErrorCode.BROKER_ID_NOT_REGISTERED),
    ):
        assert request_assignment(cluster, broker_id, {(topic_id, 0): FIRST}, epoch=epoch).error_code is code
    assert len(cluster.log) == length


def test_the_zero_id_is_read_as_migrating() -> None:
    cluster, topic_id = started()
    assign(cluster, 1, {(topic_id, 0): DIRECTORY_MIGRATING})
    assert cluster.partition("t").directory_of(1) == DIRECTORY_MIGRATING
