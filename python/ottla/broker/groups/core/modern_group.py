"""The state that consumer (KIP-848), share (KIP-932) and streams (KIP-1071) groups have in common.

Kafka calls these *modern* groups. All of them converge through three epochs:

- The *group epoch* is bumped when the members, their subscriptions or the subscribed topics change.
- The *assignment epoch* is the group epoch for which the *target assignment* was last computed.
- A *member epoch* reaches the assignment epoch as the member's *current assignment* is reconciled with its target.

Only `ModernGroup.replay` changes durable state. That state lives in `TimelineDict`s, so it has a committed and a latest
view and can be rolled back. Methods that decide on a change return records, which take effect when they are replayed.
`modern_heartbeats` has the common request handling.

Source: Kafka's `ModernGroup` and `ModernGroupMember`.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from enum import StrEnum
from types import MappingProxyType
from typing import Any, ClassVar, Final, Generic, Self, TypeVar

from msgspec import Struct
from msgspec.structs import replace

from ottla.broker.coordinator.core.shard import CoordinatorRecord
from ottla.broker.coordinator.core.timeline import Timeline, TimelineDict
from ottla.broker.groups.core.assignors.model import Target
from ottla.broker.groups.core.modern_records import (
    AssignmentValue,
    GroupKey,
    MemberKey,
    ModernCodec,
    TargetMemberValue,
    TargetMetadataValue,
    read_partitions,
    write_partitions,
)
from ottla.broker.groups.core.topic_metadata import Topics
from ottla.errors import ErrorCode

LEAVE_EPOCH: Final = -1
"""The member epoch in the heartbeat of a member that leaves the group."""


class Rejected(Exception):
    """A request is rejected; the response carries `code` and `message`."""

    def __init__(self, code: ErrorCode, message: str) -> None:
        super().__init__(f"{code.name}: {message}")
        self.code = code
        self.message = message


class ModernGroupState(StrEnum):
    """The state of a group, spelled as in responses."""

    EMPTY = "Empty"
    NOT_READY = "NotReady"
    """Streams groups only: the topology is missing or does not match the topics."""
    ASSIGNING = "Assigning"
    RECONCILING = "Reconciling"
    STABLE = "Stable"
    DEAD = "Dead"
    """Only reported when an unknown group is described."""


class ModernMember(Struct, frozen=True, kw_only=True):
    """An immutable member. Each group type adds its form of the current assignment."""

    member_id: str
    metadata: Any = None
    """The value of the member's metadata record."""
    member_epoch: int = 0
    previous_member_epoch: int = -1
    state: int = 0
    """The reconciliation state; 0 means stable in every group type."""

    def with_metadata(self, metadata: Any) -> Self:
        """Return the member with other metadata."""
        return replace(self, metadata=metadata)

    def with_assignment(self, value: Any) -> Self:
        """Return the member after a current assignment record, or after its tombstone if `value` is None."""
        raise NotImplementedError

    def assignment_value(self) -> AssignmentValue:
        """Return the value of the member's current assignment record."""
        raise NotImplementedError

    def is_reconciled(self, assignment_epoch: int) -> bool:
        """Whether the member has reached its target assignment of that epoch."""
        return self.state == 0 and self.member_epoch == assignment_epoch

    def check_epoch(self, epoch: int, may_retry: Callable[[], bool] = lambda: True) -> None:
        """Validate the member epoch of a heartbeat.

        Args:
            may_retry: Whether to accept the previous epoch, which a member sends after it has missed a response.

        Raises:
            Rejected: FENCED_MEMBER_EPOCH.
        """
        if epoch in (0, self.member_epoch) or (epoch == self.previous_member_epoch < self.member_epoch and may_retry()):
            return
        message = f"The member is at epoch {self.member_epoch}, not {epoch}. It has to start over with nothing."
        raise Rejected(ErrorCode.FENCED_MEMBER_EPOCH, message)


M = TypeVar("M", bound=ModernMember)
T = TypeVar("T")


