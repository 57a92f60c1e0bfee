"""Stop signals such as Ctrl-C: the first starts a graceful shutdown, and the second kills the process."""

from __future__ import annotations

import signal
import sys

import anyio
import anyio.abc

STOPPING = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class Interruption:
    """A signal watcher. After `await tasks.start(interruption.watch, scope)`, the first signal cancels the scope."""

    def __init__(self) -> None:
        self.number: int | None = None

    async def watch(
        self, scope: anyio.CancelScope, *, task_status: anyio.abc.TaskStatus[None] = anyio.TASK_STATUS_IGNORED
    ) -> None:
        # Signals ignored at startup, as under nohup or with `&` in a script, stay ignored.
        heard = [number for number in STOPPING if signal.getsignal(number) is not signal.SIG_IGN]
        with anyio.open_signal_receiver(*heard) as signals:
            task_status.started()
            async for number in signals:
                self.number = number
                break
        for number in heard:
            signal.signal(number, signal.SIG_DFL)
        scope.cancel()

    def exit_if_any(self) -> None:
        """Exit with status 128 plus the signal number (130 for Ctrl-C) if a signal was received."""
        if self.number is not None:
            sys.exit(128 + self.number)
