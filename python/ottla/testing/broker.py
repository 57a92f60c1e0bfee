"""A test broker in a subprocess, which a test can kill. For an in-process broker, see `EmbeddedBroker`."""

from __future__ import annotations

import os
import select
import signal
import subprocess
import sys
import time
from collections.abc import Mapping
from pathlib import Path
from types import TracebackType

from ottla._common.platform import wait_stopped
from ottla.testing.embedded_broker import START_TIMEOUT_S, STOP_TIMEOUT_S, BrokerFailed, EmbeddedBroker
from ottla.testing.syncs import SKIP_VARIABLE, without_syncs

__all__ = ["BrokerFailed", "BrokerProcess", "EmbeddedBroker"]


class BrokerProcess:
    """A broker in a subprocess, for crash tests.

    As a context manager, it starts the broker on entry and shuts it down gracefully on exit. The subprocess does not
    inherit `OTTLA_*` environment variables.

    Args:
        data_dir: The data directory. It is kept after the broker stops.
        port: The client port on 127.0.0.1; 0 picks a free one.
        settings: Broker settings, with the keys of `server.properties`.

    Attributes:
        output_path: The file that receives the broker's log, `<data_dir>.log`.
    """

    def __init__(self, data_dir: Path, *, port: int = 0, settings: Mapping[str, str] | None = None) -> None:
        self.data_dir = data_dir
        self.settings = dict(settings or {})
        self.port = port
        """The client port. If 0, the first startup sets it, and restarts reuse it."""
        self.output_path = data_dir.parent / f"{data_dir.name}.log"
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def bootstrap_servers(self) -> str:
        """The `host:port` address for any Kafka client."""
        return f"127.0.0.1:{self.port}"

    @property
    def pid(self) -> int:
        """The process id of the most recently launched broker.

        Raises:
            RuntimeError: The broker was never launched.
        """
        return self._launched.pid

    @property
    def is_running(self) -> bool:
        """Whether the process is running."""
        return self._process is not None and self._process.poll() is None

    def start(self) -> BrokerProcess:
        """Start the broker and wait until it accepts connections.

        Returns:
            This object.

        Raises:
            BrokerFailed: The broker exited, or did not start within 30 seconds.
            OSError: `output_path` cannot be opened.
        """
        self.launch()
        return self.wait_started()

    def launch(self) -> None:
        """Start the process without waiting for it. Call `wait_started` next.

        Raises:
            OSError: `output_path` cannot be opened, for example because the parent of `data_dir` does not exist.
        """
        log_dirs = self.settings.get("log.dirs", str(self.data_dir))
        command = [sys.executable, "-P", "-m", "ottla.broker", "--data-dir", log_dirs, "--port", str(self.port)]
        settings = without_syncs(self.settings) if os.environ.get(SKIP_VARIABLE) == "1" else self.settings
        for key, value in settings.items():
            command += ["--set", f"{key}={value}"]
        environment = {k: v for k, v in os.environ.items() if not k.startswith("OTTLA_")}
        self.output_path.parent.mkdir(parents=True, exist_ok=True)
        with self.output_path.open("ab") as output:
            self._process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=output, env=environment)

    def wait_started(self, *, timeout_s: float = START_TIMEOUT_S) -> BrokerProcess:
        """Wait until the launched broker accepts connections.

        Args:
            timeout_s: Maximum time to wait, in seconds.

        Returns:
            This object.

        Raises:
            BrokerFailed: The broker exited, or did not start in time and was killed. The message quotes its log.
            RuntimeError: The broker was never launched.
        """
        line = self._first_line(self._launched, timeout_s)
        if not line.startswith("listening on "):
            self.kill()
            raise BrokerFailed(f"the broker did not start; its log ends: {self.output_path.read_text()[-2000:]}")
        self.port = int(line.split(",")[0].rsplit(":", 1)[1])
        return self

    @staticmethod
    def _first_line(process: subprocess.Popen[bytes], timeout_s: float) -> str:
        assert process.stdout is not None
        deadline_s = time.monotonic() + timeout_s
        ready, _, _ = select.select([process.stdout], [], [], max(0.0, deadline_s - time.monotonic()))
        return process.stdout.readline().decode().strip() if ready else ""

    def send_signal(self, number: signal.Signals) -> None:
        """Send a signal to the process, such as `SIGSTOP` to simulate a long pause.

        After `SIGSTOP`, it returns when every thread of the process has stopped.

        Raises:
            RuntimeError: The broker was never launched.
        """
        self._launched.send_signal(number)
        if number == signal.SIGSTOP and self._launched.returncode is None:
            # Wait until the process has stopped. Only one thread receives the signal, and the other threads keep
            # serving requests until that thread is scheduled.
            wait_stopped(self._launched.pid)

    def kill(self) -> None:
        """Simulate a crash: send SIGKILL and wait for the process to exit.

        Raises:
            RuntimeError: The broker was never launched.
        """
        self._launched.kill()
        self._launched.wait()
        self._close_pipe()

    def terminate(self) -> int:
        """Shut the broker down gracefully with SIGTERM.

        Returns:
            The exit status of the process.

        Raises:
            subprocess.TimeoutExpired: The process did not exit within 30 seconds.
            RuntimeError: The broker was never launched.
        """
        self._launched.send_signal(signal.SIGTERM)
        status = self._launched.wait(timeout=STOP_TIMEOUT_S)
        self._close_pipe()
        return status

    @property
    def _launched(self) -> subprocess.Popen[bytes]:
        if self._process is None:
            raise RuntimeError("the broker was never launched; call start() or launch() first")
        return self._process

    def _close_pipe(self) -> None:
        if self._process is not None and self._process.stdout is not None:
            self._process.stdout.close()

    def __enter__(self) -> BrokerProcess:
        return self.start()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._process is not None and self._process.poll() is None:
            self.terminate()
        self._close_pipe()
