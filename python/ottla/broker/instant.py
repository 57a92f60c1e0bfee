"""A reading of both clocks, for sans-I/O code, which must not import `clock`."""

from __future__ import annotations

from msgspec import Struct


class Instant(Struct, frozen=True, gc=False):
    """A reading of both clocks. Deadlines use `now_ms`, and records use `wall_ms`."""

    now_ms: int
    """Monotonic milliseconds."""
    wall_ms: int
    """Unix milliseconds. May jump forwards or backwards."""
