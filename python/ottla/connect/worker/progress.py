"""The progress, rate and estimated remaining time of a snapshot."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any


@dataclass(slots=True)
class Progress:
    """The progress of one task. The rate is averaged since the first report."""

    what: str = ""
    done: int = 0
    total: int | None = None
    _first_done: int = 0
    _first_ms: int = 0
    _last_ms: int = 0

    def on_report(self, done: int, total: int | None, what: str, *, now_ms: int) -> None:
        """Record a report. A different `what` or a lower count resets the rate."""
        if what != self.what or done < self.done:
            self.what, self._first_done, self._first_ms = what, done, now_ms
        self.done, self.total, self._last_ms = done, total, now_ms

    @property
    def per_second(self) -> float | None:
        elapsed_ms = self._last_ms - self._first_ms
        return (self.done - self._first_done) * 1000 / elapsed_ms if elapsed_ms > 0 else None

    @property
    def seconds_left(self) -> float | None:
        rate = self.per_second
        return None if not rate or self.total is None else max(0, self.total - self.done) / rate

    def to_dict(self) -> dict[str, Any]:
        return {
            "what": self.what,
            "done": self.done,
            "total": self.total,
            "per_second": self.per_second,
            "seconds_left": self.seconds_left,
        }


def progress_text(row: dict[str, Any]) -> str:
    """Format progress as `[#####.....] 50 % of 2000 rows, 100/s, 10 s left`."""
    rate = f", {row['per_second']:.0f}/s" if row["per_second"] else ""
    if not row["total"]:
        return f"{row['done']} {row['what']}{rate}"
    share = min(1.0, row["done"] / row["total"])
    left = f", {row['seconds_left']:.0f} s left" if row["seconds_left"] is not None else ""
    bar = "#" * round(share * 20)
    return f"[{bar:.<20}] {share:.0%} of {row['total']} {row['what']}{rate}{left}"
