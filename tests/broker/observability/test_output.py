"""Writing output never blocks on its reader."""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
import time
from collections.abc import Iterator

import pytest

from ottla.broker.observability.output import Output


@pytest.fixture
def pipe() -> Iterator[tuple[int, int]]:
    ends = os.pipe()
    yield ends
    for end in ends:
        with contextlib.suppress(OSError):
            os.close(end)


def test_unread_output_is_dropped_and_counted(pipe: tuple[int, int], caplog: pytest.LogCaptureFixture) -> None:
    output = Output(pipe[1], queued_bytes_max=200_000)
    for _ in range(1000):
        print("x" * 999, file=output)
    output.finish(time.monotonic())  # the deadline has passed, so this returns at once
    os.set_blocking(pipe[0], False)
    found, deadline_s = b"", time.monotonic() + 10
    while not caplog.records and time.monotonic() < deadline_s:
        try:
            found += os.read(pipe[0], 1 << 20)
        except BlockingIOError:
            time.sleep(0.001)
    with contextlib.suppress(BlockingIOError):  # the pipe is empty if the loop above has read everything
        found += os.read(pipe[0], 1 << 20)
    left_out = caplog.records[0].ottla_fields["lines"]  # type: ignore[attr-defined]
    assert (found.count(b"\n") + left_out, left_out >= 700) == (1000, True)
    print("after", file=output)
    output.finish(time.monotonic() + 10)
    assert os.read(pipe[0], 100) == b"after\n"


def test_a_closed_reader_causes_no_error(pipe: tuple[int, int]) -> None:
    output = Output(pipe[1])
    os.close(pipe[0])
    print("lost", file=output)
    output.finish(time.monotonic() + 10)
    print("lost, too", file=output)
    output.finish(time.monotonic() + 10)


def test_an_unterminated_line_is_flushed_at_the_end(pipe: tuple[int, int]) -> None:
    output = Output(pipe[1])
    print("half", end="", file=output)
    output.finish(time.monotonic() + 10)
    assert os.read(pipe[0], 100) == b"half"


def test_serve_ends_only_when_its_last_line_is_written() -> None:
    """The command exits without running the interpreter's exit handlers. The test delays the writer thread."""
    program = """
import sys, time
from ottla.broker.observability import output
from ottla.cli.entry import main
write, output.FINISHING_S = output.Output._write_blocking, 60
output.Output._write_blocking = lambda *arguments: time.sleep(0.2) or write(*arguments)
sys.argv[1:] = ["serve", "--set", "num.partitions=many"]
main()
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr.partition(":")[0]) == (1, "cannot start")
