"""One description format for classic, consumer, share and streams groups."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Final

from ottla._common.topic_partition import TopicPartition
from ottla._protocol.messages.consumer_group_describe import ConsumerGroupDescribeRequest, Member
from ottla._protocol.messages.describe_groups import DescribedGroup, DescribeGroupsRequest
from ottla._protocol.messages.share_group_describe import ShareGroupDescribeRequest
from ottla._protocol.messages.streams_group_describe import StreamsGroupDescribeRequest
from ottla._protocol.versions import ApiKey
from ottla.client._consumer.core.consumer_protocol import MalformedSubscription, decode_assignment, decode_subscription
from ottla.client._network.network import Network
from ottla.errors import ErrorCode, KafkaError

CLASSIC: Final = "classic"
CONSUMER: Final = "consumer"
SHARE: Final = "share"
STREAMS: Final = "streams"

MEMBER_UNKNOWN: Final = -1
MEMBER_CLASSIC: Final = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupMember:
    """A member of a group. Optional fields are `None` for group types that lack them."""

    member_id: str
    group_instance_id: str | None
    client_id: str
    client_host: str
    topics: tuple[str, ...]
    assignment: tuple[TopicPartition, ...]
    """The partitions that the member currently owns."""
    topic_regex: str | None = None
    """Consumer groups: the regular expression that the member subscribes to, in addition to `topics`."""
    rack: str | None = None
    epoch: int | None = None
    """The member epoch. It is below the group's assignment epoch while the member is reconciling."""
    target: tuple[TopicPartition, ...] | None = None
    """Consumer and streams groups: the target assignment. It equals `assignment` after reconciliation."""
    by_classic_protocol: bool | None = None
    """Consumer groups: whether the member uses the classic protocol, if the broker reports it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupDescription:
    """A group's state and members, as its coordinator reports them."""

    group_id: str
    kind: str
    """`"classic"`, `"consumer"`, `"share"` or `"streams"`."""
    state: str
    protocol_type: str
    assignor: str
    coordinator_id: int
    members: tuple[GroupMember, ...]
    epoch: int | None = None
    """Incremented by each change of members, subscriptions or topics (KIP-848). `None` for classic groups."""
    assignment_epoch: int | None = None
    """The group epoch for which the target assignment was computed. `None` for classic groups."""


async def describe_group(network: Network, node_id: int, group_id: str) -> GroupDescription:
    """Describe a group of any type at its coordinator.

    Each describe API covers one group type, so they are tried in order. APIs that the broker lacks are skipped.

    Raises:
        KafkaError: `GROUP_ID_NOT_FOUND`, or another error from the coordinator.
    """
    response = await network.send(node_id, ApiKey.DESCRIBE_GROUPS, DescribeGroupsRequest(groups=(group_id,)))
    (classic,) = response.groups
    if classic.error_code is ErrorCode.NONE and classic.group_state != "Dead":
        return _classic(classic, node_id)
    if classic.error_code not in (ErrorCode.NONE, ErrorCode.GROUP_ID_NOT_FOUND):
        raise KafkaError(classic.error_code, classic.error_message)
    requests: tuple[tuple[str, ApiKey, Any], ...] = (
        (CONSUMER, ApiKey.CONSUMER_GROUP_DESCRIBE, ConsumerGroupDescribeRequest(group_ids=(group_id,))),
        (SHARE, ApiKey.SHARE_GROUP_DESCRIBE, ShareGroupDescribeRequest(group_ids=(group_id,))),
        (STREAMS, ApiKey.STREAMS_GROUP_DESCRIBE, StreamsGroupDescribeRequest(group_ids=(group_id,))),
    )
    for kind, api, request in requests:
        try:
            (group,) = (await network.send(node_id, api, request)).groups
        except KafkaError as error:
            if error.code is ErrorCode.UNSUPPORTED_VERSION:
                continue
            raise
        if group.error_code is ErrorCode.NONE:
            return _modern(group, kind, node_id)
        if group.error_code not in (ErrorCode.GROUP_ID_NOT_FOUND, ErrorCode.UNSUPPORTED_VERSION):
            raise KafkaError(group.error_code, group.error_message)
    raise KafkaError(ErrorCode.GROUP_ID_NOT_FOUND, classic.error_message or f"Group {group_id} not found.")


