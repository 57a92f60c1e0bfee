"""Periodic callbacks of processors. Source: Kafka's PunctuationQueue."""

from __future__ import annotations

from collections.abc import Callable
from typing import Literal, NamedTuple, TypeAlias

from ottla.streams.core.heap import Heap

TimeKind: TypeAlias = Literal["stream", "wall-clock"]
Punctuator: TypeAlias = Callable[[int], None]
"""Called with the current stream time or wall-clock time, in milliseconds since the Unix epoch."""


class Cancellable:
    """A handle for a scheduled punctuation, returned by `ProcessorContext.schedule`. Kafka's `Cancellable`."""

    __slots__ = ("cancelled",)

    def __init__(self) -> None:
        self.cancelled = False

    def cancel(self) -> None:
        """Stop future calls. The punctuator itself may call this."""
        self.cancelled = True


class Schedule(NamedTuple):
    """A scheduled punctuation of one node."""

    time: int
    """When the next call is due."""
    interval_ms: int
    node: str
    punctuator: Punctuator
    cancellable: Cancellable

    def after(self, now: int) -> Schedule:
        """Advance to the first due time later than `now`. Missed calls are skipped."""
        missed = max(0, (now - self.time) // self.interval_ms)
        return self._replace(time=self.time + (missed + 1) * self.interval_ms)


def punctuate(schedules: Heap[Schedule], now: int, call: Callable[[str, Punctuator, int], None]) -> bool:
    """Call the punctuators that are due. Returns whether there were any."""
    called = False
    while (schedule := schedules.peek()) is not None and schedule.time <= now:
        schedules.pop()
        if not schedule.cancellable.cancelled:
            called = True
            call(schedule.node, schedule.punctuator, now)
            if not schedule.cancellable.cancelled:
                schedules.push(schedule.after(now))
    return called
