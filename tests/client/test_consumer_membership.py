"""A member of a group with broker-side assignment (KIP-848)."""

from __future__ import annotations

import uuid

import pytest

from ottla._common.topic_partition import TopicPartition
from ottla._protocol.messages.consumer_group_heartbeat import (
    Assignment,
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
    ConsumerGroupHeartbeatResponseTopicPartitions,
)
from ottla.client._consumer.core.consumer_membership import ConsumerMembership
from ottla.errors import ErrorCode, KafkaError

TOPIC_ID = uuid.UUID(int=7)
NAMES = {TOPIC_ID: "t"}


def respond(member: ConsumerMembership, *partitions: int, epoch: int, now_ms: int = 0) -> ConsumerGroupHeartbeatRequest:
    """Respond to a heartbeat with an assignment."""
    request = member.heartbeat_request(now_ms=now_ms)
    topic = ConsumerGroupHeartbeatResponseTopicPartitions(topic_id=TOPIC_ID, partitions=partitions)
    response = ConsumerGroupHeartbeatResponse(
        member_id="m",
        member_epoch=epoch,
        heartbeat_interval_ms=5_000,
        assignment=Assignment(topic_partitions=(topic,) if partitions else ()),
    )
    member.on_heartbeat(request, response, now_ms=now_ms)
    return request


@pytest.fixture
def member() -> ConsumerMembership:
    built = ConsumerMembership(group_id="g", member_id="m", rebalance_timeout_ms=60_000)
    built.subscribe(["t"])
    return built


def test_a_member_joins_and_acknowledges_its_assignment_once(member: ConsumerMembership) -> None:
    joining = respond(member, 0, 1, epoch=1)
    assert (joining.member_epoch, joining.subscribed_topic_names, joining.topic_partitions) == (0, ("t",), ())
    assert not member.is_settled
    member.on_reconciled(NAMES)
    assert member.is_settled
    assert member.assignment == [TopicPartition("t", 0), TopicPartition("t", 1)]
    assert member.heartbeat_due_ms() == 0
    said = member.heartbeat_request(now_ms=1)
    assert [t.partitions for t in said.topic_partitions or ()] == [(0, 1)]
    member.on_heartbeat(said, ConsumerGroupHeartbeatResponse(member_epoch=1, heartbeat_interval_ms=5_000), now_ms=1)
    quiet = member.heartbeat_request(now_ms=5_001)
    assert (quiet.topic_partitions, quiet.subscribed_topic_names) == (None, None)
    assert member.heartbeat_due_ms() == 10_001


def test_a_member_keeps_revoked_partitions_until_it_has_reconciled(member: ConsumerMembership) -> None:
    respond(member, 0, 1, epoch=1)
    member.on_reconciled(NAMES)
    respond(member, 1, epoch=1)
    assert member.assignment == [TopicPartition("t", 0), TopicPartition("t", 1)], "until the caller is ready"
    assert not member.is_settled
    member.on_reconciled(NAMES)
    assert member.assignment == [TopicPartition("t", 1)]


def test_a_fenced_member_loses_its_assignment_and_rejoins(member: ConsumerMembership) -> None:
    respond(member, 0, epoch=3)
    member.on_reconciled(NAMES)
    request = member.heartbeat_request(now_ms=1)
    fenced = ConsumerGroupHeartbeatResponse(error_code=ErrorCode.FENCED_MEMBER_EPOCH)
    member.on_heartbeat(request, fenced, now_ms=1)
    assert (member.assignment, member.member_epoch, member.losses) == ([], 0, 1)
    member.on_heartbeat(request, fenced, now_ms=1)
    assert member.losses == 1, "a response to the member that was says nothing"


def test_other_errors_are_left_to_the_caller(member: ConsumerMembership) -> None:
    request = member.heartbeat_request(now_ms=0)
    response = ConsumerGroupHeartbeatResponse(error_code=ErrorCode.GROUP_AUTHORIZATION_FAILED)
    with pytest.raises(KafkaError, match="group g"):
        member.on_heartbeat(request, response, now_ms=0)
