"""A binary heap that breaks ties exactly as Java's PriorityQueue does.

Kafka Streams takes the next record and the next punctuation from such a queue, so the heap's layout determines their
order when timestamps are equal.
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
        position = len(entries)
        entries.append(entry)
        if position == 0:
            return
        mine = rank(entry)
        while position > 0:
            parent = (position - 1) >> 1
            if mine >= rank(entries[parent]):
                break
            entries[position] = entries[parent]
            position = parent
        entries[position] = entry

    def pop(self) -> T:
        """Raises IndexError if the heap is empty."""
        entries, rank = self._entries, self._rank
        last = entries.pop()
        if not entries:
            return last
        first = entries[0]
        mine, position, size = rank(last), 0, len(entries)
        while (child := 2 * position + 1) < size:
            if child + 1 < size and rank(entries[child]) > rank(entries[child + 1]):
                child += 1
            if mine <= rank(entries[child]):
                break
            entries[position] = entries[child]
            position = child
        entries[position] = last
        return first
