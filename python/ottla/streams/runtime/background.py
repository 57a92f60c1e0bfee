"""Runs the coroutines of `map_async` on the event loop of `ottla.client.sync`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from concurrent.futures import FIRST_COMPLETED, Future, wait
from typing import Any, cast

from ottla.client.lowlevel import event_loop
from ottla.streams.operators.batched import Result


class EventLoop:
    """See `operators.batched.Background`."""

    def start(self, function: Callable[[Any], Awaitable[Any]], value: Any) -> Future[Any]:
        return event_loop().start_task_soon(function, value)

    def wait(self, results: list[Result]) -> None:
        wait(cast("list[Future[Any]]", results), return_when=FIRST_COMPLETED)
