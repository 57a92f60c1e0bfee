"""The client thread: it runs the connections, heartbeats, fetches and batches of all clients of a process.

The thread holds one lock, except while it sleeps. An application thread that takes the lock therefore sees every
client between two steps, as a task on the same loop would. docs/decisions/client-thread.md gives the reasons.
"""

from __future__ import annotations

import _thread
import asyncio
import functools
import gc
import inspect
import logging
import os
import selectors
import socket
import sys
import threading
from collections.abc import Awaitable, Callable, Coroutine
from concurrent.futures import CancelledError, Future, InvalidStateError
from contextlib import suppress
from contextvars import Context
from typing import Any, TypeVar, cast

import anyio

from ottla.client._network.signal import Event, shield

log: logging.Logger = logging.getLogger("ottla.client")

T = TypeVar("T")
F = TypeVar("F", bound=Callable[..., Any])


class _InterruptibleLock(_thread.RLock):  # type: ignore[misc]
    """An RLock that a KeyboardInterrupt cannot leave acquired.

    Python 3.14 runs signal handlers between a built-in `__enter__` and the block that `__exit__` protects (CPython
    issue 148874). It does not after an `__enter__` in Python. `__exit__` stays built in, so nothing interrupts it.
    """

    def __enter__(self) -> bool:  # type: ignore[override]
        depth = self._recursion_count()  # type: ignore[attr-defined]
        try:
            return self.acquire()
        except BaseException:
            if self._recursion_count() > depth:  # type: ignore[attr-defined]
                self.release()
            raise


def _unlocking_selector(lock: threading.RLock) -> selectors.BaseSelector:
    """Create a selector that releases the lock while it sleeps."""

    # Defined late: gevent may replace `DefaultSelector` after this import, as under `gunicorn --preload`.
    class Selector(selectors.DefaultSelector):
        def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
            lock.release()
            try:
                return super().select(timeout)
            finally:
                lock.acquire()

    return Selector()