class ModernGroup(ABC, Generic[M, T]):
    """A group with members of type `M` and per-member target assignments of type `T`."""

    type_name: ClassVar[str]
    """The group type and protocol type that ListGroups reports."""
    codec: ClassVar[ModernCodec]
    initial_epoch: ClassVar[int] = 1
    """The group epoch and assignment epoch before the first record."""
    member_type: type[M]
    empty_target: T

    def __init__(self, group_id: str, timeline: Timeline) -> None:
        self.group_id: Final = group_id
        self._values: TimelineDict[type[GroupKey], Any] = TimelineDict(timeline)
        """The values of the records that exist once per group, by key schema."""
        self.members: TimelineDict[str, M] = TimelineDict(timeline)
        self.targets: TimelineDict[str, T] = TimelineDict(timeline)
        self.checked_at_epoch: int | None = None
        """The group epoch at which the subscribed topics were last hashed; None if they may have changed since."""

    # Implemented by each group type

    @abstractmethod
    def is_subscribed_to(self, topic: str) -> bool:
        """Whether any member consumes the topic."""

    @abstractmethod
    def _read_target(self, value: Any) -> T:
        """Convert the value of a target assignment record."""

    @abstractmethod
    def _target_value(self, target: T) -> object:
        """The inverse of `_read_target`."""

    @abstractmethod
    def _records_after_removal(self, members: Collection[M], topics: Topics) -> list[CoordinatorRecord]:
        """Return the records that follow the tombstones of `members`. The last one bumps the group epoch."""

    def _update_indexes(self, old: M | None, new: M | None) -> None:
        """Update state derived from the members after one was added, changed or removed."""

    # Queries. They include uncommitted changes, unless their name says "committed".

    @property
    def exists(self) -> bool:
        return self.codec.epoch.key in self._values or len(self.members) > 0

    @property
    def is_committed(self) -> bool:
        return self._values.get_committed(self.codec.epoch.key) is not None or self.members.has_committed

    @property
    def is_blank(self) -> bool:
        """Whether the group has no state, and no rollback can restore any."""
        return self._values.is_blank and self.members.is_blank and self.targets.is_blank

    @property
    def epoch(self) -> int:
        value = self._values.get(self.codec.epoch.key)
        return self.initial_epoch if value is None else int(value.epoch)

    @property
    def committed_epoch(self) -> int:
        value = self._values.get_committed(self.codec.epoch.key)
        return self.initial_epoch if value is None else int(value.epoch)

    @property
    def metadata_hash(self) -> int:
        """The hash of the subscribed topics at the last epoch bump (see `topic_metadata`)."""
        value = self._values.get(self.codec.epoch.key)
        return 0 if value is None else int(value.metadata_hash)

    @property
    def assignment_epoch(self) -> int:
        value: TargetMetadataValue | None = self._values.get(self.codec.target_epoch.key)
        return self.initial_epoch if value is None else value.assignment_epoch

    @property
    def committed_assignment_epoch(self) -> int:
        value: TargetMetadataValue | None = self._values.get_committed(self.codec.target_epoch.key)
        return self.initial_epoch if value is None else value.assignment_epoch

    def committed_state(self, topics: Topics) -> ModernGroupState:
        """Return the state to report in descriptions and listings."""
        if not self.members.has_committed:
            return ModernGroupState.EMPTY
        assignment_epoch = self.committed_assignment_epoch
        if self.committed_epoch > assignment_epoch:
            return ModernGroupState.ASSIGNING
        if all(member.is_reconciled(assignment_epoch) for _, member in self.members.committed_items()):
            return ModernGroupState.STABLE
        return ModernGroupState.RECONCILING

    def target_of(self, member_id: str) -> T:
        return self.targets.get(member_id) or self.empty_target

    def find_member(self, member_id: str, *, create: bool = False) -> M:
        """Return a member. With `create`, an unknown id yields a new member that is not in the group yet.

        Raises:
            Rejected: UNKNOWN_MEMBER_ID.
        """
        member = self.members.get(member_id)
        if member is None and not create:
            raise Rejected(ErrorCode.UNKNOWN_MEMBER_ID, f"{member_id} is no member of {self.group_id}.")
        return member or self.member_type(member_id=member_id)

    def check_capacity(self, member_id: str, limit: int) -> None:
        """Reject a new member of a full group.

        Raises:
            Rejected: GROUP_MAX_SIZE_REACHED.
        """
        if len(self.members) >= limit and member_id not in self.members:
            raise Rejected(ErrorCode.GROUP_MAX_SIZE_REACHED, f"The group has {limit} members, which is the most.")

    # Group epoch and target assignment

    @property
    def needs_topic_check(self) -> bool:
        """Whether the stored hash of the subscribed topics may be stale."""
        return self.checked_at_epoch is None or self.epoch < self.checked_at_epoch

    def update_epoch(self, metadata_hash: int, records: list[CoordinatorRecord], *, force: bool, **fields: int) -> int:
        """Bump the group epoch if the hash of the subscribed topics has changed or `force` is set; return the epoch.

        Args:
            records: Receives the epoch record.
            fields: Further fields of that record.
        """
        epoch = self.epoch
        if force or metadata_hash != self.metadata_hash:
            epoch += 1
            records.append(self.epoch_record(epoch, metadata_hash, **fields))
        # If the epoch record is lost, the group epoch stays below `checked_at_epoch`, and the next heartbeat checks
        # again.
        self.checked_at_epoch = epoch
        return epoch

    def needs_targets(self, epoch: int, *, interval_ms: int, wall_ms: int) -> bool:
        """Whether the target assignment is older than `epoch`, and at least `interval_ms` old."""
        if self.assignment_epoch >= epoch:
            return False
        value: TargetMetadataValue | None = self._values.get(self.codec.target_epoch.key)
        assigned_ms = 0 if value is None else value.assignment_timestamp_ms
        return not (assigned_ms and interval_ms) or wall_ms >= assigned_ms + interval_ms

    # Building records

    def group_record(self, key: type[GroupKey], value: object) -> CoordinatorRecord:
        """Build a record that exists once per group, or its tombstone if `value` is None."""
        return self.codec.record(key(group=self.group_id), value)

    def _member_record(self, key: type[MemberKey], member_id: str, value: object) -> CoordinatorRecord:
        return self.codec.record(key(group=self.group_id, member=member_id), value)

    def epoch_record(self, epoch: int, metadata_hash: int, **fields: int) -> CoordinatorRecord:
        value = self.codec.epoch.value(epoch=epoch, metadata_hash=metadata_hash, **fields)
        return self.group_record(self.codec.epoch.key, value)

    def metadata_record(self, member: M) -> CoordinatorRecord:
        return self._member_record(self.codec.member.key, member.member_id, member.metadata)

    def assignment_record(self, member: M) -> CoordinatorRecord:
        return self._member_record(self.codec.assignment.key, member.member_id, member.assignment_value())

    def target_record(self, member_id: str, target: T) -> CoordinatorRecord:
        return self._member_record(self.codec.target.key, member_id, self._target_value(target))

    def target_records(self, targets: Mapping[str, T], epoch: int, wall_ms: int) -> list[CoordinatorRecord]:
        """Build the records of a new target assignment: the targets that changed, then the assignment epoch."""
        changed = [self.target_record(m, target) for m, target in targets.items() if self.targets.get(m) != target]
        value = TargetMetadataValue(assignment_epoch=epoch, assignment_timestamp_ms=wall_ms)
        return [*changed, self.group_record(self.codec.target_epoch.key, value)]

    def member_tombstones(self, member_ids: Iterable[str]) -> list[CoordinatorRecord]:
        keys = (self.codec.assignment.key, self.codec.target.key, self.codec.member.key)
        return [self._member_record(key, member_id, None) for member_id in member_ids for key in keys]

    def removal_records(self, members: Collection[M], topics: Topics) -> list[CoordinatorRecord]:
        """Build the records that remove members and bump the group epoch."""
        return self.member_tombstones([m.member_id for m in members]) + self._records_after_removal(members, topics)

    def tombstones(self) -> list[CoordinatorRecord]:
        """Build the records that delete the whole group, except for its offsets."""
        types = (self.codec.target_epoch, *self.codec.others, self.codec.epoch)
        of_members = self.member_tombstones(member_id for member_id, _ in self.members.items())
        return of_members + [self.group_record(each.key, None) for each in types]

    # Replaying

    def replay(self, key: GroupKey, value: Any, *, offset: int) -> None:
        """Apply a record, or a tombstone if `value` is None."""
        if not isinstance(key, MemberKey):
            self._replay_group_record(key, value, offset)
        elif type(key) is self.codec.target.key:
            self.targets.put_or_remove(key.member, None if value is None else self._read_target(value), offset=offset)
        elif (old := self.members.get(key.member)) is not None or value is not None:
            # After compaction, a member's current assignment may precede its metadata in the log.
            member = old or self.member_type(member_id=key.member)
            new: M | None
            if type(key) is self.codec.assignment.key:
                new = member.with_assignment(value)
            else:
                new = None if value is None else member.with_metadata(value)
            self.members.put_or_remove(key.member, new, offset=offset)
            self._update_indexes(old, new)

    def _replay_group_record(self, key: GroupKey, value: Any, offset: int) -> None:
        self._values.put_or_remove(type(key), value, offset=offset)

    def rebuild(self) -> None:
        """Recompute derived state after a rollback. Subclasses clear their indexes first."""
        self.checked_at_epoch = None
        for _, member in self.members.items():
            self._update_indexes(None, member)


