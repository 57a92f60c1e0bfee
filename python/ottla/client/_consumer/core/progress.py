"""How far a partition is done with, where its records are handled beside one another."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field


@dataclass(slots=True)
class Progress:
    """Offsets come in order, and are done with in any."""

    _begun: deque[int] = field(default_factory=deque)
    _done: set[int] = field(default_factory=set)
    next_offset: int | None = None
    """What may be committed: all below it is done with. None: nothing is."""

    def begin(self, offset: int) -> None:
        self._begun.append(offset)

    def end(self, offset: int) -> None:
        self._done.add(offset)
        while self._begun and self._begun[0] in self._done:
            first = self._begun.popleft()
            self._done.remove(first)
            self.next_offset = first + 1
