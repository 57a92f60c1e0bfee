"""The committable offset of a partition whose records are handled concurrently."""

from __future__ import annotations

from collections import Counter, deque
from dataclasses import dataclass, field


@dataclass(slots=True)
class Progress:
    """Offsets begin in order, and may complete in any order."""

    _begun: deque[int] = field(default_factory=deque)
    _done: Counter[int] = field(default_factory=Counter)
    _stale: int = 0
    """How many of `_begun` precede a reset of the position. While there are any, it is not sorted."""
    first_unhandled: int | None = None
    """The highest offset that may be committed, or `None` if all records are complete. Any thread may read it."""

    def begin(self, offset: int) -> None:
        if self._begun and offset <= self._begun[-1]:  # the position was reset
            self._stale = len(self._begun)
        if self.first_unhandled is None or offset < self.first_unhandled:
            self.first_unhandled = offset
        self._begun.append(offset)

    def end(self, offset: int) -> None:
        self._done[offset] += 1
        while self._begun and self._begun[0] in self._done:
            first = self._begun.popleft()
            self._done[first] -= 1
            if not self._done[first]:
                del self._done[first]
            self._stale = max(0, self._stale - 1)
        self.first_unhandled = min(self._begun) if self._stale else next(iter(self._begun), None)
