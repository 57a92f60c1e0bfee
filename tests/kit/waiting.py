"""Waiting for what another process or thread does."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")


def wait_until(
    condition: Callable[[], T],
    explanation: str | Callable[[], object] = "",
    *,
    timeout_s: float = 60,
    pause_s: float = 0.05,
) -> T:
    """Return the condition's first true value.

    Raises:
        AssertionError: On timeout, with the explanation.
    """
    deadline_s = time.monotonic() + timeout_s
    while not (found := condition()):
        if time.monotonic() > deadline_s:
            raise AssertionError(f"not in {timeout_s:g} s: {explanation() if callable(explanation) else explanation}")
        time.sleep(pause_s)
    return found
