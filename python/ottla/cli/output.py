"""Command output as tables or JSON."""

from __future__ import annotations

import json
import shutil
import signal
import sys
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, TypeVar

import anyio

from ottla.cli.table import lay_out

T = TypeVar("T")


def run(main: Callable[[], Awaitable[T]]) -> T:
    """Run a command's coroutine function on asyncio, because importing Trio takes longer than most commands."""
    # Block SIGINT until asyncio has installed its handler. Otherwise KeyboardInterrupt could be raised in an import or
    # in the event loop's constructor, where Python can drop it or print a traceback.
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})

    async def unblocked() -> T:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        return await main()

    try:
        return anyio.run(unblocked, backend="asyncio", backend_options={"loop_factory": _make_loop})
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)


def _make_loop() -> Any:
    """Create an event loop whose shutdown does not wait for a hanging DNS lookup."""
    import asyncio

    class Loop(asyncio.SelectorEventLoop):
        async def shutdown_default_executor(self, timeout: float | None = None) -> None:
            """Leave the threads running. Python passes `timeout` since 3.12."""

    return Loop()


def print_json(value: Any) -> None:
    print(json.dumps(value, default=str))


def print_rows(rows: Sequence[Mapping[str, Any]], columns: Sequence[str], *, as_json: bool, empty: str) -> None:
    """Print rows as a table of `columns`, or as JSON with all of their keys."""
    if as_json:
        print_json(list(rows))
        return
    if not rows:
        print(empty)
        return
    right = {i for i, c in enumerate(columns) if all(isinstance(row.get(c), int | None) for row in rows)}
    header = [column.replace("_", " ") for column in columns]
    cells = [["-" if row.get(c) is None else str(row.get(c)) for c in columns] for row in rows]
    width = shutil.get_terminal_size().columns if sys.stdout.isatty() else None
    print("\n".join(lay_out(header, cells, right=right, width=width)))


def print_done(text: str, *, as_json: bool, **fields: Any) -> None:
    """Confirm a change, as text or as a JSON object of `fields`."""
    if as_json:
        print_json(fields)
    else:
        print(text)


def print_notice(text: str) -> None:
    """Print a line to standard error. On a terminal it replaces a progress line."""
    print(f"ottla: {text}", end="\x1b[K\n" if sys.stderr.isatty() else "\n", file=sys.stderr, flush=True)


def print_cause(text: str | None, *, as_json: bool) -> None:
    """Print the root cause of a failure, if any, before a command's output. With JSON it goes to standard error."""
    if text is not None:
        print(text, file=sys.stderr if as_json else sys.stdout, flush=True)
