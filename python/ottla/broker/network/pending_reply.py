"""A callback-based future for responses that complete later, without a waiting task.

Starting a task costs more than handling most of the awaited events: a member joining, a write, a deadline. So the
coordinator runtime returns a `PendingReply` and completes it by a callback. Each layer between it and the connection
adds a step.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, TypeAlias, TypeVar

import trio

R = TypeVar("R")

Get: TypeAlias = Callable[[], Any]
"""Returns the result, or raises the error."""


class PendingReply:
    """A reply that is completed once, or cancelled."""

    __slots__ = ("_on_cancelled", "_steps", "outcome")

    def __init__(self, on_cancelled: Callable[[], object]) -> None:
        """Create a pending reply.

        Args:
            on_cancelled: Called when the reply is cancelled. `complete` must not be called after that.
        """
        self._on_cancelled: Callable[[], object] | None = on_cancelled
        self._steps: list[Callable[[Get], Any]] = []
        self.outcome: Get | None = None
        """The result before any step is applied, or None while the reply is pending."""

    def then(self, step: Callable[[Get], Any]) -> PendingReply:
        """Add a step. It receives a `Get` for the previous result, and its own result or error goes to the next."""
        self._steps.append(step)
        return self

    def complete(self, get: Get) -> None:
        """Set the result and run the steps. Only an error from the last step propagates."""
        # The callbacks usually refer to this reply. Such a cycle would keep the request until a garbage collection.
        steps, self._steps, self._on_cancelled, self.outcome = self._steps, [], None, get
        if steps:
            for step in steps:
                get = partial(step, get)
            get()

    def cancel(self) -> None:
        """Cancel the reply without running any step, unless it is completed."""
        if self._on_cancelled is not None:
            self._on_cancelled()

    async def wait(self) -> Any:
        """Wait for the result, and return or raise it. Cancelling the task cancels the reply."""
        if self.outcome is not None:
            return self.outcome()
        outcome: list[Get] = []
        done = trio.Event()

        def keep(get: Get) -> None:
            outcome.append(get)
            done.set()

        self.then(keep)
        try:
            await done.wait()
        finally:
            if not outcome:
                self.cancel()
        return outcome[0]()


def finished(begin: Get, finish: Callable[[Get], R]) -> R | PendingReply:
    """Apply `finish` to the result or error of `begin`: immediately, or on completion if it is a `PendingReply`."""
    try:
        found = begin()
    except Exception as error:
        return finish(partial(raise_error, error))
    return found.then(finish) if isinstance(found, PendingReply) else finish(lambda: found)


def chained(first: PendingReply, proceed: Callable[[Any], object]) -> PendingReply:
    """Call `proceed` with the result of `first`, unless that is an error. It may return another `PendingReply`."""
    waits_for = first

    def cancel() -> None:
        waits_for.cancel()

    def step(get: Get) -> None:
        nonlocal waits_for
        following: PendingReply | None = finished(lambda: proceed(get()), whole.complete)
        waits_for = following or first

    whole = PendingReply(cancel)
    first.then(step)
    return whole


async def result_of(found: object) -> Any:
    """Return a result, or wait for it if it is a `PendingReply`."""
    return await found.wait() if isinstance(found, PendingReply) else found


def raise_error(error: Exception) -> None:
    """With `partial`, a `Get` that fails."""
    raise error
