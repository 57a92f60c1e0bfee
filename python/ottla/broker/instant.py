"""A reading of both clocks, for sans-I/O code, which must not import `clock`."""

from __future__ import annotations

from typing import NamedTuple


class Instant(NamedTuple):
    """A reading of both clocks. Deadlines use `now_ms`, and records use `wall_ms`."""

    now_ms: int
    """Monotonic milliseconds."""
    wall_ms: int
    """Unix milliseconds. May jump forwards or backwards."""
