"""A reading of both clocks, for sans-I/O code, which must not import `clock`."""

from __future__ import annotations

from typing import NamedTuple


class Instant(NamedTuple):
    """Both clocks at one moment: deadlines use the first, records the second."""

    now_ms: int
    """Monotonic milliseconds."""
    wall_ms: int
    """Unix milliseconds. May jump either way."""