class ClientThread:
    """The client thread and its event loop. Get the instance from `client_thread()`."""

    def __init__(self) -> None:
        self.lock: threading.RLock = _InterruptibleLock() if sys.version_info[:2] == (3, 14) else threading.RLock()
        self._selector = _unlocking_selector(self.lock)
        self.loop: asyncio.AbstractEventLoop = asyncio.SelectorEventLoop(self._selector)
        self.loop.set_debug(False)  # it would reject the calls of other threads that hold the lock
        self._tasks: set[asyncio.Task[None]] = set()
        # Raise glibc's mmap threshold by allocating and freeing one large buffer, whose pages are never touched. glibc
        # then reuses freed buffers up to this size, so the kernel need not zero new pages for every request and
        # response.
        bytes(16 * 1024 * 1024)
        self._thread_id: int | None = None
        self._get_ident = threading.get_ident
        self._visitor_id: int | None = None
        """The thread that is inside `call_now`."""

    def _start(self) -> None:
        threading.Thread(target=Context().run, args=(self._run,), name="ottla-client", daemon=True).start()

    def _run(self) -> None:
        self._thread_id = self._get_ident()
        with self.lock:
            while True:
                try:
                    self.loop.run_forever()
                except (SystemExit, KeyboardInterrupt):
                    log.exception("a task tried to end the client thread, which other clients need")

    @property
    def is_current(self) -> bool:
        return self._get_ident() == self._thread_id

    def call_soon(self, callback: Callable[[], object]) -> None:
        """From any thread. The callback sees none of the caller's context variables, which may name another loop."""
        soon = self.loop.call_soon if self.is_current else self.loop.call_soon_threadsafe
        soon(callback, context=Context())

    def call_now(self, callback: Callable[[], object]) -> None:
        """Like `call_soon`, but run the callback at once in the caller's thread, which saves waking this one.

        The caller holds the lock, and the callback must not use `asyncio.get_running_loop`. The main thread only
        schedules it, because a signal handler could interrupt it there.
        """
        caller_id, loop = self._get_ident(), cast(Any, self.loop)
        if caller_id in (self._thread_id, threading.main_thread().ident) or self._visitor_id is not None:
            self.call_soon(callback)
            return
        self._visitor_id, work = caller_id, len(loop._ready) + len(loop._scheduled)
        try:
            Context().run(callback)
        finally:
            self._visitor_id = None
            if len(loop._ready) + len(loop._scheduled) != work:  # the sleeping loop does not know of the new work
                self.call_soon(tuple)

    def spawn(self, function: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Start a task from any thread. It must not raise."""

        def start() -> None:
            task = self.loop.create_task(function())
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

        self.call_soon(start)


_starting = threading.Lock()
_current: list[ClientThread] = []
_inherited: list[ClientThread] = []
"""A forked child keeps its parent's loop: collecting it would run the cleanup of the parent's tasks."""


def client_thread() -> ClientThread:
    """The client thread of this process. It starts on first use and ends with the process."""
    if sys.is_finalizing():
        raise RuntimeError("the interpreter is ending and has stopped the client thread: close clients earlier")
    if not _current:
        with _starting:
            if is_new := not _current:
                _current.append(ClientThread())
        if is_new:  # outside the lock, because gevent switches to other greenlets here
            try:
                _current[0]._start()
            except RuntimeError:
                _current.clear()
                raise
    return _current[0]


def check_not_patched() -> None:
    """Raise `RuntimeError` if gevent or eventlet has replaced threads since the client thread started."""
    if _current and _current[0]._get_ident is not threading.get_ident:
        raise RuntimeError(
            "gevent or eventlet patched the threading module after a client was used in this process: "
            "call gevent.monkey.patch_all() before the first client is opened"
        )


def check_may_wait() -> None:
    """Raise `RuntimeError` if waiting for the client thread would deadlock, because this thread holds its lock."""
    thread = client_thread()
    check_not_patched()
    if thread.lock._is_owned() and not thread.is_current:  # type: ignore[attr-defined]
        raise RuntimeError("a signal handler or finalizer has interrupted a client's call, so it cannot wait for one")


def _after_fork() -> None:
    _starting.release()
    if _current:
        gc.freeze()  # collecting objects that refer to the parent's threads can crash the child
        _inherited.append(_current.pop())
        _inherited[-1]._selector.close()  # the kernel shares an epoll set with the parent


os.register_at_fork(before=_starting.acquire, after_in_parent=_starting.release, after_in_child=_after_fork)


async def call(function: Callable[[], Awaitable[T]], *, shielded: bool = False) -> T:
    """Await `function()` on the client thread. Cancelling the caller cancels it and waits for it to finish.

    With `shielded`, the function always runs to completion, so it needs its own timeout.
    """
    thread = client_thread()
    if thread.is_current and not shielded:
        return await function()
    check_may_wait()
    done, is_cancelled = Event(), False
    scopes: list[anyio.CancelScope] = []
    results: list[T] = []
    errors: list[BaseException] = []

    async def run() -> None:
        try:
            with anyio.CancelScope() as scope:
                scopes.append(scope)
                if not is_cancelled:
                    results.append(await function())
        except Exception as error:
            errors.append(error)
        except BaseException as error:
            errors.append(error)
            raise
        finally:
            done.set()

    thread.spawn(run)
    try:
        if shielded:
            with shield():
                await done.wait()
        else:
            await done.wait()
    except GeneratorExit:
        raise
    except BaseException:
        if not shielded:
            is_cancelled = True
            thread.call_soon(lambda: scopes[0].cancel() if scopes else None)
            with shield():
                await done.wait()
        raise
    if errors:
        raise errors.pop()
    return results.pop()


def submit(function: Callable[..., Any], *args: Any) -> Future[Any]:
    """Start a function or coroutine function on the client thread, from any thread. It must not block.

    Returns:
        A future for the result. Cancelling the future cancels the coroutine.
    """
    thread, future = client_thread(), Future[Any]()

    async def run() -> None:
        with suppress(InvalidStateError), anyio.CancelScope() as scope:
            future.add_done_callback(lambda _: thread.call_soon(scope.cancel) if future.cancelled() else None)
            try:
                result = function(*args)
                future.set_result(await result if inspect.isawaitable(result) else result)
            except BaseException as error:
                future.set_exception(CancelledError() if isinstance(error, asyncio.CancelledError) else error)

    thread.spawn(run)
    return future


def on_client_thread(function: F) -> F:
    """Make a coroutine function run on the client thread, whichever thread awaits it."""

    @functools.wraps(function)
    async def wrapper(*args: Any, **kwargs: Any) -> Any:
        return await call(functools.partial(function, *args, **kwargs))

    return cast("F", wrapper)


def locked(function: F) -> F:
    """Make a plain function run between two steps of the client thread. It must not wait or start tasks."""

    @functools.wraps(function)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        with client_thread().lock:
            return function(*args, **kwargs)

    return cast("F", wrapper)


async def in_daemon_thread(function: Callable[[], T]) -> T:
    """Await a call that blocks. Neither a cancellation nor the end of the process waits for it."""
    future: Future[T] = Future()

    def run() -> None:
        if future.set_running_or_notify_cancel():
            try:
                future.set_result(function())
            except Exception as error:
                future.set_exception(error)

    try:
        threading.Thread(target=run, name="ottla-client-helper", daemon=True).start()
    except RuntimeError:  # Python 3.12 starts no thread at exit, when a producer's last flush may have to connect
        lock = client_thread().lock
        lock.release()
        try:
            run()
        finally:
            lock.acquire()
    done = Event()  # under gevent, `asyncio.wrap_future` of Python 3.14 does not wake the loop
    future.add_done_callback(lambda _: done.set())
    await done.wait()
    return future.result()


async def resolve(host: str, port: int) -> list[str]:
    """The addresses of a host. Raises: OSError."""
    look_up = functools.partial(socket.getaddrinfo, host, port, type=socket.SOCK_STREAM)
    is_numeric = ":" in host or host.replace(".", "").isdigit()
    try:
        found = look_up(flags=socket.AI_NUMERICHOST) if is_numeric else await in_daemon_thread(look_up)
    except UnicodeError as error:
        raise socket.gaierror(socket.EAI_NONAME, "invalid host name") from error
    return list(dict.fromkeys(str(address[0]) for *_, address in found))


class Tasks:
    """The background tasks of one client. Use it on the client thread."""

    def __init__(self, on_error: Callable[[Exception], None]) -> None:
        """`on_error` receives any exception that a task raises."""
        self._on_error = on_error
        self._running: set[asyncio.Task[object]] = set()
        self._is_closed = False

    def start_soon(self, function: Callable[..., Coroutine[Any, Any, object]], *args: object) -> None:
        """Run `function(*args)` in a new task, unless this set is closed. Call it on the client thread."""
        if _current and _current[0]._visitor_id == threading.get_ident():
            _current[0].call_soon(functools.partial(self.start_soon, function, *args))
        elif not self._is_closed:
            task = asyncio.get_running_loop().create_task(function(*args), context=Context())
            self._running.add(task)
            task.add_done_callback(self._on_done)

    def _on_done(self, task: asyncio.Task[object]) -> None:
        self._running.discard(task)
        if not task.cancelled() and isinstance(error := task.exception(), Exception) and not self._is_closed:
            self._on_error(error)

    async def aclose(self) -> None:
        """Cancel all tasks, and wait until they have exited."""
        self._is_closed = True
        while self._running:
            for task in self._running:
                task.cancel()
            await asyncio.wait(self._running, timeout=0.1)
