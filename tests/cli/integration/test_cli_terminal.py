"""Commands in interactive use: at a terminal, in a pipeline, interrupted by Ctrl-C."""

from __future__ import annotations

import fcntl
import json
import os
import pty
import signal
import socket
import struct
import subprocess
import sys
import termios
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path

import pytest

from ottla.testing.broker import EmbeddedBroker

PROGRAM = "import sys; from ottla.cli.entry import main; sys.exit(main())"
OTTLA = (sys.executable, "-c", PROGRAM)
AT_TERMINAL = f"import fcntl, termios; fcntl.ioctl(0, termios.TIOCSCTTY, 0); {PROGRAM}"
INTERRUPTED = 128 + signal.SIGINT
TIMEOUT_S = 20
NO_TRACEBACK = ("Traceback", "Fatal Python error", "never retrieved")


class Terminal:
    """A command in a terminal of 80 columns."""

    def __init__(self, *words: str, environment: Mapping[str, str]) -> None:
        self.text = ""
        own, theirs = pty.openpty()
        fcntl.ioctl(theirs, termios.TIOCSWINSZ, struct.pack("HHHH", 24, 80, 0, 0))
        self._fd = own
        self._process = subprocess.Popen(
            [sys.executable, "-c", AT_TERMINAL, *words],
            stdin=theirs,
            stdout=theirs,
            stderr=theirs,
            env=os.environ | environment,
            start_new_session=True,
        )
        os.close(theirs)
        self._timer = threading.Timer(TIMEOUT_S, self._process.kill)
        self._timer.start()

    def type(self, text: str) -> None:
        os.write(self._fd, text.encode())

    def wait_for(self, text: str) -> None:
        while text not in self.text:
            self._read()

    def end(self) -> int:
        """Read to the end; returns the exit status."""
        with suppress(OSError):  # EIO: the terminal is closed
            while True:
                self._read()
        os.close(self._fd)
        self._timer.cancel()
        return self._process.wait()

    def _read(self) -> None:
        self.text += os.read(self._fd, 65_536).decode().replace("\r\n", "\n")


Open = Callable[..., Terminal]


@pytest.fixture
def terminal(broker: EmbeddedBroker) -> Open:
    def start(*words: str, **environment: str) -> Terminal:
        return Terminal(*words, environment={"OTTLA_BOOTSTRAP_SERVER": broker.bootstrap_servers} | environment)

    return start


@pytest.fixture
def run(broker: EmbeddedBroker) -> Iterator[Callable[..., subprocess.Popen[bytes]]]:
    started = []

    def start(*words: str, **pipes: int) -> subprocess.Popen[bytes]:
        environment = os.environ | {"OTTLA_BOOTSTRAP_SERVER": broker.bootstrap_servers}
        started.append(subprocess.Popen([*OTTLA, *words], env=environment, **pipes))  # type: ignore[call-overload]
        return started[-1]

    yield start
    for process in started:
        process.kill()
        process.wait()
        for pipe in (process.stdin, process.stdout, process.stderr):
            if pipe is not None:
                with suppress(BrokenPipeError):
                    pipe.close()


def test_lines_are_printed_as_they_arrive_and_ctrl_c_loses_none(run: Callable[..., subprocess.Popen[bytes]]) -> None:
    producer = run("produce", "tail", stdin=subprocess.PIPE, stderr=subprocess.PIPE)
    assert producer.stdin is not None
    assert producer.stderr is not None
    producer.stdin.write(b"first\n")
    producer.stdin.flush()
    while run("topics", "describe", "tail", stderr=subprocess.DEVNULL, stdout=subprocess.DEVNULL).wait():
        """The first line creates the topic."""
    consumer = run("consume", "tail", "--from-beginning", stdout=subprocess.PIPE)
    assert consumer.stdout is not None
    assert consumer.stdout.readline() == b"first\n"
    producer.stdin.write(b"second\n")
    producer.stdin.flush()
    assert consumer.stdout.readline() == b"second\n"
    producer.stdin.write(b"third\nwithout an end")
    producer.stdin.flush()
    producer.send_signal(signal.SIGINT)
    assert producer.wait(TIMEOUT_S) == INTERRUPTED
    assert producer.stderr.read() == b""
    assert [consumer.stdout.readline() for _ in range(2)] == [b"third\n", b"without an end\n"]


