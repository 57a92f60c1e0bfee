"""CPU steal time: the time that a virtual machine's processors wait for other guests of the same host.

Figures from a round with much steal time reflect those guests, not the broker. The brokers alternate round by round,
and steal time alone selects the rounds that count, the same for both.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path

ROUNDS_MIN = 3
"""With fewer rounds the median would be a mean."""


def stolen_seconds() -> float:
    """Return the steal time of all processors since boot (`steal` in proc_stat(5))."""
    processors = Path("/proc/stat").read_text().partition("\n")[0].split()
    return int(processors[8]) / os.sysconf("SC_CLK_TCK")


def calmest(stolen_s: Sequence[float]) -> list[int]:
    """Return the indexes of the rounds with the least steal time: more than half of them, in order."""
    kept = max(ROUNDS_MIN, len(stolen_s) // 2 + 1)
    by_peace = sorted(range(len(stolen_s)), key=lambda number: stolen_s[number])
    return sorted(by_peace[:kept])
