"""The monotonic clock and the wall clock.

Deadlines use `now_ms`. Timestamps that are stored, or compared with stored ones, use `wall_ms`. A test can advance both
clocks for a single broker with `MovableClock`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from time import monotonic, monotonic_ns, time_ns
from typing import Final, Protocol

import trio

from ottla.broker.instant import Instant

CHECKS_TIMEOUT_S: Final = 10.0
"""How long `MovableClock.advance` waits for the periodic checks that it triggered."""

HOLD_TIMEOUT_S: Final = 3.0
"""How long `MovableClock.advance` waits for the blocks of `clock_held`."""

SETTLING_ITERATIONS: Final = 5
"""Event loop iterations, 1 ms apart, that let tasks with expired deadlines run and their writes complete."""


class SharedWork(Protocol):
    """Timed work that brokers pass to each other. It must pause while their clocks are advanced one after another."""

    async def pause(self) -> None:
        """Start no more work, and wait for the work in flight."""

    async def settle(self) -> int:
        """Resume, and wait until nothing is due. Return a number that grows with the work done."""


class MovableClock(trio.abc.Clock):
    """The clock of one broker and its event loop: real time plus an offset that a test controls.

    Call `use` in the event loop's thread before the loop starts. Tasks and their worker threads inherit the clock.
    """

    def __init__(self) -> None:
        self.ahead_ms = 0
        self.advances: list[tuple[int, int]] = []
        """For each advance, oldest first: the host's Unix time (ms) at which it took effect, and the new `ahead_ms`."""
        self._moved = trio.Event()
        self._resting: set[trio.lowlevel.Task] = set()
        self._running: set[trio.lowlevel.Task] = set()
        """Tasks that `advance` has woken and that have not yet called `rest` again."""
        self._all_rest = trio.Event()
        self.on_moved: Callable[[list[tuple[int, int]]], None] = lambda _advances: None
        """Called with `advances` when the clock moves."""
        self.shared_work: SharedWork | None = None
        self.holds = 0

    def use(self) -> None:
        _movable.set(self)

    def start_clock(self) -> None:
        """Do nothing. Trio calls this when its loop starts."""

    def current_time(self) -> float:
        return monotonic() + self.ahead_ms / 1000

    def deadline_to_sleep_time(self, deadline: float) -> float:
        return deadline - self.current_time()

    async def rest(self, seconds: float) -> None:
        """Sleep for `seconds`, or until the clock is advanced."""
        task = trio.lowlevel.current_task()
        self._running.discard(task)
        if not self._running:
            self._all_rest.set()
        self._resting.add(task)
        try:
            with trio.move_on_after(seconds):
                await self._moved.wait()
        finally:
            self._resting.discard(task)

    def move(self, ms: int) -> None:
        """Add time without waking any task, for a broker that is stopped or frozen."""
        if ms:
            self.ahead_ms += ms
            self.advances.append((time_ns() // 1_000_000 + 1, self.ahead_ms))  # effective from the next millisecond

    def notify(self) -> None:
        """Report the current shift to `on_moved`."""
        self.on_moved(self.advances)

    async def advance(self, ms: int) -> None:
        """Advance the clock, and wait until the work that became due is done, including periodic checks."""
        with trio.move_on_after(HOLD_TIMEOUT_S):
            while self.holds:  # noqa: ASYNC110
                await trio.sleep(0.001)
        self.move(ms)
        self.notify()
        self._running = set(self._resting)
        self._all_rest = trio.Event()
        moved, self._moved = self._moved, trio.Event()
        moved.set()
        if self._running:
            with trio.move_on_after(CHECKS_TIMEOUT_S):
                await self._all_rest.wait()
        for _ in range(SETTLING_ITERATIONS):
            await trio.sleep(0.001)


_movable: ContextVar[MovableClock | None] = ContextVar("movable_clock", default=None)


def _ahead_ms() -> int:
    clock = _movable.get()
    return 0 if clock is None else clock.ahead_ms


def subscribe_to_clock(on_moved: Callable[[list[tuple[int, int]]], None]) -> None:
    """Call `on_moved` with `MovableClock.advances` now and after each advance. Do nothing without such a clock."""
    clock = _movable.get()
    if clock is not None:
        clock.on_moved = on_moved
        clock.notify()


def set_shared_work(work: SharedWork | None) -> None:
    """Set `MovableClock.shared_work`. Do nothing without such a clock."""
    if (clock := _movable.get()) is not None:
        clock.shared_work = work


@contextmanager
def clock_held() -> Iterator[None]:
    """Make a test's advance of the clock wait for this block, whose timeout is about the speed of real work."""
    if (clock := _movable.get()) is None:
        yield
        return
    clock.holds += 1
    try:
        yield
    finally:
        clock.holds -= 1


def now_ms() -> int:
    """Return the monotonic time in milliseconds."""
    return monotonic_ns() // 1_000_000 + (0 if (clock := _movable.get()) is None else clock.ahead_ms)


def wall_ms() -> int:
    """Return the Unix time in milliseconds. It may jump forwards or backwards."""
    return time_ns() // 1_000_000 + _ahead_ms()


def instant() -> Instant:
    """Read both clocks."""
    ahead_ms = 0 if (clock := _movable.get()) is None else clock.ahead_ms
    return Instant(monotonic_ns() // 1_000_000 + ahead_ms, time_ns() // 1_000_000 + ahead_ms)


def trio_time(deadline_ms: int) -> float:
    """Convert a monotonic deadline in milliseconds to a time on Trio's clock."""
    return trio.current_time() + (deadline_ms - _ahead_ms()) / 1000 - monotonic()


async def rest(seconds: float) -> None:
    """Sleep between two runs of a periodic check. Advancing a `MovableClock` ends the sleep immediately."""
    clock = _movable.get()
    if clock is None:
        await trio.sleep(seconds)
    else:
        await clock.rest(seconds)