def test_a_member_leaves_when_its_output_pipe_closes(run: Callable[..., subprocess.Popen[bytes]]) -> None:
    run("produce", "headed", stdin=subprocess.PIPE).communicate(b"only\n")
    words = ("consume", "headed", "--from-beginning", "-g", "headed")
    reader = run(*words, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
    assert reader.stdout is not None
    assert reader.stdout.readline() == b"only\n"
    reader.stdout.close()
    assert reader.wait(TIMEOUT_S) == 1, "although no other record comes"
    assert reader.stderr is not None
    assert reader.stderr.read() == b""
    described = run("groups", "describe", "headed", stdout=subprocess.PIPE).communicate()[0]
    assert described.startswith(b"headed: consumer group, Empty, 0 members")


def test_typed_lines_are_written_at_once(
    terminal: Open, run: Callable[..., subprocess.Popen[bytes]], tmp_path: Path
) -> None:
    typing = terminal("produce", "typed")
    typing.wait_for("Ctrl-D ends")
    typing.type("one\ntwo\n")
    reader = run("consume", "typed", "--from-beginning", "-n", "2", stdout=subprocess.PIPE)
    assert reader.communicate(timeout=TIMEOUT_S)[0] == b"one\ntwo\n"
    typing.type("\x03")
    assert typing.end() == INTERRUPTED
    assert "Wrote 2 records to typed." in typing.text
    assert not [word for word in NO_TRACEBACK if word in typing.text]

    (tmp_path / "file").write_text("three\n" * 3_000)
    whole = terminal("produce", "typed", "-f", str(tmp_path / "file"))
    assert whole.end() == 0
    assert whole.text == "Wrote 3000 records to typed.\n"


@pytest.mark.parametrize("words", [("consume", "typed"), ("topics", "list", "-b", "127.0.0.1:1")])
def test_ctrl_c_ends_every_command_silently(terminal: Open, words: tuple[str, ...]) -> None:
    waiting = terminal(*words)
    waiting.wait_for("aiting for ")
    waiting.type("\x03")
    assert waiting.end() == INTERRUPTED
    assert not [word for word in NO_TRACEBACK if word in waiting.text]


def test_tables_fit_the_terminal_without_truncation(
    terminal: Open, run: Callable[..., subprocess.Popen[bytes]]
) -> None:
    listed = terminal("cluster", "log-dirs")
    assert listed.end() == 0
    assert max(map(len, listed.text.splitlines())) <= 80
    (directory,) = json.loads(run("cluster", "log-dirs", "--json", stdout=subprocess.PIPE).communicate()[0])
    assert str(directory["total_bytes"]) in listed.text
    assert directory["path"] in "".join(line[8:].split("  ")[0] for line in listed.text.splitlines())


def test_names_that_a_terminal_cannot_show_are_escaped(terminal: Open) -> None:
    shown = terminal("groups", "reset-offsets", "\u4f60", "-t", "typed", "--to-latest", "--execute")
    assert shown.end() == 0
    listed = terminal("groups", "list", PYTHONIOENCODING="latin-1")
    assert listed.end() == 0
    assert "\\u4f60" in listed.text


def test_a_web_server_is_recognized_by_its_response(run: Callable[..., subprocess.Popen[bytes]]) -> None:
    def respond(listener: socket.socket) -> None:
        with suppress(OSError):
            while True:
                connection, _ = listener.accept()
                with connection:
                    connection.recv(1000)
                    connection.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")

    with socket.create_server(("127.0.0.1", 0)) as listener:
        server = threading.Thread(target=respond, args=(listener,))
        server.start()
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        requesting = run("topics", "list", "-b", address, stderr=subprocess.PIPE)
        _, err = requesting.communicate(timeout=TIMEOUT_S)
        listener.shutdown(socket.SHUT_RDWR)
        server.join()
    assert (requesting.returncode, err.decode()) == (
        1,
        f"ottla: {address} is a web server (HTTP), not a Kafka broker\n",
    )


def test_a_shell_completes_names_of_the_cluster(terminal: Open, run: Callable[..., subprocess.Popen[bytes]]) -> None:
    run("topics", "create", "completed", stdout=subprocess.DEVNULL).wait()
    for line in ("ottla topics describe comp", "ottla consume comp"):
        completing = terminal(_OTTLA_COMPLETE="complete_bash", COMP_WORDS=line, COMP_CWORD=str(len(line.split()) - 1))
        assert completing.end() == 0
        assert completing.text.split() == ["completed"]
