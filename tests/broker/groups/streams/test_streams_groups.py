"""Streams groups (KIP-1071) from the members' point of view."""

from __future__ import annotations

from ottla._protocol.messages.offset_commit import OffsetCommitRequest
from ottla._protocol.messages.streams_group_heartbeat import (
    StreamsGroupHeartbeatRequest,
    StreamsGroupHeartbeatRequestTaskIds,
    StreamsGroupHeartbeatResponse,
    Subtopology,
    TopicInfo,
    Topology,
)
from ottla.broker.groups.core.caller import Caller
from ottla.broker.groups.core.config import GroupConfig, StreamsGroupConfig
from ottla.broker.groups.streams.core.topology import Status
from ottla.errors import ErrorCode
from tests.kit.groups.consumers import ModernContext

TOPOLOGY = Topology(
    subtopologies=(
        Subtopology(subtopology_id="0", source_topics=("in",), repartition_sink_topics=("a-r",)),
        Subtopology(
            subtopology_id="1",
            repartition_source_topics=(TopicInfo(name="a-r"),),
            state_changelog_topics=(TopicInfo(name="a-c"),),
        ),
    )
)
Tasks = dict[str, tuple[int, ...]]
ALL_TOPICS = {"in": 2, "a-r": 2, "a-c": 2}


class Lab(ModernContext):
    def beat(self, member: str, epoch: int, **fields: object) -> StreamsGroupHeartbeatResponse:
        if epoch == 0:
            fields = {"topology": TOPOLOGY, "process_id": f"p-{member}", "rebalance_timeout_ms": 1_000} | fields
        nothing = dict.fromkeys(("active_tasks", "standby_tasks", "warmup_tasks"))
        request = StreamsGroupHeartbeatRequest(
            group_id="a",
            member_id=member,
            member_epoch=epoch,
            **{**nothing, **fields},  # type: ignore[arg-type]
        )
        caller = self.caller(version=0)
        self.run(self.machine.streams_heartbeats.heartbeat(request, caller, self.now))
        response = self.reply_to(caller.token)
        assert isinstance(response, StreamsGroupHeartbeatResponse)
        return response


def lab_with(topics: dict[str, int], *, standby_replicas: int = 0) -> Lab:
    settings = StreamsGroupConfig(session_timeout_ms=1_000, standby_replicas=standby_replicas)
    return Lab(topics=topics, config=GroupConfig(streams_defaults=settings))


def active(response: StreamsGroupHeartbeatResponse) -> Tasks | None:
    return None if response.active_tasks is None else {t.subtopology_id: t.partitions for t in response.active_tasks}


def owned(tasks: Tasks) -> tuple[StreamsGroupHeartbeatRequestTaskIds, ...]:
    return tuple(StreamsGroupHeartbeatRequestTaskIds(subtopology_id=s, partitions=p) for s, p in tasks.items())


def test_missing_topics_are_requested_before_tasks_are_assigned() -> None:
    lab = lab_with({"in": 2})
    first = lab.beat("m", 0)
    assert (first.member_epoch, active(first)) == (1, {})
    assert [status.status_code for status in first.status or ()] == [Status.MISSING_INTERNAL_TOPICS]
    assert [(t.name, t.partitions) for t in lab.machine.streams_heartbeats.take_topics()] == [("a-r", 2), ("a-c", 2)]
    assert lab.machine.streams_heartbeats.describe("a").group_state == "NotReady"
    lab.set_topics(ALL_TOPICS)
    second = lab.beat("m", 1)
    assert (second.member_epoch, active(second), second.status) == (2, {"0": (0, 1), "1": (0, 1)}, None)
    assert active(lab.beat("m", 2)) is None
    assert lab.machine.streams_heartbeats.describe("a").group_state == "Stable"


def test_a_task_moves_after_its_member_revoked_it() -> None:
    lab = lab_with(ALL_TOPICS, standby_replicas=1)
    one = lab.beat("one", 0)
    assert active(one) == {"0": (0, 1), "1": (0, 1)}
    two = lab.beat("two", 0)
    assert active(two) == {}
    less = lab.beat("one", one.member_epoch)
    assert less.member_epoch == one.member_epoch
    assert active(less) == {"0": (0, 1)}
    assert active(lab.beat("two", two.member_epoch)) is None
    kept = lab.beat("one", one.member_epoch, active_tasks=owned({"0": (0, 1)}))
    assert kept.member_epoch == two.member_epoch
    taken = lab.beat("two", two.member_epoch)
    assert active(taken) == {"1": (0, 1)}
    standby = {t.subtopology_id: t.partitions for t in kept.standby_tasks or ()}
    assert standby == {"1": (0, 1)}


def test_a_silent_member_is_removed_and_cannot_commit() -> None:
    lab = lab_with(ALL_TOPICS)
    lab.beat("one", 0)
    lab.beat("two", 0)
    lab.advance(999)
    lab.beat("two", 2)
    lab.advance(1)
    everything = lab.beat("two", 2)
    assert active(everything) == {"0": (0, 1), "1": (0, 1)}
    assert lab.beat("one", 1).error_code is ErrorCode.UNKNOWN_MEMBER_ID
    for member, epoch, error in (("one", 1, ErrorCode.UNKNOWN_MEMBER_ID), ("two", 99, ErrorCode.STALE_MEMBER_EPOCH)):
        request = OffsetCommitRequest(group_id="a", generation_id_or_member_epoch=epoch, member_id=member)
        assert lab.machine.offsets._check_commit(request, (), Caller(0, 9, "", "", "")) is error


def test_a_group_survives_a_coordinator_change() -> None:
    lab = lab_with(ALL_TOPICS)
    epoch = lab.beat("m", 0).member_epoch
    after = lab.restarted()
    assert after.durable() == lab.durable()
    assert after.machine.streams_heartbeats.describe("a") == lab.machine.streams_heartbeats.describe("a")
    response = after.beat("m", epoch)
    assert (response.error_code, response.member_epoch, active(response)) == (ErrorCode.NONE, epoch, None)


def test_one_member_can_shut_down_the_whole_application() -> None:
    lab = lab_with(ALL_TOPICS)
    lab.beat("one", 0)
    lab.beat("two", 0)
    lab.beat("one", -1, shutdown_application=True)
    assert [status.status_code for status in lab.beat("two", 2).status or ()] == [Status.SHUTDOWN_APPLICATION]


def test_mismatched_topics_are_reported() -> None:
    lab = lab_with({})
    (status,) = lab.beat("m", 0).status or ()
    assert (status.status_code, status.status_detail) == (Status.MISSING_SOURCE_TOPICS, "Source topics in are missing.")
    lab.set_topics({"in": 2, "a-r": 3})
    (status,) = lab.beat("m", 1).status or ()
    assert status.status_code == Status.INCORRECTLY_PARTITIONED_TOPICS


def test_a_member_that_does_not_revoke_is_removed_after_its_rebalance_timeout() -> None:
    lab = lab_with(ALL_TOPICS)
    lab.beat("one", 0)
    lab.beat("two", 0)
    for elapsed_ms in (0, 900):
        lab.advance(elapsed_ms)
        assert lab.beat("one", 1).error_code is ErrorCode.NONE
        lab.beat("two", 2)
    lab.advance(100)
    assert active(lab.beat("two", 2)) == {"0": (0, 1), "1": (0, 1)}
