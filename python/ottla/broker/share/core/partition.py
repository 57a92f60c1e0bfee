"""A share partition: which member has acquired which records until when, and the delivery state of the others.

This sans-I/O state machine runs on the partition leader. Members *acquire* available records for the duration of a
lock, and acknowledge them. State that must survive the leader goes to the share coordinator as a `StateWrite`. One
write is in flight at a time, and it includes every change since the previous one. An acknowledged record stays acquired
by its member until that write succeeds, and remains so if it fails: no client sees a state that could be lost.

The number of unfinished records is limited, but not their distance, so a record that is held for long blocks no others.
A released record may wait in backoff, which is not persisted: a new leader starts the wait again.

Records whose delivery keeps failing are redelivered in smaller and smaller groups, and finally one at a time, so that a
poison record does not cause its neighbours to be archived.

See Kafka's `SharePartition` (KIP-932, KIP-1206, KIP-1222). Kafka tracks the batches of each request, whereas this
module tracks runs of records in the same state. Kafka also persists a new start offset one write later.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from operator import attrgetter
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from ottla.broker.share.core.acknowledgement import REJECT, RELEASE, RENEW, Acknowledgement, AcknowledgeType
from ottla.broker.share.core.records import (
    ACKNOWLEDGED,
    ACQUIRED,
    ARCHIVED,
    ARCHIVING,
    AVAILABLE,
    DELIVERY_COUNT_MAX,
    Change,
    RecordState,
    Run,
    Runs,
    completed,
)
from ottla.errors import ErrorCode, KafkaError

THROTTLED_COUNT_MIN: Final = 2
"""The lowest delivery count at which redelivery is throttled."""
COMPLETE_COUNT_MAX: Final = 2**31 - 1
"""The protocol's limit of `delivery_complete_count`. Beyond it, the reported lag is too high, but delivery goes on."""
JITTER_DIVISOR: Final = 5
"""A backoff is extended by up to this fraction of it."""
WHOLE_BATCH_MAX: Final = 10_000
"""Larger batches are acquired in parts, so that the state of all their records fits into one coordinator record."""
RETRY_MS: Final = 1_000
"""How long a member keeps an expired lock after a write to the share coordinator has failed."""
_LAST_OFFSET: Final = attrgetter("last_offset")


class ShareSettings(NamedTuple):
    """The group's settings, with Kafka's names minus the prefix `group.share.`."""

    record_lock_duration_ms: int = 30_000
    delivery_count_limit: int = 5
    partition_max_record_locks: int = 2_000
    renew_acknowledge_enable: bool = True
    has_dead_letters: bool = False
    """Whether rejected and undeliverable records are held until they are written to the dead-letter topic."""
    retry_backoff_ms: int = 0
    """The wait after the first delivery, which doubles with each further one. Kafka has none."""
    retry_backoff_max_ms: int = 0


