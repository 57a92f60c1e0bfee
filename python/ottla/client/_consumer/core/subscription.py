"""A consumer's assigned partitions: their positions, buffered records and pending fetches.

Polling and fetching visit only the partitions that have records or have changed. Every change that can affect what is
fetched from a partition must call `Subscription.touch`. Commits visit only the partitions in `_uncommitted`, which
every change of a position must update.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum
from itertools import islice

from ottla._common.topic_partition import TopicPartition
from ottla._native import ConsumerRecord, FetchedRecords, RecordSlice
from ottla.client._records import OffsetAndMetadata
from ottla.errors import ErrorCode, KafkaError

TAKE_BYTES_MAX = 8 << 20
"""After decompressing this much, `take` does not continue with further partitions."""
EARLY_AFTER_DRAINS = 2
"""A partition is fetched early once this many responses have reached its end and were taken since the last seek.

A long poll delays a seek, so a consumer that reads a few records and seeks should not start one.
"""
EARLY_PAUSE_DRAINS = 16
"""The same number after the response to an early fetch was discarded, because the application was busy."""


class OffsetReset(Enum):
    """Where to start without a committed offset (Kafka: auto.offset.reset)."""

    EARLIEST = "earliest"
    LATEST = "latest"
    NONE = "none"


@dataclass(slots=True, eq=False)
class PartitionState:
    """`position` is the next offset to return, or `None` until known. `fetch_offset` runs ahead of it."""

    position: int | None = None
    fetch_offset: int = 0
    leader_epoch: int = -1
    """The leader epoch of the last record before the position, or -1 if unknown."""
    validated_epoch: int = -1
    """The epoch of the last leader that confirmed that its log contains the record before the position."""
    high_watermark: int = -1
    end_offset: int = -1
    """The first offset that cannot be read yet: the high watermark, or the last stable offset."""
    buffered: FetchedRecords | None = None
    reset: OffsetReset | None = None
    safe_offset: int | None = None
    """The last committed or sought offset, to which an aborted transaction rewinds."""
    taken_offset: int = -1
    """The position after the last record taken from the buffer, or -1 if none was taken since the last seek."""
    in_doubt: int | None = None
    """The offset of a transaction whose commit may or may not have succeeded."""
    topic_id: uuid.UUID | None = None
    """The topic that the position belongs to. `None` until a fetch or fresh metadata has confirmed it."""
    deleted_topic_id: uuid.UUID | None = None
    """The id that the topic had before it was recreated. Stale metadata may still report it."""
    paused: bool = False
    is_held: bool = False
    """Whether the last `take` skipped this partition's buffered records because `capacity` allowed none."""
    is_fetched_early: bool = False
    """Whether the fetcher requests the records after those in the buffer already. Routing the partition ends that."""
    drains_until_early: int = EARLY_AFTER_DRAINS
    rank: int = 0
    """`take` serves lower ranks first. A partition whose buffer is drained moves to the end."""

    @property
    def lacks_position(self) -> bool:
        return self.position is None or self.reset is not None

    @property
    def is_fetchable(self) -> bool:
        return not self.lacks_position and self.buffered is None and not self.paused

    def must_validate(self, leader_epoch: int) -> bool:
        """Whether the log of a leader with this epoch may diverge from the records already read (KIP-320)."""
        return 0 <= self.leader_epoch < leader_epoch and self.validated_epoch < leader_epoch


