"""What brokers and clients share about read-only copies of another cluster's topics."""

from __future__ import annotations

from typing import Final

REPORT_AGE_MAX_MS: Final = 60_000
"""A partition's lag is unknown once the last report of `ottla migrate` is older."""


def known_lag(source_end_offset: int, copied_offset: int, reported_ms: int, now_ms: int) -> int | None:
    """Return the offsets that a copy lacked at its last report, or None if there is no recent one."""
    if reported_ms < 0 or now_ms - reported_ms > REPORT_AGE_MAX_MS:
        return None
    return max(source_end_offset - max(copied_offset, 0), 0)
