"""The delivery state of records, stored as a gapless sequence of runs of adjacent records in the same state."""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterator, Sequence
from enum import IntEnum
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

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


class Change(Struct, frozen=True, gc=False):
    """A pending state change, which takes effect once the share coordinator has persisted it."""

    write: int
    """The number of the write that persists it."""
    state: RecordState
    """ARCHIVED discards the records. ACKNOWLEDGED completes them otherwise, which includes by a dead letter."""


class Run(Struct, frozen=True, gc=False):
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
        return replace(self, first_offset=first_offset, last_offset=last_offset)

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
        free = self._free
        if not free or free[-1] < offset:
            return None
        return self._runs[bisect_left(self._lasts, free[bisect_left(free, offset)])]

    def between(self, first_offset: int, last_offset: int) -> list[Run]:
        """Return the runs that overlap an inclusive range, clipped to that range."""
        begin = bisect_left(self._lasts, first_offset)
        found = self._runs[begin : bisect_left(self._lasts, last_offset, begin) + 1]
        if not found or found[0].first_offset > last_offset or first_offset > last_offset:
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
            if before.member_id == run.member_id and before.cut(first, last) == run:
                run = new[0] = run.cut(before.first_offset, last)
            elif before.last_offset < first:
                begin += 1
            else:
                new.insert(0, before.cut(before.first_offset, first - 1))
        if last + 1 < self.end_offset:
            after = runs[end]
            if after.member_id == run.member_id and after.cut(run.first_offset, last) == run:
                new[-1] = run.cut(run.first_offset, after.last_offset)
            elif after.first_offset > last:
                end -= 1
            else:
                new.append(after.cut(last + 1, after.last_offset))
        self._splice(begin, end + 1, new)

    def _splice(self, begin: int, end: int, new: list[Run]) -> None:
        """Replace the runs at a range of indexes."""
        counts, lasts = self.counts, []
        for run in self._runs[begin:end]:
            counts[run.state] -= run.last_offset - run.first_offset + 1
            if run.state is AVAILABLE and not run.deadline_ms:
                del self._free[bisect_left(self._free, run.last_offset)]
        for run in new:
            counts[run.state] += run.last_offset - run.first_offset + 1
            lasts.append(run.last_offset)
            if run.state is AVAILABLE and not run.deadline_ms:
                insort(self._free, run.last_offset)
        self._runs[begin:end], self._lasts[begin:end] = new, lasts
        self.end_offset = self._lasts[-1] + 1 if self._lasts else self.start_offset

    def evict_before(self, offset: int) -> None:
        """Advance the start offset, possibly past the end offset, and further if completed records follow."""
        cut = bisect_left(self._lasts, offset)
        rest = self._runs[cut : cut + 1]
        if rest and rest[0].state is ARCHIVED:
            offset, rest = rest[0].last_offset + 1, []
        if offset > self.start_offset:
            self.start_offset = offset
            self._splice(0, cut + 1, [run.cut(offset, run.last_offset) for run in rest])