@dataclass(slots=True)
class Subscription:
    """All assigned partitions. A newly assigned partition starts without a position."""

    partitions: dict[TopicPartition, PartitionState] = field(default_factory=dict)
    unread: list[ConsumerRecord] = field(default_factory=list)
    """Records that were taken but not yet returned, the next one last. Iteration pops them."""
    revoked: set[TopicPartition] = field(default_factory=set)
    """Partitions that the group has taken away."""
    has_lost_work: bool = False
    """A partition was revoked while it had returned but uncommitted records."""
    is_changed: bool = False
    """Whether a partition may need a new fetch."""
    capacity: Callable[[TopicPartition], int] | None = None
    """How many buffered records of a partition may be taken now; None: all."""
    first_unhandled: Callable[[TopicPartition], int | None] | None = None
    """During `Consumer.run`: the offset of a partition's first record that was returned but is not handled, if any."""
    buffered: dict[TopicPartition, PartitionState] = field(default_factory=dict)
    """The partitions that have buffered records."""
    out_of_range: dict[TopicPartition, int] = field(default_factory=dict)
    """For each partition that was reset because its log lacked the position, the last such position."""
    _touched: dict[TopicPartition, None] = field(default_factory=dict)
    _may_lack_position: set[TopicPartition] = field(default_factory=set)
    _uncommitted: dict[TopicPartition, OffsetAndMetadata | None] = field(default_factory=dict)
    """The partitions whose position may differ from the committed offset.

    The value is what `take_uncommitted` has returned since the last change, if anything. It is compared by identity,
    because a commit of an equal offset may be followed by a commit of another one that is still in flight.
    """
    _last_rank: int = 0

    def touch(self, partition: TopicPartition) -> None:
        """Record that a partition's state has changed, or that it was assigned or unassigned."""
        self._touched[partition] = None
        state = self.partitions.get(partition)
        if state is not None and state.lacks_position:
            self._may_lack_position.add(partition)
        if state is None or state.buffered is None:
            self.buffered.pop(partition, None)
        else:
            self.buffered[partition] = state

    def take_touched(self) -> dict[TopicPartition, None]:
        """Return the partitions that were touched since the last call."""
        touched, self._touched = self._touched, {}
        return touched

    def assign(self, partitions: list[TopicPartition]) -> None:
        """Replace the assignment; partitions that stay keep position and records."""
        self._drop_unread(self.partitions.keys() - set(partitions))
        before = self.partitions
        self.partitions = {p: before.get(p) or PartitionState() for p in partitions}
        for rank, state in enumerate(self.partitions.values()):
            state.rank = self._last_rank = rank
        for at in before | self.partitions:
            if before.get(at) is not self.partitions.get(at):
                self._uncommitted.pop(at, None)
                self.touch(at)
        self.revoked -= set(partitions)

    def revoke(self, partitions: Collection[TopicPartition]) -> None:
        self.revoked.update(partitions)
        for at, position in self.positions().items():
            state = self.partitions[at]
            if at in self.revoked and min(state.taken_offset, position.offset) > (state.safe_offset or 0):
                self.has_lost_work = True
        self.assign([at for at in self.partitions if at not in self.revoked])

    def state(self, partition: TopicPartition) -> PartitionState:
        """Return a partition's state, or raise `KeyError` if it is not assigned.

        A revoked partition has an empty state instead, because a rebalance can occur between any two application calls.
        """
        if (state := self.partitions.get(partition)) is not None:
            return state
        if partition in self.revoked:
            return PartitionState()
        raise KeyError(f"{partition} is not assigned to this consumer")

    def positions(self) -> dict[TopicPartition, OffsetAndMetadata]:
        """Return the offset after the last returned record, for each partition with a known position."""
        known = {
            p: OffsetAndMetadata(s.position, s.leader_epoch)
            for p, s in self.partitions.items()
            if s.position is not None
        }
        return known | self._unread_positions()

    def _unread_positions(self) -> dict[TopicPartition, OffsetAndMetadata]:
        # `unread` is in reverse order, so this keeps the earliest unread record of each partition.
        following = {(record.topic, record.partition): record for record in self.unread}
        return {TopicPartition(*at): OffsetAndMetadata(record.offset) for at, record in following.items()}

    def mark_uncommitted(self, partitions: Iterable[TopicPartition]) -> None:
        """Include these partitions in the next `take_uncommitted`. Call it before committing other offsets for them."""
        self._uncommitted.update((at, None) for at in partitions if at in self.partitions)

    def take_uncommitted(self, *, at_least_one: bool = False) -> dict[TopicPartition, OffsetAndMetadata]:
        """Return the positions that may not be committed. Each is returned until it is passed to `on_committed`.

        Args:
            at_least_one: If all are committed, return one anyway, so that the coordinator checks the membership.
        """
        states, offsets = self.partitions, {}
        if at_least_one and all(states[at].position is None for at in self._uncommitted):
            self.mark_uncommitted(islice((at for at, state in states.items() if state.position is not None), 1))
        for at, taken in self._uncommitted.items():
            if (position := (state := states[at]).position) is not None:
                offsets[at] = taken or OffsetAndMetadata(position, state.leader_epoch)
        self._uncommitted |= offsets
        unread = self._unread_positions()
        if self.first_unhandled is not None:
            for at, returned in (offsets | unread).items():
                if (first := self.first_unhandled(at)) is not None and first < returned.offset:
                    unread[at] = OffsetAndMetadata(first)
        self.mark_uncommitted(unread)  # iteration and handlers advance these offsets without notice
        return offsets | unread

    def seek(self, partition: TopicPartition, offset: int, *, leader_epoch: int = -1) -> None:
        """Set a partition's position and drop its buffered records. Raise `KeyError` if it is not assigned."""
        state = self.state(partition)
        state.leader_epoch, state.validated_epoch, state.taken_offset = leader_epoch, -1, -1
        state.position = state.fetch_offset = state.safe_offset = offset
        state.reset = state.buffered = state.in_doubt = None
        state.drains_until_early = EARLY_AFTER_DRAINS
        self.mark_uncommitted([partition])
        self.touch(partition)
        self._drop_unread({partition})
        self.is_changed = True

    def on_recreated(self, partition: TopicPartition, reset: OffsetReset) -> None:
        """Discard the position and the records of a partition whose topic was deleted and created again."""
        state = self.partitions[partition]
        self.partitions[partition] = PartitionState(reset=reset, paused=state.paused, deleted_topic_id=state.topic_id)
        self._uncommitted.pop(partition, None)
        self.touch(partition)
        self._drop_unread({partition})
        self.is_changed = True

    def set_paused(self, partitions: Collection[TopicPartition], paused: bool) -> None:
        """Pause or resume partitions. Unread records of a paused partition are fetched again later."""
        for at, state in [(at, self.state(at)) for at in partitions]:
            if state.paused != paused:
                state.paused, self.is_changed = paused, True
                self.touch(at)
        if paused and self.unread:
            for at, position in self.positions().items():
                state = self.partitions[at]
                if state.paused and state.position != position.offset:
                    state.position = state.fetch_offset = position.offset
                    state.buffered, state.leader_epoch, self._uncommitted[at] = None, -1, None
                    self.touch(at)
            self._drop_unread(set(partitions))

    def _drop_unread(self, partitions: Collection[tuple[str, int]]) -> None:
        if self.unread and partitions:
            self.unread = [record for record in self.unread if (record.topic, record.partition) not in partitions]

    def put_back(self, records: list[ConsumerRecord]) -> None:
        """Make records that were just taken the next ones to be returned."""
        self.unread.extend(reversed(records))

    def read_ahead(self, records_max: int) -> None:
        """Move buffered records to `unread`."""
        with suppress(KafkaError):  # the next `take` raises the same error again
            self.put_back(self.take(records_max=records_max))

    def on_committed(self, offsets: Mapping[TopicPartition, OffsetAndMetadata]) -> None:
        for partition, offset in offsets.items():
            if (state := self.partitions.get(partition)) is not None:
                state.safe_offset = offset.offset
                if self._uncommitted.get(partition) is offset:
                    del self._uncommitted[partition]
                elif state.position != offset.offset:  # it may have overwritten a transaction's newer offset
                    self._uncommitted.setdefault(partition)

    def rewind(self, in_doubt: Mapping[TopicPartition, OffsetAndMetadata] | None = None) -> None:
        """Seek back to each `safe_offset`. Partitions in `in_doubt` have no position until `on_committed_found`."""
        self.has_lost_work, unread = False, self._unread_positions()
        for at, state in self.partitions.items():
            if state.safe_offset is not None and (at in unread or state.position not in (None, state.safe_offset)):
                self.seek(at, state.safe_offset)
                if in_doubt and at in in_doubt:
                    state.position, state.in_doubt = None, in_doubt[at].offset
                    self.touch(at)

    def on_committed_found(self, at: TopicPartition, found: OffsetAndMetadata | None, reset: OffsetReset) -> None:
        """Apply the committed offset that was fetched for a partition without a position."""
        state = self.partitions[at]
        if found is not None and state.in_doubt in (None, found.offset):
            self.seek(at, found.offset, leader_epoch=found.leader_epoch)
        elif state.in_doubt is not None and state.safe_offset is not None:
            self.seek(at, state.safe_offset)
        else:
            self._reset(at, reset)

    def _reset(self, at: TopicPartition, reset: OffsetReset) -> None:
        self.partitions[at].reset = reset
        self.touch(at)

    def lacks_positions(self) -> bool:
        if not self._may_lack_position:
            return False
        states = self.partitions
        self._may_lack_position = {at for at in self._may_lack_position if at in states and states[at].lacks_position}
        return bool(self._may_lack_position)

    def awaits(self, partition: TopicPartition, fetch_offset: int) -> bool:
        """Whether the response to a fetch from this offset is still wanted."""
        state = self.partitions.get(partition)
        return state is not None and state.position == state.fetch_offset == fetch_offset and state.reset is None

    def without_position(self) -> list[TopicPartition]:
        return [p for p, s in self.partitions.items() if s.position is None and s.reset is None]

    def to_reset(self) -> dict[TopicPartition, OffsetReset]:
        return {p: s.reset for p, s in self.partitions.items() if s.reset is not None}

    def expanded_bytes(self) -> int:
        """Return an upper bound of the decompressed bytes that are buffered."""
        return sum(state.buffered.expanded_bytes for state in self.buffered.values() if state.buffered is not None)

    def on_fetched(
        self,
        partition: TopicPartition,
        records: FetchedRecords,
        *,
        fetch_offset: int,
        high_watermark: int,
        end_offset: int | None = None,
        may_fetch_early: bool = False,
    ) -> bool:
        """Buffer records fetched from `fetch_offset`, unless the position has changed since.

        Returns whether the partition `is_fetched_early`. It is then not touched, neither now nor when it is drained.
        """
        if not self.awaits(partition, fetch_offset):
            return False
        state = self.partitions[partition]
        state.high_watermark = high_watermark
        state.end_offset = high_watermark if end_offset is None else end_offset
        state.fetch_offset = records.next_offset
        if not records.is_empty or records.error is not None:
            state.buffered = records
            is_at_end = records.error is None and state.fetch_offset >= state.end_offset
            state.is_fetched_early = may_fetch_early and is_at_end and state.drains_until_early <= 0
            if state.is_fetched_early:
                self.buffered[partition] = state
                return True
        elif state.position != state.fetch_offset:
            state.position, self._uncommitted[partition] = state.fetch_offset, None
            state.leader_epoch = records.leader_epoch
        self.touch(partition)
        return False

    def on_discarded(self, partition: TopicPartition) -> None:
        """Note that a partition's response was not wanted any more, or not yet."""
        if (state := self.buffered.get(partition)) is not None:
            state.drains_until_early = EARLY_PAUSE_DRAINS
        self.touch(partition)

    def on_validated(self, partition: TopicPartition, leader_epoch: int, end_offset: int, reset: OffsetReset) -> None:
        """Apply the offset at which the leader's log diverges from the one that was read; -1 if unknown.

        Raises `KafkaError` if the log was truncated and `auto_offset_reset` is "none".
        """
        state = self.partitions.get(partition)
        if state is None or state.position is None:
            return
        if end_offset >= state.position:
            state.validated_epoch = leader_epoch
            self.touch(partition)
            return
        if reset is OffsetReset.NONE:
            text = (
                f"{partition}: the log was truncated at offset {end_offset}, and {state.position} was to be read next"
            )
            raise KafkaError(ErrorCode.OFFSET_OUT_OF_RANGE, text)
        if end_offset >= 0:
            self.seek(partition, end_offset)
        else:
            self._reset(partition, reset)

    def on_fetch_error(self, partition: TopicPartition, code: ErrorCode, reset: OffsetReset) -> bool:
        """Return whether the metadata is stale. Raises non-retriable errors."""
        state = self.partitions.get(partition)
        if state is None:
            return False
        if code is ErrorCode.OFFSET_OUT_OF_RANGE:
            if reset is OffsetReset.NONE:
                raise KafkaError(code, f"{partition}: offset {state.fetch_offset} is out of range")
            self.out_of_range[partition] = state.fetch_offset
            self._reset(partition, reset)
            return False
        if code.retriable or code in (ErrorCode.FENCED_LEADER_EPOCH, ErrorCode.UNKNOWN_TOPIC_ID):
            return True
        raise KafkaError(code, f"{partition}: {code.name}")

    def take(self, *, records_max: int) -> list[ConsumerRecord]:
        """Return buffered records, rotating through the partitions, and advance the positions past them.

        Raises `KafkaError` (`CORRUPT_MESSAGE`) at a corrupt batch until the application seeks past it.
        """
        if not self.unread:
            return RecordSlice(self._take_buffered(records_max, one_topic=False)).records() if self.buffered else []
        some = self.unread[-records_max:][::-1]
        del self.unread[-records_max:]
        return some

    def take_slice(self, *, records_max: int) -> RecordSlice:
        """As `take`, but of one topic, and without an object for each record."""
        some: list[ConsumerRecord] = []
        while self.unread and len(some) < records_max and (not some or self.unread[-1].topic == some[0].topic):
            some.append(self.unread.pop())
        return RecordSlice(some or self._take_buffered(records_max, one_topic=True))

    def _take_buffered(self, left: int, *, one_topic: bool) -> list[RecordSlice]:
        out: list[RecordSlice] = []
        left_bytes = TAKE_BYTES_MAX
        for partition, state in sorted(self.buffered.items(), key=lambda item: item[1].rank):
            records = state.buffered
            if records is None or state.paused or (one_topic and out and out[0].topic != partition.topic):
                continue
            count = left if self.capacity is None else min(left, self.capacity(partition))
            self.is_changed |= count <= 0 and not state.is_held
            state.is_held = count <= 0
            if state.is_held:
                continue
            before_bytes = records.expanded_bytes
            if taken := records.take_slice(min(count, records.available) or count):  # decompress only if needed
                out.append(taken)
            elif records.error is not None and not out:
                text = f"{partition}: the batch at offset {records.next_offset} is corrupt: {records.error}"
                raise KafkaError(ErrorCode.CORRUPT_MESSAGE, f"{text}. Seek past it to continue.")
            left -= len(taken)
            left_bytes -= records.expanded_bytes - before_bytes
            state.position = state.taken_offset = records.position
            self._uncommitted[partition] = None
            if records.leader_epoch >= 0:
                state.leader_epoch = records.leader_epoch
            if records.is_empty and records.error is None:
                state.buffered = None
                state.rank = self._last_rank = self._last_rank + 1
                del self.buffered[partition]
                if not state.is_fetched_early:
                    self.is_changed = True
                    self.touch(partition)
                    state.drains_until_early -= state.fetch_offset >= state.end_offset
            if left <= 0 or (left_bytes <= 0 and out):
                break
        return out
