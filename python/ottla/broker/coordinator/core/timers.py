"""Timers that are cheap to postpone, for thousands of sessions.

Nearly every deadline of a coordinator is a session that is renewed long before it expires. So a `Deadline` stores its
own time, and the heap holds at least one entry that is not later. An entry that surfaces early is pushed again with the
actual time. Renewing and cancelling are plain assignments that do not touch the heap.
"""

from __future__ import annotations

import heapq
from dataclasses import dataclass, field
from typing import Final, Generic, TypeVar

E = TypeVar("E")

_SLACK: Final = 32


@dataclass(slots=True, eq=False)
class Deadline(Generic[E]):
    """The time at which `event` is due. `at_ms` is None while the deadline is not scheduled."""

    event: E
    at_ms: int | None = None
    _queued_ms: int | None = field(default=None, repr=False)  # time of its earliest live heap entry


class Timers(Generic[E]):
    """The deadlines of one state machine, in monotonic milliseconds."""

    __slots__ = ("_heap", "_sequence", "_size_max")

    def __init__(self) -> None:
        self._heap: list[tuple[int, int, Deadline[E]]] = []
        self._sequence = 0
        self._size_max = _SLACK

    def schedule(self, deadline: Deadline[E], at_ms: int) -> None:
        """Set or move `deadline`."""
        deadline.at_ms = at_ms
        queued_ms = deadline._queued_ms
        if queued_ms is None or queued_ms > at_ms:
            self._push(deadline, at_ms)

    @staticmethod
    def extend(deadline: Deadline[E], at_ms: int) -> None:
        """Postpone `deadline`. Does nothing if it is not scheduled or is already later."""
        if deadline.at_ms is not None and deadline.at_ms < at_ms:
            deadline.at_ms = at_ms

    @staticmethod
    def cancel(deadline: Deadline[E]) -> None:
        deadline.at_ms = None

    def pop_due(self, now_ms: int) -> E | None:
        """Unschedule the earliest deadline that is due and return its event, or None if nothing is due."""
        if not self._settle() or self._heap[0][0] > now_ms:
            return None
        deadline = heapq.heappop(self._heap)[2]
        deadline._queued_ms = deadline.at_ms = None
        return deadline.event

    def next_deadline_ms(self) -> int | None:
        return self._heap[0][0] if self._settle() else None

    def _push(self, deadline: Deadline[E], at_ms: int) -> None:
        deadline._queued_ms = at_ms
        self._sequence += 1
        heapq.heappush(self._heap, (at_ms, self._sequence, deadline))
        if len(self._heap) > self._size_max:
            self._drop_unused()

    def _drop_unused(self) -> None:
        """Remove the entries of cancelled and moved deadlines. They would stay until their time, and keep events."""
        for _, _, deadline in self._heap:
            if deadline.at_ms is None:
                deadline._queued_ms = None
        self._heap[:] = [entry for entry in self._heap if entry[2]._queued_ms == entry[0]]
        heapq.heapify(self._heap)
        self._size_max = 2 * len(self._heap) + _SLACK

    def _settle(self) -> bool:
        """Bring the earliest scheduled deadline to the top of the heap. Returns False if there is none."""
        heap = self._heap
        while heap:
            queued_ms, _, deadline = heap[0]
            if deadline._queued_ms != queued_ms:
                heapq.heappop(heap)  # stale: the deadline has since been queued with an earlier time
            elif deadline.at_ms is None:
                heapq.heappop(heap)
                deadline._queued_ms = None
            elif deadline.at_ms > queued_ms:
                heapq.heappop(heap)
                self._push(deadline, deadline.at_ms)
            else:
                return True
        return False
