"""The only way from a Streams thread to the client thread, which runs connections and heartbeats."""

from __future__ import annotations

import queue
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from typing import Any, TypeVar

from ottla.client.lowlevel import submit

R = TypeVar("R")


class Interrupted(Exception):
    """The thread was stopped while it waited for a broker, and has nothing left to commit."""


class Bridge:
    """Lets one thread call the client. While the thread waits, it runs the jobs that other threads post to it."""

    def __init__(self, is_interrupted: Callable[[], bool] = bool) -> None:
        self._is_interrupted = is_interrupted
        self._jobs: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()

    def call(self, function: Callable[..., Any], *arguments: Any) -> Any:
        """Run a function or coroutine function on the client thread, and return its result."""
        return self.wait_for(submit(function, *arguments))

    @contextmanager
    def enter(self, client: AbstractAsyncContextManager[R]) -> Iterator[R]:
        """Open a client for the duration of a `with` block."""
        opened = self.call(client.__aenter__)
        try:
            yield opened
        except BaseException as error:
            self.call(client.__aexit__, type(error), error, None)
            raise
        self.call(client.__aexit__, None, None, None)

    def wait_for(self, future: Future[R]) -> R:
        """Raises Interrupted, after cancelling the future, if `is_interrupted` becomes true."""
        future.add_done_callback(lambda _: self.post(None))
        while not future.done():
            if self._is_interrupted():
                future.cancel()
                raise Interrupted
            if (job := self._jobs.get()) is not None:
                job()
        return future.result()

    def post(self, job: Callable[[], None] | None) -> None:
        """Enqueue a job from any thread. `None` only wakes the waiting thread."""
        self._jobs.put(job)

    def run_posted(self) -> None:
        with suppress(queue.Empty):
            while True:
                if (job := self._jobs.get_nowait()) is not None:
                    job()


class EventLoop:
    """Runs the coroutines of `map_async` on the client thread. Implements `Background`."""

    def start(self, function: Callable[[Any], Awaitable[Any]], value: Any) -> Future[Any]:
        return submit(function, value)

    def wait(self, results: list[Future[Any]]) -> None:
        wait(results, return_when=FIRST_COMPLETED)
