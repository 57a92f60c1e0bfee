"""Elections that compare logs: after every replica has crashed, in unclean elections, and around corrupt replicas."""

from __future__ import annotations

import uuid
from collections.abc import Mapping

import pytest

from ottla._protocol.messages.elect_leaders import ElectLeadersRequest, TopicPartitions
from ottla._protocol.messages.unregister_broker import UnregisterBrokerRequest
from ottla.broker.metadata.core.log_reports import LogState
from ottla.broker.metadata.core.records import DIRECTORY_CORRUPT, DIRECTORY_FAILED, NO_LEADER
from ottla.errors import ErrorCode
from tests.kit.controller import Cluster, assign, come_back, crash, propose, report_log, started, summary

LAST_LEADER = 3


def after_power_cut(*returned: int, unclean: bool = False) -> Cluster:
    """Three replicas have crashed and registered again, so none is eligible. Only `returned` are live."""
    cluster = started(1, 2, 3, min_isr=2, elr=True, unclean=unclean)
    for broker_id in (1, 2, 3):
        crash(cluster, broker_id)
    for broker_id in (1, 2, 3):
        cluster.register(broker_id)
    for broker_id in returned:
        cluster.heartbeat(broker_id)
    return cluster


def report_logs(cluster: Cluster, end_offsets: Mapping[int, int]) -> int:
    """Report sound logs of one epoch, and return the leader."""
    for broker_id, end_offset in end_offsets.items():
        report_log(cluster, broker_id, end_offset)
    return cluster.partition("t").leader


def set_directory(cluster: Cluster, broker_id: int, directory: uuid.UUID) -> None:
    assign(cluster, broker_id, {(cluster.image().topic_ids["t"], 0): directory})


def find_corruption(cluster: Cluster, broker_id: int) -> None:
    set_directory(cluster, broker_id, DIRECTORY_CORRUPT)


def finish_repair(cluster: Cluster, broker_id: int) -> None:
    set_directory(cluster, broker_id, uuid.UUID(int=100 + broker_id))


def request_unclean_election(cluster: Cluster) -> ErrorCode:
    request = ElectLeadersRequest(election_type=1, topic_partitions=(TopicPartitions(topic="t", partitions=(0,)),))
    code: ErrorCode = cluster.call(request).replica_election_results[0].partition_result[0].error_code
    return code


# After a crash of all replicas


def test_the_last_leader_does_not_win_with_a_shorter_log() -> None:
    cluster = after_power_cut(1, 2, 3)
    assert summary(cluster.partition("t")) == (NO_LEADER, (), (), (LAST_LEADER,))
    assert report_logs(cluster, {3: 100, 1: 150, 2: 200}) == 2
    assert cluster.partition("t").isr == (2,)


def test_of_equal_logs_the_preferred_replica_wins() -> None:
    assert report_logs(after_power_cut(1, 2, 3), {3: 200, 2: 200, 1: 200}) == 1


def test_the_election_waits_for_a_replica_that_is_down() -> None:
    cluster = after_power_cut(2, 3)
    assert report_logs(cluster, {2: 100, 3: 100}) == NO_LEADER
    cluster.heartbeat(1)
    assert report_logs(cluster, {1: 200}) == 1


def test_a_later_epoch_beats_a_longer_log() -> None:
    cluster = after_power_cut(1, 2, 3)
    report_log(cluster, 1, 300, epochs=[(0, 0)])
    report_log(cluster, 2, 200, epochs=[(0, 0), (1, 150)])
    report_log(cluster, 3, 100, epochs=[(0, 0)])
    assert cluster.partition("t").leader == 2


def test_the_tail_of_a_deposed_leader_does_not_replace_what_its_successor_committed() -> None:
    cluster = after_power_cut(1, 2, 3)
    report_log(cluster, 1, 11, epochs=[(0, 0), (1, 10)])
    report_log(cluster, 2, 10, epochs=[(0, 0)])
    report_log(cluster, LAST_LEADER, 16, epochs=[(0, 0)])
    assert cluster.partition("t").leader == LAST_LEADER


