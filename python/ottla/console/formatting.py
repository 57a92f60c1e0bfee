"""Human-readable formatting of numbers, sizes and durations. An unknown value is a dash."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from ottla.client import Mirror

UNKNOWN: Final = "–"


def number(count: float | None) -> str:
    if count is None:
        return UNKNOWN
    return f"{count:,.0f}" if abs(count) >= 10 or count == int(count) else f"{count:.1f}"


def counted(count: int, noun: str) -> str:
    """Format a count with its noun: `1 record`, `1,200 records`."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def size(count: float | None) -> str:
    """Format a size in bytes with a binary unit."""
    if count is None:
        return UNKNOWN
    for unit in ("B", "KiB", "MiB", "GiB"):
        if count < 1024:
            return f"{count:.0f} {unit}" if unit == "B" or count >= 100 else f"{count:.1f} {unit}"
        count /= 1024
    return f"{count:.1f} TiB"


def duration(milliseconds: float | None) -> str:
    if milliseconds is None:
        return UNKNOWN
    seconds = max(0.0, milliseconds / 1000)
    for limit, unit, length in ((120, "s", 1), (7200, "min", 60), (172_800, "h", 3600)):
        if seconds < limit:
            return f"{seconds / length:.0f} {unit}"
    return f"{seconds / 86_400:.0f} days"


def lag_text(mirror: Mirror) -> str:
    """Describe a copy's lag with its age, as in `120 offsets behind, reported 3 s ago`."""
    if mirror.report_age_ms is None:
        return "lag unknown, not reported yet"
    lag = "lag unknown" if mirror.lag is None else f"{counted(mirror.lag, 'offset')} behind"
    return f"{lag}, reported {duration(mirror.report_age_ms)} ago"


def some(things: Sequence[object], shown: int = 3) -> str:
    """Format an abbreviated list: `a, b, c and 7 more`."""
    more = f" and {len(things) - shown:,} more" if len(things) > shown else ""
    return ", ".join(map(str, things[:shown])) + more


def short_name(name: str) -> str:
    """Shorten a Streams node or topic name to 28 characters: `KSTREAM-FILTER-0000000002` becomes `filter 2`."""
    if generated := re.fullmatch(r"K(?:STREAM|TABLE)-([A-Z-]+)-([0-9]{10})", name):
        name = f"{generated[1].lower()} {int(generated[2])}"
    return name if len(name) <= 28 else f"{name[:10]}…{name[-17:]}"
