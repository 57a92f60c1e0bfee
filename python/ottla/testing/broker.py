"""A broker for a test in a process of its own, which may be killed. `EmbeddedBroker` is one in this process."""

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

from ottla.testing.embedded_broker import START_TIMEOUT_S, STOP_TIMEOUT_S, BrokerFailed, EmbeddedBroker

__all__ = ["BrokerFailed", "BrokerProcess", "EmbeddedBroker"]


class BrokerProcess:
    """A broker in a process of its own; `kill` ends it as a crash would."""

    def __init__(self, data_dir: Path, *, port: int = 0, settings: Mapping[str, str] | None = None) -> None:
        self.data_dir = data_dir
        self.settings = dict(settings or {})
        self.port = port
        """0 until `start` knows which one was picked; later starts use that one."""
        self.output_path = data_dir.parent / f"{data_dir.name}.log"
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def bootstrap_servers(self) -> str:
        return f"127.0.0.1:{self.port}"

    @property
    def pid(self) -> int:
        assert self._process is not None
        return self._process.pid

    @property
    def is_running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def start(self) -> BrokerProcess:
        """Start, and return when it serves."""
        self.launch()
        return self.wait_started()

    def launch(self) -> None:
        """Start, and do not wait."""
        log_dirs = self.settings.get("log.dirs", str(self.data_dir))
        command = [sys.executable, "-P", "-m", "ottla.broker", "--data-dir", log_dirs, "--port", str(self.port)]
        for key, value in self.settings.items():
            command += ["--set", f"{key}={value}"]
        environment = {k: v for k, v in os.environ.items() if not k.startswith("OTTLA_")}
        with self.output_path.open("ab") as output:
            self._process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=output, env=environment)

    def wait_started(self, *, timeout_s: float = START_TIMEOUT_S) -> BrokerProcess:
        """Return when it serves. Raises: BrokerFailed."""
        assert self._process is not None
        line = self._first_line(self._process, timeout_s)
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
        assert self._process is not None
        self._process.send_signal(number)

    def kill(self) -> None:
        """End it at once, as a crash would."""
        assert self._process is not None
        self._process.kill()
        self._process.wait()
        self._close_pipe()

    def terminate(self) -> int:
        """Ask for a clean stop and return the exit status."""
        assert self._process is not None
        self._process.send_signal(signal.SIGTERM)
        status = self._process.wait(timeout=STOP_TIMEOUT_S)
        self._close_pipe()
        return status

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
