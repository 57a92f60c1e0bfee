"""What is done together, so that what it leads to is done once."""

from __future__ import annotations

from collections.abc import Callable
from types import TracebackType


class RequestBatch:
    """A context in which requests come together: what follows from all of them is done at its end. It may be nested.

    So what many requests have a coordinator decide is one batch in its log.
    """

    __slots__ = ("_before_end", "_depth")

    def __init__(self) -> None:
        self._depth = 0
        self._before_end: list[Callable[[], None]] = []

    def before_end(self, act: Callable[[], None]) -> None:
        """Call something when all have come: now, if nobody else is to come. It must not raise anything."""
        if self._depth:
            self._before_end.append(act)
        else:
            act()

    def __enter__(self) -> None:
        self._depth += 1

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, where: TracebackType | None
    ) -> None:
        try:
            if self._depth == 1:
                for act in self._before_end:  # there may be more of them by that
                    act()
                self._before_end.clear()
        finally:
            self._depth -= 1
