"""The delivery state of records, stored as a gapless sequence of runs of adjacent records in the same state."""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator, Sequence
from enum import IntEnum
from typing import Final, NamedTuple, TypeVar

T = TypeVar("T")

DELIVERY_COUNT_MAX: Final = 2**15 - 1


class RecordState(IntEnum):
    """The delivery state of a record, with the values that the share coordinator persists."""

    AVAILABLE = 0
    ACQUIRED = 1
    """Never persisted: after a restart, the record is available."""
    ACKNOWLEDGED = 2
    ARCHIVING = 3
    """Waiting to be written to the group's dead-letter topic (KIP-1191)."""
    ARCHIVED = 4
    """No longer delivered: rejected, or at the delivery count limit."""

    @property
    def is_final(self) -> bool:
        return self is ACKNOWLEDGED or self is ARCHIVED


AVAILABLE, ACQUIRED, ACKNOWLEDGED, ARCHIVING, ARCHIVED = RecordState


class Change(NamedTuple):
    """A pending state change, which takes effect once the share coordinator has persisted it."""

    write: int
    """The number of the write that persists it."""
    state: RecordState
    """ARCHIVED discards the records. ACKNOWLEDGED completes them otherwise, which includes by a dead letter."""


class Run(NamedTuple):
    """An inclusive range of offsets whose records are in the same state."""

    first_offset: int
    last_offset: int
    state: RecordState
    delivery_count: int = 0
    batch_size: int = 0
    """The size of the range in which the records were first acquired, or 0 if they never were."""
    member_id: str = ""
    """The member that has acquired the records."""
    deadline_ms: int = 0
    """When the acquisition lock expires or the backoff ends, in monotonic milliseconds; 0 for neither."""
    is_rejected: bool = False
    """Whether a member rejected the records. Their dead-letter records report this."""
    change: Change | None = None

    @property
    def size(self) -> int:
        """The number of offsets."""
        return self.last_offset - self.first_offset + 1

    @property
    def is_free(self) -> bool:
        """Whether the records can be acquired now."""
        return self.state is AVAILABLE and not self.deadline_ms

    def cut(self, first_offset: int, last_offset: int) -> Run:
        """Return a run with the same state and different offsets."""
        return Run(first_offset, last_offset, *self[2:])

    def is_held_by(self, member_id: str) -> bool:
        return self.state is ACQUIRED and self.change is None and self.member_id == member_id

    def ends_by(self, write: int) -> bool:
        """Return whether the records are completed once that write has succeeded."""
        change = self.change
        return self.state is ARCHIVED or (change is not None and change.write <= write and change.state.is_final)


def completed(first_offset: int, last_offset: int) -> Run:
    """Return a run of completed records.

    They are all alike, whatever their history, so adjacent ones merge, also in the share coordinator. N unfinished
    records then need at most 2N + 1 runs. The highest delivery count overrides any earlier state there.
    """
    return Run(first_offset, last_offset, ARCHIVED, DELIVERY_COUNT_MAX)


