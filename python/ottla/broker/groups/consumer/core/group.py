"""The state of a consumer group (KIP-848).

To the common state of `modern_group` it adds static members, resolved regular expressions, and the owner of each
partition, which reconciliation needs so that no partition is assigned to two members at once.

Source: Kafka's `ConsumerGroup` and `ConsumerGroupMember`.
"""

from __future__ import annotations

import uuid
from collections.abc import Collection, Iterator, Mapping
from enum import IntEnum
from typing import Any, Final, TypeAlias

from msgspec import field

from ottla.broker.coordinator.core.shard import CoordinatorRecord
from ottla.broker.coordinator.core.timeline import Timeline, TimelineDict
from ottla.broker.groups.consumer.core.records import (
    CODEC,
    AssignedPartitions,
    CurrentAssignmentValue,
    MemberMetadataValue,
    PartitionMetadataKey,
    RegularExpressionKey,
    RegularExpressionValue,
)
from ottla.broker.groups.core.modern_group import LEAVE_EPOCH, ModernMember, PartitionGroup, Rejected, add_counts
from ottla.broker.groups.core.modern_records import GroupKey
from ottla.broker.groups.core.topic_metadata import Topics
from ottla.errors import ErrorCode

STATIC_LEAVE_EPOCH: Final = -2
"""The member epoch with which a static member leaves temporarily. The member keeps this epoch until it rejoins."""

Assignment: TypeAlias = Mapping[uuid.UUID, Mapping[int, int]]
"""For each topic id, the partitions with the epoch at which each was assigned. No topic is empty."""


class MemberState(IntEnum):
    """The reconciliation state of a member, as stored in records."""

    STABLE = 0
    UNREVOKED_PARTITIONS = 1
    """The member must revoke partitions and has not acknowledged that yet."""
    UNRELEASED_PARTITIONS = 2
    """The member waits for partitions that other members still own."""
    UNKNOWN = 127
    """A state written by a newer version."""


_STATES: Final = {int(state): state for state in MemberState}
_NO_METADATA: Final = MemberMetadataValue(
    instance_id=None,
    rack_id=None,
    client_id="",
    client_host="",
    subscribed_topic_names=(),
    subscribed_topic_regex="",
    server_assignor=None,
    classic_member_metadata=None,
)


class ConsumerMember(ModernMember, frozen=True, kw_only=True):
    """A member of a consumer group."""

    metadata: MemberMetadataValue = _NO_METADATA
    state: MemberState = MemberState.STABLE
    assigned: Assignment = field(default_factory=dict)
    revoking: Assignment = field(default_factory=dict)
    """Partitions pending revocation. The member owns them until it acknowledges the revocation."""

    @property
    def instance_id(self) -> str | None:
        return self.metadata.instance_id

    @property
    def regex(self) -> str | None:
        """The subscribed regular expression, if any."""
        return self.metadata.subscribed_topic_regex or None

    @property
    def is_classic(self) -> bool:
        """Whether the member uses the classic protocol."""
        return self.metadata.classic_member_metadata is not None

    def with_metadata(self, metadata: MemberMetadataValue) -> ConsumerMember:
        """Return the member with other metadata. Spelled out because `replace` takes three times as long."""
        return ConsumerMember(
            member_id=self.member_id,
            metadata=metadata,
            member_epoch=self.member_epoch,
            previous_member_epoch=self.previous_member_epoch,
            state=self.state,
            assigned=self.assigned,
            revoking=self.revoking,
        )

    def moved(
        self,
        member_epoch: int,
        previous_member_epoch: int,
        state: MemberState,
        assigned: Assignment,
        revoking: Assignment,
    ) -> ConsumerMember:
        """Return the member with another current assignment."""
        return ConsumerMember(
            member_id=self.member_id,
            metadata=self.metadata,
            member_epoch=member_epoch,
            previous_member_epoch=previous_member_epoch,
            state=state,
            assigned=assigned,
            revoking=revoking,
        )

    def with_assignment(self, value: CurrentAssignmentValue | None) -> ConsumerMember:
        if value is None:
            return self.moved(LEAVE_EPOCH, LEAVE_EPOCH, MemberState.STABLE, {}, {})
        return self.moved(
            value.member_epoch,
            value.previous_member_epoch,
            _STATES.get(value.state, MemberState.UNKNOWN),
            _read(value.assigned_partitions, value.member_epoch),
            _read(value.partitions_pending_revocation, value.member_epoch),
        )

    def partitions(self) -> Iterator[tuple[uuid.UUID, int]]:
        """Iterate over the partitions that the member owns, including those pending revocation."""
        for assignment in (self.assigned, self.revoking):
            for topic_id, partitions in assignment.items():
                for partition in partitions:
                    yield topic_id, partition

    def assignment_epoch(self, topic_id: uuid.UUID | None, partition: int) -> int | None:
        """Return the epoch at which a partition was assigned, or None if the member does not own it."""
        for assignment in (self.assigned, self.revoking):
            epoch = None if topic_id is None else assignment.get(topic_id, {}).get(partition)
            if epoch is not None:
                return epoch
        return None

    def assignment_value(self) -> CurrentAssignmentValue:
        return CurrentAssignmentValue(
            member_epoch=self.member_epoch,
            previous_member_epoch=self.previous_member_epoch,
            state=self.state,
            assigned_partitions=_written(self.assigned),
            partitions_pending_revocation=_written(self.revoking),
        )


