"""The share coordinator's state machine for one partition of `__share_group_state`, run by a `Shard`.

The group coordinator initializes and deletes the state of share partitions; partition leaders read and write it. A
write is an update on top of the last snapshot. After a configured number of updates, a snapshot is written instead.
Records before the oldest current snapshot can be pruned; the runtime gets that offset from `take_prunable`.

Each method serves one share partition and responds with that API's `PartitionResult`.

See Kafka's `ShareCoordinatorShard`, `ShareCoordinatorService` and `ShareCoordinatorOffsetsManager` (KIP-932).
"""

from __future__ import annotations

import uuid
from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any, Final, TypeAlias, TypeVar

from msgspec.structs import replace

from ottla._protocol.messages import (
    delete_share_group_state,
    initialize_share_group_state,
    read_share_group_state,
    read_share_group_state_summary,
    write_share_group_state,
)
from ottla.broker.coordinator.core.record_schema import MalformedRecord
from ottla.broker.coordinator.core.shard import (
    CoordinatorRecord,
    Instant,
    LoadedRecord,
    Outcome,
    Reply,
    TransactionMarker,
)
from ottla.broker.coordinator.core.timeline import Timeline, TimelineDict
from ottla.broker.coordinator.core.timers import Deadline, Timers
from ottla.broker.metadata.core.image import EMPTY_IMAGE, MetadataImage, TopicImage
from ottla.broker.share.core.coordinator import records
from ottla.broker.share.core.coordinator.config import ShareCoordinatorConfig
from ottla.broker.share.core.coordinator.records import RecordContent
from ottla.broker.share.core.coordinator.state import (
    NO_COUNT,
    NO_EPOCH,
    NO_OFFSET,
    SharePartition,
    ShareState,
    StateBatch,
    combine,
    overlay,
)
from ottla.errors import ErrorCode, KafkaError


@dataclass(frozen=True, slots=True)
class PruneDue:
    """The timer event for finding records that can be pruned."""


@dataclass(frozen=True, slots=True)
class ColdSnapshotDue:
    """The timer event for rewriting old snapshots that prevent pruning."""


TimerEvent: TypeAlias = PruneDue | ColdSnapshotDue

R = TypeVar("R")

_UNINITIALISED: Final = "The share partition is not initialized."