def test_a_report_from_before_a_restart_does_not_count() -> None:
    cluster = after_power_cut(1, 2, 3)
    report_logs(cluster, {1: 300})
    crash(cluster, 1)
    come_back(cluster, 1, clean=False)
    assert report_logs(cluster, {2: 200, 3: 100}) == NO_LEADER
    assert report_logs(cluster, {1: 50}) == 2


def test_a_new_controller_collects_the_reports_again() -> None:
    cluster = after_power_cut(1, 2, 3)
    report_logs(cluster, {1: 200})
    cluster.change_leader()
    assert report_logs(cluster, {2: 100, 3: 100}) == NO_LEADER
    assert report_logs(cluster, {1: 200}) == 1


@pytest.mark.parametrize("is_reported_failed", [False, True])
def test_the_election_waits_for_a_log_that_is_not_open(is_reported_failed: bool) -> None:
    cluster = after_power_cut(1, 2, 3)
    if is_reported_failed:
        set_directory(cluster, 1, DIRECTORY_FAILED)
    report_log(cluster, 1, state=LogState.OFFLINE)
    assert report_logs(cluster, {2: 100, 3: 200}) == NO_LEADER
    assert request_unclean_election(cluster) is ErrorCode.NONE
    assert cluster.partition("t").leader == 3


@pytest.mark.parametrize(("replaced", "leader"), [(1, 2), (LAST_LEADER, NO_LEADER)], ids=["follower", "last-leader"])
def test_only_the_replaced_disk_of_the_last_leader_needs_an_operator(replaced: int, leader: int) -> None:
    cluster = after_power_cut(1, 2, 3)
    crash(cluster, replaced)
    cluster.register(replaced, log_dirs=(uuid.UUID(int=900),))
    cluster.heartbeat(replaced)
    assert report_logs(cluster, {1: 100, 3: 100, 2: 200}) == leader


def test_the_election_does_not_wait_for_an_unregistered_broker() -> None:
    cluster = after_power_cut(2, 3)
    cluster.call(UnregisterBrokerRequest(broker_id=1))
    assert report_logs(cluster, {2: 200, 3: 100}) == 2


def test_a_longer_corrupt_log_wins_once_it_is_repaired() -> None:
    cluster = after_power_cut(1, 2, 3)
    report_log(cluster, 1, 200, state=LogState.REPAIRING)
    assert report_logs(cluster, {2: 150, 3: 100}) == NO_LEADER
    assert report_logs(cluster, {1: 200}) == 1


def test_an_intact_log_wins_if_a_longer_one_cannot_be_repaired() -> None:
    cluster = after_power_cut(1, 2, 3)
    report_log(cluster, 1, 200, state=LogState.CORRUPT)
    assert report_logs(cluster, {2: 150, 3: 100}) == 2


@pytest.mark.parametrize(("durable_offset", "leader"), [(150, 2), (151, 1)])
def test_an_intact_log_does_not_win_without_the_records_that_were_acknowledged_as_durable(
    durable_offset: int, leader: int
) -> None:
    cluster = after_power_cut(1, 2, 3)
    report_log(cluster, 1, 200, state=LogState.CORRUPT, durable_offset=durable_offset)
    assert report_logs(cluster, {2: 150, 3: 100}) == leader


def test_an_equal_intact_log_does_not_wait_for_a_repair() -> None:
    cluster = after_power_cut(1, 2, 3)
    report_log(cluster, 1, 200, state=LogState.REPAIRING)
    assert report_logs(cluster, {2: 200, 3: 100}) == 2


def test_the_most_complete_log_wins_if_none_can_be_repaired() -> None:
    cluster = after_power_cut(1, 2, 3)
    for broker_id, end_offset in {1: 100, 2: 200, 3: 150}.items():
        find_corruption(cluster, broker_id)
        report_log(cluster, broker_id, end_offset, state=LogState.CORRUPT)
    assert cluster.partition("t").leader == 2