class FetchedBatch(Struct, frozen=True, gc=False):
    """A record batch that was read from the log."""

    base_offset: int
    last_offset: int
    is_skipped: bool = False
    """Whether it is not to be delivered, for example because its transaction was aborted."""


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
        now_ms: int | None = None,
    ) -> None:
        """Create a share partition from its persisted state.

        Args:
            start_offset: All records before this offset are completed.
            kept: The persisted state from the start offset on, in order and without overlaps.
            is_start_new: Whether the start offset still has to be written to the share coordinator.
            now_ms: When the backoff of released records starts again. None if it is known to be over.
        """
        self.settings = settings
        self._runs = Runs(start_offset)
        self._deadline_ms: int | None = None
        for first, last, state, count in kept:
            if first > self._runs.end_offset:
                # Offsets without persisted state are available and count as never delivered.
                self._runs.put(Run(self._runs.end_offset, first - 1, AVAILABLE))
            # The reason for archiving is not persisted. A record below the delivery limit must have been rejected.
            is_rejected = state is ARCHIVING and count < settings.delivery_count_limit
            run = Run(first, last, state, count, batch_size=last - first + 1, is_rejected=is_rejected)
            self._runs.put(completed(first, last) if state.is_final else run)
            if state is AVAILABLE and now_ms is not None:
                self._begin_backoff(run, now_ms)
        self._write_number = 1
        self._changed: list[tuple[int, int]] = []
        """The offset ranges that the next write persists."""
        self._writing: list[tuple[int, int]] = []
        """Those of the write in flight."""
        self.has_changes = is_start_new
        """Whether a write is due."""
        self._is_persisted_state_known = True
        """False after a failed write, which the share coordinator may or may not have persisted."""
        self.is_writing = False
        """Whether a write is in flight."""
        self.is_failing = False
        """Whether the last write failed. Nothing is delivered then, because its acknowledgement would be lost."""
        self.evict_before(start_offset)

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

    def count(self, state: RecordState) -> int:
        """Return the number of in-flight records in a state. All completed ones count as ARCHIVED."""
        return self._runs.counts[state]

    @property
    def capacity(self) -> int:
        """How many more records may be in flight and unfinished. This bounds the state to track."""
        counts = self._runs.counts
        return self.settings.partition_max_record_locks - counts[AVAILABLE] - counts[ACQUIRED] - counts[ARCHIVING]

    # Acquiring

    def next_fetch_offset(self) -> int | None:
        """Return the first offset at which there may be records to acquire, or None if none can be acquired now."""
        if self.is_failing:
            return None
        run = self._runs.next_free(0)
        if run is not None:
            return run.first_offset
        return self._runs.end_offset if self.capacity > 0 else None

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

        Gaps and skipped batches on the way are completed, so a write may be due afterwards.

        Args:
            batches: In order, ending at or after `fetch_offset`. Offsets in gaps are no longer in the log.
            max_records: The maximum number of records. It is exceeded to complete a batch, unless `is_limit_strict` is
                set (KIP-1206).
            batch_size: Each returned range ends with the batch in which it reaches this size.
        """
        taken: list[Acquired] = []
        at, left = fetch_offset, max_records
        while left > 0 and batches:
            run, limit = self._runs.next_free(at), left
            if run is None:
                run, limit = Run(self._runs.end_offset, batches[-1].last_offset, AVAILABLE), min(left, self.capacity)
            at = max(at, run.first_offset)
            if limit <= 0 or at > batches[-1].last_offset:
                break
            i = bisect_left(batches, at, key=_LAST_OFFSET)
            if batches[i].base_offset > at or batches[i].is_skipped:
                last = batches[i].base_offset - 1 if batches[i].base_offset > at else batches[i].last_offset
                self._complete(at, min(last, run.last_offset))
                continue
            part = self._throttled_size(run)
            if part is not None and taken:
                break
            last = min(at + min(limit, part or limit) - 1, run.last_offset)
            while batches[i].last_offset < last and _continues(batches, i + 1, at + batch_size):
                i += 1
            if part is None and not is_limit_strict:
                last = max(last, min(at + WHOLE_BATCH_MAX - 1, run.last_offset))
            taken.append(self._take(run, at, min(last, batches[i].last_offset), member_id, now_ms))
            left = 0 if part is not None else left - taken[-1].size
        return taken

    def pass_over(self, first_offset: int, end_offset: int) -> None:
        """Complete the free records in a range of offsets at which the log has none."""
        for run in self._runs.between(first_offset, end_offset - 1):
            if run.is_free:
                self._complete(run.first_offset, run.last_offset)
        if first_offset <= self.end_offset < end_offset:
            self._complete(self.end_offset, end_offset - 1)

    def _complete(self, first_offset: int, last_offset: int) -> None:
        """Complete offsets that have nothing to deliver. This need not wait for the write: the log says the same."""
        self._runs.put(completed(first_offset, last_offset))
        self._changed.append((first_offset, last_offset))
        self.has_changes = True
        self.evict_before(self.start_offset)

    def _throttled_size(self, run: Run) -> int | None:
        """Return how many records of a repeatedly redelivered run may be acquired at once, or None for no limit."""
        limit = self.settings.delivery_count_limit
        tolerated = max(THROTTLED_COUNT_MIN, (limit + 1) // 2)
        if run.delivery_count < tolerated:
            return None
        if run.delivery_count >= limit - 1:
            return 1
        return max(1, run.batch_size >> (run.delivery_count - tolerated + 1))

    def _take(self, run: Run, first: int, last: int, member_id: str, now_ms: int) -> Acquired:
        count = min(run.delivery_count + 1, DELIVERY_COUNT_MAX)
        deadline_ms = self._arm(now_ms + self.settings.record_lock_duration_ms)
        self._runs.put(Run(first, last, ACQUIRED, count, run.batch_size or last - first + 1, member_id, deadline_ms))
        return Acquired(first, last, count)

    def _arm(self, deadline_ms: int) -> int:
        if self._deadline_ms is None or deadline_ms < self._deadline_ms:
            self._deadline_ms = deadline_ms
        return deadline_ms

    def _begin_backoff(self, run: Run, now_ms: int) -> None:
        """Set the time at which available records may be delivered again."""
        initial_ms = self.settings.retry_backoff_ms
        if not initial_ms or not run.delivery_count:
            return
        wait_ms = min(initial_ms << (run.delivery_count - 1), max(initial_ms, self.settings.retry_backoff_max_ms))
        # Throttled parts get separate times, or one worker would run them together with the record that kills it.
        size = self._throttled_size(run) or run.size
        for first in range(run.first_offset, run.last_offset + 1, size):
            # The jitter only adds, and at least the millisecond that `now_ms` may have been rounded down by.
            jitter_ms = 1 + hash((first, now_ms)) % (wait_ms // JITTER_DIVISOR + 1)
            part = run.cut(first, min(first + size - 1, run.last_offset))
            self._runs.put(replace(part, deadline_ms=self._arm(now_ms + wait_ms + jitter_ms)))

    # Acknowledging and releasing

    def acknowledge(
        self, member_id: str, acknowledgements: Sequence[Acknowledgement], now_ms: int, *, may_linger: bool = False
    ) -> int | None:
        """Apply a member's acknowledgements atomically. Offsets before the start offset are ignored.

        Args:
            acknowledgements: Already validated by `check_acknowledgements`.
            may_linger: Whether their write may wait for `flush`, unless another member's records depend on it.

        Returns:
            The number of the write that the response must wait for, or None.

        Raises:
            KafkaError: INVALID_REQUEST if an offset was never acquired, INVALID_RECORD_STATE if the member does not
                hold it.
        """
        renewed: list[Run] = []
        changed: list[tuple[Run, RecordState]] = []
        # The first invalid acknowledgement determines the error.
        for first, last, kind in self._acknowledged_ranges(acknowledgements):
            for run in self._runs.between(first, last):
                if not run.is_held_by(member_id):
                    raise KafkaError(ErrorCode.INVALID_RECORD_STATE, "The member has not acquired these records.")
                if kind is RENEW:
                    if not self.settings.renew_acknowledge_enable:
                        raise KafkaError(ErrorCode.INVALID_RECORD_STATE, "Lock renewal is disabled for this group.")
                    renewed.append(run)
                elif kind is RELEASE:
                    changed.append((run, self._state_after_release(run)))
                    may_linger = False
                elif kind is REJECT:
                    changed.append((replace(run, is_rejected=True), self._state_after_failure()))
                    may_linger = False
                else:
                    changed.append((run, ACKNOWLEDGED))
        for run in renewed:
            self._runs.put(replace(run, deadline_ms=self._arm(now_ms + self.settings.record_lock_duration_ms)))
        was_due, number = self.has_changes, self._change(changed)
        if may_linger and 2 * self.capacity > self.settings.partition_max_record_locks:  # far from full
            self.has_changes = was_due
        return number

    @property
    def is_lingering(self) -> bool:
        """Whether there are changes for which no write is due yet."""
        return bool(self._changed) and not self.has_changes

    def flush(self) -> None:
        """Make a write due for the changes that linger."""
        self.has_changes |= bool(self._changed)

    def _acknowledged_ranges(
        self, acknowledgements: Sequence[Acknowledgement]
    ) -> Iterator[tuple[int, int, AcknowledgeType]]:
        """Yield (first offset, last offset, type) for each range. Errors are as for `acknowledge`."""
        start, end = self._runs.start_offset, self._runs.end_offset
        # Yield each range only after seeing the next acknowledgement: a renewed record stays acquired, so the next
        # acknowledgement may include it again.
        previous: tuple[int, int, AcknowledgeType] | None = None
        for one in acknowledgements:
            if one.last_offset < start:
                continue
            is_twice = False
            if previous is not None:
                begun, ended, kind = previous
                is_twice = one.first_offset <= ended and kind is not RENEW
                yield begun, min(ended, one.first_offset - 1), kind
            if start == end:
                raise KafkaError(ErrorCode.INVALID_RECORD_STATE, "No records are acquired.")
            if one.last_offset >= end:
                raise KafkaError(ErrorCode.INVALID_REQUEST, "There are offsets that were not acquired.")
            if is_twice:
                raise KafkaError(ErrorCode.INVALID_RECORD_STATE, "An offset is acknowledged twice.")
            *parts, previous = one.parts()
            yield from parts
        if previous is not None:
            yield previous

    def release(self, member_id: str) -> int | None:
        """Release all of a member's records, and return the number of the write that persists this."""
        return self._release([run for run in self._runs if run.is_held_by(member_id)])

    def _release(self, runs: Sequence[Run]) -> int | None:
        return self._change([(run, self._state_after_release(run)) for run in runs])

    def _state_after_release(self, run: Run) -> RecordState:
        return AVAILABLE if run.delivery_count < self.settings.delivery_count_limit else self._state_after_failure()

    def _state_after_failure(self) -> RecordState:
        return ARCHIVING if self.settings.has_dead_letters else ARCHIVED

    # Dead letters

    def dead_letters(self) -> list[Run]:
        """Return the runs that are persisted as ARCHIVING and still need dead-letter records."""
        if not self._runs.counts[ARCHIVING]:
            return []
        return [run for run in self._runs if run.state is ARCHIVING and run.change is None]

    def on_dead_letters(self, runs: Sequence[Run], *, are_written: bool = True) -> None:
        """Complete runs whose dead letters are written, or else discard them. Runs between them may still wait."""
        found = [run for one in runs for run in self._runs.between(one.first_offset, one.last_offset)]
        waiting = [run for run in found if run.state is ARCHIVING and run.change is None]
        state = ACKNOWLEDGED if are_written else ARCHIVED
        self._change([(run, state) for run in waiting])

    def _change(self, decided: Sequence[tuple[Run, RecordState]]) -> int | None:
        """Schedule state changes of runs, and return the number of the write that persists them."""
        if not decided:
            return None
        number = self._write_number
        for run, state in decided:
            self._runs.put(replace(run, change=Change(number, state)))
            self._changed.append((run.first_offset, run.last_offset))
        self.has_changes = True
        return number

    def evict_before(self, log_start_offset: int) -> None:
        """Drop the state of records before the new log start offset."""
        self._runs.evict_before(log_start_offset)

    # Timers

    def next_deadline_ms(self) -> int | None:
        """Return the earliest time at which `on_tick` may have work."""
        return self._deadline_ms

    def on_tick(self, now_ms: int) -> None:
        """Release the records whose locks have expired, and free those whose backoff has ended."""
        if self._deadline_ms is None or now_ms < self._deadline_ms:
            return
        self.has_changes |= not self._is_persisted_state_known
        timed = [run for run in self._runs if run.deadline_ms and run.change is None]
        self._deadline_ms = min((run.deadline_ms for run in timed if run.deadline_ms > now_ms), default=None)
        due = [run for run in timed if run.deadline_ms <= now_ms]
        self._release([run for run in due if run.state is ACQUIRED])
        for run in due:
            if run.state is AVAILABLE:
                self._runs.put(replace(run, deadline_ms=0))

    # Writes to the share coordinator

    def next_write(self) -> StateWrite | None:
        """Return the next write, or None if there are no changes or a write is in flight."""
        if self.is_writing or not self.has_changes:
            return None
        number = self._write_number
        self._write_number += 1
        self.has_changes, self.is_writing = False, True
        self._writing, self._changed = sorted(self._changed), []
        start = self._runs.start_offset
        for run in self._runs:
            if not run.ends_by(number):
                break
            start = run.last_offset + 1
        done = self._runs.counts[ARCHIVED] - (start - self._runs.start_offset)
        batches: list[PersistedBatch] = []
        ranges = self._writing if self._is_persisted_state_known else [(self.start_offset, self.end_offset)]
        self._is_persisted_state_known = True
        for first, last in ranges:
            for run in self._runs.between(first, last):
                if run.change is not None and run.change.state.is_final:
                    done += run.size
                if run.first_offset >= start:
                    _append_persisted(batches, run)
        return StateWrite(number, start, min(done, COMPLETE_COUNT_MAX), tuple(batches))

    def on_written(self, write: StateWrite, *, is_kept: bool, now_ms: int) -> list[Run]:
        """Apply the changes of a successful write, or roll back those of a failed one. Return the discarded runs."""
        self.is_writing, self.is_failing = False, not is_kept
        if not is_kept:
            # The coordinator may have persisted the failed write anyway, and dropped state that is still needed.
            self._is_persisted_state_known = False
            self._arm(now_ms + RETRY_MS)
        discarded: list[Run] = []
        for first, last in self._writing:
            for run in self._runs.between(first, last):
                if run.change is None or run.change.write != write.number:
                    continue
                state = run.change.state
                if not is_kept:
                    self._runs.put(self._reverted(run, now_ms))
                elif state.is_final:
                    self._runs.put(completed(run.first_offset, run.last_offset))
                    discarded += [run] if state is ARCHIVED else []
                else:
                    self._runs.put(run := replace(run, state=state, member_id="", deadline_ms=0, change=None))
                    if state is AVAILABLE:
                        self._begin_backoff(run, now_ms)
        self.evict_before(self._runs.start_offset)
        return discarded

    def _reverted(self, run: Run, now_ms: int) -> Run:
        if run.state is ARCHIVING and run.change is not None:  # its dead letter is written: only retry the state write
            self._changed.append((run.first_offset, run.last_offset))
            return replace(run, change=Change(self._write_number, run.change.state))
        return replace(run, deadline_ms=max(run.deadline_ms, now_ms + RETRY_MS), is_rejected=False, change=None)


def _continues(batches: Sequence[FetchedBatch], index: int, end_offset: int) -> bool:
    """Return whether a batch extends a range of records that has reached it, and is full at `end_offset`."""
    if index == len(batches):
        return False
    batch = batches[index]
    return batches[index - 1].last_offset + 1 == batch.base_offset < end_offset and not batch.is_skipped


def _append_persisted(batches: list[PersistedBatch], run: Run) -> None:
    """Append the state to persist for a run, merging equal neighbours. Records that were never delivered have none."""
    state, count = run.state if run.change is None else run.change.state, run.delivery_count
    if state.is_final:
        state, count = ARCHIVED, DELIVERY_COUNT_MAX
    elif state is ACQUIRED:
        # Do not count the delivery in progress, so that a redelivery after a restart gets the same count.
        state, count = AVAILABLE, count - 1
    if batches and batches[-1][1:] == (run.first_offset - 1, state, count):
        batches[-1] = PersistedBatch(batches[-1].first_offset, run.last_offset, state, count)
    elif count or state is not AVAILABLE:
        batches.append(PersistedBatch(run.first_offset, run.last_offset, state, count))
