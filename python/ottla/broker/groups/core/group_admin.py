"""DescribeGroups, ConsumerGroupDescribe, ListGroups and DeleteGroups.

Source: Kafka's `GroupMetadataManager` (describeGroups, consumerGroupDescribe, listGroups) and `GroupCoordinatorShard`
(deleteGroups).
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence

from ottla._protocol.messages.consumer_group_describe import Assignment, TopicPartitions
from ottla._protocol.messages.consumer_group_describe import DescribedGroup as DescribedConsumerGroup
from ottla._protocol.messages.consumer_group_describe import Member as DescribedConsumer
from ottla._protocol.messages.delete_groups import DeletableGroupResult
from ottla._protocol.messages.describe_groups import DescribedGroup, DescribedGroupMember
from ottla._protocol.messages.list_groups import ListedGroup
from ottla.broker.coordinator.core.shard import CoordinatorRecord, Instant, Outcome, Reply
from ottla.broker.groups.classic.core.group import ClassicGroup, GroupState, Member
from ottla.broker.groups.classic.core.subscription import CONSUMER_PROTOCOL_TYPE
from ottla.broker.groups.consumer.core.group import ConsumerMember, tombstones_of
from ottla.broker.groups.core import records
from ottla.broker.groups.core.assignors.model import Target
from ottla.broker.groups.core.caller import Caller
from ottla.broker.groups.core.group_store import GroupTable
from ottla.broker.groups.core.offsets import Offsets
from ottla.broker.groups.core.topic_metadata import Topics
from ottla.broker.groups.share.core.group import share_tombstones_of
from ottla.broker.groups.streams.core.group import StreamsGroup, StreamsGroupState, streams_tombstones_of
from ottla.errors import ErrorCode

CLASSIC_TYPE = "classic"
CONSUMER_TYPE = "consumer"
SHARE_TYPE = "share"
SHARE_PROTOCOL_TYPE = "share"
STREAMS_TYPE = "streams"
STREAMS_PROTOCOL_TYPE = "streams"
CLASSIC_MEMBER, CONSUMER_MEMBER = 0, 1
GROUP_ID_NOT_FOUND_VERSION_MIN = 6


class Directory:
    """Tells of groups and deletes them. Its state is the table's."""

    def __init__(
        self, table: GroupTable, offsets: Offsets, state_of: Callable[[StreamsGroup], StreamsGroupState]
    ) -> None:
        """Args: state_of: Of a streams group, which depends on the topics."""
        self._state_of = state_of
        self._table = table
        self._offsets = offsets
        self._unchecked: list[str] = []
        """Groups that this round of `expire` has not come to yet."""

    def describe(self, group_id: str, *, api_version: int) -> DescribedGroup:
        group = self._table.groups.get(group_id)
        if group is None or not self._table.is_known(group_id):
            if api_version >= GROUP_ID_NOT_FOUND_VERSION_MIN:
                return DescribedGroup(
                    group_id=group_id,
                    group_state=GroupState.DEAD,
                    error_code=ErrorCode.GROUP_ID_NOT_FOUND,
                    error_message=f"Group {group_id} not found.",
                )
            return DescribedGroup(group_id=group_id, group_state=GroupState.DEAD)
        # What members brought along is told of a finished generation alone: before, no protocol is chosen.
        is_stable = group.state is GroupState.STABLE
        return DescribedGroup(
            group_id=group_id,
            group_state=group.state,
            protocol_type=group.protocol_type or "",
            protocol_data=(group.protocol_name or "") if is_stable else "",
            members=tuple(_described(group, m, in_full=is_stable) for m in group.members.values()),
        )

    def describe_consumers(self, group_id: str, topics: Topics, *, default_assignor: str) -> DescribedConsumerGroup:
        """Describe a consumer group as it is committed. Topics that are gone are left out."""
        group = self._table.consumers.get_committed(group_id)
        if group is None:
            is_other = group_id in self._table.groups and self._table.is_known(group_id)
            is_other = is_other or self._table.shares.get_committed(group_id) is not None
            is_other = is_other or self._table.streams.get_committed(group_id) is not None
            return DescribedConsumerGroup(
                group_id=group_id,
                error_code=ErrorCode.GROUP_ID_NOT_FOUND,
                error_message=f"Group {group_id} is {'not a consumer group' if is_other else 'not found'}.",
            )
        members = tuple(
            _described_consumer(member, group.targets.get_committed(member_id) or {}, topics)
            for member_id, member in group.members.committed_items()
        )
        return DescribedConsumerGroup(
            group_id=group_id,
            group_state=group.committed_state,
            group_epoch=group.committed_epoch,
            # Nobody is left whose assignment could be behind.
            assignment_epoch=group.committed_assignment_epoch if members else group.committed_epoch,
            assignor_name=group.committed_assignor(default_assignor),
            members=members,
        )

    def list(self, states: Collection[str], types: Collection[str]) -> list[ListedGroup]:
        """Groups in any of `states` and of any of `types`; an empty filter lets all through. Case does not matter."""
        wanted_states = {s.strip().lower() for s in states}
        wanted_types = {t.lower() for t in types}
        found = [
            ListedGroup(
                group_id=group.group_id,
                protocol_type=group.protocol_type or "",
                group_state=group.state,
                group_type=CLASSIC_TYPE,
            )
            for group in self._table.known_groups()
        ]
        found += [
            ListedGroup(
                group_id=consumers.group_id,
                protocol_type=CONSUMER_PROTOCOL_TYPE,
                group_state=consumers.committed_state,
                group_type=CONSUMER_TYPE,
            )
            for consumers in self._table.consumers.committed()
        ]
        found += [
            ListedGroup(
                group_id=shares.group_id,
                protocol_type=SHARE_PROTOCOL_TYPE,
                group_state=shares.committed_state,
                group_type=SHARE_TYPE,
            )
            for shares in self._table.shares.committed()
        ]
        found += [
            ListedGroup(
                group_id=streams.group_id,
                protocol_type=STREAMS_PROTOCOL_TYPE,
                group_state=self._state_of(streams),
                group_type=STREAMS_TYPE,
            )
            for streams in self._table.streams.committed()
        ]
        return [
            group
            for group in found
            if (not wanted_types or group.group_type in wanted_types)
            and (not wanted_states or group.group_state.lower() in wanted_states)
        ]

    def delete(self, group_ids: Sequence[str], caller: Caller) -> Outcome:
        """Delete groups without members, with their offsets. Replies with a list of DeletableGroupResult."""
        results = []
        tombstones: list[CoordinatorRecord] = []
        for group_id in dict.fromkeys(group_ids):
            group = self._table.groups.get(group_id)
            consumers = self._table.consumers.get(group_id)
            shares = self._table.shares.get(group_id)
            streams = self._table.streams.get(group_id)
            if streams is not None:
                error = ErrorCode.NON_EMPTY_GROUP if len(streams.members) else ErrorCode.NONE
                if error is ErrorCode.NONE:
                    tombstones += self._offsets.tombstones_of_group(group_id) + streams_tombstones_of(streams)
            elif shares is not None:
                error = ErrorCode.NON_EMPTY_GROUP if len(shares.members) else ErrorCode.NONE
                if error is ErrorCode.NONE:
                    tombstones += share_tombstones_of(shares)
            elif consumers is not None and len(consumers.members):
                error = ErrorCode.NON_EMPTY_GROUP
            elif consumers is not None:
                error = ErrorCode.NONE
                tombstones += self._offsets.tombstones_of_group(group_id) + tombstones_of(consumers)
            elif group is None:
                error = ErrorCode.GROUP_ID_NOT_FOUND
            elif group.state is not GroupState.EMPTY:
                error = ErrorCode.NON_EMPTY_GROUP
            else:
                error = ErrorCode.NONE
                tombstones += self._offsets.tombstones_of_group(group_id)
                tombstones.append(records.group_metadata_tombstone(group_id))
            results.append(DeletableGroupResult(group_id=group_id, error_code=error))
        return Outcome().write_each(tombstones, Reply(caller.token, results))

    def expire(self, now: Instant, out: Outcome, *, writes_max: int) -> bool:
        """Delete offsets past their retention, and groups of which nothing is left, until `out` has so many writes.

        Returns: Whether that was all; else the next call goes on.
        """
        if not self._unchecked:
            self._table.offsets.sweep()
            self._table.consumers.sweep()
            self._table.shares.sweep()
            self._table.streams.sweep()
            recorded = [*self._table.consumers, *self._table.streams]
            self._unchecked = [*self._table.groups, *(group.group_id for group in recorded)]
        while self._unchecked and len(out.writes) < writes_max:
            tombstones = self._expired(self._unchecked.pop(), now)
            if tombstones:
                out.write_each(tombstones)
        return not self._unchecked

    def _expired(self, group_id: str, now: Instant) -> Sequence[CoordinatorRecord]:
        tombstones: list[CoordinatorRecord] = []
        group, consumers = self._table.groups.get(group_id), self._table.consumers.get(group_id)
        if group is not None:
            is_all_gone = self._offsets.expire(group, wall_ms=now.wall_ms, tombstones=tombstones)
            if is_all_gone and group.state is GroupState.EMPTY and not group.pending_members:
                tombstones.append(records.group_metadata_tombstone(group_id))
        elif consumers is not None:
            is_all_gone = self._offsets.expire(consumers, wall_ms=now.wall_ms, tombstones=tombstones)
            if is_all_gone and not len(consumers.members):
                tombstones += tombstones_of(consumers)
        elif (streams := self._table.streams.get(group_id)) is not None:
            is_all_gone = self._offsets.expire(streams, wall_ms=now.wall_ms, tombstones=tombstones)
            if is_all_gone and not len(streams.members):
                tombstones += streams_tombstones_of(streams)
        return tombstones


