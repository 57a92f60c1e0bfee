"""Group members of both protocols that talk to a running broker, and their offset requests."""

from __future__ import annotations

import uuid
from typing import Any

from ottla._protocol.messages.consumer_group_heartbeat import (
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatRequestTopicPartitions,
    ConsumerGroupHeartbeatResponse,
)
from ottla._protocol.messages.describe_groups import DescribeGroupsRequest
from ottla._protocol.messages.find_coordinator import FindCoordinatorRequest
from ottla._protocol.messages.heartbeat import HeartbeatRequest
from ottla._protocol.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol
from ottla._protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from ottla._protocol.messages.offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopics,
)
from ottla._protocol.messages.sync_group import SyncGroupRequest, SyncGroupRequestAssignment
from ottla._protocol.versions import ApiKey
from ottla.errors import ErrorCode
from tests.kit.wire import Wire

COMMIT_VERSION = 9
SESSION_MS = 600
SETTINGS = {
    "group.min.session.timeout.ms": "100",
    "group.consumer.min.session.timeout.ms": "100",
    "group.consumer.session.timeout.ms": str(SESSION_MS),
    "group.consumer.min.heartbeat.interval.ms": "10",
    "group.consumer.heartbeat.interval.ms": "50",
    "group.consumer.assignment.interval.ms": "0",
}


class Classic:
    """The only member, and so the leader, of a classic group."""

    def __init__(self, wire: Wire, group: str, *, session_ms: int = SESSION_MS) -> None:
        self.wire, self.group, self.member_id = wire, group, ""
        self._session_ms = session_ms
        self.join()

    def join(self) -> None:
        request = JoinGroupRequest(
            group_id=self.group,
            session_timeout_ms=self._session_ms,
            rebalance_timeout_ms=10_000,
            member_id=self.member_id,
            protocol_type="consumer",
            protocols=(JoinGroupRequestProtocol(name="range", metadata=b"\0\0\0\0\0\0\xff\xff\xff\xff"),),
        )
        joined = self.wire.request(ApiKey.JOIN_GROUP, 3, request)
        assert joined.error_code is ErrorCode.NONE
        self.member_id, self.generation_id = joined.member_id, joined.generation_id
        assignment = SyncGroupRequestAssignment(member_id=self.member_id, assignment=b"all")
        synced = self.wire.request(
            ApiKey.SYNC_GROUP,
            2,
            SyncGroupRequest(
                group_id=self.group,
                generation_id=self.generation_id,
                member_id=self.member_id,
                assignments=(assignment,),
            ),
        )
        assert synced.error_code is ErrorCode.NONE

    def beat(self) -> ErrorCode:
        request = HeartbeatRequest(group_id=self.group, generation_id=self.generation_id, member_id=self.member_id)
        code: ErrorCode = self.wire.request(ApiKey.HEARTBEAT, 3, request).error_code
        return code


def state_of(wire: Wire, group: str) -> str:
    (described,) = wire.request(ApiKey.DESCRIBE_GROUPS, 5, DescribeGroupsRequest(groups=(group,))).groups
    return str(described.group_state)


class Consumer:
    def __init__(self, wire: Wire, group: str, topic: str = "topic") -> None:
        self.wire, self.group, self.member_id = wire, group, str(uuid.uuid4())
        response = self.send(
            ConsumerGroupHeartbeatRequest(
                group_id=group,
                member_id=self.member_id,
                rebalance_timeout_ms=10_000,
                subscribed_topic_names=(topic,),
                topic_partitions=(),
            )
        )
        while response.assignment is not None:
            owned = tuple(
                ConsumerGroupHeartbeatRequestTopicPartitions(topic_id=t.topic_id, partitions=t.partitions)
                for t in response.assignment.topic_partitions
            )
            response = self.send(
                ConsumerGroupHeartbeatRequest(
                    group_id=group,
                    member_id=self.member_id,
                    member_epoch=response.member_epoch,
                    topic_partitions=owned,
                )
            )
        self.epoch = response.member_epoch

    def send(self, request: ConsumerGroupHeartbeatRequest) -> ConsumerGroupHeartbeatResponse:
        response: ConsumerGroupHeartbeatResponse = self.wire.request(ApiKey.CONSUMER_GROUP_HEARTBEAT, 1, request)
        assert response.error_code is ErrorCode.NONE, response
        return response

    def beat(self) -> ConsumerGroupHeartbeatResponse:
        return self.send(
            ConsumerGroupHeartbeatRequest(
                group_id=self.group, member_id=self.member_id, member_epoch=self.epoch, topic_partitions=None
            )
        )


def prepare(port: int) -> None:
    with Wire(port) as wire:
        wire.create("topic")
        wire.request(ApiKey.FIND_COORDINATOR, 4, FindCoordinatorRequest(coordinator_keys=("any",)))


def commit_request(
    group: str,
    offset: int,
    *,
    topic: str = "topic",
    member_id: str = "",
    generation_id: int = -1,
    instance_id: str | None = None,
) -> OffsetCommitRequest:
    partition = OffsetCommitRequestPartition(partition_index=0, committed_offset=offset, committed_metadata="")
    return OffsetCommitRequest(
        group_id=group,
        member_id=member_id,
        group_instance_id=instance_id,
        generation_id_or_member_epoch=generation_id,
        topics=(OffsetCommitRequestTopic(name=topic, partitions=(partition,)),),
    )


def commit(wire: Wire, group: str, offset: int, **options: Any) -> ErrorCode:
    response = wire.request(ApiKey.OFFSET_COMMIT, COMMIT_VERSION, commit_request(group, offset, **options))
    code: ErrorCode = response.topics[0].partitions[0].error_code
    return code


def fetch(wire: Wire, group: str, *, topic: str = "topic", stable: bool = False) -> int | ErrorCode:
    wanted = OffsetFetchRequestGroup(
        group_id=group, topics=(OffsetFetchRequestTopics(name=topic, partition_indexes=(0,)),)
    )
    response = wire.request(ApiKey.OFFSET_FETCH, 8, OffsetFetchRequest(groups=(wanted,), require_stable=stable))
    found = response.groups[0].topics[0].partitions[0]
    error: ErrorCode = found.error_code
    offset: int = found.committed_offset
    return offset if error is ErrorCode.NONE else error
