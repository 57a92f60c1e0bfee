"""Admin operations on share groups: describe a group, alter or delete its offsets, and delete it.

The share coordinator owns the state of each partition, so a change has three phases. This module selects the partitions
and records the intent, the runtime sends the request to the share coordinator, and the group coordinator then records
the result.

Source: Kafka's `GroupMetadataManager` (alterShareGroupOffsets, sharePartitionsEligibleForOffsetDeletion,
shareGroupBuildPartitionDeleteRequest, maybeCleanupShareGroupState) and `ShareGroup.asDescribedGroup`.
"""

from __future__ import annotations

import uuid
from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple

from ottla._protocol.messages.alter_share_group_offsets import (
    AlterShareGroupOffsetsRequest,
    AlterShareGroupOffsetsRequestTopic,
    AlterShareGroupOffsetsResponse,
    AlterShareGroupOffsetsResponsePartition,
    AlterShareGroupOffsetsResponseTopic,
)
from ottla._protocol.messages.delete_share_group_offsets import DeleteShareGroupOffsetsResponseTopic
from ottla._protocol.messages.share_group_describe import Assignment, DescribedGroup, Member, TopicPartitions
from ottla.broker.coordinator.core.shard import CoordinatorRecord, Outcome, Reply
from ottla.broker.groups.core.assignors.model import Target
from ottla.broker.groups.core.caller import Caller
from ottla.broker.groups.core.group_store import GroupTable
from ottla.broker.groups.core.modern_group import Rejected
from ottla.broker.groups.core.topic_metadata import Topics
from ottla.broker.groups.share.core.group import NamedSet, StatePartitions
from ottla.broker.groups.share.core.heartbeats import ShareHeartbeats
from ottla.errors import ErrorCode

ASSIGNOR: Final = "simple"


class AlteredOffsets(NamedTuple):
    """New start offsets for the share coordinator, and the response to send once it has stored them."""

    response: AlterShareGroupOffsetsResponse
    state_epoch: int
    offsets: Mapping[uuid.UUID, Mapping[int, int]]
    """Start offsets by topic id and partition."""
    topics: Mapping[uuid.UUID, NamedSet]
    """The same partitions, with topic names."""


class StateDeletion(NamedTuple):
    """The partitions whose state the share coordinator must delete, and the errors found beforehand."""

    error: ErrorCode = ErrorCode.NONE
    message: str | None = None
    topics: Mapping[uuid.UUID, NamedSet] = {}
    rejected: tuple[DeleteShareGroupOffsetsResponseTopic, ...] = ()


