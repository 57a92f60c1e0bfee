"""Calls serializers so that their registry lookups do not block the caller's event loop."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

from ottla._schemas.registry.pending import DEFERS, LOOKUP_TIMEOUT_S, SchemaPending
from ottla.client._network.signal import Event

T = TypeVar("T")


async def wait_for_schema(pending: SchemaPending) -> None:
    """Wait for a lookup, and raise its error. After a cancellation, it continues for the next caller."""
    future, done = pending.start(), Event()
    future.add_done_callback(lambda _: done.set())
    await done.wait(LOOKUP_TIMEOUT_S)
    pending.result(future)


async def call_with_schemas(function: Callable[..., T], *arguments: Any) -> T:
    """Call a function that may use a registry serde. It is called again after each lookup that it needed."""
    while True:
        token = DEFERS.set(True)
        try:
            return function(*arguments)
        except SchemaPending as raised:
            pending = raised
        finally:
            DEFERS.reset(token)
        await wait_for_schema(pending)
