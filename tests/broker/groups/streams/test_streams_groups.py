"""Streams groups (KIP-1071), as their members meet them."""

from __future__ import annotations

import uuid

from ottla._protocol.messages.offset_commit import OffsetCommitRequest
from ottla._protocol.messages.streams_group_heartbeat import (
    StreamsGroupHeartbeatRequest,
    StreamsGroupHeartbeatRequestTaskIds,
    StreamsGroupHeartbeatResponse,
    Subtopology,
    TopicInfo,
    Topology,
)
from ottla.broker.coordinator.core.shard import Instant, LoadedRecord
from ottla.broker.groups.core.caller import Caller
from ottla.broker.groups.core.config import GroupConfig, StreamsGroupConfig
from ottla.broker.groups.core.machine import GroupMachine
from ottla.broker.groups.core.topic_metadata import Topics
from ottla.broker.groups.streams.core.topology import Status
from ottla.broker.metadata.core.image import MetadataImage, PartitionRegistration, TopicImage
from ottla.errors import ErrorCode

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
LED = PartitionRegistration(replicas=(1,), isr=(1,), leader=1, leader_epoch=0, partition_epoch=0)


def topics_with(counts: dict[str, int]) -> Topics:
    ids = {name: uuid.uuid5(uuid.NAMESPACE_DNS, name) for name in counts}
    topics = {
        ids[name]: TopicImage(name=name, topic_id=ids[name], partitions=dict.fromkeys(range(count), LED))
        for name, count in counts.items()
    }
    return Topics(MetadataImage(topics=topics, topic_ids=ids))


class Lab:
    def __init__(self, topics: Topics, **config: object) -> None:
        settings = StreamsGroupConfig(session_timeout_ms=1_000, **config)  # type: ignore[arg-type]
        self.machine = GroupMachine(GroupConfig(streams_defaults=settings), topics)
        self.machine.on_loaded(Instant(0, 0))
        self.now_ms = 0
        self.offset = 0
        self.log: list[LoadedRecord] = []

    def run(self, outcome: object) -> list[object]:
        """Write what was decided; returns the answers."""
        answers = [reply.response for reply in outcome.replies]  # type: ignore[attr-defined]
        for write in outcome.writes:  # type: ignore[attr-defined]
            for record in write.records:
                loaded = LoadedRecord(offset=self.offset, key=record.key, value=record.value)
                self.log.append(loaded)
                self.machine.replay(loaded)
                self.offset += 1
            answers += [reply.response for reply in write.replies]
        self.machine.commit(self.offset)
        return answers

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
        caller = Caller(0, 0, "client", "/host", "")
        (answer,) = self.run(
            self.machine.streams_heartbeats.heartbeat(request, caller, Instant(self.now_ms, self.now_ms))
        )
        assert isinstance(answer, StreamsGroupHeartbeatResponse)
        return answer


def active(answer: StreamsGroupHeartbeatResponse) -> Tasks | None:
    return None if answer.active_tasks is None else {t.subtopology_id: t.partitions for t in answer.active_tasks}


def owned(tasks: Tasks) -> tuple[StreamsGroupHeartbeatRequestTaskIds, ...]:
    return tuple(StreamsGroupHeartbeatRequestTaskIds(subtopology_id=s, partitions=p) for s, p in tasks.items())


def test_missing_topics_are_asked_for_and_then_there_are_tasks() -> None:
    lab = Lab(topics_with({"in": 2}))
    first = lab.beat("m", 0)
    assert (first.member_epoch, active(first)) == (1, {})
    assert [status.status_code for status in first.status or ()] == [Status.MISSING_INTERNAL_TOPICS]
    assert [(t.name, t.partitions) for t in lab.machine.streams_heartbeats.take_topics()] == [("a-r", 2), ("a-c", 2)]
    assert lab.machine.streams_heartbeats.describe("a").group_state == "NotReady"
    lab.machine.follow(topics_with({"in": 2, "a-r": 2, "a-c": 2}))
    second = lab.beat("m", 1)
    assert (second.member_epoch, active(second), second.status) == (2, {"0": (0, 1), "1": (0, 1)}, None)
    assert active(lab.beat("m", 2)) is None
    assert lab.machine.streams_heartbeats.describe("a").group_state == "Stable"


def test_a_task_moves_when_its_member_has_let_go() -> None:
    lab = Lab(topics_with({"in": 2, "a-r": 2, "a-c": 2}), standby_replicas=1)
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


def test_a_silent_member_loses_its_place_and_commits_no_more() -> None:
    lab = Lab(topics_with({"in": 2, "a-r": 2, "a-c": 2}))
    lab.beat("one", 0)
    lab.beat("two", 0)
    lab.now_ms = 999
    lab.beat("two", 2)
    lab.now_ms = 1_000
    lab.run(lab.machine.on_tick(Instant(1_000, 1_000)))
    everything = lab.beat("two", 2)
    assert active(everything) == {"0": (0, 1), "1": (0, 1)}
    assert lab.beat("one", 1).error_code is ErrorCode.UNKNOWN_MEMBER_ID
    for member, epoch, error in (("one", 1, ErrorCode.UNKNOWN_MEMBER_ID), ("two", 99, ErrorCode.STALE_MEMBER_EPOCH)):
        request = OffsetCommitRequest(group_id="a", generation_id_or_member_epoch=epoch, member_id=member)
        assert lab.machine.offsets._check_commit(request, (), Caller(0, 9, "", "", "")) is error


def test_a_group_outlives_its_coordinator() -> None:
    topics = topics_with({"in": 2, "a-r": 2, "a-c": 2})
    lab = Lab(topics)
    epoch = lab.beat("m", 0).member_epoch
    after = Lab(topics)
    for record in lab.log:
        after.machine.replay(record)
    after.machine.commit(lab.offset)
    assert after.machine.streams_heartbeats.describe("a") == lab.machine.streams_heartbeats.describe("a")
    answer = after.beat("m", epoch)
    assert (answer.error_code, answer.member_epoch, active(answer)) == (ErrorCode.NONE, epoch, None)


def test_one_member_ends_the_whole_application() -> None:
    lab = Lab(topics_with({"in": 2, "a-r": 2, "a-c": 2}))
    lab.beat("one", 0)
    lab.beat("two", 0)
    lab.beat("one", -1, shutdown_application=True)
    assert [status.status_code for status in lab.beat("two", 2).status or ()] == [Status.SHUTDOWN_APPLICATION]


def test_topics_that_do_not_fit_are_named() -> None:
    lab = Lab(topics_with({}))
    (status,) = lab.beat("m", 0).status or ()
    assert (status.status_code, status.status_detail) == (Status.MISSING_SOURCE_TOPICS, "Source topics in are missing.")
    lab.machine.follow(topics_with({"in": 2, "a-r": 3}))
    (status,) = lab.beat("m", 1).status or ()
    assert status.status_code == Status.INCORRECTLY_PARTITIONED_TOPICS


def test_a_member_that_does_not_let_go_is_put_out_after_its_rebalance_timeout() -> None:
    lab = Lab(topics_with({"in": 2, "a-r": 2, "a-c": 2}))
    lab.beat("one", 0)
    lab.beat("two", 0)
    for lab.now_ms in (0, 900):
        assert lab.beat("one", 1).error_code is ErrorCode.NONE
        lab.beat("two", 2)
    lab.now_ms = 1_000
    lab.run(lab.machine.on_tick(Instant(1_000, 1_000)))
    assert active(lab.beat("two", 2)) == {"0": (0, 1), "1": (0, 1)}