class PartitionGroup(ModernGroup[M, Target]):
    """A group that assigns topic partitions: a consumer or share group."""

    empty_target: Target = MappingProxyType({})

    @property
    def described_assignment_epoch(self) -> int:
        """The assignment epoch to report. An empty group has nothing to assign, so it reports its group epoch."""
        return self.committed_assignment_epoch if self.members.has_committed else self.committed_epoch

    def _read_target(self, value: TargetMemberValue) -> Target:
        return read_partitions(value.topic_partitions)

    def _target_value(self, target: Target) -> TargetMemberValue:
        return TargetMemberValue(topic_partitions=write_partitions(target))


G = TypeVar("G", bound=ModernGroup[Any, Any])


class ModernGroups(Generic[G]):
    """The groups of one type in one shard, by group id."""

    def __init__(self, group_type: type[G], timeline: Timeline) -> None:
        self.group_type: Final = group_type
        self._timeline = timeline
        self._groups: dict[str, G] = {}

    def get(self, group_id: str) -> G | None:
        """Return a group that exists in the latest view."""
        group = self._groups.get(group_id)
        return group if group is not None and group.exists else None

    def get_committed(self, group_id: str) -> G | None:
        """Return a group that exists in the committed view."""
        group = self._groups.get(group_id)
        return group if group is not None and group.is_committed else None

    def get_or_blank(self, group_id: str) -> G:
        """Return the group, or a blank one that starts to exist when its first records are replayed."""
        group = self._groups.get(group_id)
        if group is None:
            group = self._groups[group_id] = self.group_type(group_id, self._timeline)
        return group

    def __iter__(self) -> Iterator[G]:
        """Iterate over the groups that exist in the latest view."""
        return (group for group in list(self._groups.values()) if group.exists)

    def committed(self) -> Iterator[G]:
        """Iterate over the groups that exist in the committed view."""
        return (group for group in list(self._groups.values()) if group.is_committed)

    def replay(self, key: GroupKey, value: object, *, offset: int) -> None:
        if value is not None or key.group in self._groups:
            self.get_or_blank(key.group).replay(key, value, offset=offset)

    def rebuild(self) -> None:
        """Recompute the derived state of all groups after a rollback."""
        for group in self._groups.values():
            group.rebuild()

    def sweep(self) -> None:
        """Evict blank groups from memory."""
        self._groups = {group_id: group for group_id, group in self._groups.items() if not group.is_blank}


def add_counts(counts: dict[str, int], keys: Iterable[str], change: int) -> None:
    """Add `change` to the count of each key, and drop counts that reach zero."""
    for key in keys:
        count = counts.get(key, 0) + change
        if count:
            counts[key] = count
        else:
            del counts[key]