class Runs:
    """The fewest runs that cover the offsets from `start_offset` to `end_offset` (exclusive).

    No operation visits the runs that it does not change, because thousands of records may be in backoff.
    """

    def __init__(self, start_offset: int, runs: Sequence[Run] = ()) -> None:
        """Create the sequence. `runs` must begin at `start_offset` and have no gaps."""
        self.start_offset = self.end_offset = start_offset
        self.counts = [0] * len(RecordState)
        """The number of offsets in each `RecordState`."""
        self._runs: list[Run] = []
        self._lasts: list[int] = []
        """The last offset of each run."""
        self._free: list[int] = []
        """The last offset of each free run."""
        self._splice(0, 0, list(runs))

    def __iter__(self) -> Iterator[Run]:
        return iter(self._runs)

    def __len__(self) -> int:
        return len(self._runs)

    def next_free(self, offset: int) -> Run | None:
        """Return the first free run that ends at or after an offset."""
        i = bisect_left(self._free, offset)
        return self._runs[bisect_left(self._lasts, self._free[i])] if i < len(self._free) else None

    def between(self, first_offset: int, last_offset: int) -> list[Run]:
        """Return the runs that overlap an inclusive range, clipped to that range."""
        begin = bisect_left(self._lasts, first_offset)
        found = self._runs[begin : bisect_left(self._lasts, last_offset, begin) + 1]
        if not found or found[0].first_offset > last_offset:
            return []
        if found[0].first_offset < first_offset:
            found[0] = found[0].cut(first_offset, found[0].last_offset)
        if found[-1].last_offset > last_offset:
            found[-1] = found[-1].cut(found[-1].first_offset, last_offset)
        return found

    def put(self, run: Run) -> None:
        """Overwrite the state of a run's offsets. The run may begin at the end offset or extend past it."""
        first, last = run.first_offset, run.last_offset
        assert self.start_offset <= first <= self.end_offset
        runs = self._runs
        # Replace the runs from the one with the offset before `run` to the one with the offset after it.
        begin = bisect_left(self._lasts, first - 1)
        end = bisect_left(self._lasts, last + 1, begin)
        new = [run]
        if first > self.start_offset:
            before = runs[begin]
            if before[2:] == run[2:]:
                run = new[0] = run.cut(before.first_offset, last)
            elif before.last_offset < first:
                begin += 1
            else:
                new.insert(0, before.cut(before.first_offset, first - 1))
        if end < len(runs):
            after = runs[end]
            if after[2:] == run[2:]:
                new[-1] = run.cut(run.first_offset, after.last_offset)
            elif after.first_offset > last:
                end -= 1
            else:
                new.append(after.cut(last + 1, after.last_offset))
        self._splice(begin, end + 1, new)

    def _splice(self, begin: int, end: int, new: list[Run]) -> None:
        """Replace the runs at a range of indexes."""
        counts, free = self.counts, self._free
        for first, last, state, _, _, _, deadline_ms, _, _ in self._runs[begin:end]:
            counts[state] -= last - first + 1
            if state is AVAILABLE and not deadline_ms:
                del free[bisect_left(free, last)]
        lasts = []
        for first, last, state, _, _, _, deadline_ms, _, _ in new:
            counts[state] += last - first + 1
            lasts.append(last)
            if state is AVAILABLE and not deadline_ms:
                insort(free, last)
        self._runs[begin:end], self._lasts[begin:end] = new, lasts
        self.end_offset = self._lasts[-1] + 1 if self._lasts else self.start_offset

    def within(self, ranges: Iterable[tuple[int, int, T]]) -> Iterator[tuple[Run, int, int, T]]:
        """Like `between`, for many ascending, non-overlapping ranges that each carry a value.

        Yields:
            The unclipped run, the first and last offset of its overlap with a range, and that range's value.
        """
        runs, i = self._runs, -1
        for first, last, value in ranges:
            if first > last:
                continue
            # Usually the range starts in this run or the next.
            if i < 0 or (i + 1 < len(runs) and runs[i + 1].last_offset < first):
                i = bisect_left(self._lasts, first)
            elif i < len(runs) and runs[i].last_offset < first:
                i += 1
            while i < len(runs) and (run := runs[i]).first_offset <= last:
                yield run, max(run.first_offset, first), min(run.last_offset, last), value
                if run.last_offset > last:
                    break
                i += 1

    def forget_before(self, offset: int) -> None:
        """Advance the start offset, possibly past the end offset, and further if completed records follow."""
        cut = bisect_left(self._lasts, offset)
        rest = self._runs[cut : cut + 1]
        if rest and rest[0].state is ARCHIVED:
            offset, rest = rest[0].last_offset + 1, []
        if offset > self.start_offset:
            self.start_offset = offset
            self._splice(0, cut + 1, [run.cut(offset, run.last_offset) for run in rest])