# Unclean elections


def test_an_enabled_unclean_election_compares_the_live_replicas() -> None:
    cluster = started(1, 2, 3, elr=True, unclean=True)
    propose(cluster, (1,))
    crash(cluster, 1)
    assert report_logs(cluster, {2: 100}) == NO_LEADER
    assert report_logs(cluster, {3: 200}) == 3


def test_a_requested_unclean_election_compares_the_live_replicas() -> None:
    cluster = after_power_cut(1, 2)
    assert request_unclean_election(cluster) is ErrorCode.REPLICA_NOT_AVAILABLE
    assert report_logs(cluster, {1: 100, 2: 200}) == NO_LEADER
    assert request_unclean_election(cluster) is ErrorCode.NONE
    assert cluster.partition("t").leader == 2


# Corrupt replicas


@pytest.mark.parametrize("elr", [False, True])
def test_a_corrupt_leader_is_replaced_and_rejoins_after_its_repair(elr: bool) -> None:
    cluster = started(1, 2, 3, min_isr=2, elr=elr)
    find_corruption(cluster, 1)
    assert summary(cluster.partition("t")) == (2, (2, 3), (), ())
    assert propose(cluster, (2, 3, 1)).error_code is ErrorCode.INELIGIBLE_REPLICA
    finish_repair(cluster, 1)
    assert propose(cluster, (2, 3, 1)).isr == (2, 3, 1)


@pytest.mark.parametrize("unclean", [False, True])
@pytest.mark.parametrize("elr", [False, True])
def test_the_only_in_sync_replica_leads_again_after_its_repair(elr: bool, unclean: bool) -> None:
    cluster = started(1, 2, 3, elr=elr, unclean=unclean)
    propose(cluster, (1,))
    find_corruption(cluster, 1)
    report_log(cluster, 1, 200, state=LogState.REPAIRING)
    assert report_logs(cluster, {2: 100, 3: 100}) == NO_LEADER
    finish_repair(cluster, 1)
    assert (cluster.partition("t").leader, cluster.partition("t").leader_recovery_state) == (1, 0)


def led_with_corruption(*, elr: bool) -> Cluster:
    """Broker 1 is the only replica in sync, and leads because its repair has failed."""
    cluster = started(1, 2, 3, elr=elr)
    propose(cluster, (1,))
    find_corruption(cluster, 1)
    report_log(cluster, 1, 200, state=LogState.CORRUPT)
    assert report_logs(cluster, {2: 100, 3: 100}) == 1
    return cluster


@pytest.mark.parametrize("elr", [False, True])
def test_a_corrupt_leader_is_replaced_as_soon_as_a_sound_replica_is_in_sync(elr: bool) -> None:
    cluster = led_with_corruption(elr=elr)
    assert propose(cluster, (1, 2)).error_code is ErrorCode.NEW_LEADER_ELECTED
    assert summary(cluster.partition("t")) == (2, (2,), (), ())


@pytest.mark.parametrize("elr", [False, True])
def test_corrupt_replicas_stay_in_sync_until_one_is_repaired(elr: bool) -> None:
    cluster = led_with_corruption(elr=elr)
    find_corruption(cluster, 2)
    assert propose(cluster, (1, 2)).isr == (1, 2)
    finish_repair(cluster, 2)
    assert summary(cluster.partition("t")) == (2, (2,), (), ())


def test_a_corrupt_replica_that_was_stopped_last_does_not_lead_at_startup() -> None:
    cluster = started(1, 2, 3, min_isr=2, elr=True)
    for broker_id in (3, 2, 1):
        crash(cluster, broker_id)
    cluster.register(1, previous_broker_epoch=cluster.epochs[1])
    find_corruption(cluster, 1)
    cluster.heartbeat(1)
    assert cluster.partition("t").leader == NO_LEADER
    come_back(cluster, 2, clean=True)
    assert cluster.partition("t").leader == 2
