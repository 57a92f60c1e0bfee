"""Runs the parsing and comparison of schemas in a thread, with a time limit."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeVar

import trio

from ottla._common.time_limit import TimeLimitExceeded, call_within
from ottla.registry.errors import invalid_schema

TIME_LIMIT_S: Final = 15.0

T = TypeVar("T")


async def run_bounded(function: Callable[[], T]) -> T:
    """Return the result of `function`, or raise `RegistryError` (42201) after `TIME_LIMIT_S`.

    The topic is replayed meanwhile. `function` may look up subjects and settings, but not iterate over all subjects,
    unless this registry is the writer and no write is in flight.
    """
    try:
        return await trio.to_thread.run_sync(call_within, TIME_LIMIT_S, function, abandon_on_cancel=True)
    except TimeLimitExceeded:
        raise invalid_schema(
            f"Parsing and comparing the schema took more than {TIME_LIMIT_S:g} s: simplify it"
        ) from None
