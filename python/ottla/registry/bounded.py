"""Runs the parsing and comparison of schemas in a thread, with a time limit."""

from __future__ import annotations

import sys
from collections.abc import Callable
from time import monotonic
from typing import Final, TypeVar

import trio

from ottla.registry.errors import invalid_schema

TIME_LIMIT_S: Final = 15.0

T = TypeVar("T")


class _TimeLimitExceeded(BaseException):
    """Not an `Exception`, so that no library's error handler catches it."""


async def run_bounded(function: Callable[[], T]) -> T:
    """Return the result of `function`, or raise `RegistryError` (42201) after `TIME_LIMIT_S`.

    The topic is replayed meanwhile. `function` may look up subjects and settings, but not iterate over all subjects,
    unless this registry is the writer and no write is in flight.
    """

    def run() -> T:
        deadline_s = monotonic() + TIME_LIMIT_S

        def check(*_: object) -> None:
            if monotonic() > deadline_s:
                raise _TimeLimitExceeded

        try:
            sys.setprofile(check)  # called for each function call in this thread, also inside libraries
            return function()
        finally:
            sys.setprofile(None)

    try:
        return await trio.to_thread.run_sync(run, abandon_on_cancel=True)
    except _TimeLimitExceeded:
        raise invalid_schema(
            f"Parsing and comparing the schema took more than {TIME_LIMIT_S:g} s: simplify it"
        ) from None
