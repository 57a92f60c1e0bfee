"""Exponential backoff. Sans-I/O: the caller sleeps."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator


def backoff(
    initial: float, maximum: float = math.inf, *, jitter: Callable[[float], float] | None = None
) -> Iterator[float]:
    """Yield delays without end, each twice the previous one. To start over, create a new iterator.

    Args:
        initial: The first delay, in any unit.
        maximum: Upper bound for the later delays, in the same unit.
        jitter: Maps each delay to the one that is yielded, such as `lambda delay: random.uniform(0, delay)`.
            The caller owns the source of randomness, so that a simulation stays deterministic.
    """
    delay = initial
    while True:
        yield delay if jitter is None else jitter(delay)
        delay = min(2 * delay, maximum)