def _described(group: ClassicGroup, member: Member, *, in_full: bool) -> DescribedGroupMember:
    return DescribedGroupMember(
        member_id=member.member_id,
        group_instance_id=member.group_instance_id,
        client_id=member.client_id,
        client_host=member.client_host,
        member_metadata=member.metadata(group.protocol_name) if in_full else b"",
        member_assignment=member.assignment,
    )


def _described_consumer(member: ConsumerMember, target: Target, topics: Topics) -> DescribedConsumer:
    has: dict[uuid.UUID, list[int]] = {}
    for topic_id, partition in member.partitions():
        has.setdefault(topic_id, []).append(partition)
    return DescribedConsumer(
        member_id=member.member_id,
        instance_id=member.instance_id,
        rack_id=member.metadata.rack_id,
        member_epoch=member.member_epoch,
        client_id=member.metadata.client_id,
        client_host=member.metadata.client_host,
        subscribed_topic_names=member.metadata.subscribed_topic_names,
        subscribed_topic_regex=member.metadata.subscribed_topic_regex,
        assignment=_described_assignment(has, topics),
        target_assignment=_described_assignment(target, topics),
        member_type=CLASSIC_MEMBER if member.is_classic else CONSUMER_MEMBER,
    )


def _described_assignment(partitions: Mapping[uuid.UUID, Iterable[int]], topics: Topics) -> Assignment:
    return Assignment(
        topic_partitions=tuple(
            TopicPartitions(topic_id=topic_id, topic_name=name, partitions=tuple(sorted(numbers)))
            for topic_id, numbers in partitions.items()
            if (name := topics.name_of(topic_id)) is not None
        )
    )
