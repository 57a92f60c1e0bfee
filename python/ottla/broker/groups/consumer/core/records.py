"""The records of consumer groups in `__consumer_offsets` (KIP-848), written in the same versions as Kafka 4.3.

Source: Apache Kafka's `ConsumerGroup*Key/Value` schemas, `GroupCoordinatorRecordHelpers`, and the files of a running
4.3.1 (tests/golden/consumer_offsets).
"""

import uuid
from dataclasses import field
from typing import Final

from ottla._common.frozen import frozen
from ottla.broker.coordinator.core.record_schema import RecordKind, RecordType, Schema, optional, required
from ottla.broker.groups.core.modern_records import (
    AssignmentValue,
    GroupKey,
    MemberKey,
    ModernCodec,
    TargetMemberValue,
    TargetMetadataValue,
)


@frozen
class ConsumerGroupKey(GroupKey):
    """Key of the group epoch."""


@frozen
class PartitionMetadataKey(GroupKey):
    """Key of the subscribed topics' metadata, which only Kafka 4.0 and earlier write."""


@frozen
class MemberMetadataKey(MemberKey):
    """Key of a member's metadata."""


@frozen
class TargetMetadataKey(GroupKey):
    """Key of the assignment epoch."""


@frozen
class TargetMemberKey(MemberKey):
    """Key of a member's target assignment."""


@frozen
class CurrentAssignmentKey(MemberKey):
    """Key of a member's current assignment."""


@frozen
class RegularExpressionKey(GroupKey):
    """Key of the topics that a regular expression resolved to."""

    regular_expression: str = required("string")


@frozen
class GroupEpochValue(Schema):
    epoch: int = required("int32")
    metadata_hash: int = optional("int64", 0, tag=0)
    """See `topic_metadata`. Signed, as in Java."""


@frozen
class _PartitionRacks(Schema):
    partition: int = required("int32")
    racks: tuple[str, ...] = required("string")


@frozen
class _TopicMetadata(Schema):
    topic_id: uuid.UUID = required("uuid")
    topic_name: str = required("string")
    num_partitions: int = required("int32")
    partition_metadata: tuple[_PartitionRacks, ...]


@frozen
class PartitionMetadataValue(Schema):
    topics: tuple[_TopicMetadata, ...]


@frozen
class ClassicProtocol(Schema):
    name: str = required("string")
    metadata: bytes = required("bytes")


@frozen
class ClassicMemberMetadata(Schema):
    """Additional metadata of a member that uses the classic protocol."""

    session_timeout_ms: int = required("int32")
    supported_protocols: tuple[ClassicProtocol, ...]


@frozen
class MemberMetadataValue(Schema):
    instance_id: str | None = required("string")
    rack_id: str | None = required("string")
    client_id: str = required("string")
    client_host: str = required("string")
    subscribed_topic_names: tuple[str, ...] = required("string")
    """Sorted when written."""
    subscribed_topic_regex: str | None = required("string")
    rebalance_timeout_ms: int = optional("int32", -1)
    server_assignor: str | None = required("string")
    classic_member_metadata: ClassicMemberMetadata | None = field(
        metadata={"tag": 0}, default=ClassicMemberMetadata(session_timeout_ms=0, supported_protocols=())
    )
    """None for a member that uses the consumer protocol. None is not the default, so it is always written."""


@frozen
class AssignedPartitions(Schema):
    topic_id: uuid.UUID = required("uuid")
    partitions: tuple[int, ...] = required("int32")
    assignment_epochs: tuple[int, ...] | None = optional("int32", None, tag=0)
    """For each partition, the epoch at which it was assigned to the member (KIP-1251)."""


@frozen
class CurrentAssignmentValue(AssignmentValue):
    assigned_partitions: tuple[AssignedPartitions, ...]
    partitions_pending_revocation: tuple[AssignedPartitions, ...]


@frozen
class RegularExpressionValue(Schema):
    topics: tuple[str, ...] = required("string")
    """Sorted when written."""
    version: int = required("int64")
    """The metadata offset at which the expression was resolved."""
    timestamp_ms: int = required("int64")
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