class ShareStates:
    """Handles the admin requests of share groups."""

    def __init__(self, table: GroupTable, heartbeats: ShareHeartbeats) -> None:
        self._table = table
        self._heartbeats = heartbeats

    @property
    def _topics(self) -> Topics:
        return self._table.topics

    def describe(self, group_id: str) -> DescribedGroup:
        """Describe the committed state of a share group. Deleted topics are omitted."""
        group = self._table.shares.get_committed(group_id)
        if group is None:
            is_other = self._table.consumers.get_committed(group_id) is not None or self._table.is_known(group_id)
            return DescribedGroup(
                group_id=group_id,
                error_code=ErrorCode.GROUP_ID_NOT_FOUND,
                error_message=f"Group {group_id} is {'not a share group' if is_other else 'not found'}.",
            )
        return DescribedGroup(
            group_id=group_id,
            group_state=group.committed_state(self._topics),
            group_epoch=group.committed_epoch,
            assignment_epoch=group.described_assignment_epoch,
            assignor_name=ASSIGNOR,
            members=tuple(
                Member(
                    member_id=member_id,
                    rack_id=member.metadata.rack_id,
                    member_epoch=member.member_epoch,
                    client_id=member.metadata.client_id,
                    client_host=member.metadata.client_host,
                    subscribed_topic_names=member.topics,
                    assignment=_described(member.assigned, self._topics),
                )
                for member_id, member in group.members.committed_items()
            ),
        )

    def initialized(self, group_id: str) -> Mapping[uuid.UUID, NamedSet]:
        """Return the initialized partitions of existing topics, from the committed view."""
        group = self._table.shares.get_committed(group_id)
        states = None if group is None else group.committed_states
        found = {} if states is None else states.initialized
        return {topic_id: topic for topic_id, topic in found.items() if topic_id in self._topics.image.topics}

    # Altering offsets

    def alter(self, request: AlterShareGroupOffsetsRequest, caller: Caller) -> Outcome:
        """Set the start offsets of an empty or new group. Replies with `AlteredOffsets`."""
        try:
            group = self._heartbeats.find_or_create_group(request.group_id)
            if len(group.members):
                raise Rejected(ErrorCode.NON_EMPTY_GROUP, "The group has members.")
        except Rejected as error:
            response = AlterShareGroupOffsetsResponse(error_code=error.code, error_message=error.message)
            return Outcome().reply(caller.token, AlteredOffsets(response, 0, {}, {}))
        responses = []
        offsets: dict[uuid.UUID, dict[int, int]] = {}
        topics: dict[uuid.UUID, NamedSet] = {}
        for requested in request.topics:
            topic_id = self._topics.image.topic_ids.get(requested.topic_name)
            count = 0 if topic_id is None else self._topics.partition_count(topic_id)
            moved = {p.partition_index: p.start_offset for p in requested.partitions if p.partition_index < count}
            if topic_id is not None and moved:
                offsets.setdefault(topic_id, {}).update(moved)
                topics[topic_id] = NamedSet(requested.topic_name, frozenset(offsets[topic_id]))
            responses.append(_altered(requested, topic_id, count))
        records = []
        if topics:
            states = group.states or StatePartitions()
            records.append(states.with_initializing(topics).record(group.group_id))
        response = AlterShareGroupOffsetsResponse(responses=tuple(responses))
        return Outcome().write(records, Reply(caller.token, AlteredOffsets(response, group.epoch, offsets, topics)))

    # Deleting offsets

    def begin_offset_deletion(self, group_id: str, names: Sequence[str], caller: Caller) -> Outcome:
        """Record that the state of these topics is about to be deleted. Replies with `StateDeletion`."""
        try:
            group = self._heartbeats.find_group(group_id)
            if len(group.members):
                raise Rejected(ErrorCode.NON_EMPTY_GROUP, "The group has members.")
        except Rejected as error:
            return Outcome().reply(caller.token, StateDeletion(error.code, error.message))
        states = group.states
        if states is None:
            return Outcome().write((), Reply(caller.token, StateDeletion()))
        gone: dict[uuid.UUID, NamedSet] = {}
        rejected = []
        for name in names:
            topic_id = self._topics.image.topic_ids.get(name)
            if topic_id is not None and topic_id in states.initialized:
                gone[topic_id] = states.known()[topic_id]
            elif topic_id is not None and topic_id in states.deleting:
                gone[topic_id] = NamedSet(name, frozenset(range(self._topics.partition_count(topic_id))))
            else:
                missing = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
                message = "There is no such topic." if topic_id is None else "There is no offset to delete."
                rejected.append(
                    DeleteShareGroupOffsetsResponseTopic(topic_name=name, error_code=missing, error_message=message)
                )
        left = states._replace(
            initialized={i: topic for i, topic in states.initialized.items() if i not in gone},
            deleting={**states.deleting, **{i: topic.name for i, topic in gone.items()}},
        )
        deletion = StateDeletion(topics=gone, rejected=tuple(rejected))
        return Outcome().write([left.record(group_id)], Reply(caller.token, deletion))

    def end_offset_deletion(self, group_id: str, topic_ids: Collection[uuid.UUID], caller: Caller) -> Outcome:
        """Record that the share coordinator has deleted the state of these topics. The reply is empty."""
        group = self._table.shares.get(group_id)
        states = None if group is None else group.states
        if states is None or not topic_ids:
            return Outcome().write((), Reply(caller.token))
        left = {topic_id: name for topic_id, name in states.deleting.items() if topic_id not in topic_ids}
        return Outcome().write([states._replace(deleting=left).record(group_id)], Reply(caller.token))

    def begin_deletion(self, group_id: str, caller: Caller) -> Outcome:
        """If this is a share group, record that its state is about to be deleted. Replies with `StateDeletion`."""
        group = self._table.shares.get(group_id)
        if group is None:
            return Outcome().reply(caller.token, StateDeletion())
        if len(group.members):
            return Outcome().reply(caller.token, StateDeletion(ErrorCode.NON_EMPTY_GROUP))
        states = group.states
        if states is None:
            return Outcome().write((), Reply(caller.token, StateDeletion()))
        gone = dict(states.known())
        for topic_id, name in states.deleting.items():
            if topic_id in self._topics.image.topics:
                gone[topic_id] = NamedSet(name, frozenset(range(self._topics.partition_count(topic_id))))
        # The share coordinator drops the state of deleted topics by itself.
        there = {topic_id: topic for topic_id, topic in gone.items() if topic_id in self._topics.image.topics}
        left = StatePartitions(deleting={topic_id: topic.name for topic_id, topic in there.items()})
        return Outcome().write([left.record(group_id)], Reply(caller.token, StateDeletion(topics=there)))

    def on_topics_created(self, created: Mapping[str, uuid.UUID]) -> Outcome:
        """Make the groups that already subscribe to these names start at offset 0, as after a topic is recreated."""
        records = []
        for group in self._table.shares:
            states = group.states or StatePartitions()
            ids = {created[name]: name for name in group.subscribers if name in created}
            if new := (ids.keys() & self._topics.image.topics.keys()) - states.known().keys():
                followed = {topic_id: NamedSet(ids[topic_id], frozenset()) for topic_id in new}
                records.append(states.with_initialized(followed).record(group.group_id))
        return Outcome().write_each(records) if records else Outcome()

    def on_topics_deleted(self, topic_ids: Collection[uuid.UUID]) -> list[CoordinatorRecord]:
        """Remove deleted topics from all groups. The share coordinator drops their state by itself."""
        return [
            states.without_topics(topic_ids).record(group.group_id)
            for group in self._table.shares
            if (states := group.states) is not None and _names_any(states, topic_ids)
        ]


def _names_any(states: StatePartitions, topic_ids: Collection[uuid.UUID]) -> bool:
    return any(topic_id in part for part in states for topic_id in topic_ids)


def _altered(
    requested: AlterShareGroupOffsetsRequestTopic, topic_id: uuid.UUID | None, count: int
) -> AlterShareGroupOffsetsResponseTopic:
    unknown = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    return AlterShareGroupOffsetsResponseTopic(
        topic_name=requested.topic_name,
        topic_id=topic_id,
        partitions=tuple(
            AlterShareGroupOffsetsResponsePartition(partition_index=p.partition_index)
            if p.partition_index < count
            else AlterShareGroupOffsetsResponsePartition(
                partition_index=p.partition_index, error_code=unknown, error_message=unknown.name
            )
            for p in requested.partitions
        ),
    )


def _described(assigned: Target, topics: Topics) -> Assignment:
    return Assignment(
        topic_partitions=tuple(
            TopicPartitions(topic_id=topic_id, topic_name=name, partitions=tuple(sorted(partitions)))
            for topic_id, partitions in assigned.items()
            if (name := topics.name_of(topic_id)) is not None
        )
    )
