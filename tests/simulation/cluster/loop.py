"""One Trio loop for all processes of a simulated cluster. It also drives the timers and steps of native code."""

from __future__ import annotations

import heapq
import itertools
import math
import select
from collections import deque
from collections.abc import Callable
from contextvars import ContextVar
from random import Random
from time import monotonic
from typing import Any, Final

import trio
from trio._core import _run as trio_internals

TURNS_A_SECOND_MAX: Final = 40_000
"""More loop iterations per virtual second mean that a task or a native thread is spinning."""
REST_S_MAX: Final = 0.25
"""Maximum time between steps of an idle process, whose disk may have recovered."""


class Process:
    """A set of tasks that the loop can stop at any await, temporarily or permanently without cleanup."""

    def __init__(self, host: str) -> None:
        self.host = host
        self.is_dead = False
        self.pauses = 0
        """Its tasks do not run while this is above 0."""
        self.parked: list[trio.lowlevel.Task] = []
        self.step_at_s = 0.0
        """When `step` is due. The run queue, a link or the data plane sets it to 0 when there is work."""

    def step(self) -> float:
        """Run one step of the native threads' work. Return the seconds until the next step."""
        return math.inf


PROCESS: Final[ContextVar[Process | None]] = ContextVar("process", default=None)


class _RunQueue(deque[trio.lowlevel.Task]):
    def append(self, task: trio.lowlevel.Task) -> None:
        process = task.context.get(PROCESS)
        if process is not None:
            if process.is_dead or process.pauses:
                process.parked.append(task)
                return
            process.step_at_s = 0
        super().append(task)


class Loop(trio.abc.Clock, trio.abc.Instrument):
    """Trio's clock. Whenever no task can run, Trio queries the sleep time, which advances the simulation."""

    def __init__(self, random: Random, on_error: Callable[[BaseException], None]) -> None:
        self.random = random
        self.processes: list[Process] = []
        self._on_error = on_error
        self._timers: list[tuple[float, int, Callable[..., object], tuple[Any, ...]]] = []
        self._numbers = itertools.count()
        self._epoll = select.epoll()
        self._readers: dict[int, Callable[[], object]] = {}
        self._runnable = _RunQueue()
        self._second, self._turns = 0, 0
        trio_internals._ALLOW_DETERMINISTIC_SCHEDULING = True  # type: ignore[misc]
        trio_internals._r.seed(random.getrandbits(64))

    def start_clock(self) -> None:
        trio_internals.GLOBAL_RUN_CONTEXT.runner.runq = self._runnable

    def current_time(self) -> float:
        return monotonic()

    def deadline_to_sleep_time(self, deadline: float) -> float:
        try:
            return min(self._turn(), deadline - monotonic())
        except BaseException as error:
            self._on_error(error)
            raise

    def before_io_wait(self, timeout: float) -> None:
        second = int(monotonic())
        self._second, self._turns = second, self._turns + 1 if second == self._second else 0
        if self._turns > TURNS_A_SECOND_MAX:
            self._on_error(AssertionError(f"the cluster spins: {[task.name for task in self._runnable]}"))

    def _turn(self) -> float:
        now_s = monotonic()
        while self._timers and self._timers[0][0] <= now_s:
            _, _, call, arguments = heapq.heappop(self._timers)
            call(*arguments)
        if self._runnable:
            return 0
        self._poll()
        if due := [process for process in self.processes if process.step_at_s <= now_s]:
            for process in due:
                process.step_at_s = now_s + min(process.step(), REST_S_MAX)
            self._poll()
        next_s = self._timers[0][0] if self._timers else math.inf
        for process in self.processes:
            next_s = min(next_s, process.step_at_s)
        return 0 if self._runnable else next_s - now_s

    def _poll(self) -> None:
        for descriptor, _ in self._epoll.poll(0, 256):
            if descriptor in self._readers:
                self._readers[descriptor]()

    def after(self, delay_s: float, call: Callable[..., object], *arguments: Any) -> None:
        heapq.heappush(self._timers, (monotonic() + delay_s, next(self._numbers), call, arguments))

    def watch(self, descriptor: int, on_readable: Callable[[], object]) -> None:
        self._readers[descriptor] = on_readable
        self._epoll.register(descriptor, select.EPOLLIN)

    def unwatch(self, descriptor: int) -> None:
        if self._readers.pop(descriptor, None):
            self._epoll.unregister(descriptor)

    def pause(self, process: Process, duration_s: float) -> None:
        """Suspend the tasks of a process for a while."""
        process.pauses += 1
        self.after(duration_s, self._resume, process)

    def _resume(self, process: Process) -> None:
        process.pauses -= 1
        parked, process.parked = process.parked, []
        for task in parked:
            self._runnable.append(task)
