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
    """How many of `_begun` precede a reset of the position. Their offsets must not be committed."""
    next_offset: int | None = None
    """The offset to commit: all earlier records are complete. `None` until the first completes."""

    def begin(self, offset: int) -> None:
        if offset < (self._begun[-1] + 1 if self._begun else self.next_offset or 0):  # the position was reset
            self.next_offset, self._stale = None, len(self._begun)
        self._begun.append(offset)

    def end(self, offset: int) -> None:
        self._done[offset] += 1
        while self._begun and self._begun[0] in self._done:
            first = self._begun.popleft()
            self._done[first] -= 1
            if not self._done[first]:
                del self._done[first]
            if self._stale:
                self._stale -= 1
            else:
                self.next_offset = first + 1