class ShareCoordinatorMachine:
    """The state of share partitions, with fencing by leader epoch and state epoch."""

    def __init__(self, config: ShareCoordinatorConfig, image: MetadataImage = EMPTY_IMAGE) -> None:
        """Create the state machine with the current metadata image. Pass later images to `follow`."""
        self.config = config
        self._image = image
        self._timeline = Timeline()
        self._states: TimelineDict[SharePartition, ShareState] = TimelineDict(self._timeline)
        self._timers: Timers[TimerEvent] = Timers()
        self._pruning: Deadline[TimerEvent] = Deadline(PruneDue())
        self._cold_snapshots: Deadline[TimerEvent] = Deadline(ColdSnapshotDue())
        self._prunable: int | None = None
        self._foreign_records: Counter[int] = Counter()
        self._malformed_records = 0

    def follow(self, image: MetadataImage) -> None:
        """Switch to a new metadata image."""
        self._image = image

    # Replaying the log

    def replay(self, record: LoadedRecord) -> None:
        content: Any = record.content
        if content is None:
            try:
                content = records.decode(record.key, record.value)
            except MalformedRecord:
                self._malformed_records += 1
                return
        if isinstance(content, int):
            self._foreign_records[content] += 1
            return
        assert isinstance(content, RecordContent)
        before = self._states.get(content.key)
        if content.state is None:
            if content.kind == records.SNAPSHOT:
                self._states.remove(content.key, offset=record.offset)
        elif content.kind == records.SNAPSHOT:
            self._states.put(content.key, _snapshot_over(before, content.state, record.offset), offset=record.offset)
        else:
            self._states.put(content.key, _updated(before, content.state, record.offset), offset=record.offset)

    def replay_marker(self, marker: TransactionMarker) -> None:
        """Ignore the marker: this topic is not written in transactions."""

    def on_loaded(self, now: Instant) -> Outcome:
        self._timers.schedule(self._pruning, now.now_ms + self.config.state_topic_prune_interval_ms)
        self._timers.schedule(self._cold_snapshots, now.now_ms + self.config.cold_partition_snapshot_interval_ms)
        # The previous coordinator may have stopped before it learned of a deletion.
        return self.on_topics_deleted({key.topic_id for key, _ in self._states.items()} - self._image.topics.keys())

    def load_report(self) -> Mapping[str, object]:
        """Return the number of share partitions, and of unknown and malformed records."""
        report: dict[str, object] = {"share_partitions": len(self._states)}
        if self._foreign_records:
            report["ignored"] = dict(self._foreign_records)
        if self._malformed_records:
            report["malformed"] = self._malformed_records
        return report

    def on_committed(self, then: object, now: Instant) -> Outcome:
        raise AssertionError(f"no write names {then}")

    def on_failed(self, then: object, error: ErrorCode, now: Instant) -> Outcome:
        raise AssertionError(f"no write names {then}")

    def commit(self, high_watermark: int) -> None:
        self._timeline.commit(high_watermark)

    def rollback(self, end_offset: int) -> None:
        self._timeline.rollback(end_offset)

    # Requests

    def initialize(
        self, key: SharePartition, data: initialize_share_group_state.PartitionData, token: int, now: Instant
    ) -> Outcome:
        """Initialize or reset the state of a share partition, without batches.

        With a start offset, the state gets the partition's current leader epoch; otherwise it gets epoch 0. A repeated
        request without an offset changes nothing: a delayed duplicate must not undo the group's progress.
        The error may be FENCED_STATE_EPOCH or UNKNOWN_TOPIC_OR_PARTITION.
        """
        result = initialize_share_group_state.PartitionResult(partition=key.partition)
        state = self._states.get(key)
        try:
            _check_partition(key)
            if state is not None and data.state_epoch != NO_EPOCH and state.state_epoch_max > data.state_epoch:
                raise KafkaError(ErrorCode.FENCED_STATE_EPOCH)
            topic = self._checked_topic(key)
        except KafkaError as error:
            return Outcome().reply(token, _with_error(result, error))
        if state is not None and (data.state_epoch, data.start_offset) == (state.state_epoch, NO_OFFSET):
            return Outcome().write((), Reply(token, result))
        begun = ShareState(
            snapshot_epoch=0 if state is None else state.snapshot_epoch + 1,
            state_epoch=data.state_epoch,
            leader_epoch=0 if data.start_offset == NO_OFFSET else topic.partitions[key.partition].leader_epoch,
            start_offset=data.start_offset,
            delivery_complete_count=NO_COUNT if data.start_offset == NO_OFFSET else 0,
            batches=(),
            create_timestamp_ms=now.wall_ms,
            write_timestamp_ms=now.wall_ms,
        )
        return Outcome().write([records.snapshot(key, begun)], Reply(token, result))

    def read(
        self, key: SharePartition, data: read_share_group_state.PartitionData, token: int, now: Instant
    ) -> Outcome:
        """Return the state to a partition leader and record its epoch, which fences earlier leaders.

        The error may be INVALID_REQUEST (not initialized), FENCED_LEADER_EPOCH or UNKNOWN_TOPIC_OR_PARTITION.
        """
        result = read_share_group_state.PartitionResult(partition=key.partition)
        try:
            state = self._checked(key, data.leader_epoch)
            self._checked_topic(key)
        except KafkaError as error:
            if error.message == _UNINITIALISED and key.topic_id in self._image.topics:
                # A coordinator that has lost leadership may simply lack the state, and this error is not retriable. So
                # the response waits for a no-op record, which only the current coordinator can commit.
                of_no_group = key._replace(group_id="")
                return Outcome().write([records.tombstone(of_no_group)], Reply(token, _with_error(result, error)))
            return Outcome().reply(token, _with_error(result, error))
        found = read_share_group_state.PartitionResult(
            partition=key.partition,
            state_epoch=state.state_epoch,
            start_offset=state.start_offset,
            state_batches=tuple(read_share_group_state.StateBatch(**batch._asdict()) for batch in state.batches),
        )
        if data.leader_epoch in (NO_EPOCH, state.leader_epoch):
            return Outcome().write((), Reply(token, found))
        record = self._next_record(
            key,
            state,
            start_offset=state.start_offset,
            leader_epoch=data.leader_epoch,
            delivery_complete_count=state.delivery_complete_count,
            batches=(),
            now=now,
        )
        return Outcome().write([record], Reply(token, found))

    def write(
        self, key: SharePartition, data: write_share_group_state.PartitionData, token: int, now: Instant
    ) -> Outcome:
        """Persist a leader's update: batches on top of the existing ones, and the start offset (-1: unchanged).

        The error may be INVALID_REQUEST (not initialized), FENCED_LEADER_EPOCH, FENCED_STATE_EPOCH or
        UNKNOWN_TOPIC_OR_PARTITION.
        """
        result = write_share_group_state.PartitionResult(partition=key.partition)
        try:
            state = self._checked(key, data.leader_epoch)
            if data.state_epoch != NO_EPOCH and state.state_epoch_max > data.state_epoch:
                raise KafkaError(ErrorCode.FENCED_STATE_EPOCH)
            self._checked_topic(key)
        except KafkaError as error:
            return Outcome().reply(token, _with_error(result, error))
        record = self._next_record(
            key,
            state,
            start_offset=data.start_offset,
            leader_epoch=state.leader_epoch,
            delivery_complete_count=data.delivery_complete_count,
            batches=tuple(
                StateBatch(b.first_offset, b.last_offset, b.delivery_state, b.delivery_count)
                for b in data.state_batches
            ),
            now=now,
        )
        return Outcome().write([record], Reply(token, result))

    def delete(
        self, key: SharePartition, data: delete_share_group_state.PartitionData, token: int, now: Instant
    ) -> Outcome:
        """Delete a share partition's state, if it exists. The error may be UNKNOWN_TOPIC_OR_PARTITION."""
        result = delete_share_group_state.PartitionResult(partition=key.partition)
        try:
            _check_partition(key)
            self._checked_topic(key)
        except KafkaError as error:
            return Outcome().reply(token, _with_error(result, error))
        tombstones = [records.tombstone(key)] if key in self._states else []
        return Outcome().write(tombstones, Reply(token, result))

    def summarize(
        self, key: SharePartition, data: read_share_group_state_summary.PartitionData, token: int, now: Instant
    ) -> Outcome:
        """Return a summary of a share partition's state. An unknown share partition has start offset -1."""
        result = read_share_group_state_summary.PartitionResult(partition=key.partition)
        try:
            _check_partition(key)
            self._checked_topic(key)
        except KafkaError as error:
            return Outcome().reply(token, _with_error(result, error))
        state = self._states.get(key)
        found = read_share_group_state_summary.PartitionResult(
            partition=key.partition,
            state_epoch=0 if state is None else state.state_epoch,
            leader_epoch=0 if state is None else state.leader_epoch,
            start_offset=NO_OFFSET if state is None else state.start_offset,
            delivery_complete_count=NO_COUNT if state is None else state.delivery_complete_count,
        )
        return Outcome().write((), Reply(token, found))

    def on_topics_deleted(self, topic_ids: Collection[uuid.UUID | None]) -> Outcome:
        """Delete the state of the partitions of deleted topics."""
        gone: list[CoordinatorRecord] = [
            records.tombstone(key) for key, _ in self._states.items() if key.topic_id in topic_ids
        ]
        return Outcome().write_each(gone) if gone else Outcome()

    def _checked(self, key: SharePartition, leader_epoch: int) -> ShareState:
        """Return the state for a leader with this epoch, or raise `KafkaError`."""
        _check_partition(key)
        state = self._states.get(key)
        if state is None:
            raise KafkaError(ErrorCode.INVALID_REQUEST, _UNINITIALISED)
        if leader_epoch != NO_EPOCH and state.leader_epoch_max > leader_epoch:
            raise KafkaError(ErrorCode.FENCED_LEADER_EPOCH)
        return state

    def _checked_topic(self, key: SharePartition) -> TopicImage:
        """Return the share partition's topic, or raise `KafkaError` with UNKNOWN_TOPIC_OR_PARTITION."""
        topic = None if key.topic_id is None else self._image.topics.get(key.topic_id)
        if topic is None or key.partition not in topic.partitions:
            raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
        return topic

    def _next_record(
        self,
        key: SharePartition,
        state: ShareState,
        *,
        start_offset: int,
        leader_epoch: int,
        delivery_complete_count: int,
        batches: tuple[StateBatch, ...],
        now: Instant,
    ) -> CoordinatorRecord:
        """Return an update record, or a snapshot if enough updates follow the last snapshot."""
        if state.update_count < self.config.snapshot_update_records_per_snapshot:
            change = ShareState(
                snapshot_epoch=state.snapshot_epoch,
                state_epoch=0,
                leader_epoch=leader_epoch,
                start_offset=start_offset,
                delivery_complete_count=delivery_complete_count,
                batches=combine(batches, start_offset),
            )
            return records.update(key, change)
        start_offset = state.start_offset if start_offset == NO_OFFSET else start_offset
        whole = ShareState(
            snapshot_epoch=state.snapshot_epoch + 1,
            state_epoch=state.state_epoch,
            leader_epoch=leader_epoch,
            start_offset=start_offset,
            delivery_complete_count=delivery_complete_count,
            batches=combine((*state.batches, *batches), start_offset),
            create_timestamp_ms=now.wall_ms,
            write_timestamp_ms=now.wall_ms,
        )
        return records.snapshot(key, whole)

    # Timers

    def on_tick(self, now: Instant) -> Outcome:
        out = Outcome()
        while (event := self._timers.pop_due(now.now_ms)) is not None:
            if isinstance(event, PruneDue):
                self._prunable = self.prunable()
                self._timers.schedule(self._pruning, now.now_ms + self.config.state_topic_prune_interval_ms)
            else:
                out.add(self._snapshot_cold(now))
                self._timers.schedule(
                    self._cold_snapshots, now.now_ms + self.config.cold_partition_snapshot_interval_ms
                )
        return out

    def next_deadline_ms(self) -> int | None:
        return self._timers.next_deadline_ms()

    def _snapshot_cold(self, now: Instant) -> Outcome:
        if all(state.create_timestamp_ms != state.write_timestamp_ms for _, state in self._states.items()):
            return Outcome()  # every snapshot has already been rewritten, and no state has changed since
        oldest_ms = now.wall_ms - self.config.cold_partition_snapshot_interval_ms
        cold: list[CoordinatorRecord] = [
            records.snapshot(
                key, replace(state, snapshot_epoch=state.snapshot_epoch + 1, write_timestamp_ms=now.wall_ms)
            )
            for key, state in self._states.items()
            if state.write_timestamp_ms <= oldest_ms
        ]
        return Outcome().write_each(cold) if cold else Outcome()

    def prunable(self) -> int:
        """Return the offset of the oldest current, committed snapshot. All earlier records are obsolete."""
        offsets = [state.snapshot_offset for _, state in self._states.committed_items()]
        return min(offsets, default=self._timeline.high_watermark)

    def take_prunable(self) -> int | None:
        """Return the offset before which records may be deleted, or None if pruning is not due."""
        prunable, self._prunable = self._prunable, None
        return prunable


