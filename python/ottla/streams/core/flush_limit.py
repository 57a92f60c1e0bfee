"""Bounds the work that waits in record caches. Sans-I/O.

A flush runs everything downstream of a cache, inside a commit. The cache's size in bytes does not bound that work, so a
thread measures its flushes, and commits early when the next one would take too long.
"""

from __future__ import annotations

from typing import Final

FIRST_ENTRIES: Final = 100
"""The limit until a flush has been measured."""
EXACTLY_ONCE_TARGET_MS: Final = 2_000
AT_LEAST_ONCE_TARGET_MS: Final = 10_000
"""Without a transaction, a long flush delays only the shutdown, and frequent flushes would defeat the cache."""


class FlushLimit:
    """The number of dirty cache entries at which a thread commits."""

    def __init__(self, timeout_ms: int, *, exactly_once: bool = True) -> None:
        """`timeout_ms` is the shortest timeout that a commit must stay within."""
        self._timeout_ms = timeout_ms
        self._target_ms = min(EXACTLY_ONCE_TARGET_MS if exactly_once else AT_LEAST_ONCE_TARGET_MS, timeout_ms / 5)
        self.entries = FIRST_ENTRIES

    def on_flushed(self, entries: int, took_ms: float) -> None:
        """Adjust the limit. A short flush never lowers it, because fixed costs may have dominated its duration."""
        if entries:
            if entries == self.entries == 1 and took_ms > self._target_ms:
                # The cost may be fixed, as that of a concurrent call is. Then more entries take no longer.
                self._target_ms = min(2 * took_ms, self._timeout_ms / 2)
            estimate = max(1, int(entries * self._target_ms / max(took_ms, 1)))
            self.entries = estimate if took_ms >= self._target_ms / 10 else max(self.entries, estimate)
