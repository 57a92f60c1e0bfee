"""The membership state machine's exchange with the group coordinator."""

from __future__ import annotations

import pytest

from ottla._common.topic_partition import TopicPartition
from ottla._protocol.messages.heartbeat import HeartbeatResponse
from ottla._protocol.messages.join_group import JoinGroupResponse, JoinGroupResponseMember
from ottla._protocol.messages.sync_group import SyncGroupResponse
from ottla.client._consumer.core.assignors import COOPERATIVE_STICKY, RANGE, Assignor
from ottla.client._consumer.core.consumer_protocol import (
    MemberSubscription,
    decode_assignment,
    decode_subscription,
    encode_assignment,
    encode_subscription,
)
from ottla.client._consumer.core.membership import Membership, MemberState, Outcome
from ottla.errors import ErrorCode, KafkaError


def member(**how: object) -> Membership:
    built = Membership(
        **{
            "group_id": "g",
            "assignors": (RANGE,),
            "session_timeout_ms": 10_000,
            "rebalance_timeout_ms": 60_000,
            "heartbeat_interval_ms": 3_000,
            **how,
        }  # type: ignore[arg-type]
    )
    built.topics = ["t"]
    return built


def counts(topics: set[str]) -> dict[str, int]:
    return dict.fromkeys(topics, 2)


def joined(m: Membership, *, leader: bool = True, now_ms: int = 0) -> None:
    m.join_request()
    members = (
        (JoinGroupResponseMember(member_id="m", metadata=encode_subscription(MemberSubscription(("t",)))),)
        if leader
        else ()
    )
    response = JoinGroupResponse(
        generation_id=1, protocol_name="range", leader="m" if leader else "other", member_id="m", members=members
    )
    assert m.on_join(response, counts, now_ms=now_ms) is Outcome.CONTINUE


def stable(m: Membership) -> None:
    joined(m)
    (share,) = m.sync_request().assignments
    assert m.on_sync(SyncGroupResponse(assignment=share.assignment)) is Outcome.ASSIGNED


def test_a_new_member_rejoins_with_the_assigned_id() -> None:
    m = member()
    assert m.join_request().member_id == ""
    response = JoinGroupResponse(error_code=ErrorCode.MEMBER_ID_REQUIRED, member_id="m-1")
    assert m.on_join(response, counts, now_ms=0) is Outcome.CONTINUE
    assert m.join_request().member_id == "m-1"


def test_the_leader_assigns_and_all_members_sync() -> None:
    m = member()
    joined(m)
    (share,) = m.sync_request().assignments
    assert decode_assignment(share.assignment) == [TopicPartition("t", 0), TopicPartition("t", 1)]
    follower = member()
    joined(follower, leader=False)
    assert follower.sync_request().assignments == ()
    response = SyncGroupResponse(assignment=encode_assignment([TopicPartition("t", 1)]))
    assert follower.on_sync(response) is Outcome.ASSIGNED
    assert follower.assignment == [TopicPartition("t", 1)]


def test_heartbeats_are_due_while_there_is_a_generation() -> None:
    m = member()
    assert m.heartbeat_due_ms() is None
    joined(m, now_ms=100)
    assert m.heartbeat_due_ms() == 3_100
    m.heartbeat_request(now_ms=3_100)
    assert m.heartbeat_due_ms() == 6_100


def test_a_rebalance_makes_the_member_rejoin_with_its_id() -> None:
    m = member()
    stable(m)
    response = HeartbeatResponse(error_code=ErrorCode.REBALANCE_IN_PROGRESS)
    assert m.on_heartbeat(response, generation_id=1) is Outcome.CONTINUE
    assert m.state is MemberState.UNJOINED
    assert m.join_request().member_id == "m"


def test_a_heartbeat_response_for_an_older_generation_is_ignored() -> None:
    m = member()
    stable(m)
    m.on_heartbeat(HeartbeatResponse(error_code=ErrorCode.ILLEGAL_GENERATION), generation_id=0)
    assert m.state is MemberState.STABLE


@pytest.mark.parametrize("code", [ErrorCode.NOT_COORDINATOR, ErrorCode.COORDINATOR_NOT_AVAILABLE])
def test_a_moved_coordinator_is_rediscovered(code: ErrorCode) -> None:
    m = member()
    stable(m)
    assert m.on_heartbeat(HeartbeatResponse(error_code=code), generation_id=1) is Outcome.FIND_COORDINATOR
    assert m.state is MemberState.STABLE


def test_an_unknown_member_starts_over() -> None:
    m = member()
    stable(m)
    m.on_heartbeat(HeartbeatResponse(error_code=ErrorCode.UNKNOWN_MEMBER_ID), generation_id=1)
    assert m.join_request().member_id == ""


def test_a_fenced_member_gets_an_error() -> None:
    m = member(group_instance_id="i")
    stable(m)
    with pytest.raises(KafkaError) as caught:
        m.on_heartbeat(HeartbeatResponse(error_code=ErrorCode.FENCED_INSTANCE_ID), generation_id=1)
    assert caught.value.code is ErrorCode.FENCED_INSTANCE_ID


def test_a_static_member_sends_no_leave_group() -> None:
    m = member(group_instance_id="i")
    stable(m)
    assert m.leave_request() is None
    dynamic = member()
    stable(dynamic)
    leave = dynamic.leave_request()
    assert leave is not None
    assert leave.member_id == "m"


def test_a_cooperative_member_rejoins_with_only_its_retained_partitions() -> None:
    m = member(assignors=(COOPERATIVE_STICKY,))
    m.join_request()
    both = [TopicPartition("t", 0), TopicPartition("t", 1)]
    response = JoinGroupResponse(generation_id=1, protocol_name="cooperative-sticky", leader="other", member_id="m")
    m.on_join(response, counts, now_ms=0)
    m.on_sync(SyncGroupResponse(assignment=encode_assignment(both)))
    assert m.state is MemberState.STABLE
    m.request_rejoin()
    (protocol,) = m.join_request().protocols
    assert decode_subscription(protocol.metadata).owned == tuple(both)
    m.on_join(response, counts, now_ms=0)
    m.on_sync(SyncGroupResponse(assignment=encode_assignment(both[:1])))
    assert (m.state, m.assignment) == (MemberState.UNJOINED, both[:1])


def test_members_receive_the_user_data_of_the_leaders_assignor() -> None:
    shares = {"m": [TopicPartition("t", 0)]}
    assignor = Assignor(
        "own", lambda subscriptions, _: shares, user_data=lambda owned, _: b"mine", assigned_user_data=str.encode
    )
    m = member(assignors=(assignor,))
    (protocol,) = m.join_request().protocols
    assert decode_subscription(protocol.metadata).user_data == b"mine"
    mine = JoinGroupResponseMember(member_id="m", metadata=protocol.metadata)
    m.on_join(
        JoinGroupResponse(generation_id=1, protocol_name="own", leader="m", member_id="m", members=(mine,)),
        counts,
        now_ms=0,
    )
    (share,) = m.sync_request().assignments
    m.on_sync(SyncGroupResponse(assignment=share.assignment))
    assert (m.assignment, m.user_data) == (shares["m"], b"m")
