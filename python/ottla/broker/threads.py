"""Worker threads that shutdown waits for only up to a timeout, because they may be blocked on a hung disk."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from queue import Empty, SimpleQueue
from typing import Any, Final, Generic, TypeVar, cast

import trio

from ottla._common.platform import lower_thread_priority
from ottla.broker.observability.event_log import EventLog

log = EventLog("worker")

GRACE_S: Final = 3.0
"""How long a cancelled task waits for its thread."""
IDLE_S: Final = 10.0
"""How long a thread of `LowPriorityThreads` waits for work before it ends."""

Result = TypeVar("Result")

_abandoned: Final[list[_Call[Any]]] = []


def has_abandoned_threads() -> bool:
    """Return whether an abandoned thread is still running, which may block the interpreter's exit."""
    return any(not call.is_done for call in _abandoned)


def not_closed() -> list[str]:
    """Return the names of the resources that `close_in_thread` abandoned and that are still open."""
    return [call.closes for call in _abandoned if call.closes and not call.is_done]


def _abandon(call: _Call[Any], what: str, waited_s: float) -> None:
    _abandoned[:] = [*(other for other in _abandoned if not other.is_done), call]
    log.error("thread_abandoned", doing=what, waited_s=waited_s, reason="the disk is not responding")


async def in_thread(
    work: Callable[[], Result], *, limiter: trio.CapacityLimiter | None = None, grace_s: float = GRACE_S
) -> Result:
    """Run `work` in a thread, like `trio.to_thread.run_sync`.

    A caller that is cancelled after the work has started still gets its result or exception, so that no operation is
    left half done. The thread is abandoned only after `grace_s`.
    """
    call = _Call(work)
    try:
        await trio.to_thread.run_sync(call.run, limiter=limiter, abandon_on_cancel=True)
    except trio.Cancelled:
        if call.withdraw():
            raise
        with trio.move_on_after(grace_s, shield=True):
            await call.wait_done()
        if not call.is_done:
            _abandon(call, _name(work), grace_s)
            raise
    return call.result()


async def close_in_thread(what: str, close: Callable[[], None], *, grace_s: float = GRACE_S) -> None:
    """Run `close` in a thread, and abandon the thread after `grace_s`. Errors from `close` propagate."""
    call = _Call(close, closes=what)
    with trio.move_on_after(grace_s):
        await trio.to_thread.run_sync(call.run, abandon_on_cancel=True)
    if call.is_done:
        call.result()
    else:
        _abandon(call, f"closing {what}", grace_s)


class LowPriorityThreads:
    """Threads that yield their core to all others. Trio's cannot, because they are shared and keep their priority.

    Unlike those of a `ThreadPoolExecutor`, they do not delay the interpreter's exit.
    """

    def __init__(self, count_max: int) -> None:
        self._count_max = count_max
        self._jobs: SimpleQueue[tuple[Future[Any], Callable[[], Any]]] = SimpleQueue()
        self._lock = threading.Lock()
        self._threads = self._unfinished = 0

    async def run(self, work: Callable[[], Result]) -> Result:
        """Run `work` in one of the threads. If the caller is cancelled, work that has started is abandoned."""
        future: Future[Result] = Future()
        token, done = trio.lowlevel.current_trio_token(), trio.Event()

        def notify(_: object) -> None:
            with contextlib.suppress(trio.RunFinishedError):
                token.run_sync_soon(done.set)

        future.add_done_callback(notify)
        with self._lock:
            if self._threads <= self._unfinished and self._threads < self._count_max:
                threading.Thread(target=self._serve, name="ottla-low-priority", daemon=True).start()
                self._threads += 1
            self._unfinished += 1
        self._jobs.put((future, work))
        try:
            await done.wait()
        finally:
            future.cancel()
        return future.result()

    def _serve(self) -> None:
        lower_thread_priority()
        while True:
            try:
                self._run_job(*self._jobs.get(timeout=IDLE_S))
            except Empty:
                with self._lock:
                    if self._threads > self._unfinished:
                        self._threads -= 1
                        return

    def _run_job(self, future: Future[Result], work: Callable[[], Result]) -> None:
        if future.set_running_or_notify_cancel():
            try:
                future.set_result(work())
            except BaseException as error:
                future.set_exception(error)
        with self._lock:
            self._unfinished -= 1


def _name(work: Callable[..., object]) -> str:
    while isinstance(work, partial):
        work = work.func
    return getattr(work, "__qualname__", repr(work))


class _Call(Generic[Result]):
    """The state of one call, shared between its worker thread and the calling task."""

    def __init__(self, work: Callable[[], Result], *, closes: str = "") -> None:
        """Prepare a call. `closes` names the resource that the work closes, if any."""
        self.closes = closes
        self._work = work
        self._token = trio.lowlevel.current_trio_token()
        self._lock = threading.Lock()
        self._is_begun = False
        self._is_withdrawn = False
        self._waiter: trio.Event | None = None
        self._value: Result | None = None
        self._error: BaseException | None = None
        self.is_done = False

    def run(self) -> None:
        """Run the work, in the worker thread."""
        with self._lock:
            if self._is_withdrawn:
                return
            self._is_begun = True
        try:
            self._value = self._work()
        except BaseException as error:
            self._error = error
        with self._lock:
            self.is_done = True
            waiter = self._waiter
        if waiter is not None:
            with contextlib.suppress(trio.RunFinishedError):
                self._token.run_sync_soon(waiter.set)

    def withdraw(self) -> bool:
        """Cancel the call. Return False if it has already started."""
        with self._lock:
            self._is_withdrawn = not self._is_begun
            return self._is_withdrawn

    async def wait_done(self) -> None:
        with self._lock:
            if self.is_done:
                return
            self._waiter = trio.Event()
        await self._waiter.wait()

    def result(self) -> Result:
        if self._error is not None:
            raise self._error
        return cast("Result", self._value)
