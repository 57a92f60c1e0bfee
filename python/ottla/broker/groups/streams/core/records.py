"""The records of streams groups in `__consumer_offsets` (KIP-1071), in the versions that Kafka 4.3 writes.

Source: Apache Kafka's `StreamsGroup*Key/Value` schemas.
"""

from typing import Annotated, Final

from msgspec import Struct

from ottla._protocol.schema import Int16, Int32, Int64, UInt16, Wire
from ottla.broker.coordinator.core.record_schema import RecordKind, RecordType
from ottla.broker.groups.core.modern_records import (
    AssignmentValue,
    GroupKey,
    MemberKey,
    ModernCodec,
    TargetMetadataValue,
)


class StreamsGroupKey(GroupKey, frozen=True, kw_only=True):
    """Key of the group epoch."""


class StreamsTargetMetadataKey(GroupKey, frozen=True, kw_only=True):
    """Key of the assignment epoch."""


class StreamsTopologyKey(GroupKey, frozen=True, kw_only=True):
    """Key of the application's topology."""


class StreamsMemberKey(MemberKey, frozen=True, kw_only=True):
    """Key of a member's metadata."""


class StreamsTargetMemberKey(MemberKey, frozen=True, kw_only=True):
    """Key of a member's target assignment."""


class StreamsCurrentAssignmentKey(MemberKey, frozen=True, kw_only=True):
    """Key of a member's current assignment."""


class Pair(Struct, frozen=True, kw_only=True):
    key: str
    value: str


class StreamsGroupEpochValue(Struct, frozen=True, kw_only=True):
    epoch: Int32
    metadata_hash: Int64
    validated_topology_epoch: Annotated[Int32, Wire(tag=0)] = -1


class Endpoint(Struct, frozen=True, kw_only=True):
    host: str
    port: UInt16


class StreamsMemberValue(Struct, frozen=True, kw_only=True):
    instance_id: str | None
    rack_id: str | None
    client_id: str
    client_host: str
    rebalance_timeout_ms: Int32
    topology_epoch: Int32
    process_id: str
    user_endpoint: Endpoint | None
    client_tags: tuple[Pair, ...]


class Tasks(Struct, frozen=True, kw_only=True):
    subtopology_id: str
    partitions: tuple[Int32, ...]


class StreamsTargetMemberValue(Struct, frozen=True, kw_only=True):
    active_tasks: tuple[Tasks, ...]
    standby_tasks: tuple[Tasks, ...]
    warmup_tasks: tuple[Tasks, ...]


class HeldTasks(Tasks, frozen=True, kw_only=True):
    assignment_epochs: Annotated[tuple[Int32, ...] | None, Wire(tag=0)] = None


class StreamsCurrentAssignmentValue(AssignmentValue, frozen=True, kw_only=True):
    active_tasks: tuple[HeldTasks, ...]
    standby_tasks: tuple[HeldTasks, ...]
    warmup_tasks: tuple[HeldTasks, ...]
    active_tasks_pending_revocation: tuple[HeldTasks, ...] = ()
    standby_tasks_pending_revocation: tuple[HeldTasks, ...] = ()
    warmup_tasks_pending_revocation: tuple[HeldTasks, ...] = ()


class Topic(Struct, frozen=True, kw_only=True):
    name: str
    partitions: Int32
    """0 means that the count is derived from the upstream topics."""
    replication_factor: Int16
    topic_configs: tuple[Pair, ...]


class CopartitionGroup(Struct, frozen=True, kw_only=True):
    """Topics that must have the same partition count, as indexes into the lists of the subtopology."""

    source_topics: tuple[Int16, ...]
    source_topic_regex: tuple[Int16, ...]
    repartition_source_topics: tuple[Int16, ...]


class Subtopology(Struct, frozen=True, kw_only=True):
    subtopology_id: str
    source_topics: tuple[str, ...]
    source_topic_regex: tuple[str, ...]
    state_changelog_topics: tuple[Topic, ...]
    repartition_sink_topics: tuple[str, ...]
    repartition_source_topics: tuple[Topic, ...]
    copartition_groups: tuple[CopartitionGroup, ...]


class StreamsTopologyValue(Struct, frozen=True, kw_only=True):
    epoch: Int32
    subtopologies: tuple[Subtopology, ...]


CODEC: Final = ModernCodec(
    RecordType(RecordKind.STREAMS_GROUP_TOPOLOGY, StreamsTopologyKey, StreamsTopologyValue),
    epoch=RecordType(RecordKind.STREAMS_GROUP_METADATA, StreamsGroupKey, StreamsGroupEpochValue),
    member=RecordType(RecordKind.STREAMS_GROUP_MEMBER_METADATA, StreamsMemberKey, StreamsMemberValue),
    target_epoch=RecordType(
        RecordKind.STREAMS_GROUP_TARGET_ASSIGNMENT_METADATA, StreamsTargetMetadataKey, TargetMetadataValue
    ),
    target=RecordType(
        RecordKind.STREAMS_GROUP_TARGET_ASSIGNMENT_MEMBER, StreamsTargetMemberKey, StreamsTargetMemberValue
    ),
    assignment=RecordType(
        RecordKind.STREAMS_GROUP_CURRENT_MEMBER_ASSIGNMENT, StreamsCurrentAssignmentKey, StreamsCurrentAssignmentValue
    ),
)
