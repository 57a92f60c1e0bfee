"""Streams applications in separate processes."""

from __future__ import annotations

import subprocess
import sys
import time
import uuid
from pathlib import Path

TOPICS = ("lines", "counts", "orders", "payments", "paid")
TIMEOUT_S = 180
STREAMS_GROUPS = {
    "group.streams.min.session.timeout.ms": "6000",
    "group.streams.session.timeout.ms": "6000",
    "group.streams.num.standby.replicas": "1",
}


class Instance:
    def __init__(self, servers: str, directory: Path, *settings: str) -> None:
        self.directory = directory
        self.output = directory / f"{uuid.uuid4()}.txt"
        self.command = [sys.executable, "-m", "tests.streams.mortal", servers, str(directory / "state"), *settings]
        with self.output.open("wb") as output:
            self.process = subprocess.Popen(self.command, stdout=output, stderr=subprocess.STDOUT)

    def wait_for(self, state: str, times: int = 1) -> None:
        until_s = time.monotonic() + TIMEOUT_S
        while self.output.read_text().split().count(state) < times:
            assert self.process.poll() is None, self.output.read_text()[-3000:]
            assert time.monotonic() < until_s, self.output.read_text()[-3000:]
            time.sleep(0.02)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def terminate(self) -> int:
        self.process.terminate()
        return self.process.wait(TIMEOUT_S)
