"""The records of share groups in `__consumer_offsets` (KIP-932), in the versions that Kafka 4.3 writes.

Source: Apache Kafka's `ShareGroup*Key/Value` schemas and `GroupCoordinatorRecordHelpers`.
"""

import uuid
from typing import Final

from msgspec import Struct

from ottla._protocol.schema import Int32, Int64
from ottla.broker.coordinator.core.record_schema import RecordKind, RecordType
from ottla.broker.groups.core.modern_records import (
    AssignmentValue,
    GroupKey,
    MemberKey,
    ModernCodec,
    TargetMemberValue,
    TargetMetadataValue,
    TargetPartitions,
)


class ShareGroupKey(GroupKey, frozen=True, kw_only=True):
    """Key of the group epoch."""


class ShareTargetMetadataKey(GroupKey, frozen=True, kw_only=True):
    """Key of the assignment epoch."""


class ShareStatePartitionsKey(GroupKey, frozen=True, kw_only=True):
    """Key of the list of partitions that have state in the share coordinator."""


class ShareMemberMetadataKey(MemberKey, frozen=True, kw_only=True):
    """Key of a member's metadata."""


class ShareTargetMemberKey(MemberKey, frozen=True, kw_only=True):
    """Key of a member's target assignment."""


class ShareCurrentAssignmentKey(MemberKey, frozen=True, kw_only=True):
    """Key of a member's current assignment."""


class ShareGroupEpochValue(Struct, frozen=True, kw_only=True):
    epoch: Int32
    metadata_hash: Int64
    """See `topic_metadata`. Signed, as in Java."""


class ShareMemberMetadataValue(Struct, frozen=True, kw_only=True):
    rack_id: str | None
    client_id: str
    client_host: str
    subscribed_topic_names: tuple[str, ...]
    """Sorted when written."""


class ShareCurrentAssignmentValue(AssignmentValue, frozen=True, kw_only=True):
    assigned_partitions: tuple[TargetPartitions, ...]


class NamedTopic(Struct, frozen=True, kw_only=True):
    topic_id: uuid.UUID
    topic_name: str


class NamedPartitions(NamedTopic, frozen=True, kw_only=True):
    partitions: tuple[Int32, ...]


class ShareStatePartitionsValue(Struct, frozen=True, kw_only=True):
    initializing_topics: tuple[NamedPartitions, ...] = ()
    """The topics whose initialization in the share coordinator is pending."""
    initialized_topics: tuple[NamedPartitions, ...] = ()
    deleting_topics: tuple[NamedTopic, ...] = ()
    """The topics whose deletion in the share coordinator is pending."""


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
