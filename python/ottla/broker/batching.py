"""Batching of requests that arrive together, so that their follow-up work runs once."""

from __future__ import annotations

from collections.abc import Callable
from types import TracebackType


class RequestBatch:
    """A reentrant context around a batch of requests. Deferred work runs when the outermost context exits.

    This lets a coordinator write the records of many requests as one batch in its log.
    """

    __slots__ = ("_before_end", "_depth")

    def __init__(self) -> None:
        self._depth = 0
        self._before_end: list[Callable[[], None]] = []

    def before_end(self, act: Callable[[], None]) -> None:
        """Call `act` at the end of the batch, or immediately if no batch is open. It must not raise."""
        if self._depth:
            self._before_end.append(act)
        else:
            act()

    def defer(self, act: Callable[[], None]) -> None:
        """Like `before_end`, but open a batch if none is open, so that the work which `act` defers runs after it."""
        if self._depth:
            self._before_end.append(act)
        else:
            with self:
                self._before_end.append(act)

    def __enter__(self) -> None:
        self._depth += 1

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, where: TracebackType | None
    ) -> None:
        try:
            if self._depth == 1:
                for act in self._before_end:  # a callback may append more callbacks
                    act()
                self._before_end.clear()
        finally:
            self._depth -= 1
