"""Bounds the work that waits in record caches. Sans-I/O.

A flush runs everything downstream of a cache, inside a commit. The cache's size in bytes does not bound that work, so a
thread measures its flushes, and commits early when the next one would take too long.
"""

from __future__ import annotations

from typing import Final

FIRST_ENTRIES: Final = 100
"""The limit until a flush has been measured."""
TARGET_MS_MAX: Final = 2_000


class FlushLimit:
    """The number of dirty cache entries at which a thread commits."""

    def __init__(self, timeout_ms: int) -> None:
        """`timeout_ms` is the shortest timeout that a commit must stay within."""
        self._target_ms = min(TARGET_MS_MAX, timeout_ms / 5)
        self.entries = FIRST_ENTRIES

    def on_flushed(self, entries: int, took_ms: float) -> None:
        """Adjust the limit. A short flush never lowers it, because fixed costs may have dominated its duration."""
        if entries:
            estimate = max(1, int(entries * self._target_ms / max(took_ms, 1)))
            self.entries = estimate if took_ms >= self._target_ms / 10 else max(self.entries, estimate)
