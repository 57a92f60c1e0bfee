"""Non-blocking standard output and standard error for server processes.

A full pipe (64 KiB), a suspended terminal or a full disk must not block the broker. Output goes into a bounded queue,
which a dedicated thread writes. Lines that do not fit are dropped, and their number is logged once the reader resumes.
"""

from __future__ import annotations

import atexit
import contextlib
import io
import os
import select
import sys
import threading
import time
from collections import deque
from typing import Final

from ottla.broker.observability.event_log import EventLog

log = EventLog("output")

QUEUED_BYTES_MAX: Final = 1 << 20
WRITE_BYTES_MAX: Final = 1 << 16
FINISHING_S: Final = 2.0
"""How long the process waits at exit for queued output to be written."""


class Output(io.TextIOBase):
    """A text stream over a file descriptor, whose `write` never blocks."""

    def __init__(self, descriptor: int, *, queued_bytes_max: int = QUEUED_BYTES_MAX) -> None:
        self._descriptor = descriptor
        self._queued_bytes_max = queued_bytes_max
        self._changed = threading.Condition()
        self._line = ""
        self._queue: deque[bytes] = deque()
        self._queued_bytes = 0
        """Bytes that are queued or being written."""
        self._is_full = False
        """Stays set until the queue has drained, so that the dropped lines form a single gap."""
        self._dropped = 0
        threading.Thread(target=self._run, name=f"ottla-output-{descriptor}", daemon=True).start()

    encoding = "utf-8"

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return self._descriptor

    def isatty(self) -> bool:
        return os.isatty(self._descriptor)

    def write(self, text: str) -> int:
        """Queue complete lines, and buffer a trailing partial line."""
        with self._changed:
            lines, newline, self._line = (self._line + text).rpartition("\n")
            if newline:
                self._put((lines + newline).encode("utf-8", "backslashreplace"))
        return len(text)

    def _put(self, data: bytes) -> None:
        if self._is_full or self._queued_bytes + len(data) > self._queued_bytes_max:
            self._is_full = True
            self._dropped += data.count(b"\n")
            return
        self._queue.append(data)
        self._queued_bytes += len(data)
        self._changed.notify_all()

    def finish(self, deadline_s: float) -> None:
        """Wait until everything is written, or until a `time.monotonic` deadline."""
        with self._changed:
            if self._line:
                self._put(self._line.encode("utf-8", "backslashreplace"))
                self._line = ""
            while self._queued_bytes and (left_s := deadline_s - time.monotonic()) > 0:
                self._changed.wait(left_s)

    def _run(self) -> None:
        while True:
            with self._changed:
                while not self._queue:
                    self._changed.wait()
                data = self._queue.popleft()
                while self._queue and len(data) + len(self._queue[0]) <= WRITE_BYTES_MAX:
                    data += self._queue.popleft()
            is_written = self._write_blocking(data)
            with self._changed:
                self._queued_bytes -= len(data)
                if not is_written:
                    self._dropped += data.count(b"\n")
                if self._queued_bytes:
                    continue
                self._is_full = False
                dropped = self._dropped if is_written else 0
                self._dropped -= dropped
                self._changed.notify_all()
            if dropped:
                log.warning("output_dropped", lines=dropped, descriptor=self._descriptor)

    def _write_blocking(self, data: bytes) -> bool:
        """Write all data, blocking as needed. Return False on failure, such as a closed pipe or a full disk."""
        while data:
            try:
                data = data[os.write(self._descriptor, data) :]
            except BlockingIOError:  # another process made the shared pipe or terminal non-blocking
                with contextlib.suppress(OSError):
                    select.select([], [self._descriptor], [])
            except OSError:
                return False
        return True


_outputs: Final[list[Output]] = []


def make_output_nonblocking() -> None:
    """Replace `sys.stdout` and `sys.stderr` with non-blocking streams. Call this once per process."""
    for descriptor in (0, 1, 2):
        try:
            os.fstat(descriptor)
        except OSError:
            # The parent process closed this descriptor. Reserve its number, or the next file opened (perhaps a log
            # segment) would get that number and receive the output.
            os.open(os.devnull, os.O_RDWR)
    for stream in (sys.stdout, sys.stderr):
        if stream is not None:
            with contextlib.suppress(OSError):
                stream.flush()
    _outputs[:] = [Output(1), Output(2)]
    sys.stdout, sys.stderr = _outputs
    atexit.register(finish_output)


def finish_output() -> None:
    """Wait up to `FINISHING_S` for queued output to be written."""
    deadline_s = time.monotonic() + FINISHING_S
    for output in _outputs:
        output.finish(deadline_s)
