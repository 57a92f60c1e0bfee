"""What the records of consumer, share and streams groups have in common.

Each of these group types stores the same five records, under its own record kinds: see `ModernCodec`.
"""

import uuid
from collections.abc import Iterable
from typing import Annotated, Final

from msgspec import Struct

from ottla._protocol.schema import Int8, Int32, Int64, Wire
from ottla.broker.coordinator.core.record_schema import RecordCodec, RecordType
from ottla.broker.groups.core.assignors.model import Target


class GroupKey(Struct, frozen=True, kw_only=True):
    """Base class of all keys in `__consumer_offsets`."""

    group: str


class MemberKey(GroupKey, frozen=True, kw_only=True):
    """Base class of the keys of per-member records."""

    member: str


class TargetMetadataValue(Struct, frozen=True, kw_only=True):
    assignment_epoch: Int32
    assignment_timestamp_ms: Annotated[Int64, Wire(tag=0)] = 0
    """When the target assignment was computed, in Unix milliseconds; 0 if unknown."""


class TargetPartitions(Struct, frozen=True, kw_only=True):
    topic_id: uuid.UUID
    partitions: tuple[Int32, ...]


class TargetMemberValue(Struct, frozen=True, kw_only=True):
    """The target assignment of a member of a consumer or share group."""

    topic_partitions: tuple[TargetPartitions, ...]


class AssignmentValue(Struct, frozen=True, kw_only=True):
    """The leading fields of every current assignment."""

    member_epoch: Int32
    previous_member_epoch: Int32
    state: Int8


class ModernCodec(RecordCodec):
    """The record types of one group type.

    Attributes:
        epoch: The group epoch and the hash of the subscribed topics.
        member: A member's metadata, such as its client id and subscription.
        target_epoch: The group epoch for which the target assignment was computed.
        target: A member's target assignment.
        assignment: A member's current assignment and member epoch.
        others: The record types that only this group type has.
    """

    def __init__(
        self,
        *others: RecordType[GroupKey],
        epoch: RecordType[GroupKey],
        member: RecordType[MemberKey],
        target_epoch: RecordType[GroupKey],
        target: RecordType[MemberKey],
        assignment: RecordType[MemberKey],
    ) -> None:
        super().__init__(epoch, member, target_epoch, target, assignment, *others)
        self.epoch: Final = epoch
        self.member: Final = member
        self.target_epoch: Final = target_epoch
        self.target: Final = target
        self.assignment: Final = assignment
        self.others: Final = others


def write_partitions(target: Target) -> tuple[TargetPartitions, ...]:
    """Convert partitions by topic id to their form in records."""
    return tuple(TargetPartitions(topic_id=t, partitions=tuple(sorted(partitions))) for t, partitions in target.items())


def read_partitions(topics: Iterable[TargetPartitions]) -> Target:
    """The inverse of `write_partitions`. Topics without partitions are dropped."""
    return {t.topic_id: frozenset(t.partitions) for t in topics if t.partitions}
