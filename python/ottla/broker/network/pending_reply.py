"""What a request has instead of its answer where that comes later, without a task that waits for it.

A task costs more than most of what is waited for: the next member, a write, a deadline. So the coordinator runtime
returns a `PendingReply` and completes it by a callback. Each layer between it and the connection adds a step.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, TypeAlias, TypeVar

import trio

R = TypeVar("R")

Get: TypeAlias = Callable[[], Any]
"""Returns what came, or raises what went wrong."""


class PendingReply:
    """A reply that is completed once, or cancelled."""

    __slots__ = ("_on_cancelled", "_steps", "came")

    def __init__(self, on_cancelled: Callable[[], object]) -> None:
        """
        Args:
            on_cancelled: Called when the reply is cancelled: `complete` must not be called after that.
        """
        self._on_cancelled = on_cancelled
        self._steps: list[Callable[[Get], Any]] = []
        self.came: Get | None = None
        """What came, before the steps."""

    def then(self, step: Callable[[Get], Any]) -> PendingReply:
        """Make something else of what comes: `step` is given it and returns (or raises) what the next one is given."""
        self._steps.append(step)
        return self

    def complete(self, get: Get) -> None:
        """It is there. Only what the last step raises is raised."""
        self.came = get
        if self._steps:
            for step in self._steps:
                get = partial(step, get)
            get()

    def cancel(self) -> None:
        """Give the reply up: no step is taken."""
        self._on_cancelled()

    async def wait(self) -> Any:
        """Wait for it in a task, and return or raise it there; cancelling the task cancels the reply."""
        if self.came is not None:
            return self.came()
        came: list[Get] = []
        is_there = trio.Event()

        def keep(get: Get) -> None:
            came.append(get)
            is_there.set()

        self.then(keep)
        try:
            await is_there.wait()
        finally:
            if not came:
                self.cancel()
        return came[0]()


def finished(begin: Get, finish: Callable[[Get], R]) -> R | PendingReply:
    """What `finish` makes of what `begin` returns or raises: at once, or later where that is a `PendingReply`."""
    try:
        found = begin()
    except Exception as error:
        return finish(partial(_raise, error))
    return found.then(finish) if isinstance(found, PendingReply) else finish(lambda: found)


def _raise(error: Exception) -> None:
    raise error
