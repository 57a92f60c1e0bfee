"""The records of `__consumer_offsets`, written in the same versions as Kafka 4.3.

This module declares offset commits and classic groups. Consumer, share and streams groups declare their records in
their own `records` modules; `decode` reads all of them.

Source: Apache Kafka's `OffsetCommitKey/Value` and `GroupMetadataKey/Value` schemas, `GroupCoordinatorRecordHelpers`
(which version is written when), and the files of a running 4.3.1 (tests/golden/consumer_offsets).
"""

import functools
import struct
import uuid
from collections.abc import Sequence
from typing import Annotated, Final

from msgspec import Struct
from msgspec.structs import replace

from ottla._protocol.messages.offset_commit import OffsetCommitRequestTopic
from ottla._protocol.schema import Int32, Int64, Wire
from ottla.broker.coordinator.core.record_schema import (
    RecordCodec,
    RecordContent,
    RecordKind,
    RecordType,
)
from ottla.broker.coordinator.core.shard import CoordinatorRecord
from ottla.broker.groups.consumer.core import records as consumer_records
from ottla.broker.groups.core.modern_records import GroupKey
from ottla.broker.groups.share.core import records as share_records
from ottla.broker.groups.streams.core import records as streams_records


class OffsetCommitKey(GroupKey, frozen=True, kw_only=True):
    topic: str
    partition: Int32


class _OffsetCommitValue(Struct, frozen=True, kw_only=True):
    offset: Int64
    leader_epoch: Annotated[Int32, Wire(since=3)] = -1
    metadata: str
    commit_timestamp_ms: Int64
    expire_timestamp_ms: Annotated[Int64, Wire(since=1, until=1)] = -1
    topic_id: Annotated[uuid.UUID | None, Wire(tag=0, since=4)] = None


class OffsetCommitValue(Struct, frozen=True, gc=False):
    """A committed offset in memory. A coordinator may hold a million of them."""

    offset: int
    leader_epoch: int = -1
    metadata: str = ""
    commit_timestamp_ms: int = -1
    """Unix milliseconds."""
    expire_timestamp_ms: int = -1
    """Unix milliseconds; set if the client requested a custom retention (OffsetCommit versions 2 to 4)."""
    topic_id: uuid.UUID | None = None
    record_offset: int = -1
    """The log offset of the record. Not serialized."""


class OffsetCommits(Struct, gc=False):
    """The offsets of one request, which are encoded and replayed together. They have no custom expiry time."""

    group_id: str
    topics: Sequence[OffsetCommitRequestTopic]
    wall_ms: int

    def records(self) -> list[CoordinatorRecord]:
        """Return the records that `offset_commit` builds for each partition, without their decoded form."""
        found: list[CoordinatorRecord] = []
        pack_partition, pack_head = _PARTITION.pack, _VALUE_HEAD.pack
        for topic in self.topics:
            # Within a topic, keys differ only in their last field. Values without metadata differ only in their head.
            key = _offset_commit_key(self.group_id, topic.name, 0)[1][: -_PARTITION.size]
            tail = self._tail(topic, "")
            for p in topic.partitions:
                value = pack_head(4, p.committed_offset, p.committed_leader_epoch)
                value += self._tail(topic, p.committed_metadata) if p.committed_metadata else tail
                found.append(CoordinatorRecord(key + pack_partition(p.partition_index), value))
        return found

    def _tail(self, topic: OffsetCommitRequestTopic, metadata: str) -> bytes:
        value = OffsetCommitValue(0, 0, metadata, self.wall_ms, -1, topic.topic_id)
        return _write_offset_v4(value, b"\0\4")[_VALUE_HEAD.size :]

    def values(self, record_offset: int) -> dict[tuple[str, int], OffsetCommitValue]:
        """Return the offsets by topic and partition, for records that start at `record_offset`."""
        found, wall_ms = {}, self.wall_ms
        for topic in self.topics:
            name, topic_id = topic.name, topic.topic_id
            for p in topic.partitions:
                metadata = p.committed_metadata or ""
                found[name, p.partition_index] = OffsetCommitValue(
                    p.committed_offset, p.committed_leader_epoch, metadata, wall_ms, -1, topic_id, record_offset
                )
                record_offset += 1
        return found


class GroupMetadataKey(GroupKey, frozen=True, kw_only=True):
    """Key of a classic group."""


class MemberMetadata(Struct, frozen=True, kw_only=True):
    """A member of a classic group."""

    member_id: str
    group_instance_id: Annotated[str | None, Wire(since=3)] = None
    client_id: str
    client_host: str
    rebalance_timeout_ms: Annotated[Int32, Wire(since=1)] = -1
    session_timeout_ms: Int32
    subscription: bytes
    assignment: bytes


