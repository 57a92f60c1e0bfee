"""Suspending an asyncio task until another thread wakes it, or until a deadline.

A single record costs its producer and its consumer one such wait each. With `call_soon_threadsafe` and `call_later`,
each would take two iterations of the event loop, three socket calls and a timer. Here it takes one iteration, and
a byte through a pipe. Only asyncio's public interface is used.
"""

from __future__ import annotations

import asyncio
import math
import os
import threading
from collections import deque
from collections.abc import Callable
from contextvars import Context
from typing import Any
from weakref import WeakValueDictionary


class Wakeup(asyncio.Future[None]):
    """A future that one task awaits."""

    _task_step: Callable[[Any], object]
    _task_context: Context | None = None

    def add_done_callback(self, callback: Callable[[Any], object], /, *, context: Context | None = None) -> None:
        self._task_step, self._task_context = callback, context
        super().add_done_callback(callback, context=context)

    def finish(self) -> None:
        """Let the task continue in the next iteration of the loop."""
        if not self.done():
            self.set_result(None)

    def resume(self) -> None:
        """Run the task now. Call it from a callback of the loop, not from a task."""
        if self._task_context is not None and self.remove_done_callback(self._task_step):
            self.set_result(None)
            self._task_context.run(self._task_step, self)
        else:
            self.finish()


class Deadlines:
    """Finishes wakeups at their deadlines. They share one timer, because most waits end long before it."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._deadlines_s: dict[Wakeup, float] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._timer_s = math.inf

    def add(self, wakeup: Wakeup, timeout_s: float) -> None:
        deadline_s = self._deadlines_s[wakeup] = self._loop.time() + timeout_s
        if deadline_s < self._timer_s:
            self._arm(deadline_s)

    def discard(self, wakeup: Wakeup) -> None:
        self._deadlines_s.pop(wakeup, None)

    def _arm(self, deadline_s: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._timer_s = self._loop.call_at(deadline_s, self._expire, context=Context()), deadline_s

    def _expire(self) -> None:
        now_s = max(self._loop.time(), self._timer_s)  # a loop may round its timers down
        self._timer, self._timer_s = None, math.inf
        for wakeup in [wakeup for wakeup, deadline_s in self._deadlines_s.items() if deadline_s <= now_s]:
            self.discard(wakeup)
            wakeup.finish()
        if (earliest_s := min(self._deadlines_s.values(), default=math.inf)) < math.inf:
            self._arm(earliest_s)


class Waker:
    """Wakes the tasks of one loop. That loop keeps it alive until it is closed, which also closes the pipe."""

    _pipe: tuple[int, ...] = ()

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.deadlines = Deadlines(loop)
        self._woken: deque[Wakeup] = deque()
        self._pipe = os.pipe()
        for end in self._pipe:
            os.set_blocking(end, False)
        Context().run(loop.add_reader, self._pipe[0], self._on_readable)  # it must not keep the caller's context alive

    def __del__(self, close: Callable[[int], None] = os.close) -> None:
        for end in self._pipe:
            close(end)

    def wake(self, wakeup: Wakeup, thread_id: int) -> None:
        """Finish a wakeup from any thread. `thread_id` is the loop's."""
        if threading.get_ident() == thread_id:
            wakeup.finish()
            return
        self._woken.append(wakeup)
        try:
            os.write(self._pipe[1], b"\0")
        except BlockingIOError:  # a full pipe is readable
            return

    def _on_readable(self) -> None:
        os.read(self._pipe[0], 256)
        if self._woken:
            first = self._woken.popleft()
            while self._woken:
                self._woken.popleft().finish()
            first.resume()  # last, because a task's KeyboardInterrupt or SystemExit propagates


_wakers: WeakValueDictionary[int, Waker] = WeakValueDictionary()
"""By the id of the loop, which its waker keeps alive."""


def waker_of(loop: asyncio.AbstractEventLoop) -> Waker:
    """Return the waker of the running loop."""
    if (waker := _wakers.get(id(loop))) is None:
        waker = _wakers[id(loop)] = Waker(loop)
    return waker