def _written(assignment: Assignment) -> tuple[AssignedPartitions, ...]:
    return tuple(
        AssignedPartitions(topic_id=topic_id, partitions=tuple(epochs), assignment_epochs=tuple(epochs.values()))
        for topic_id, epochs in assignment.items()
    )


def _read(written: tuple[AssignedPartitions, ...], member_epoch: int) -> Assignment:
    """Partitions without an assignment epoch, as written before Kafka 4.3, take the member epoch."""
    found: dict[uuid.UUID, Mapping[int, int]] = {}
    for topic in written:
        epochs = topic.assignment_epochs
        if epochs is None or len(epochs) != len(topic.partitions):
            epochs = (max(member_epoch, 0),) * len(topic.partitions)
        if topic.partitions:
            found[topic.topic_id] = dict(zip(topic.partitions, epochs, strict=True))
    return found


class Subscriptions:
    """How many members subscribe to each topic name and regular expression, and prefer each assignor."""

    __slots__ = ("assignors", "names", "regexes")

    def __init__(self) -> None:
        self.names: dict[str, int] = {}
        self.regexes: dict[str, int] = {}
        self.assignors: dict[str, int] = {}

    def copy(self) -> Subscriptions:
        other = Subscriptions()
        other.names, other.regexes, other.assignors = self.names.copy(), self.regexes.copy(), self.assignors.copy()
        return other

    def count(self, member: ConsumerMember, change: int) -> Subscriptions:
        """Add (1) or subtract (-1) a member, and return `self`."""
        assignor = member.metadata.server_assignor
        add_counts(self.names, member.metadata.subscribed_topic_names, change)
        add_counts(self.regexes, () if member.regex is None else (member.regex,), change)
        add_counts(self.assignors, () if assignor is None else (assignor,), change)
        return self

    def assignor(self, default: str) -> str:
        """Return the assignor that most members prefer. `default` wins a tie."""
        return max(self.assignors, key=lambda name: (self.assignors[name], name == default), default=default)


