"""Which leaders a share consumer fetches from, and how many records it requests from each.

No other member can have an acquired record, and it has spent a delivery attempt even if the application never sees it.
So the fetches in flight never request more than the application is waiting for. With fewer waiting calls than leaders,
the leaders take turns.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, TypeVar

ROUND_MS: Final = 500
"""How long leaders without records take together for one round of turns."""
RECHECK_S: Final = 0.1
"""How long a leader without records is skipped while another has some."""


@dataclass(slots=True, eq=False)
class Turn:
    """What is known about fetching from one leader."""

    fetched_s: float
    """When the last fetch began, on the monotonic clock."""
    has_records: bool = True
    """False after a response without records."""


T = TypeVar("T", bound=Turn)


def plan_fetches(
    leaders: Sequence[T], idle: Sequence[T], *, calls: int, records: int, now_s: float
) -> list[tuple[T, int, int | None]]:
    """Return the fetches to start: the leader, the number of records, and a limit for the wait in milliseconds.

    Args:
        leaders: The leaders of the assigned partitions.
        idle: Those of them that can be sent a fetch now.
        calls: The number of waiting calls that no fetch in flight serves. At least 1.
        records: The number of records that they want together. At least 1.
        now_s: The time on the monotonic clock.
    """
    if len(leaders) <= 1:
        return [(idle[0], records, None)] if idle else []
    calls = min(calls, records)
    rich = [one for one in idle if one.has_records]
    if rich and calls < len(idle):
        idle = [one for one in idle if one.has_records or now_s >= one.fetched_s + RECHECK_S]
    chosen = sorted(idle, key=lambda one: one.fetched_s)[:calls]
    wait_ms: int | None = ROUND_MS // len(leaders)
    if any(one not in chosen for one in rich):
        wait_ms = 0
    elif calls >= len(idle) and not any(one.has_records for one in leaders):
        wait_ms = None
    # A leader without records gets one call's part. The others divide the rest.
    dividing = [one for one in chosen if one.has_records] or chosen
    counts = {one: records // calls for one in chosen if one not in dividing}
    rest = records - sum(counts.values())
    counts |= {one: (rest + index) // len(dividing) for index, one in enumerate(dividing)}
    return [(one, count, wait_ms) for one, count in counts.items()]
