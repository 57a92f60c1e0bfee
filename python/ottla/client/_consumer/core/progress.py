"""The committable offset of a partition whose records are handled concurrently."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field


@dataclass(slots=True)
class Progress:
    """Offsets begin in order, and may complete in any order."""

    _begun: deque[int] = field(default_factory=deque)
    _done: set[int] = field(default_factory=set)
    next_offset: int | None = None
    """The offset to commit: all earlier records are complete. `None` until the first completes."""

    def begin(self, offset: int) -> None:
        if self.next_offset is not None and offset < self.next_offset:  # the position was reset
            self.next_offset = None
        self._begun.append(offset)

    def end(self, offset: int) -> None:
        self._done.add(offset)
        while self._begun and self._begun[0] in self._done:
            first = self._begun.popleft()
            self._done.remove(first)
            self.next_offset = first + 1
