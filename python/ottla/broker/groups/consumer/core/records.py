"""The records of consumer groups in `__consumer_offsets` (KIP-848), written in the same versions as Kafka 4.3.

Source: Apache Kafka's `ConsumerGroup*Key/Value` schemas, `GroupCoordinatorRecordHelpers`, and the files of a running
4.3.1 (tests/golden/consumer_offsets).
"""

import uuid
from typing import Annotated, Final

from msgspec import Struct

from ottla._protocol.schema import Int32, Int64, Wire
from ottla.broker.coordinator.core.record_schema import RecordKind, RecordType
from ottla.broker.groups.core.modern_records import (
    AssignmentValue,
    GroupKey,
    MemberKey,
    ModernCodec,
    TargetMemberValue,
    TargetMetadataValue,
)


class ConsumerGroupKey(GroupKey, frozen=True, kw_only=True):
    """Key of the group epoch."""


class PartitionMetadataKey(GroupKey, frozen=True, kw_only=True):
    """Key of the subscribed topics' metadata, which only Kafka 4.0 and earlier write."""


class MemberMetadataKey(MemberKey, frozen=True, kw_only=True):
    """Key of a member's metadata."""


class TargetMetadataKey(GroupKey, frozen=True, kw_only=True):
    """Key of the assignment epoch."""


class TargetMemberKey(MemberKey, frozen=True, kw_only=True):
    """Key of a member's target assignment."""


class CurrentAssignmentKey(MemberKey, frozen=True, kw_only=True):
    """Key of a member's current assignment."""


class RegularExpressionKey(GroupKey, frozen=True, kw_only=True):
    """Key of the topics that a regular expression resolved to."""

    regular_expression: str


class GroupEpochValue(Struct, frozen=True, kw_only=True):
    epoch: Int32
    metadata_hash: Annotated[Int64, Wire(tag=0)] = 0
    """See `topic_metadata`. Signed, as in Java."""


class _PartitionRacks(Struct, frozen=True, kw_only=True):
    partition: Int32
    racks: tuple[str, ...]


class _TopicMetadata(Struct, frozen=True, kw_only=True):
    topic_id: uuid.UUID
    topic_name: str
    num_partitions: Int32
    partition_metadata: tuple[_PartitionRacks, ...]


class PartitionMetadataValue(Struct, frozen=True, kw_only=True):
    topics: tuple[_TopicMetadata, ...]


class ClassicProtocol(Struct, frozen=True, kw_only=True):
    name: str
    metadata: bytes


class ClassicMemberMetadata(Struct, frozen=True, kw_only=True):
    """Additional metadata of a member that uses the classic protocol."""

    session_timeout_ms: Int32
    supported_protocols: tuple[ClassicProtocol, ...]


class MemberMetadataValue(Struct, frozen=True, kw_only=True):
    instance_id: str | None
    rack_id: str | None
    client_id: str
    client_host: str
    subscribed_topic_names: tuple[str, ...]
    """Sorted when written."""
    subscribed_topic_regex: str | None
    rebalance_timeout_ms: Int32 = -1
    server_assignor: str | None
    classic_member_metadata: Annotated[ClassicMemberMetadata | None, Wire(tag=0)] = ClassicMemberMetadata(
        session_timeout_ms=0, supported_protocols=()
    )
    """None for a member that uses the consumer protocol. None differs from the default, so it is written explicitly."""


class AssignedPartitions(Struct, frozen=True, kw_only=True):
    topic_id: uuid.UUID
    partitions: tuple[Int32, ...]
    assignment_epochs: Annotated[tuple[Int32, ...] | None, Wire(tag=0)] = None
    """For each partition, the epoch at which it was assigned to the member (KIP-1251)."""


class CurrentAssignmentValue(AssignmentValue, frozen=True, kw_only=True):
    assigned_partitions: tuple[AssignedPartitions, ...]
    partitions_pending_revocation: tuple[AssignedPartitions, ...]


class RegularExpressionValue(Struct, frozen=True, kw_only=True):
    topics: tuple[str, ...]
    """Sorted when written."""
    version: Int64
    """The metadata offset at which the expression was resolved."""
    timestamp_ms: Int64
    """When the expression was resolved, in Unix milliseconds."""


CODEC: Final = ModernCodec(
    RecordType(RecordKind.CONSUMER_GROUP_PARTITION_METADATA, PartitionMetadataKey, PartitionMetadataValue),
    RecordType(RecordKind.CONSUMER_GROUP_REGULAR_EXPRESSION, RegularExpressionKey, RegularExpressionValue),
    epoch=RecordType(RecordKind.CONSUMER_GROUP_METADATA, ConsumerGroupKey, GroupEpochValue),
    member=RecordType(RecordKind.CONSUMER_GROUP_MEMBER_METADATA, MemberMetadataKey, MemberMetadataValue),
    target_epoch=RecordType(
        RecordKind.CONSUMER_GROUP_TARGET_ASSIGNMENT_METADATA, TargetMetadataKey, TargetMetadataValue
    ),
    target=RecordType(RecordKind.CONSUMER_GROUP_TARGET_ASSIGNMENT_MEMBER, TargetMemberKey, TargetMemberValue),
    assignment=RecordType(
        RecordKind.CONSUMER_GROUP_CURRENT_MEMBER_ASSIGNMENT, CurrentAssignmentKey, CurrentAssignmentValue
    ),
)
