"""The worker's supervision of a task: its process, its status and its restarts."""

from __future__ import annotations

import logging
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

import trio

from ottla._config.client_file import CLIENT_VARIABLES
from ottla.connect.runtime.channel import Channel, Message
from ottla.connect.worker.codec import TaskId
from ottla.connect.worker.progress import Progress, progress_text
from ottla.connect.worker.restarts import Restarts
from ottla.connect.worker.statuses import State

log = logging.getLogger("ottla.connect.tasks")

PROGRESS_LOG_INTERVAL_MS: Final = 3_000
MODULE: Final = "ottla.connect.runtime.task_process"

Handle = Callable[[TaskId, Message], Awaitable[Message | None]]
Report = Callable[[TaskId, State, str | None], Awaitable[None]]


def now_ms() -> int:
    return int(trio.current_time() * 1000)


class TaskRun:
    """The supervisor of one task, which restarts it after failures until `stop` is called."""

    def __init__(
        self,
        task: TaskId,
        make_start: Callable[[], Awaitable[Message]],
        *,
        handle: Handle,
        report: Report,
        scrub: Callable[[str], str],
        restarts: Restarts,
        graceful_timeout_ms: int,
    ) -> None:
        """Create the supervisor.

        Args:
            task: The task ID.
            make_start: Builds the start message. Called for each start, because secrets may have changed.
            handle: Handles a message from the task, and returns the response if there is one.
            report: Called with each new state, and with a trace for FAILED or for a stalled task.
            scrub: Removes secrets from a trace.
            restarts: The restart policy.
            graceful_timeout_ms: The time after which a stopping process is killed.
        """
        self._scrub = scrub
        self.task = task
        self.progress: Progress | None = None
        self._progress_due_ms = 0
        self._make_start, self._handle, self._report = make_start, handle, report
        self._restarts, self._graceful_timeout_ms = restarts, graceful_timeout_ms
        self._channel: Channel | None = None
        self._is_stopping = False
        self._wake = trio.Event()
        self._process_scope = trio.CancelScope()
        self.ended = trio.Event()
        self.is_failed = False
        self.stalled_since_ms: int | None = None

    async def stop(self) -> None:
        """Stop the process and wait for it to exit. It commits its offsets if it stops within the timeout."""
        self._is_stopping = True
        await self._request_stop()
        await self.ended.wait()

    async def restart(self) -> None:
        """Stop the process, if there is one, and restart it without backoff."""
        self._restarts.reset()
        self.is_failed = False
        self._wake.set()
        await self._request_stop()

    async def send(self, message: Message) -> None:
        """Send a message to the process, if there is one."""
        if self._channel is not None:
            try:
                await self._channel.send(message)
            except (trio.BrokenResourceError, trio.ClosedResourceError):
                log.debug("%s has ended meanwhile", self.task)

    async def _request_stop(self) -> None:
        self._wake.set()
        self._process_scope.deadline = trio.current_time() + self._graceful_timeout_ms / 1000
        await self.send({"stop": True})

    async def run(self) -> None:
        try:
            while not self._is_stopping:
                self._wake = trio.Event()
                trace = await self._run_once()
                if self._is_stopping:
                    return
                if trace is None:
                    continue  # a restart was requested
                self.is_failed, trace = True, self._scrub(trace)
                pause_ms = self._restarts.on_failure(now_ms(), is_retriable=trace.startswith("RetriableError:"))
                again = "" if pause_ms is None else f"; it starts again in {pause_ms / 1000:g} s"
                log.error("%s has failed%s: %s", self.task, again, trace.split("\n", 1)[0])
                with trio.CancelScope() as self._process_scope:
                    await self._report(self.task, State.FAILED, trace)
                with trio.move_on_after(float("inf") if pause_ms is None else pause_ms / 1000):
                    await self._wake.wait()
        finally:
            self.ended.set()

    async def _run_once(self) -> str | None:
        """Run one process until it exits. Return the failure trace, or None after a requested stop."""
        try:
            start = await self._make_start()
        except Exception as error:
            from ottla.connect.runtime.calls import described

            return described(error)
        if not self.is_failed:
            # After a failure the task stays FAILED until it reports healthy, so that its status does not flap.
            with trio.CancelScope() as self._process_scope:
                await self._report(self.task, State.RUNNING, None)
        if self._is_stopping:
            return None
        process, channel = await _open_process(start)
        self._channel = channel
        self._process_scope = trio.CancelScope()
        trace: str | None = None
        has_ended = False
        try:
            with self._process_scope:
                await self.send(start)
                if self._is_stopping:
                    await self._request_stop()
                while (message := await channel.receive()) is not None:
                    if "ended" in message:
                        trace, has_ended = message["ended"], True
                    elif "healthy" in message:
                        await self._on_healthy()
                    elif "stalled" in message:
                        await self._on_stalled(message["stalled"])
                    elif "progress" in message:
                        self._on_progress(*message["progress"])
                    elif (response := await self._handle(self.task, message)) is not None:
                        await self.send(response)
                await process.wait()
        finally:
            self._channel = self.stalled_since_ms = None
            await _end_process(process, channel)
        if self._process_scope.cancelled_caught:
            log.warning("%s did not stop within %d ms and was killed", self.task, self._graceful_timeout_ms)
        elif not has_ended:
            return (
                f"ProcessEnded: the process of the task {_how(process.returncode)}; its output is in the worker's log\n"
            )
        return trace

    def _on_progress(self, done: int, total: int | None, what: str) -> None:
        self.progress = self.progress or Progress()
        self.progress.on_report(done, total, what, now_ms=now_ms())
        if now_ms() >= self._progress_due_ms or done == total:
            self._progress_due_ms = now_ms() + PROGRESS_LOG_INTERVAL_MS
            log.info("%s %s", self.task, progress_text(self.progress.to_dict()))

    async def _on_stalled(self, reason: str | None) -> None:
        """Show why a running task makes no progress, or with None that it does again."""
        reason = reason and self._scrub(reason)
        if reason is None:
            log.info("%s is no longer stalled", self.task)
            self.stalled_since_ms = None
        elif self.stalled_since_ms is None:
            log.warning("%s: %s", self.task, reason)
            self.stalled_since_ms = now_ms()
        if not self.is_failed:
            await self._report(self.task, State.RUNNING, reason)

    async def _on_healthy(self) -> None:
        self._restarts.on_healthy(now_ms())
        if self.is_failed:
            self.is_failed = False
            await self._report(self.task, State.RUNNING, None)


