"""The delivery state of records, stored as a gapless sequence of runs of adjacent records in the same state."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from enum import IntEnum
from typing import NamedTuple, TypeVar

T = TypeVar("T")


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
        return self in (RecordState.ACKNOWLEDGED, RecordState.ARCHIVED)


class Change(NamedTuple):
    """A pending state change, which takes effect once the share coordinator has persisted it."""

    write: int
    """The number of the write that persists it."""
    state: RecordState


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
    """When the acquisition lock expires, in monotonic milliseconds."""
    is_rejected: bool = False
    """Whether a member rejected the records. Their dead-letter records report this."""
    change: Change | None = None

    @property
    def size(self) -> int:
        """The number of offsets."""
        return self.last_offset - self.first_offset + 1

    @property
    def is_free(self) -> bool:
        return self.state is RecordState.AVAILABLE and self.change is None

    @property
    def is_fresh(self) -> bool:
        """Whether the records are available and were never delivered."""
        return self.is_free and self.delivery_count == 0

    def cut(self, first_offset: int, last_offset: int) -> Run:
        """Return a run with the same state and different offsets."""
        return Run(first_offset, last_offset, *self[2:])

    def is_held_by(self, member_id: str) -> bool:
        return self.state is RecordState.ACQUIRED and self.change is None and self.member_id == member_id

    def ends_by(self, write: int) -> bool:
        """Return whether the records are completed once that write has succeeded."""
        change = self.change
        return self.state.is_final or (change is not None and change.write <= write and change.state.is_final)


class Runs:
    """The fewest runs that cover the offsets from `start_offset` to `end_offset` (exclusive)."""

    def __init__(self, start_offset: int, runs: Sequence[Run] = ()) -> None:
        """Create the sequence. `runs` must begin at `start_offset` and have no gaps."""
        self.start_offset = start_offset
        self._runs: list[Run] = list(runs)

    @property
    def end_offset(self) -> int:
        return self._runs[-1].last_offset + 1 if self._runs else self.start_offset

    def __iter__(self) -> Iterator[Run]:
        return iter(self._runs)

    def __len__(self) -> int:
        return len(self._runs)

    def between(self, first_offset: int, last_offset: int) -> list[Run]:
        """Return the runs that overlap an inclusive range, clipped to that range."""
        found = []
        for i in range(self._index(first_offset), len(self._runs)):
            run = self._runs[i]
            if run.first_offset > last_offset:
                break
            first, last = max(run.first_offset, first_offset), min(run.last_offset, last_offset)
            found.append(run._replace(first_offset=first, last_offset=last))
        return found

    def put(self, run: Run) -> None:
        """Overwrite the state of a run's offsets. The run may begin at the end offset or extend past it."""
        assert self.start_offset <= run.first_offset <= self.end_offset
        begin = self._index(run.first_offset)
        end = self._index(run.last_offset)
        rest: list[Run] = []
        if end < len(self._runs):
            last_run = self._runs[end]
            if last_run.first_offset <= run.last_offset:
                end += 1
                if last_run.last_offset > run.last_offset:
                    rest.append(last_run._replace(first_offset=run.last_offset + 1))
        if begin < len(self._runs) and self._runs[begin].first_offset < run.first_offset:
            rest.insert(0, self._runs[begin]._replace(last_offset=run.first_offset - 1))
            rest.insert(1, run)
        else:
            rest.insert(0, run)
        before = [self._runs[begin - 1]] if begin > 0 else []
        after = [self._runs[end]] if end < len(self._runs) else []
        self._runs[begin - len(before) : end + len(after)] = _joined(before + rest + after)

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
                i = self._index(first)
            elif i < len(runs) and runs[i].last_offset < first:
                i += 1
            while i < len(runs) and (run := runs[i]).first_offset <= last:
                yield run, max(run.first_offset, first), min(run.last_offset, last), value
                if run.last_offset > last:
                    break
                i += 1

    def put_all(self, runs: Sequence[Run]) -> None:
        """Like `put`, for many ascending, non-overlapping runs between the start and end offsets."""
        if not runs:
            return
        begin, end = self._index(runs[0].first_offset), self._index(runs[-1].last_offset) + 1
        merged: list[Run] = self._runs[max(0, begin - 1) : begin]
        at, n = self.start_offset, 0
        for old in self._runs[begin:end]:
            at = max(at, old.first_offset)
            while n < len(runs) and runs[n].first_offset <= old.last_offset:
                if runs[n].first_offset > at:
                    merged.append(old.cut(at, runs[n].first_offset - 1))
                merged.append(runs[n])
                at = runs[n].last_offset + 1
                n += 1
            if at <= old.last_offset:
                merged.append(old.cut(at, old.last_offset))
        merged += self._runs[end : end + 1]
        self._runs[max(0, begin - 1) : end + 1] = _joined(merged)

    def rewrite(self, rewritten: Callable[[Run], Run]) -> None:
        """Replace each run with the result of a function, which must not change the offsets."""
        self._runs = _joined([rewritten(run) for run in self._runs])

    def forget_before(self, offset: int) -> None:
        """Advance the start offset, possibly past the end offset."""
        if offset <= self.start_offset:
            return
        cut = self._index(offset)
        del self._runs[:cut]
        if self._runs:
            self._runs[0] = self._runs[0]._replace(first_offset=offset)
        self.start_offset = offset

    def trim_undelivered(self) -> None:
        """Drop the never-delivered records at the end."""
        while self._runs and self._runs[-1].is_fresh:
            self._runs.pop()

    def _index(self, offset: int) -> int:
        """Return the index of the run that contains an offset, or the number of runs if it is past the end."""
        return bisect_left(self._runs, offset, key=lambda run: run.last_offset)


def _joined(runs: list[Run]) -> list[Run]:
    """Merge adjacent runs that differ only in their offsets."""
    found = runs[:1]
    for run in runs[1:]:
        last = found[-1]
        if run[2:] == last[2:]:
            found[-1] = last._replace(last_offset=run.last_offset)
        else:
            found.append(run)
    return found
