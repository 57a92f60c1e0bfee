"""The records of streams groups in `__consumer_offsets` (KIP-1071), in the versions that Kafka 4.3 writes.

Source: Apache Kafka's `StreamsGroup*Key/Value` schemas.
"""

from typing import Final

from ottla._common.frozen import frozen
from ottla.broker.coordinator.core.record_schema import RecordKind, RecordType, Schema, optional, required
from ottla.broker.groups.core.modern_records import (
    AssignmentValue,
    GroupKey,
    MemberKey,
    ModernCodec,
    TargetMetadataValue,
)


@frozen
class StreamsGroupKey(GroupKey):
    """Key of the group epoch."""


@frozen
class StreamsTargetMetadataKey(GroupKey):
    """Key of the assignment epoch."""


@frozen
class StreamsTopologyKey(GroupKey):
    """Key of the application's topology."""


@frozen
class StreamsMemberKey(MemberKey):
    """Key of a member's metadata."""


@frozen
class StreamsTargetMemberKey(MemberKey):
    """Key of a member's target assignment."""


@frozen
class StreamsCurrentAssignmentKey(MemberKey):
    """Key of a member's current assignment."""


@frozen
class Pair(Schema):
    key: str = required("string")
    value: str = required("string")


@frozen
class StreamsGroupEpochValue(Schema):
    epoch: int = required("int32")
    metadata_hash: int = required("int64")
    validated_topology_epoch: int = optional("int32", -1, tag=0)


@frozen
class Endpoint(Schema):
    host: str = required("string")
    port: int = required("uint16")


@frozen
class StreamsMemberValue(Schema):
    instance_id: str | None = required("string")
    rack_id: str | None = required("string")
    client_id: str = required("string")
    client_host: str = required("string")
    rebalance_timeout_ms: int = required("int32")
    topology_epoch: int = required("int32")
    process_id: str = required("string")
    user_endpoint: Endpoint | None
    client_tags: tuple[Pair, ...]


@frozen
class Tasks(Schema):
    subtopology_id: str = required("string")
    partitions: tuple[int, ...] = required("int32")


@frozen
class StreamsTargetMemberValue(Schema):
    active_tasks: tuple[Tasks, ...]
    standby_tasks: tuple[Tasks, ...]
    warmup_tasks: tuple[Tasks, ...]


@frozen
class HeldTasks(Tasks):
    assignment_epochs: tuple[int, ...] | None = optional("int32", None, tag=0)


@frozen
class StreamsCurrentAssignmentValue(AssignmentValue):
    active_tasks: tuple[HeldTasks, ...]
    standby_tasks: tuple[HeldTasks, ...]
    warmup_tasks: tuple[HeldTasks, ...]
    active_tasks_pending_revocation: tuple[HeldTasks, ...] = ()
    standby_tasks_pending_revocation: tuple[HeldTasks, ...] = ()
    warmup_tasks_pending_revocation: tuple[HeldTasks, ...] = ()


@frozen
class Topic(Schema):
    name: str = required("string")
    partitions: int = required("int32")
    """0 means that the count is derived from the upstream topics."""
    replication_factor: int = required("int16")
    topic_configs: tuple[Pair, ...]


@frozen
class CopartitionGroup(Schema):
    """Topics that must have the same partition count, as indexes into the lists of the subtopology."""

    source_topics: tuple[int, ...] = required("int16")
    source_topic_regex: tuple[int, ...] = required("int16")
    repartition_source_topics: tuple[int, ...] = required("int16")


@frozen
class Subtopology(Schema):
    subtopology_id: str = required("string")
    source_topics: tuple[str, ...] = required("string")
    source_topic_regex: tuple[str, ...] = required("string")
    state_changelog_topics: tuple[Topic, ...]
    repartition_sink_topics: tuple[str, ...] = required("string")
    repartition_source_topics: tuple[Topic, ...]
    copartition_groups: tuple[CopartitionGroup, ...]


@frozen
class StreamsTopologyValue(Schema):
    epoch: int = required("int32")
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
