"""Tasks that one service starts in another's nursery."""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable
from typing import TypeVarTuple

import trio

Arguments = TypeVarTuple("Arguments")


def start_unless_stopped(
    nursery: trio.Nursery, task: Callable[[*Arguments], Awaitable[object]], *arguments: *Arguments
) -> None:
    """Call `nursery.start_soon`, but do nothing if the nursery has closed.

    Shutdown cancels all services at once. A task that was just woken may still run after another service has exited.
    """
    with contextlib.suppress(RuntimeError):
        nursery.start_soon(task, *arguments)
