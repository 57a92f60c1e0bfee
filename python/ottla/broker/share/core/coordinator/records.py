"""The records of `__share_group_state`: snapshots of a share partition's state, and updates to it.

Source: Apache Kafka's `ShareSnapshotKey/Value` and `ShareUpdateKey/Value` schemas and `ShareCoordinatorRecordHelpers`.
"""

import uuid
from itertools import starmap
from typing import Annotated, Final

from msgspec import Struct
from msgspec.structs import replace

from ottla._protocol.schema import Int8, Int16, Int32, Int64, Wire
from ottla.broker.coordinator.core.record_schema import RecordCodec, RecordType
from ottla.broker.coordinator.core.shard import CoordinatorRecord
from ottla.broker.share.core.coordinator.state import NO_COUNT, SharePartition, ShareState, StateBatch

SNAPSHOT: Final = 0
UPDATE: Final = 1


class RecordContent(Struct, frozen=True, gc=False):
    """A decoded record."""

    kind: int
    """`SNAPSHOT` or `UPDATE`."""
    key: SharePartition
    state: ShareState | None
    """None in a tombstone. An update sets only the fields of `_UpdateValue`."""


class _SnapshotKey(Struct, frozen=True):
    group_id: str
    topic_id: uuid.UUID | None
    partition: Int32


class _UpdateKey(_SnapshotKey, frozen=True):
    """The same fields under another record kind."""


class _StateBatch(Struct, frozen=True):
    first_offset: Int64
    last_offset: Int64
    delivery_state: Int8
    delivery_count: Int16


class _SnapshotValue(Struct, frozen=True, kw_only=True):
    snapshot_epoch: Int32
    state_epoch: Int32
    leader_epoch: Int32
    start_offset: Int64
    create_timestamp_ms: Int64
    write_timestamp_ms: Int64
    batches: tuple[_StateBatch, ...]
    delivery_complete_count: Annotated[Int32, Wire(tag=0)] = NO_COUNT


class _UpdateValue(Struct, frozen=True, kw_only=True):
    snapshot_epoch: Int32
    leader_epoch: Int32
    start_offset: Int64
    batches: tuple[_StateBatch, ...]
    delivery_complete_count: Annotated[Int32, Wire(tag=0)] = NO_COUNT


_CODEC: Final = RecordCodec(
    RecordType(SNAPSHOT, _SnapshotKey, _SnapshotValue), RecordType(UPDATE, _UpdateKey, _UpdateValue)
)


def snapshot(key: SharePartition, state: ShareState) -> CoordinatorRecord:
    """Build the record with the complete state of a share partition."""
    value = _SnapshotValue(
        snapshot_epoch=state.snapshot_epoch,
        state_epoch=state.state_epoch,
        leader_epoch=state.leader_epoch,
        start_offset=state.start_offset,
        create_timestamp_ms=state.create_timestamp_ms,
        write_timestamp_ms=state.write_timestamp_ms,
        batches=_batches(state),
        delivery_complete_count=state.delivery_complete_count,
    )
    return _CODEC.record(_SnapshotKey(*key), value, content=RecordContent(SNAPSHOT, key, state))


def update(key: SharePartition, state: ShareState) -> CoordinatorRecord:
    """Build the record with the changes since the snapshot. A start offset of -1 means unchanged."""
    value = _UpdateValue(
        snapshot_epoch=state.snapshot_epoch,
        leader_epoch=state.leader_epoch,
        start_offset=state.start_offset,
        batches=_batches(state),
        delivery_complete_count=state.delivery_complete_count,
    )
    return _CODEC.record(_UpdateKey(*key), value, content=RecordContent(UPDATE, key, state))


def tombstone(key: SharePartition) -> CoordinatorRecord:
    """Build the record that deletes the state of a share partition."""
    return _CODEC.record(_SnapshotKey(*key), None, content=RecordContent(SNAPSHOT, key, None))


def decode(key: bytes, value: bytes | None) -> RecordContent | int:
    """Decode a record, or return its kind if that is unknown.

    Raises:
        MalformedRecord: The bytes cannot be decoded.
    """
    content = _CODEC.decode(key, value)
    if isinstance(content, int):
        return content
    kind = UPDATE if isinstance(content.key, _UpdateKey) else SNAPSHOT
    share_partition = SharePartition(content.key.group_id, content.key.topic_id, content.key.partition)
    return RecordContent(kind, share_partition, None if value is None else _state(content.value))


def _state(value: _SnapshotValue | _UpdateValue) -> ShareState:
    batches = tuple(
        StateBatch(b.first_offset, b.last_offset, b.delivery_state, b.delivery_count) for b in value.batches
    )
    state = ShareState(
        snapshot_epoch=value.snapshot_epoch,
        state_epoch=value.state_epoch if isinstance(value, _SnapshotValue) else 0,
        leader_epoch=value.leader_epoch,
        start_offset=value.start_offset,
        delivery_complete_count=value.delivery_complete_count,
        batches=batches,
    )
    if isinstance(value, _UpdateValue):
        return state
    return replace(state, create_timestamp_ms=value.create_timestamp_ms, write_timestamp_ms=value.write_timestamp_ms)


def _batches(state: ShareState) -> tuple[_StateBatch, ...]:
    return tuple(starmap(_StateBatch, state.batches))
