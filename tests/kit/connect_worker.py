"""Connect workers for tests, in separate processes."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from ottla.client.sync import Consumer
from tests.golden.connect.calls import FILE, Rest
from tests.kit.operating import OTTLA
from tests.kit.waiting import wait_until

TEXT = "org.apache.kafka.connect.storage.StringConverter"


class ConnectWorker:
    """An `ottla connect ...` process that has printed its listen address."""

    def __init__(self, command: Sequence[str], directory: Path, environment: Mapping[str, str] | None = None) -> None:
        self._log = (directory / "worker.log").open("ab")
        self.process = subprocess.Popen(
            [*OTTLA, "connect", *command],
            stdout=subprocess.PIPE,
            stderr=self._log,
            cwd=directory,
            env={k: v for k, v in os.environ.items() if not k.startswith("OTTLA_")} | dict(environment or {}),
        )
        assert self.process.stdout is not None
        line = self.process.stdout.readline().decode()
        assert "listening on" in line, line + (directory / "worker.log").read_text()[-3000:]
        self.rest = Rest(line.rsplit(" ", 1)[1].strip(), directory)

    def kill(self) -> None:
        self.process.kill()
        self._end()

    def stop(self) -> int:
        self.process.send_signal(signal.SIGTERM)
        return self._end()

    def _end(self) -> int:
        status = self.process.wait(timeout=30)
        assert self.process.stdout is not None
        self.process.stdout.close()
        self._log.close()
        return status


@contextmanager
def distributed(servers: str, directory: Path, **settings: str) -> Iterator[ConnectWorker]:
    """Start a worker in distributed mode."""
    properties = {
        "bootstrap.servers": servers,
        "group.id": "connect",
        "listeners": "http://127.0.0.1:0",
        "config.storage.topic": "connect-configs",
        "offset.storage.topic": "connect-offsets",
        "status.storage.topic": "connect-status",
        "offset.storage.partitions": "2",
        "status.storage.partitions": "1",
        "key.converter": TEXT,
        "value.converter": TEXT,
        "offset.flush.interval.ms": "500",
        "heartbeat.interval.ms": "500",
        "session.timeout.ms": "6000",
        "ottla.allowed.paths": f"{tempfile.gettempdir()},{directory.parent}",
    }
    properties |= {name.replace("_", "."): text for name, text in settings.items()}
    directory.mkdir(exist_ok=True)
    file = directory / "worker.properties"
    file.write_text("".join(f"{key}={text}\n" for key, text in properties.items()))
    with running(ConnectWorker(["worker", str(file)], directory)) as worker:
        yield worker


@contextmanager
def alone(
    servers: str, directory: Path, *files: Path, options: Mapping[str, str] | None = None
) -> Iterator[ConnectWorker]:
    """`ottla connect run`."""
    more = [word for pair in (options or {}).items() for word in pair]
    command = ["run", *map(str, files), "-b", servers, "--port", "0", *more]
    with running(ConnectWorker(command, directory)) as worker:
        yield worker


@contextmanager
def running(worker: ConnectWorker) -> Iterator[ConnectWorker]:
    try:
        yield worker
    finally:
        if worker.process.poll() is None:
            worker.stop()


def lines_of(file: Path) -> list[str]:
    return file.read_text().splitlines() if file.exists() else []


def make_source(worker: ConnectWorker, file: Path, topic: str, **more: str) -> None:
    config = {"connector.class": FILE + "SourceConnector", "file": str(file), "topic": topic}
    config |= {name.replace("_", "."): text for name, text in more.items()}
    status, _, response = worker.rest.request("PUT", f"/connectors/{topic}/config", config)
    assert status in (200, 201), response


def read_json_values(servers: str, topic: str, count: int) -> list[Any]:
    found: list[Any] = []
    with Consumer(servers, group_id=f"read-{topic}", auto_offset_reset="earliest") as consumer:
        consumer.subscribe(topic)
        wait_until(lambda: bool(found.extend(r.value for r in consumer.poll(200))) or len(found) >= count, f"{found}")
    return [json.loads(value) for value in found]
