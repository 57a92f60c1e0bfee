"""The records of streams groups in `__consumer_offsets` (KIP-1071), in the versions that Kafka 4.3 writes.

Source: Apache Kafka's `StreamsGroup*Key/Value` schemas.
"""

from dataclasses import field
from typing import Any, ClassVar, Final, TypeAlias

from ottla._common.frozen import frozen
from ottla._protocol.codec import entity_writer
from ottla.broker.coordinator.core.record_schema import (
    MalformedRecord,
    RecordContent,
    RecordKind,
    Schema,
    optional,
    read,
    required,
    version_of,
)
from ottla.broker.coordinator.core.shard import CoordinatorRecord


@frozen
class StreamsGroupKey(Schema):
    """The group's epoch (kind 17)."""

    group: str = required("string")


@frozen
class StreamsTargetMetadataKey(StreamsGroupKey):
    """The epoch for which targets were computed (kind 20)."""


@frozen
class StreamsTopologyKey(StreamsGroupKey):
    """What the application's topology needs (kind 23)."""


@frozen
class StreamsMemberKey(Schema):
    """What a member said of itself (kind 19)."""

    group: str = required("string")
    member: str = required("string")


@frozen
class StreamsTargetMemberKey(StreamsMemberKey):
    """What a member shall have (kind 21)."""


@frozen
class StreamsCurrentAssignmentKey(StreamsMemberKey):
    """What a member has, and its epoch (kind 22)."""


class _Flexible(Schema):
    __flexible__: ClassVar[bool] = True


@frozen
class Pair(_Flexible):
    key: str = required("string")
    value: str = required("string")


@frozen
class StreamsGroupEpochValue(_Flexible):
    epoch: int = required("int32")
    metadata_hash: int = required("int64")
    validated_topology_epoch: int = optional("int32", -1, tag=0)


@frozen
class Endpoint(_Flexible):
    host: str = required("string")
    port: int = required("uint16")


@frozen
class StreamsMemberValue(_Flexible):
    instance_id: str | None = required("string")
    rack_id: str | None = required("string")
    client_id: str = required("string")
    client_host: str = required("string")
    rebalance_timeout_ms: int = required("int32")
    topology_epoch: int = required("int32")
    process_id: str = required("string")
    user_endpoint: Endpoint | None = field()
    client_tags: tuple[Pair, ...] = field()


@frozen
class StreamsTargetMetadataValue(_Flexible):
    assignment_epoch: int = required("int32")
    assignment_timestamp_ms: int = optional("int64", 0, tag=0)


@frozen
class Tasks(_Flexible):
    subtopology_id: str = required("string")
    partitions: tuple[int, ...] = required("int32")


@frozen
class StreamsTargetMemberValue(_Flexible):
    active_tasks: tuple[Tasks, ...] = field()
    standby_tasks: tuple[Tasks, ...] = field()
    warmup_tasks: tuple[Tasks, ...] = field()


@frozen
class HeldTasks(_Flexible):
    subtopology_id: str = required("string")
    partitions: tuple[int, ...] = required("int32")
    assignment_epochs: tuple[int, ...] | None = optional("int32", None, tag=0)


@frozen
class StreamsCurrentAssignmentValue(_Flexible):
    member_epoch: int = required("int32")
    previous_member_epoch: int = required("int32")
    state: int = required("int8")
    active_tasks: tuple[HeldTasks, ...] = field()
    standby_tasks: tuple[HeldTasks, ...] = field()
    warmup_tasks: tuple[HeldTasks, ...] = field()
    active_tasks_pending_revocation: tuple[HeldTasks, ...] = field(default=())
    standby_tasks_pending_revocation: tuple[HeldTasks, ...] = field(default=())
    warmup_tasks_pending_revocation: tuple[HeldTasks, ...] = field(default=())


@frozen
class Topic(_Flexible):
    name: str = required("string")
    partitions: int = required("int32")
    """0: as many as the topics that it belongs to."""
    replication_factor: int = required("int16")
    topic_configs: tuple[Pair, ...] = field()


@frozen
class CopartitionGroup(_Flexible):
    """Places in the lists of the subtopology."""

    source_topics: tuple[int, ...] = required("int16")
    source_topic_regex: tuple[int, ...] = required("int16")
    repartition_source_topics: tuple[int, ...] = required("int16")


@frozen
class Subtopology(_Flexible):
    subtopology_id: str = required("string")
    source_topics: tuple[str, ...] = required("string")
    source_topic_regex: tuple[str, ...] = required("string")
    state_changelog_topics: tuple[Topic, ...] = field()
    repartition_sink_topics: tuple[str, ...] = required("string")
    repartition_source_topics: tuple[Topic, ...] = field()
    copartition_groups: tuple[CopartitionGroup, ...] = field()


@frozen
class StreamsTopologyValue(_Flexible):
    epoch: int = required("int32")
    subtopologies: tuple[Subtopology, ...] = field()


StreamsKey: TypeAlias = StreamsGroupKey | StreamsMemberKey
StreamsValue: TypeAlias = (
    StreamsGroupEpochValue
    | StreamsMemberValue
    | StreamsTargetMetadataValue
    | StreamsTargetMemberValue
    | StreamsCurrentAssignmentValue
    | StreamsTopologyValue
)

KEYS: Final[dict[int, type[StreamsKey]]] = {
    RecordKind.STREAMS_GROUP_METADATA: StreamsGroupKey,
    RecordKind.STREAMS_GROUP_MEMBER_METADATA: StreamsMemberKey,
    RecordKind.STREAMS_GROUP_TARGET_ASSIGNMENT_METADATA: StreamsTargetMetadataKey,
    RecordKind.STREAMS_GROUP_TARGET_ASSIGNMENT_MEMBER: StreamsTargetMemberKey,
    RecordKind.STREAMS_GROUP_CURRENT_MEMBER_ASSIGNMENT: StreamsCurrentAssignmentKey,
    RecordKind.STREAMS_GROUP_TOPOLOGY: StreamsTopologyKey,
}
"""The keys' schemas, by the kind in front."""

_KINDS: Final[dict[type, bytes]] = {schema: kind.to_bytes(2, "big") for kind, schema in KEYS.items()}
_VALUES: Final[dict[type, type[StreamsValue]]] = {
    StreamsGroupKey: StreamsGroupEpochValue,
    StreamsMemberKey: StreamsMemberValue,
    StreamsTargetMetadataKey: StreamsTargetMetadataValue,
    StreamsTargetMemberKey: StreamsTargetMemberValue,
    StreamsCurrentAssignmentKey: StreamsCurrentAssignmentValue,
    StreamsTopologyKey: StreamsTopologyValue,
}


def decode_value(key: StreamsKey, value: bytes) -> StreamsValue:
    """The value under a key of this module. Raises: MalformedRecord."""
    schema = _VALUES[type(key)]
    version = version_of(value)
    if version != 0:
        raise MalformedRecord(f"{schema.__name__} of version {version}")
    return read(schema, value)  # type: ignore[no-any-return]


def record(key: StreamsKey, value: StreamsValue | None) -> CoordinatorRecord:
    """A record to append. No value: a tombstone."""
    write: Any = entity_writer(type(key))
    encoded_key, encoded_value = write(key, _KINDS[type(key)]), None
    if value is not None:
        assert type(value) is _VALUES[type(key)]
        write = entity_writer(type(value))
        encoded_value = write(value, b"\0\0")
    return CoordinatorRecord(encoded_key, encoded_value, RecordContent(key, value))
