"""The reason why a sink task makes no progress, for its status, its metrics and the worker's log."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from ottla.connect.api import RetriableError
from ottla.errors import KafkaError

FAILING_S: Final = 1.0
"""The time after which a call that keeps failing is reported."""
WAITING_S: Final = 5.0
"""The time after which a call that has not returned is reported."""
BROKERS: Final = "a request to the brokers"
T = TypeVar("T")


class Stall:
    """A record of the calls that are in flight or being retried."""

    def __init__(self) -> None:
        self._started: dict[str, float] = {}
        self._errors: dict[str, tuple[float, Exception]] = {}

    async def attempt(self, what: str, call: Callable[[], Awaitable[T]]) -> T:
        """Await one attempt of a call. A retriable error is kept until another attempt of it ends without one."""
        self._started[what], failure = time.monotonic(), None
        try:
            return await call()
        except (RetriableError, KafkaError) as error:
            failure = error if isinstance(error, RetriableError) or error.retriable else None
            raise
        finally:
            self.note(what, failure)
            self._started.pop(what, None)

    def note(self, what: str, error: Exception | None) -> None:
        """Record that something fails, or with None that it works."""
        if error is None:
            self._errors.pop(what, None)
        else:
            since = self._errors[what][0] if what in self._errors else self._started.get(what, time.monotonic())
            self._errors[what] = since, error

    def reason(self) -> str | None:
        """Return one line that says why the task is stalled, or None if it is not."""
        now = time.monotonic()
        for what, (since, error) in self._errors.items():
            if now - since >= FAILING_S:
                return f"Stalled: {what} fails and is retried: {' '.join(str(error).split())}"
        for what, since in reversed(self._started.items()):  # the innermost call first
            if now - since >= WAITING_S:
                remedy = "check the brokers" if what == BROKERS else "the target is slow, blocked or unreachable"
                return f"Stalled: {what} has not returned for more than {WAITING_S:g} s: {remedy}"
        return None