def _check_partition(key: SharePartition) -> None:
    if key.partition < 0:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"There is no partition {key.partition}.")


def _with_error(result: R, error: KafkaError) -> R:
    return type(result)(partition=result.partition, error_code=error.code, error_message=str(error))  # type: ignore


def _snapshot_over(before: ShareState | None, state: ShareState, offset: int) -> ShareState:
    return replace(
        state,
        # Every snapshot resets the count. Kafka resets it only when it reaches the snapshot threshold.
        update_count=0,
        leader_epoch_max=max(state.leader_epoch, 0 if before is None else before.leader_epoch_max),
        state_epoch_max=max(state.state_epoch, 0 if before is None else before.state_epoch_max),
        snapshot_offset=offset,
    )


def _updated(before: ShareState | None, change: ShareState, offset: int) -> ShareState:
    if before is None:
        # The snapshot is missing, which only outside interference can cause. Use the update as it is.
        return replace(change, update_count=1, leader_epoch_max=change.leader_epoch, snapshot_offset=offset)
    start_offset = before.start_offset if change.start_offset == NO_OFFSET else change.start_offset
    return replace(
        before,
        leader_epoch=before.leader_epoch if change.leader_epoch == NO_EPOCH else change.leader_epoch,
        start_offset=start_offset,
        delivery_complete_count=change.delivery_complete_count,
        batches=overlay(before.batches, change.batches, start_offset),
        update_count=before.update_count + 1,
        leader_epoch_max=max(before.leader_epoch_max, change.leader_epoch),
    )
