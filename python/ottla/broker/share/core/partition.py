"""A share partition: which member has acquired which records until when, and the delivery state of the others.

This sans-I/O state machine runs on the partition leader. Members *acquire* available records for the duration of a
lock, and acknowledge them. State that must survive the leader goes to the share coordinator as a `StateWrite`. One
write is in flight at a time, and it includes every change since the previous one. An acknowledged record stays acquired
by its member until that write succeeds, and remains so if it fails: no client sees a state that could be lost.

Records whose delivery keeps failing are redelivered in smaller and smaller groups, and finally one at a time, so that a
poison record does not cause its neighbours to be archived.

See Kafka's `SharePartition` (KIP-932, KIP-1206, KIP-1222). Kafka tracks the batches of each request, whereas this
module tracks runs of records in the same state. Kafka also persists a new start offset one write later.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from ottla.broker.share.core.acknowledgement import Acknowledgement, AcknowledgeType
from ottla.broker.share.core.records import Change, RecordState, Run, Runs
from ottla.errors import ErrorCode, KafkaError

THROTTLED_COUNT_MIN: Final = 2
"""The lowest delivery count at which redelivery is throttled."""
DELIVERY_COUNT_MAX: Final = 2**15 - 1
WHOLE_BATCH_MAX: Final = 10_000
"""Larger batches are acquired in parts, so that the state of all their records fits into one coordinator record."""
RETRY_MS: Final = 1_000
"""How long a member keeps an expired lock after a write to the share coordinator has failed."""


class ShareSettings(NamedTuple):
    """The group's settings, with Kafka's names minus the prefix `group.share.`."""

    record_lock_duration_ms: int = 30_000
    delivery_count_limit: int = 5
    partition_max_record_locks: int = 2_000
    renew_acknowledge_enable: bool = True
    has_dead_letters: bool = False
    """Whether rejected and undeliverable records are held until they are written to the dead-letter topic."""


class FetchedBatch(NamedTuple):
    """A record batch that was read from the log."""

    base_offset: int
    last_offset: int
    is_aborted: bool = False


class Acquired(NamedTuple):
    """An inclusive range of offsets that a member has acquired."""

    first_offset: int
    last_offset: int
    delivery_count: int

    @property
    def size(self) -> int:
        """The number of offsets."""
        return self.last_offset - self.first_offset + 1


class PersistedBatch(NamedTuple):
    """An inclusive range of offsets, with the state that the share coordinator persists for it."""

    first_offset: int
    last_offset: int
    state: RecordState
    delivery_count: int


class StateWrite(NamedTuple):
    """A state update for the share coordinator to persist."""

    number: int
    start_offset: int
    delivery_complete_count: int
    """The number of completed (acknowledged or archived) records from the start offset on."""
    batches: tuple[PersistedBatch, ...]


class SharePartition:
    """The in-flight records of a partition: those between the completed ones and the ones never delivered."""

    def __init__(
        self,
        settings: ShareSettings,
        start_offset: int,
        kept: Sequence[PersistedBatch] = (),
        *,
        is_start_new: bool = False,
    ) -> None:
        """Create a share partition from its persisted state.

        Args:
            start_offset: All records before this offset are completed.
            kept: The persisted state from the start offset on, in order and without overlaps.
            is_start_new: Whether the start offset still has to be written to the share coordinator.
        """
        self.settings = settings
        self._runs = Runs(start_offset)
        for batch in kept:
            if batch.first_offset > self._runs.end_offset:
                # Offsets without persisted state are available and count as never delivered.
                gap = Run(self._runs.end_offset, batch.first_offset - 1, RecordState.AVAILABLE)
                self._runs.put(gap)
            size = batch.last_offset - batch.first_offset + 1
            # The reason for archiving is not persisted. A record below the delivery limit must have been rejected.
            is_rejected = batch.state is RecordState.ARCHIVING and batch.delivery_count < settings.delivery_count_limit
            self._runs.put(
                Run(
                    batch.first_offset,
                    batch.last_offset,
                    batch.state,
                    batch.delivery_count,
                    batch_size=size,
                    is_rejected=is_rejected,
                )
            )
        self._deadline_ms: int | None = None
        self._write_number = 1
        self._has_changes = is_start_new
        self._is_persisted_state_known = True
        """False after a failed write, which the share coordinator may or may not have persisted."""
        self.is_writing = False
        """Whether a write is in flight."""
        self._trim()

    @property
    def start_offset(self) -> int:
        return self._runs.start_offset

    @property
    def end_offset(self) -> int:
        """The end of the in-flight records. No record at or after this offset has been delivered."""
        return self._runs.end_offset

    def runs(self) -> Iterator[Run]:
        """Iterate over the runs between the start and end offsets, in order."""
        return iter(self._runs)

    @property
    def _fresh_end(self) -> int:
        """The end of the delivery window. New records at or after this offset wait until earlier ones are completed.

        This bounds the state to track when a member holds one record for a long time.
        """
        return self.start_offset + self.settings.partition_max_record_locks

    def _trim(self) -> None:
        """Advance the start offset past completed records, and drop never-delivered records at the end."""
        start = self.start_offset
        for run in self._runs:
            if not run.state.is_final:
                break
            start = run.last_offset + 1
        self._runs.forget_before(start)
        self._runs.trim_undelivered()

    # Acquiring

    def next_fetch_offset(self) -> int | None:
        """Return the first offset at which there may be records to acquire, or None if none can be acquired now."""
        for run in self._runs:
            if run.is_free and (not run.is_fresh or run.first_offset < self._fresh_end):
                return run.first_offset
        return self.end_offset if self.end_offset < self._fresh_end else None

    def acquire(
        self,
        member_id: str,
        fetch_offset: int,
        batches: Sequence[FetchedBatch],
        *,
        max_records: int,
        batch_size: int,
        is_limit_strict: bool,
        now_ms: int,
    ) -> list[Acquired]:
        """Acquire records for a member from the batches that were read at `fetch_offset`.

        Args:
            batches: In order, starting at or after `fetch_offset`. Offsets in gaps are no longer in the log.
            max_records: The maximum number of records. It is exceeded to complete a batch, unless `is_limit_strict` is
                set (KIP-1206).
            batch_size: Each returned range ends with the batch in which it reaches this size.
        """
        if not batches or max_records <= 0:
            return []
        self._archive_gaps(fetch_offset, batches)
        taken: list[Acquired] = []
        left = max_records
        for run in self._runs.between(max(fetch_offset, self.start_offset), batches[-1].last_offset):
            if not run.is_free:
                continue
            limit = left
            part = self._throttled_size(run)
            if part is not None:
                if taken:
                    break
                limit = min(limit, part)
            elif run.is_fresh:
                if run.first_offset >= self._fresh_end:
                    continue
                limit = min(limit, self._fresh_end - run.first_offset)
            last = min(run.first_offset + limit - 1, run.last_offset)
            if part is None and not is_limit_strict:
                whole = min(_end_of_batch(batches, last), run.first_offset + WHOLE_BATCH_MAX - 1)
                last = min(max(last, whole), run.last_offset)
            count = last - run.first_offset + 1
            left -= count
            for first, end in _ranges(batches, run.first_offset, last, batch_size):
                taken.append(self._take(run._replace(first_offset=first, last_offset=end), member_id, now_ms))
            if left <= 0 or part is not None:
                break
        self._trim()
        return taken

    def pass_over(self, first_offset: int, end_offset: int) -> None:
        """Archive a range of offsets at which the log has no records."""
        if end_offset > first_offset:
            nothing = FetchedBatch(end_offset - 1, end_offset - 1, is_aborted=True)
            self._archive_gaps(first_offset, (nothing,))
            self._trim()

    def _archive_gaps(self, fetch_offset: int, batches: Sequence[FetchedBatch]) -> None:
        """Extend the runs to cover the batches, and archive the offsets of gaps and aborted batches."""
        at = max(fetch_offset, self.start_offset)
        if self.end_offset <= batches[-1].last_offset:
            self._runs.put(Run(self.end_offset, batches[-1].last_offset, RecordState.AVAILABLE))
        for batch in batches:
            if batch.base_offset > at:
                self._archive(at, batch.base_offset - 1)
            at = max(at, batch.base_offset)
            if batch.is_aborted:
                self._archive(at, batch.last_offset)
            at = max(at, batch.last_offset + 1)

    def _archive(self, first_offset: int, last_offset: int) -> None:
        for run in self._runs.between(first_offset, last_offset):
            if run.is_free:
                self._runs.put(Run(run.first_offset, run.last_offset, RecordState.ARCHIVED, run.delivery_count))

    def _throttled_size(self, run: Run) -> int | None:
        """Return how many records of a repeatedly redelivered run may be acquired at once, or None for no limit."""
        limit = self.settings.delivery_count_limit
        tolerated = max(THROTTLED_COUNT_MIN, (limit + 1) // 2)
        if run.delivery_count < tolerated:
            return None
        if run.delivery_count >= limit - 1:
            return 1
        return max(1, run.batch_size >> (run.delivery_count - tolerated + 1))

    def _take(self, run: Run, member_id: str, now_ms: int) -> Acquired:
        deadline_ms = self._lock(now_ms)
        taken = Run(
            run.first_offset,
            run.last_offset,
            RecordState.ACQUIRED,
            min(run.delivery_count + 1, DELIVERY_COUNT_MAX),
            run.batch_size or run.size,
            member_id,
            deadline_ms,
        )
        self._runs.put(taken)
        return Acquired(taken.first_offset, taken.last_offset, taken.delivery_count)

    def _lock(self, now_ms: int) -> int:
        deadline_ms = now_ms + self.settings.record_lock_duration_ms
        self._deadline_ms = deadline_ms if self._deadline_ms is None else min(self._deadline_ms, deadline_ms)
        return deadline_ms

    # Acknowledging and releasing

    def acknowledge(self, member_id: str, acknowledgements: Sequence[Acknowledgement], now_ms: int) -> int | None:
        """Apply a member's acknowledgements atomically. Offsets before the start offset are ignored.

        Args:
            acknowledgements: Already validated by `check_acknowledgements`.

        Returns:
            The number of the write that the response must wait for, or None.

        Raises:
            KafkaError: INVALID_REQUEST if an offset was never acquired, INVALID_RECORD_STATE if the member does not
                hold it.
        """
        renewed: list[Run] = []
        changed: list[tuple[Run, int, int, RecordState]] = []
        # The first invalid acknowledgement determines the error.
        for run, first, last, kind in self._runs.within(self._acknowledged_ranges(acknowledgements)):
            if not run.is_held_by(member_id):
                raise KafkaError(ErrorCode.INVALID_RECORD_STATE, "The member has not acquired these records.")
            if kind is AcknowledgeType.RENEW:
                if not self.settings.renew_acknowledge_enable:
                    raise KafkaError(ErrorCode.INVALID_RECORD_STATE, "Lock renewal is disabled for this group.")
                renewed.append(run.cut(first, last))
            elif kind is AcknowledgeType.ACCEPT:
                changed.append((run, first, last, RecordState.ACKNOWLEDGED))
            elif kind is AcknowledgeType.RELEASE:
                changed.append((run, first, last, self._state_after_release(run)))
            elif kind is AcknowledgeType.REJECT and self.settings.has_dead_letters:
                changed.append((run._replace(is_rejected=True), first, last, RecordState.ARCHIVING))
            else:
                changed.append((run, first, last, RecordState.ARCHIVED))
        if renewed:
            deadline_ms = self._lock(now_ms)
            self._runs.put_all([run._replace(deadline_ms=deadline_ms) for run in renewed])
        return self._change(changed)

    def _acknowledged_ranges(
        self, acknowledgements: Sequence[Acknowledgement]
    ) -> Iterator[tuple[int, int, AcknowledgeType]]:
        """Yield (first offset, last offset, type) from the start offset on. Errors are as for `acknowledge`."""
        start, end = self.start_offset, self.end_offset
        # Yield each range only after seeing the next acknowledgement: a renewed record stays acquired, so the next
        # acknowledgement may include it again.
        previous: tuple[int, int, AcknowledgeType] | None = None
        for one in acknowledgements:
            if one.last_offset < start:
                continue
            is_twice = False
            if previous is not None:
                begun, ended, kind = previous
                is_twice = one.first_offset <= ended and kind is not AcknowledgeType.RENEW
                yield begun, min(ended, one.first_offset - 1), kind
            if start == end:
                raise KafkaError(ErrorCode.INVALID_RECORD_STATE, "No records are acquired.")
            if one.last_offset >= end:
                raise KafkaError(ErrorCode.INVALID_REQUEST, "There are offsets that were not acquired.")
            if is_twice:
                raise KafkaError(ErrorCode.INVALID_RECORD_STATE, "An offset is acknowledged twice.")
            *parts, (first, last, kind) = one.parts()
            yield from ((max(first, start), last, kind) for first, last, kind in parts)
            previous = max(first, start), last, kind
        if previous is not None:
            yield previous

    def release(self, member_id: str) -> int | None:
        """Release all of a member's records, and return the number of the write that persists this."""
        return self._release([run for run in self._runs if run.is_held_by(member_id)])

    def _release(self, runs: Sequence[Run]) -> int | None:
        return self._change([(run, run.first_offset, run.last_offset, self._state_after_release(run)) for run in runs])

    def _state_after_release(self, run: Run) -> RecordState:
        if run.delivery_count < self.settings.delivery_count_limit:
            return RecordState.AVAILABLE
        return RecordState.ARCHIVING if self.settings.has_dead_letters else RecordState.ARCHIVED

    # Dead letters

    def dead_letters(self) -> list[Run]:
        """Return the runs that are persisted as ARCHIVING and still need dead-letter records."""
        return [run for run in self._runs if run.state is RecordState.ARCHIVING and run.change is None]

    def on_dead_letters(self, written: Sequence[Run]) -> None:
        """Archive runs whose dead-letter records are written or not needed. Runs between them may still be waiting."""
        runs = [run for one in written for run in self._runs.between(one.first_offset, one.last_offset)]
        waiting = [run for run in runs if run.state is RecordState.ARCHIVING and run.change is None]
        self._change([(run, run.first_offset, run.last_offset, RecordState.ARCHIVED) for run in waiting])

    def _change(self, decided: Sequence[tuple[Run, int, int, RecordState]]) -> int | None:
        """Schedule state changes for ascending offset ranges, and return the number of the write that persists them."""
        if not decided:
            return None
        number = self._write_number
        changes = {state: Change(number, state) for state in RecordState}
        self._runs.put_all([Run(first, last, *run[2:-1], changes[state]) for run, first, last, state in decided])
        self._has_changes = True
        return number

    def forget_before(self, log_start_offset: int) -> None:
        """Drop the state of records before the new log start offset."""
        self._runs.forget_before(log_start_offset)
        self._trim()

    # Timers

    def next_deadline_ms(self) -> int | None:
        """Return the earliest time at which `on_tick` may have work."""
        return self._deadline_ms

    def on_tick(self, now_ms: int) -> None:
        """Release the records whose locks have expired."""
        if self._deadline_ms is None or now_ms < self._deadline_ms:
            return
        self._has_changes |= not self._is_persisted_state_known
        held = [run for run in self._runs if run.state is RecordState.ACQUIRED and run.change is None]
        self._release([run for run in held if run.deadline_ms <= now_ms])
        self._deadline_ms = min((run.deadline_ms for run in held if run.deadline_ms > now_ms), default=None)

    # Writes to the share coordinator

    def next_write(self) -> StateWrite | None:
        """Return the next write, or None if there are no changes or a write is in flight."""
        if self.is_writing or not self._has_changes:
            return None
        number = self._write_number
        self._write_number += 1
        self._has_changes, self.is_writing = False, True
        is_whole, self._is_persisted_state_known = not self._is_persisted_state_known, True
        start = self.start_offset
        done = 0
        batches: list[PersistedBatch] = []
        for run in self._runs:
            is_done = run.ends_by(number)
            if is_done and run.first_offset == start:
                start = run.last_offset + 1
                continue
            done += run.size * is_done
            if is_whole or (run.change is not None and run.change.write == number):
                batches += _persisted_state(run)
        return StateWrite(number, start, done, tuple(_merged(batches)))

    def on_written(self, write: StateWrite, *, is_kept: bool, now_ms: int) -> None:
        """Apply the changes of a successful write, or roll back those of a failed one."""
        self.is_writing = False
        retry_ms = now_ms + RETRY_MS
        if not is_kept:
            # The coordinator may have persisted the failed write anyway, and dropped state that is still needed.
            self._is_persisted_state_known = False
            self._deadline_ms = retry_ms if self._deadline_ms is None else min(retry_ms, self._deadline_ms)

        def settled(run: Run) -> Run:
            if run.change is None or run.change.write != write.number:
                return run
            if is_kept:
                state = run.change.state
                is_rejected = run.is_rejected and state is RecordState.ARCHIVING
                return run._replace(state=state, member_id="", deadline_ms=0, is_rejected=is_rejected, change=None)
            if run.state is RecordState.ARCHIVING:  # its dead-letter record is written: only retry the state write
                return run._replace(change=run.change._replace(write=self._write_number))
            return run._replace(deadline_ms=max(run.deadline_ms, retry_ms), is_rejected=False, change=None)

        self._runs.rewrite(settled)
        self._trim()


