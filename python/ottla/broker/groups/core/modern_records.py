"""What the records of consumer, share and streams groups have in common.

Each of these group types stores the same five records, under its own record kinds: see `ModernCodec`.
"""

import uuid
from collections.abc import Iterable
from typing import Final

from ottla._common.frozen import frozen
from ottla.broker.coordinator.core.record_schema import RecordCodec, RecordType, Schema, optional, required
from ottla.broker.groups.core.assignors.model import Target


@frozen
class GroupKey(Schema):
    """Base class of all keys in `__consumer_offsets`."""

    group: str = required("string")


@frozen
class MemberKey(GroupKey):
    """Base class of the keys of per-member records."""

    member: str = required("string")


@frozen
class TargetMetadataValue(Schema):
    assignment_epoch: int = required("int32")
    assignment_timestamp_ms: int = optional("int64", 0, tag=0)
    """When the target assignment was computed, in Unix milliseconds; 0 if unknown."""


@frozen
class TargetPartitions(Schema):
    topic_id: uuid.UUID = required("uuid")
    partitions: tuple[int, ...] = required("int32")


@frozen
class TargetMemberValue(Schema):
    """The target assignment of a member of a consumer or share group."""

    topic_partitions: tuple[TargetPartitions, ...]


@frozen
class AssignmentValue(Schema):
    """The leading fields of every current assignment."""

    member_epoch: int = required("int32")
    previous_member_epoch: int = required("int32")
    state: int = required("int8")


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
