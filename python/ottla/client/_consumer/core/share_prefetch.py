"""How many records a share consumer acquires at a time.

No other member can have an acquired record, and it has spent a delivery attempt even if the application never sees it.
So a consumer acquires what its application asks for, and beyond that only what it can start soon at its recent pace.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

HORIZON_S: Final = 1.0
"""Records are prefetched if the application is expected to start them within this time."""
BULK_RECORDS: Final = 500
"""With a prefetch of this size, a consumer acquires whole batches, from all leaders at once."""


@dataclass(slots=True)
class Prefetch:
    """The number of records to acquire ahead. It starts at 0, and at most doubles with each fetch."""

    records: int = 0
    _processed: int = 0
    _busy_s: float = 0.0

    @property
    def is_bulk(self) -> bool:
        return self.records >= BULK_RECORDS

    def on_processed(self, count: int, busy_s: float) -> None:
        """Record that the application took this long to return for more records."""
        self._processed += count
        self._busy_s += busy_s

    def on_exhausted(self) -> None:
        """Adapt to the pace since the buffer was last empty."""
        if self._processed:
            at_pace = int(HORIZON_S * self._processed / max(self._busy_s, 1e-6))
            self.records = min(at_pace, 2 * self._processed, BULK_RECORDS)
            self._processed, self._busy_s = 0, 0.0
