"""Time slices for client work, so that Raft, heartbeats and other traffic between nodes never wait long for the loop.

Once clients have used `SLICE_NS` of the event loop, further requests queue, and one of them runs per iteration. A
connection has one request in flight, so the queue is fair by connection. A long request is divided in two ways:

- Steps that read only immutable values (decoding, authorization, encoding) go through `offload` to a worker thread,
  which the interpreter preempts.
- A handler that loops over the entries of a request calls `pause` before each one.

Both functions have no effect outside of `ClientWork.run`. See docs/decisions/floods.md.
"""

from __future__ import annotations

import threading
from collections.abc import Awaitable, Callable, Generator, Iterable
from contextvars import ContextVar
from time import monotonic_ns, thread_time_ns
from typing import Any, Final, Generic, TypeVar
from weakref import WeakValueDictionary

import trio

T = TypeVar("T")

SLICE_NS: Final = 4_000_000
RECOVERY_S_MAX: Final = 0.05
YIELD_S_MAX: Final = 0.1
"""How long the worker thread waits for a busy loop before it takes a time slice anyway."""


class _LoopActivity(trio.abc.Instrument):
    """Shows a worker thread whether the event loop has work."""

    def __init__(self) -> None:
        self.is_idle = threading.Event()
        self.runs_until_ns = 0

    def before_io_wait(self, timeout: float) -> None:
        if timeout > 0:
            self.is_idle.set()

    def after_io_wait(self, timeout: float) -> None:
        self.is_idle.clear()


_LOOP: Final = ContextVar[_LoopActivity | None]("loop_activity", default=None)


def yield_to_loop() -> None:
    """In the worker thread, wait until the event loop is idle. Elsewhere, do nothing. The caller must hold no lock.

    Otherwise the loop would have to win back the GIL after each system call, which is slow on a busy host.
    """
    loop = _LOOP.get()
    if (
        loop is not None
        and not loop.is_idle.is_set()
        and monotonic_ns() >= loop.runs_until_ns
        and not loop.is_idle.wait(YIELD_S_MAX)
    ):
        loop.runs_until_ns = monotonic_ns() + 5 * SLICE_NS


class _Queue:
    """The client work of one event loop, which a node's broker and controller share."""

    def __init__(self) -> None:
        self.spent_ns = 0
        self.thread = trio.CapacityLimiter(1)
        """More threads would only compete with the event loop for the GIL."""
        self.by_principal = WeakValueDictionary[str, trio.Lock]()
        """Lets one request of each principal queue for the thread, so that more connections gain nothing."""
        self.thread_for_small = trio.CapacityLimiter(1)
        """A small request with a large response does not wait for large requests."""
        self.long_work = trio.Lock()
        """Lets one long request queue at a time, so that a short one waits for at most one of their slices."""
        self._next = trio.Lock()

    @property
    def is_busy(self) -> bool:
        return self.spent_ns >= SLICE_NS or self._next.locked()

    async def wait(self) -> None:
        async with self._next:  # the lock admits one waiter per event loop iteration, in FIFO order
            if self.spent_ns > 4 * SLICE_NS:
                # An atomic operation cannot be split into time slices. After a long one, pause client work so that
                # requests between nodes can complete whole round trips.
                await trio.sleep(min(self.spent_ns / 4e9, RECOVERY_S_MAX))
            self.spent_ns = 0


_QUEUE: Final = trio.lowlevel.RunVar[_Queue]("client_work")
_WORK: Final = ContextVar["ClientWork | None"]("client_work", default=None)


