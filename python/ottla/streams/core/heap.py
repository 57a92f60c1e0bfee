"""A binary heap that gives entries of equal rank in the order in which Java's PriorityQueue does.

Kafka Streams takes the next record, and the next punctuation, from such a queue: for equal timestamps its order is
that of the heap.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Generic, TypeVar

T = TypeVar("T")


class Heap(Generic[T]):
    __slots__ = ("_entries", "_rank")

    def __init__(self, rank: Callable[[T], int]) -> None:
        self._rank = rank
        self._entries: list[T] = []

    def __len__(self) -> int:
        return len(self._entries)

    def peek(self) -> T | None:
        return self._entries[0] if self._entries else None

    def push(self, entry: T) -> None:
        entries, rank = self._entries, self._rank
        place = len(entries)
        entries.append(entry)
        if place == 0:
            return
        mine = rank(entry)
        while place > 0:
            parent = (place - 1) >> 1
            if mine >= rank(entries[parent]):
                break
            entries[place] = entries[parent]
            place = parent
        entries[place] = entry

    def pop(self) -> T:
        """Raises IndexError if the heap is empty."""
        entries, rank = self._entries, self._rank
        last = entries.pop()
        if not entries:
            return last
        first = entries[0]
        mine, place, size = rank(last), 0, len(entries)
        while (child := 2 * place + 1) < size:
            if child + 1 < size and rank(entries[child]) > rank(entries[child + 1]):
                child += 1
            if mine <= rank(entries[child]):
                break
            entries[place] = entries[child]
            place = child
        entries[place] = last
        return first
