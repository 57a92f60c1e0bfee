"""Waiting across threads: under asyncio, under Trio, or in a thread without an event loop.

A coroutine that suspends only through this module serves both the async and the blocking client. `block` runs it
without an event loop.
"""

from __future__ import annotations

import asyncio
import sys
import threading
from collections.abc import Callable, Coroutine
from contextlib import AbstractContextManager, nullcontext, suppress
from contextvars import ContextVar
from functools import partial
from typing import Any, TypeVar

import anyio

from ottla.client._network.asyncio_waits import Wakeup, waker_of

T = TypeVar("T")


_blocks: ContextVar[bool] = ContextVar("ottla_blocks", default=False)
"""Not a `threading.local`: gevent's greenlets would share one that was created before it patched `threading`."""


def block(coroutine: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine to completion in this thread. Each `Event.wait` in the coroutine blocks the thread.

    Raises:
        AssertionError: The coroutine awaits something that needs an event loop.
    """
    before = _blocks.get()
    try:
        _blocks.set(True)
        coroutine.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    finally:
        _blocks.set(before)
    raise AssertionError("the coroutine needs an event loop")


def is_blocking() -> bool:
    """Whether the caller runs inside `block`."""
    return _blocks.get()


def _running_trio() -> Any:
    """The module `trio` inside one of its tasks, else None. Another thread may be importing it."""
    trio = sys.modules.get("trio")
    lowlevel = getattr(trio, "lowlevel", None)
    return trio if lowlevel is not None and lowlevel.in_trio_task() else None


def scheduler(*, defers: bool = False) -> Callable[[Callable[[], object]], None]:
    """Return a function by which any thread runs a callback on the caller's event loop.

    The loop's own thread runs the callback at once, unless `defers` is set. A signal handler needs that.
    """
    trio, thread_id = _running_trio(), None if defers else threading.get_ident()
    soon = trio.lowlevel.current_trio_token().run_sync_soon if trio else asyncio.get_running_loop().call_soon_threadsafe

    def schedule(callback: Callable[[], object]) -> None:
        if threading.get_ident() == thread_id:
            callback()
        else:
            with suppress(RuntimeError):  # the loop has ended
                soon(callback)

    return schedule


async def checkpoint() -> None:
    """Yield to the caller's other tasks, and allow cancellation."""
    if not _blocks.get():
        trio = _running_trio()
        await (trio.lowlevel.checkpoint() if trio else asyncio.sleep(0))


def shield() -> AbstractContextManager[object]:
    """Protect a block from the cancel scopes around it."""
    return nullcontext() if _blocks.get() else anyio.CancelScope(shield=True)


class Event:
    """A one-shot event that any thread may set or wait for, under asyncio or Trio. `is_set` is its state."""

    __slots__ = ("_wakers", "is_set")

    def __init__(self) -> None:
        self.is_set: bool = False
        self._wakers: dict[Callable[[], object], None] = {}

    def set(self) -> None:
        """Set the event and wake all waiters."""
        if not self.is_set:
            self.is_set = True
            for wake in self._wakers.copy():
                wake()

    async def wait(self, timeout_s: float | None = None) -> None:
        """Return when the event is set, or after `timeout_s` seconds."""
        lock = future = event = None
        wake: Callable[[], object]
        if _blocks.get():
            lock = threading.Lock()
            lock.acquire()
            wake = lock.release
        elif trio := _running_trio():
            event = trio.Event()
            wake = partial(scheduler(), event.set)
        else:
            loop = asyncio.get_running_loop()
            future, waker = Wakeup(loop=loop), waker_of(loop)
            wake = partial(waker.wake, future, threading.get_ident())
        self._wakers[wake] = None
        try:
            if self.is_set:  # checked after registering the waker, so `set` cannot be missed
                return
            if lock is not None:
                lock.acquire(True, -1 if timeout_s is None else min(timeout_s, threading.TIMEOUT_MAX))
            elif future is not None:
                if timeout_s is not None:
                    waker.deadlines.add(future, timeout_s)
                await future
            elif event is not None:
                with nullcontext() if timeout_s is None else trio.move_on_after(timeout_s):
                    await event.wait()
        finally:
            del self._wakers[wake]
            if future is not None and timeout_s is not None:
                waker.deadlines.discard(future)


class Signal:
    """A condition notification. Check the condition first: `notify` wakes only tasks that are already waiting.

    Across threads, check the condition and call `next` under one lock, then wait for the event outside it.
    """

    __slots__ = ("_event",)

    def __init__(self) -> None:
        self._event: Event | None = None

    def notify(self) -> None:
        event, self._event = self._event, None
        if event is not None:
            event.set()

    def next(self) -> Event:
        """The event that the next `notify` sets."""
        if self._event is None:
            self._event = Event()
        return self._event

    async def wait(self, timeout_s: float | None = None) -> None:
        await self.next().wait(timeout_s)