class ClientWork:
    """The work for one request.

    Attributes:
        is_large: Whether `offload` uses the thread from the start. Otherwise it does after the first slice.
        worked_ns: The running time so far, on the loop and in the thread, without waiting.
    """

    __slots__ = ("_is_long", "_is_urgent", "_principal", "_queue", "_slice_ends_ns", "is_large", "worked_ns")

    def __init__(self, principal: str = "", *, is_urgent: bool = False) -> None:
        """Begin a request. An urgent one is from another node, and does not queue behind clients."""
        try:
            self._queue = _QUEUE.get()
        except LookupError:
            self._queue = _Queue()
            _QUEUE.set(self._queue)
        self._principal = principal
        self._is_urgent = is_urgent
        self._is_long = False
        self._slice_ends_ns = 0
        self.is_large = False
        self.worked_ns = 0

    async def run(self, work: Callable[[], Awaitable[T]]) -> T:
        """Wait for a time slice, and then run `work`. Call this in the request's own task."""
        if self._queue.is_busy and not self._is_urgent:
            await self._queue.wait()
        _WORK.set(self)
        return await _Timed(self, work())

    async def next_slice(self) -> None:
        """Wait for another time slice."""
        self._is_long = True
        if self._is_urgent:
            await trio.lowlevel.checkpoint()
            return
        async with self._queue.long_work:
            await self._queue.wait()

    def take_worked_ns(self) -> int:
        """Return the running time since the last call, including that of the current step."""
        now_ns = monotonic_ns()
        worked_ns = self.worked_ns + now_ns - (self._slice_ends_ns - SLICE_NS)
        self._is_long |= worked_ns >= SLICE_NS
        self.worked_ns -= worked_ns  # avoid double counting: the step's whole duration is added when it ends
        return worked_ns


async def pause() -> None:
    """Let other work run if the request has used up its time slice. State may change meanwhile."""
    work = _WORK.get()
    if work is not None and monotonic_ns() >= work._slice_ends_ns:
        await work.next_slice()


async def map_in_slices(function: Callable[[Any], T], entries: Iterable[Any]) -> tuple[T, ...]:
    """Apply a function to each entry on the event loop, with a `pause` before each."""
    results = []
    for entry in entries:
        await pause()
        results.append(function(entry))
    return tuple(results)


async def offload(function: Callable[[], T], *, may_be_slow: bool = False) -> T:
    """Call a function that reads no mutable state: in the worker thread if the request is large, otherwise directly.

    `may_be_slow` makes the request count as large, whatever its size.
    """
    work = _WORK.get()
    if work is not None:
        work.is_large |= may_be_slow
    if work is None or not (work.is_large or work._is_long or monotonic_ns() >= work._slice_ends_ns):
        return function()

    loop: _LoopActivity | None = None

    def timed() -> T:
        _LOOP.set(loop)  # the thread runs in a copy of the context, so the caller is not affected
        began_ns = thread_time_ns()
        try:
            return function()
        finally:
            work.worked_ns += thread_time_ns() - began_ns

    work._is_long = True
    if work._is_urgent or not work.is_large:
        return await trio.to_thread.run_sync(timed, limiter=None if work._is_urgent else work._queue.thread_for_small)
    async with work._queue.by_principal.setdefault(work._principal, trio.Lock()), work._queue.thread:
        loop = _LoopActivity()
        trio.lowlevel.add_instrument(loop)
        try:
            return await trio.to_thread.run_sync(timed, limiter=trio.CapacityLimiter(1))
        finally:
            trio.lowlevel.remove_instrument(loop)


class _Timed(Generic[T]):
    """An awaitable that charges each step of another one to a request and to its queue."""

    def __init__(self, work: ClientWork, steps: Awaitable[T]) -> None:
        self._work = work
        self._steps = steps

    def __await__(self) -> Generator[Any, Any, T]:
        work, steps = self._work, self._steps.__await__()
        send, value = steps.send, None
        while True:
            began_ns = monotonic_ns()
            work._slice_ends_ns = began_ns + SLICE_NS
            try:
                waits_for = send(value)
            except StopIteration as done:
                result: T = done.value
                return result
            finally:
                step_ns = monotonic_ns() - began_ns
                work.worked_ns += step_ns
                work._queue.spent_ns += step_ns
            try:
                value = yield waits_for
                send = steps.send
            except BaseException as error:
                send, value = steps.throw, error