def _end_of_batch(batches: Sequence[FetchedBatch], offset: int) -> int:
    """Return the last offset of the batch that contains `offset`, or `offset` itself if it is in a gap."""
    index = bisect_left(batches, offset, key=lambda batch: batch.last_offset)
    return batches[index].last_offset if index < len(batches) and batches[index].base_offset <= offset else offset


def _ranges(
    batches: Sequence[FetchedBatch], first_offset: int, last_offset: int, batch_size: int
) -> Iterator[tuple[int, int]]:
    """Split an offset range at batch boundaries, starting a new part once one has `batch_size` offsets."""
    first = first_offset
    for batch in batches:
        if batch.base_offset > last_offset:
            break
        if batch.base_offset - first >= batch_size:
            yield first, batch.base_offset - 1
            first = batch.base_offset
    yield first, last_offset


def _persisted_state(run: Run) -> Iterator[PersistedBatch]:
    """Yield the state to persist for a run. Records that were never delivered have none."""
    if run.change is not None:
        yield PersistedBatch(run.first_offset, run.last_offset, run.change.state, run.delivery_count)
    elif run.state is not RecordState.ACQUIRED:
        if not run.is_fresh:
            yield PersistedBatch(run.first_offset, run.last_offset, run.state, run.delivery_count)
    elif run.delivery_count > 1:
        # Do not count the delivery in progress, so that a redelivery after a restart gets the same count.
        yield PersistedBatch(run.first_offset, run.last_offset, RecordState.AVAILABLE, run.delivery_count - 1)


def _merged(batches: Sequence[PersistedBatch]) -> Iterator[PersistedBatch]:
    """Merge adjacent batches that have the same state."""
    open_batch: PersistedBatch | None = None
    for batch in batches:
        if open_batch is not None and open_batch.last_offset + 1 == batch.first_offset and open_batch[2:] == batch[2:]:
            open_batch = open_batch._replace(last_offset=batch.last_offset)
            continue
        if open_batch is not None:
            yield open_batch
        open_batch = batch
    if open_batch is not None:
        yield open_batch
