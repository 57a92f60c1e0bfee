"""The two clocks. Deadlines use `now_ms`; what is stored or compared with stored times uses `wall_ms`.

A test may move both forwards, for one broker of the process: `MovableClock`.
"""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from time import monotonic, monotonic_ns, time_ns
from typing import Final

import trio

from ottla.broker.instant import Instant

CHECKS_TIMEOUT_S: Final = 10.0
"""How long `MovableClock.advance` waits for the checks that it has begun."""

SETTLING_TURNS: Final = 5
"""Of the event loop, a millisecond apart: tasks whose time has come have decided by then, and writers have written."""


class MovableClock(trio.abc.Clock):
    """The clock of one broker and its event loop: real time, plus what a test has added.

    Made current with `use` in the thread that runs the event loop, before it runs; tasks and their threads inherit it.
    """

    def __init__(self) -> None:
        self.ahead_ms = 0
        self.advances: list[tuple[int, int]] = []
        """Oldest first: the Unix millisecond on the machine's clock from which it applies, and `ahead_ms` then."""
        self._moved = trio.Event()
        self._resting: set[trio.lowlevel.Task] = set()
        self._at_work: set[trio.lowlevel.Task] = set()
        """Those that `advance` has woken, until they rest again."""
        self._all_rest = trio.Event()
        self.on_moved: Callable[[list[tuple[int, int]]], None] = lambda _advances: None
        """Receives `advances`."""

    def use(self) -> None:
        _movable.set(self)

    def start_clock(self) -> None:
        """Trio says that its loop begins."""

    def current_time(self) -> float:
        return monotonic() + self.ahead_ms / 1000

    def deadline_to_sleep_time(self, deadline: float) -> float:
        return deadline - self.current_time()

    async def rest(self, seconds: float) -> None:
        """As the function `rest`."""
        task = trio.lowlevel.current_task()
        self._at_work.discard(task)
        if not self._at_work:
            self._all_rest.set()
        self._resting.add(task)
        try:
            with trio.move_on_after(seconds):
                await self._moved.wait()
        finally:
            self._resting.discard(task)

    def move(self, ms: int) -> None:
        """Add time without waking any task: for a broker that is stopped or frozen."""
        if ms:
            self.ahead_ms += ms
            self.advances.append((time_ns() // 1_000_000 + 1, self.ahead_ms))  # this millisecond is still before

    def notify(self) -> None:
        """Report the current shift to `on_moved`."""
        self.on_moved(self.advances)

    async def advance(self, ms: int) -> None:
        """Let time pass at once; return when what is due then has been done, periodic checks included."""
        self.move(ms)
        self.notify()
        self._at_work = set(self._resting)
        self._all_rest = trio.Event()
        moved, self._moved = self._moved, trio.Event()
        moved.set()
        if self._at_work:
            with trio.move_on_after(CHECKS_TIMEOUT_S):
                await self._all_rest.wait()
        for _ in range(SETTLING_TURNS):
            await trio.sleep(0.001)


_movable: ContextVar[MovableClock | None] = ContextVar("movable_clock", default=None)


def _ahead_ms() -> int:
    clock = _movable.get()
    return 0 if clock is None else clock.ahead_ms


def tell(on_moved: Callable[[list[tuple[int, int]]], None]) -> None:
    """Have somebody with clocks of his own know how far this broker's are ahead of the machine's."""
    clock = _movable.get()
    if clock is not None:
        clock.on_moved = on_moved
        clock.notify()


def now_ms() -> int:
    """Monotonic milliseconds."""
    return monotonic_ns() // 1_000_000 + _ahead_ms()


def wall_ms() -> int:
    """Unix milliseconds. May jump either way."""
    return time_ns() // 1_000_000 + _ahead_ms()


def instant() -> Instant:
    """Both of them."""
    ahead_ms = _ahead_ms()
    return Instant(monotonic_ns() // 1_000_000 + ahead_ms, time_ns() // 1_000_000 + ahead_ms)


def trio_time(deadline_ms: int) -> float:
    """The moment `deadline_ms` on Trio's clock."""
    return trio.current_time() + (deadline_ms - _ahead_ms()) / 1000 - monotonic()


async def rest(seconds: float) -> None:
    """Sleep between two rounds of a periodic check; a test that moves the clock begins the next one at once."""
    clock = _movable.get()
    if clock is None:
        await trio.sleep(seconds)
    else:
        await clock.rest(seconds)
