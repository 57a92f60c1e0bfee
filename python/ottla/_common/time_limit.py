"""A time limit for Python code that runs in a thread, where it cannot be cancelled."""

from __future__ import annotations

import sys
from collections.abc import Callable
from time import monotonic
from typing import TypeVar

T = TypeVar("T")


class TimeLimitExceeded(BaseException):
    """Not an `Exception`, so that no library's error handler catches it."""


def call_within(limit_s: float, function: Callable[[], T]) -> T:
    """Return the result of `function`, or raise `TimeLimitExceeded` at its first call after `limit_s` seconds."""
    deadline_s = monotonic() + limit_s

    def check(*_: object) -> None:
        if monotonic() > deadline_s:
            raise TimeLimitExceeded

    try:
        sys.setprofile(check)  # called for each function call in this thread, also inside libraries
        return function()
    finally:
        sys.setprofile(None)
