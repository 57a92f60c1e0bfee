"""DescribeGroups, ConsumerGroupDescribe, ListGroups and DeleteGroups.

Source: Kafka's `GroupMetadataManager` (describeGroups, consumerGroupDescribe, listGroups) and `GroupCoordinatorShard`
(deleteGroups).
"""

from __future__ import annotations

import uuid
from collections.abc import Collection, Iterable, Mapping, Sequence

from ottla._protocol.messages.consumer_group_describe import Assignment, TopicPartitions
from ottla._protocol.messages.consumer_group_describe import DescribedGroup as DescribedConsumerGroup
from ottla._protocol.messages.consumer_group_describe import Member as DescribedConsumer
from ottla._protocol.messages.delete_groups import DeletableGroupResult
from ottla._protocol.messages.describe_groups import DescribedGroup, DescribedGroupMember
from ottla._protocol.messages.list_groups import ListedGroup
from ottla.broker.coordinator.core.shard import CoordinatorRecord, Instant, Outcome, Reply
from ottla.broker.groups.classic.core.group import ClassicGroup, GroupState, Member
from ottla.broker.groups.consumer.core.group import ConsumerMember
from ottla.broker.groups.core import records
from ottla.broker.groups.core.assignors.model import Target
from ottla.broker.groups.core.caller import Caller
from ottla.broker.groups.core.group_store import GroupTable
from ottla.broker.groups.core.member_history import MemberHistory
from ottla.broker.groups.core.offsets import Offsets
from ottla.broker.groups.core.topic_metadata import Topics
from ottla.broker.groups.share.core.group import ShareGroup
from ottla.errors import ErrorCode

CLASSIC_TYPE = "classic"
CLASSIC_MEMBER, CONSUMER_MEMBER = 0, 1
GROUP_ID_NOT_FOUND_VERSION_MIN = 6


class GroupAdmin:
    """Describes, lists, deletes and expires groups."""

    def __init__(self, table: GroupTable, offsets: Offsets, history: MemberHistory) -> None:
        self._history = history
        self._table = table
        self._offsets = offsets
        self._unchecked: list[str] = []
        """The groups that the current round of `expire` has yet to check."""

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
        # Only a stable group reports the protocol and member metadata, because a rebalance selects the protocol.
        is_stable = group.state is GroupState.STABLE
        return DescribedGroup(
            group_id=group_id,
            group_state=group.state,
            protocol_type=group.protocol_type or "",
            protocol_data=(group.protocol_name or "") if is_stable else "",
            members=tuple(_described(group, m, in_full=is_stable) for m in group.members.values()),
        )

    def describe_consumers(self, group_id: str, *, default_assignor: str) -> DescribedConsumerGroup:
        """Describe the committed state of a consumer group. Deleted topics are omitted."""
        group, topics = self._table.consumers.get_committed(group_id), self._table.topics
        if group is None:
            is_other = group_id in self._table.groups and self._table.is_known(group_id)
            is_other = is_other or any(groups.get_committed(group_id) for groups in self._table.modern)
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
            group_state=group.committed_state(topics),
            group_epoch=group.committed_epoch,
            assignment_epoch=group.described_assignment_epoch,
            assignor_name=group.committed_assignor(default_assignor),
            members=members,
        )

    def list(self, states: Collection[str], types: Collection[str]) -> list[ListedGroup]:
        """List the groups that match both case-insensitive filters. An empty filter matches every group."""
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
                group_id=group.group_id,
                protocol_type=group.type_name,
                group_state=group.committed_state(self._table.topics),
                group_type=group.type_name,
            )
            for groups in self._table.modern
            for group in groups.committed()
        ]
        return [
            group
            for group in found
            if (not wanted_types or group.group_type in wanted_types)
            and (not wanted_states or group.group_state.lower() in wanted_states)
        ]

    def delete(self, group_ids: Sequence[str], caller: Caller) -> Outcome:
        """Delete empty groups and their offsets. Replies with a list of `DeletableGroupResult`."""
        self._sweep()
        results = []
        tombstones: list[CoordinatorRecord] = []
        for group_id in dict.fromkeys(group_ids):
            group, modern = self._table.groups.get(group_id), self._table.get_modern(group_id)
            if modern is not None and len(modern.members):
                error = ErrorCode.NON_EMPTY_GROUP
            elif modern is not None:
                error = ErrorCode.NONE
                if not isinstance(modern, ShareGroup):  # the share coordinator stores the offsets of share groups
                    tombstones += self._offsets.tombstones_of_group(group_id)
                tombstones += modern.tombstones()
            elif group is None:
                error = ErrorCode.GROUP_ID_NOT_FOUND
            elif group.state is not GroupState.EMPTY:
                error = ErrorCode.NON_EMPTY_GROUP
            else:
                error = ErrorCode.NONE
                tombstones += self._offsets.tombstones_of_group(group_id)
                tombstones.append(records.group_metadata_tombstone(group_id))
            results.append(DeletableGroupResult(group_id=group_id, error_code=error))
        self._history.remove({result.group_id for result in results if result.error_code is ErrorCode.NONE})
        return Outcome().write_each(tombstones, Reply(caller.token, results))

    def _sweep(self) -> None:
        """Free the memory of the groups whose deletion is committed."""
        self._table.offsets.sweep()
        for groups in self._table.modern:
            groups.sweep()

    def expire(self, now: Instant, out: Outcome, *, writes_max: int) -> bool:
        """Delete expired offsets, and empty groups that have no offsets left, until `out` has `writes_max` writes.

        Returns:
            Whether the round is complete. If not, the next call continues it.
        """
        if not self._unchecked:
            self._sweep()
            with_offsets = [*self._table.consumers, *self._table.streams]
            self._unchecked = [*self._table.groups, *(group.group_id for group in with_offsets)]
        while self._unchecked and len(out.writes) < writes_max:
            tombstones = self._expired(self._unchecked.pop(), now)
            if tombstones:
                out.write_each(tombstones)
        return not self._unchecked

    def _expired(self, group_id: str, now: Instant) -> Sequence[CoordinatorRecord]:
        tombstones: list[CoordinatorRecord] = []
        group = self._table.groups.get(group_id)
        if group is not None:
            is_all_gone = self._offsets.expire(group, wall_ms=now.wall_ms, tombstones=tombstones)
            if is_all_gone and group.state is GroupState.EMPTY and not group.pending_members:
                tombstones.append(records.group_metadata_tombstone(group_id))
        elif modern := self._table.consumers.get(group_id) or self._table.streams.get(group_id):
            is_all_gone = self._offsets.expire(modern, wall_ms=now.wall_ms, tombstones=tombstones)
            if is_all_gone and not len(modern.members):
                tombstones += modern.tombstones()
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
