"""The records of share groups in `__consumer_offsets` (KIP-932), in the versions that Kafka 4.3 writes.

Source: Apache Kafka's `ShareGroup*Key/Value` schemas and `GroupCoordinatorRecordHelpers`.
"""

import uuid
from typing import Final

from ottla._common.frozen import frozen
from ottla.broker.coordinator.core.record_schema import RecordKind, RecordType, Schema, required
from ottla.broker.groups.core.modern_records import (
    AssignmentValue,
    GroupKey,
    MemberKey,
    ModernCodec,
    TargetMemberValue,
    TargetMetadataValue,
    TargetPartitions,
)


@frozen
class ShareGroupKey(GroupKey):
    """Key of the group epoch."""


@frozen
class ShareTargetMetadataKey(GroupKey):
    """Key of the assignment epoch."""


@frozen
class ShareStatePartitionsKey(GroupKey):
    """Key of the list of partitions that have state in the share coordinator."""


@frozen
class ShareMemberMetadataKey(MemberKey):
    """Key of a member's metadata."""


@frozen
class ShareTargetMemberKey(MemberKey):
    """Key of a member's target assignment."""


@frozen
class ShareCurrentAssignmentKey(MemberKey):
    """Key of a member's current assignment."""


@frozen
class ShareGroupEpochValue(Schema):
    epoch: int = required("int32")
    metadata_hash: int = required("int64")
    """See `topic_metadata`. Signed, as in Java."""


@frozen
class ShareMemberMetadataValue(Schema):
    rack_id: str | None = required("string")
    client_id: str = required("string")
    client_host: str = required("string")
    subscribed_topic_names: tuple[str, ...] = required("string")
    """Sorted when written."""


@frozen
class ShareCurrentAssignmentValue(AssignmentValue):
    assigned_partitions: tuple[TargetPartitions, ...]


@frozen
class NamedTopic(Schema):
    topic_id: uuid.UUID = required("uuid")
    topic_name: str = required("string")


@frozen
class NamedPartitions(NamedTopic):
    partitions: tuple[int, ...] = required("int32")


@frozen
class ShareStatePartitionsValue(Schema):
    initializing_topics: tuple[NamedPartitions, ...] = ()
    """Their initialization in the share coordinator is pending."""
    initialized_topics: tuple[NamedPartitions, ...] = ()
    deleting_topics: tuple[NamedTopic, ...] = ()
    """Their deletion in the share coordinator is pending."""


CODEC: Final = ModernCodec(
    RecordType(RecordKind.SHARE_GROUP_STATE_PARTITION_METADATA, ShareStatePartitionsKey, ShareStatePartitionsValue),
    epoch=RecordType(RecordKind.SHARE_GROUP_METADATA, ShareGroupKey, ShareGroupEpochValue),
    member=RecordType(RecordKind.SHARE_GROUP_MEMBER_METADATA, ShareMemberMetadataKey, ShareMemberMetadataValue),
    target_epoch=RecordType(
        RecordKind.SHARE_GROUP_TARGET_ASSIGNMENT_METADATA, ShareTargetMetadataKey, TargetMetadataValue
    ),
    target=RecordType(RecordKind.SHARE_GROUP_TARGET_ASSIGNMENT_MEMBER, ShareTargetMemberKey, TargetMemberValue),
    assignment=RecordType(
        RecordKind.SHARE_GROUP_CURRENT_MEMBER_ASSIGNMENT, ShareCurrentAssignmentKey, ShareCurrentAssignmentValue
    ),
)
