"""The worker's side of a task process, which the test can kill or freeze at any step."""

from __future__ import annotations

import atexit
import json
import os
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cache
from typing import IO, Any

import trio

from ottla.connect.runtime.leave_group import remove_dead_member


@cache
def _fork_server(_process_id: int) -> socket.socket:
    ours, theirs = socket.socketpair()
    with theirs:
        command = [sys.executable, "-P", "-m", "ottla.testing.sinks.fork_server", str(theirs.fileno())]
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, pass_fds=[theirs.fileno()])
    atexit.register(process.wait)
    atexit.register(ours.close)
    return ours


class Task:
    """A task process.

    Attributes:
        steps: The names of its steps so far.
        trace: The error that has failed it.
        stalled: The reason why it makes no progress, as its status would show it.
        is_interrupted: Whether it was killed or frozen.
    """

    def __init__(self, start: Mapping[str, Any], log: IO[bytes], on_step: Callable[[Task], None]) -> None:
        """Start the process. It waits for `on_step` after each step."""
        self.start, self._on_step = start, on_step
        self.steps: list[str] = []
        self.trace: str | None = None
        self.stalled: str | None = None
        self.is_interrupted = False
        self._member: list[str] | None = None
        (self._channel, channel), (self._steps, steps) = socket.socketpair(), socket.socketpair()
        server = _fork_server(os.getpid())
        with channel, steps:
            socket.send_fds(server, [b"."], [channel.fileno(), steps.fileno(), log.fileno()])
            server.sendall(json.dumps([start, sys.path, os.getcwd(), dict(os.environ)]).encode() + b"\n")
            self._process_id = int.from_bytes(server.recv(8, socket.MSG_WAITALL))
        if not self._process_id:
            raise RuntimeError("the process that starts the sink's tasks has ended: see its output")
        self._threads = [threading.Thread(target=each, daemon=True) for each in (self._receive, self._receive_steps)]
        for thread in self._threads:
            thread.start()
        self._send(start)

    @property
    def has_ended(self) -> bool:
        """Whether the process has exited."""
        return not self._threads[0].is_alive()

    def step(self, name: str) -> None:
        """Record a step. The test may interrupt the task here."""
        if not self.is_interrupted:
            self.steps.append(name)
            self._on_step(self)

    def kill(self) -> None:
        """Send SIGKILL."""
        self._signal(signal.SIGKILL)

    def freeze(self) -> None:
        """Send SIGSTOP."""
        self._signal(signal.SIGSTOP)

    def thaw(self) -> None:
        """Send SIGCONT."""
        self._signal(signal.SIGCONT)

    def stop(self) -> None:
        """Request a graceful shutdown."""
        self._send({"stop": True})

    def evict(self) -> None:
        """Remove the task from its consumer group, as its session timeout would."""
        if self._member is not None:
            (group_id, member_id), self._member = self._member, None
            trio.run(remove_dead_member, self.start["consumer"], group_id, member_id)

    def close(self) -> None:
        """Kill the process, and wait for it to exit."""
        self.kill()
        for thread in self._threads:
            thread.join()
        self._channel.close()
        self._steps.close()

    def _signal(self, number: signal.Signals) -> None:
        os.kill(self._process_id, number)
        self.is_interrupted = True

    def _send(self, message: Mapping[str, Any]) -> None:
        with suppress(OSError):
            self._channel.sendall(json.dumps(message).encode() + b"\n")

    def _receive(self) -> None:
        with suppress(OSError, ValueError), self._channel.makefile("rb") as lines:
            for message in map(json.loads, lines):
                self.trace = message.get("ended", self.trace)
                self.stalled = message.get("stalled", self.stalled)
                self._member = message.get("member", self._member)

    def _receive_steps(self) -> None:
        with suppress(OSError), self._steps.makefile("rb") as lines:
            for line in lines:
                self.step(line.decode().strip())
                self._steps.sendall(b".")