class GroupMetadataValue(Struct, frozen=True, kw_only=True):
    """A classic group that is either empty, or stable with an assignment for each member."""

    protocol_type: str
    generation: Int32
    protocol: str | None
    leader: str | None
    current_state_timestamp_ms: Annotated[Int64, Wire(since=2)] = -1
    members: tuple[MemberMetadata, ...]


CODEC: Final = RecordCodec(
    RecordType(RecordKind.LEGACY_OFFSET_COMMIT, OffsetCommitKey, _OffsetCommitValue, version_max=4, flexible_since=4),
    RecordType(RecordKind.OFFSET_COMMIT, OffsetCommitKey, _OffsetCommitValue, version_max=4, flexible_since=4),
    RecordType(RecordKind.GROUP_METADATA, GroupMetadataKey, GroupMetadataValue, version_max=4, flexible_since=4),
    *consumer_records.CODEC.types,
    *share_records.CODEC.types,
    *streams_records.CODEC.types,
)
decode_key: Final = CODEC.decode_key
_write_offset_v1: Final = CODEC.value_writer(OffsetCommitKey, 1)
_write_offset_v4: Final = CODEC.value_writer(OffsetCommitKey, 4)
_PARTITION: Final = struct.Struct(">i")
_VALUE_HEAD: Final = struct.Struct(">hqi")
"""The version, offset and leader epoch of a committed offset."""


def fits_in_key(group_id: str) -> bool:
    """Whether a group id can be stored. Flexible requests can carry longer strings than keys can."""
    return len(group_id.encode()) <= 0x7FFF


def decode(key: bytes, value: bytes | None, *, record_offset: int = -1) -> RecordContent | int:
    """Decode a record, or return its kind if that is unknown.

    Raises:
        MalformedRecord: The bytes cannot be decoded.
    """
    decoded = decode_key(key)
    if isinstance(decoded, int):
        return decoded
    if value is None:
        return RecordContent(decoded, None)
    if type(decoded) is OffsetCommitKey:
        return RecordContent(decoded, decode_offset_commit_value(value, record_offset=record_offset))
    return RecordContent(decoded, CODEC.decode_value(type(decoded), value))


def decode_offset_commit_value(value: bytes, *, record_offset: int = -1) -> OffsetCommitValue:
    """Decode a committed offset of any version.

    Raises:
        MalformedRecord: The bytes cannot be decoded.
    """
    v: _OffsetCommitValue = CODEC.decode_value(OffsetCommitKey, value)
    return OffsetCommitValue(
        v.offset, v.leader_epoch, v.metadata, v.commit_timestamp_ms, v.expire_timestamp_ms, v.topic_id, record_offset
    )


def offset_commit(group_id: str, topic: str, partition: int, value: OffsetCommitValue) -> CoordinatorRecord:
    """Build the record of a committed offset: version 4, or version 1 if it has a custom expiry time, as in Kafka."""
    # The value has the field names of the schema, so it is encoded without a conversion.
    key, encoded_key = _offset_commit_key(group_id, topic, partition)
    if value.expire_timestamp_ms == -1:
        return CoordinatorRecord(encoded_key, _write_offset_v4(value, b"\0\4"), RecordContent(key, value))
    value = replace(value, leader_epoch=-1, topic_id=None)  # version 1 lacks these fields
    return CoordinatorRecord(encoded_key, _write_offset_v1(value, b"\0\1"), RecordContent(key, value))


def offset_commit_tombstone(group_id: str, topic: str, partition: int) -> CoordinatorRecord:
    key, encoded_key = _offset_commit_key(group_id, topic, partition)
    _offset_commit_key.cache_clear()  # deletions are rare, and the cache would keep the names
    return CoordinatorRecord(encoded_key, None, RecordContent(key, None))


@functools.lru_cache(maxsize=10_000)
def _offset_commit_key(group_id: str, topic: str, partition: int) -> tuple[OffsetCommitKey, bytes]:
    """Return a key and its bytes. Cached, because most commits repeat a partition that was committed before."""
    key = OffsetCommitKey(group=group_id, topic=topic, partition=partition)
    return key, CODEC.record(key, None).key


def group_metadata(group_id: str, value: GroupMetadataValue) -> CoordinatorRecord:
    """Build the record of a classic group."""
    return CODEC.record(GroupMetadataKey(group=group_id), value, version=3)


def empty_group_metadata(group_id: str, *, wall_ms: int) -> CoordinatorRecord:
    """Build the record of a new classic group that has no generation yet."""
    value = GroupMetadataValue(
        protocol_type="", generation=0, protocol=None, leader=None, current_state_timestamp_ms=wall_ms, members=()
    )
    return group_metadata(group_id, value)


def group_metadata_tombstone(group_id: str) -> CoordinatorRecord:
    return CODEC.record(GroupMetadataKey(group=group_id), None)