def _classic(group: DescribedGroup, node_id: int) -> GroupDescription:
    return GroupDescription(
        group_id=group.group_id,
        kind=CLASSIC,
        state=group.group_state,
        protocol_type=group.protocol_type,
        assignor=group.protocol_data,
        coordinator_id=node_id,
        members=tuple(
            GroupMember(
                member_id=m.member_id,
                group_instance_id=m.group_instance_id,
                client_id=m.client_id,
                client_host=m.client_host,
                topics=_topics(m.member_metadata),
                assignment=_assignment(m.member_assignment),
            )
            for m in group.members
        ),
    )


def _modern(group: Any, kind: str, node_id: int) -> GroupDescription:
    return GroupDescription(
        group_id=group.group_id,
        kind=kind,
        state=group.group_state,
        protocol_type=kind,
        assignor=group.assignor_name or "",
        coordinator_id=node_id,
        epoch=group.group_epoch,
        assignment_epoch=group.assignment_epoch,
        members=tuple(
            GroupMember(
                member_id=m.member_id,
                group_instance_id=getattr(m, "instance_id", None),  # members of share groups have none
                client_id=m.client_id,
                client_host=m.client_host,
                rack=m.rack_id,
                epoch=m.member_epoch,
                **(_of_streams(m, group.topology) if kind == STREAMS else _of_subscriber(m)),
                **(_of_consumer(m) if kind == CONSUMER else {}),
            )
            for m in group.members
        ),
    )


def _of_subscriber(member: Any) -> dict[str, Any]:
    assignment = tuple(_partitions(member.assignment.topic_partitions))
    return {"topics": tuple(member.subscribed_topic_names), "assignment": assignment}


def _of_streams(member: Any, topology: Any) -> dict[str, Any]:
    """A task reads the same partition of each source topic of its subtopology."""
    sources = {
        part.subtopology_id: (*part.source_topics, *(topic.name for topic in part.repartition_source_topics))
        for part in (topology and topology.subtopologies) or ()
    }

    def partitions(tasks: Iterable[Any]) -> tuple[TopicPartition, ...]:
        return tuple(
            sorted(
                TopicPartition(topic, i)
                for t in tasks
                for topic in sources.get(t.subtopology_id, ())
                for i in t.partitions
            )
        )

    return {
        "topics": tuple(sorted({topic for topics in sources.values() for topic in topics})),
        "assignment": partitions(member.assignment.active_tasks),
        "target": partitions(member.target_assignment.active_tasks),
    }


def _of_consumer(member: Member) -> dict[str, Any]:
    return {
        "topic_regex": member.subscribed_topic_regex or None,
        "target": tuple(_partitions(member.target_assignment.topic_partitions)),
        "by_classic_protocol": None if member.member_type == MEMBER_UNKNOWN else member.member_type == MEMBER_CLASSIC,
    }


def _partitions(topics: Iterable[Any]) -> Iterable[TopicPartition]:
    return sorted(TopicPartition(topic.topic_name, i) for topic in topics for i in topic.partitions)


def _topics(metadata: bytes) -> tuple[str, ...]:
    """Return the subscribed topics; none if the metadata is not in the consumer protocol."""
    try:
        return decode_subscription(metadata).topics if metadata else ()
    except MalformedSubscription:
        return ()


def _assignment(data: bytes) -> tuple[TopicPartition, ...]:
    try:
        return tuple(decode_assignment(data))
    except MalformedSubscription:
        return ()
