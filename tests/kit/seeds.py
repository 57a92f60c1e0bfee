"""The seeds of a soak test."""

from __future__ import annotations

import os


def soak_seeds(first: int, count: int) -> range:
    """Return `count` seeds for the default `SOAK_SECONDS`, and proportionally more or fewer for another value."""
    return range(first, first + max(1, count * int(os.environ.get("SOAK_SECONDS", "300")) // 300))