async def _open_process(start: Message) -> tuple[trio.Process, Channel]:
    access = start["access"]
    secrets = {*CLIENT_VARIABLES, *(key for path, key in access.get("worker_secrets", ()) if not path)}
    environment = {name: text for name, text in os.environ.items() if access["is_operator"] or name not in secrets}
    ours, theirs = socket.socketpair()
    with theirs:
        process = await trio.lowlevel.open_process(
            [sys.executable, "-P", "-m", MODULE, str(theirs.fileno())],
            stdin=None if access["is_operator"] else subprocess.DEVNULL,
            env=environment,
            pass_fds=[theirs.fileno()],
            start_new_session=True,  # signals to the worker's process group must not reach its tasks
        )
    return process, Channel(ours)


async def _end_process(process: trio.Process, channel: Channel) -> None:
    with trio.CancelScope(shield=True):
        await channel.aclose()
        if process.returncode is None:
            process.kill()
        await process.wait()


async def run_replay(start: Message) -> Message:
    """Replay dead letters in a task process, which is killed on cancellation.

    Returns:
        The counts `sent`, `failed` and `skipped`, or `error` with the HTTP `status`.
    """
    process, channel = await _open_process(start)
    try:
        with suppress(trio.BrokenResourceError):  # the exit status is reported below
            await channel.send(start | {"replay": True})
        outcome = await channel.receive()
        status = await process.wait()
    finally:
        await _end_process(process, channel)
    return outcome or {"status": 500, "error": f"the replay's process {_how(status)}: see the worker's log"}


def _how(status: int | None) -> str:
    if status is not None and status < 0:
        return f"was ended by {signal.Signals(-status).name}"
    return f"ended with the status {status}"