class ConsumerGroup(PartitionGroup[ConsumerMember]):
    """A consumer group."""

    type_name = "consumer"
    codec = CODEC
    member_type = ConsumerMember

    def __init__(self, group_id: str, timeline: Timeline) -> None:
        super().__init__(group_id, timeline)
        self.regexes: TimelineDict[str, RegularExpressionValue] = TimelineDict(timeline)
        """The resolved regular expressions."""
        self.static_members: dict[str, str] = {}
        """Member ids by instance id."""
        self.owners: dict[tuple[uuid.UUID, int], str] = {}
        """The id of the member that owns each partition, including partitions pending revocation."""
        self.subscriptions = Subscriptions()
        self.classic_count = 0
        """The number of members that use the classic protocol."""

    @property
    def is_blank(self) -> bool:
        return super().is_blank and self.regexes.is_blank

    @property
    def has_legacy_metadata(self) -> bool:
        """Whether the group still has the obsolete partition metadata record of Kafka 4.0 or earlier."""
        return PartitionMetadataKey in self._values

    def topics_of(self, regex: str | None) -> tuple[str, ...]:
        """Return the topics of a regular expression; none while it is unresolved."""
        resolved = None if regex is None else self.regexes.get(regex)
        return () if resolved is None else resolved.topics

    def is_subscribed_to(self, topic: str) -> bool:
        subscriptions = self.subscriptions
        return topic in subscriptions.names or any(topic in self.topics_of(regex) for regex in subscriptions.regexes)

    def is_waiting(self, member: ConsumerMember) -> bool:
        """Whether another member still owns a partition of this member's target assignment."""
        return any(
            self.owners.get((topic_id, partition)) not in (None, member.member_id)
            for topic_id, partitions in self.target_of(member.member_id).items()
            for partition in partitions
        )

    def static_member(self, instance_id: str) -> ConsumerMember | None:
        member_id = self.static_members.get(instance_id)
        return None if member_id is None else self.members.get(member_id)

    def find_static_member(self, member_id: str, instance_id: str) -> ConsumerMember:
        """Return the member that has both ids.

        Raises:
            Rejected: UNKNOWN_MEMBER_ID or FENCED_INSTANCE_ID.
        """
        member = self.static_member(instance_id)
        if member is None:
            raise Rejected(ErrorCode.UNKNOWN_MEMBER_ID, f"{instance_id} is not an instance id of the group.")
        if member.member_id != member_id:
            raise Rejected(ErrorCode.FENCED_INSTANCE_ID, f"{instance_id} now is {member.member_id}'s.")
        return member

    def committed_assignor(self, default: str) -> str:
        """Return the assignor that most members prefer in the committed view."""
        subscriptions = Subscriptions()
        for _, member in self.members.committed_items():
            subscriptions.count(member, 1)
        return subscriptions.assignor(default)

    # Building records

    def regex_record(self, regex: str, value: RegularExpressionValue | None) -> CoordinatorRecord:
        return CODEC.record(RegularExpressionKey(group=self.group_id, regular_expression=regex), value)

    def _records_after_removal(self, members: Collection[ConsumerMember], topics: Topics) -> list[CoordinatorRecord]:
        left = self.subscriptions.copy()
        for member in members:
            left.count(member, -1)
        unused = [self.regex_record(regex, None) for regex in self.subscriptions.regexes if regex not in left.regexes]
        subscribed = set(left.names).union(*(self.topics_of(regex) for regex in left.regexes))
        return [*unused, self.epoch_record(self.epoch + 1, topics.hash_of(subscribed))]

    def tombstones(self) -> list[CoordinatorRecord]:
        """Build the records that delete the whole group, in the order that Kafka uses for consumer groups."""
        member_ids = [member_id for member_id, _ in self.members.items()]
        return [
            *(self._member_record(CODEC.assignment.key, member_id, None) for member_id in member_ids),
            *(self._member_record(CODEC.target.key, member_id, None) for member_id in member_ids),
            self.group_record(CODEC.target_epoch.key, None),
            *(self._member_record(CODEC.member.key, member_id, None) for member_id in member_ids),
            *(self.regex_record(regex, None) for regex, _ in self.regexes.items()),
            self.group_record(PartitionMetadataKey, None),
            self.group_record(CODEC.epoch.key, None),
        ]

    # Replaying

    def _replay_group_record(self, key: GroupKey, value: Any, offset: int) -> None:
        if isinstance(key, RegularExpressionKey):
            self.regexes.put_or_remove(key.regular_expression, value, offset=offset)
        else:
            super()._replay_group_record(key, value, offset)

    def _update_indexes(self, old: ConsumerMember | None, new: ConsumerMember | None) -> None:
        if old is not None:
            for at in old.partitions():
                if self.owners.get(at) == old.member_id:
                    del self.owners[at]
        if new is not None:
            for at in new.partitions():
                self.owners[at] = new.member_id
        if old is not None and new is not None and old.metadata == new.metadata:
            return
        if old is not None:
            self.subscriptions.count(old, -1)
            self.classic_count -= old.is_classic
            if old.instance_id is not None and self.static_members.get(old.instance_id) == old.member_id:
                del self.static_members[old.instance_id]
        if new is not None:
            self.subscriptions.count(new, 1)
            self.classic_count += new.is_classic
            if new.instance_id is not None:
                self.static_members[new.instance_id] = new.member_id

    def rebuild(self) -> None:
        self.static_members.clear()
        self.owners.clear()
        self.subscriptions = Subscriptions()
        self.classic_count = 0
        super().rebuild()
