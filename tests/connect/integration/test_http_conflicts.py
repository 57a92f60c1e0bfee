"""A worker's HTTP sink, and a receiver that responds with 409 while it works on a request with the same key."""

from __future__ import annotations

import json
import threading
from pathlib import Path

import pytest

from tests.kit.buckets import produce
from tests.kit.connect_worker import alone
from tests.kit.rigs.messages import Receiver
from tests.kit.waiting import wait_until

pytestmark = pytest.mark.slow


class SlowReceiver(Receiver):
    """Works on the first request for `slow` until `is_released` is set, and then fails it. `taken` always conflicts."""

    def __init__(self) -> None:
        super().__init__()
        self.is_busy, self.is_released = threading.Event(), threading.Event()

    def respond(self, path: str, body: bytes) -> tuple[int, bytes]:
        if body == b'"taken"':
            return 409, b"{}"
        if body != b'"slow"' or self.is_released.is_set():
            return super().respond(path, body)
        if self.is_busy.is_set():
            return 409, b"{}"
        self.is_busy.set()
        self.is_released.wait(120)
        return 500, b"{}"

    @property
    def values(self) -> list[str]:
        return [value for _, value in self.bodies]


def write_sink(directory: Path, topic: str, receiver: Receiver) -> Path:
    config = {"name": topic, "connector.class": "HttpSink", "topics": topic, "errors.tolerance": "all"}
    config |= {"url": f"http://127.0.0.1:{receiver.port}", "errors.retry.delay.max.ms": "300"}
    config |= {"value.converter": "StringConverter", "consumer.override.session.timeout.ms": "6000"}
    (file := directory / "sink.json").write_text(json.dumps(config))
    return file


def test_the_successor_of_a_killed_task_waits_for_its_request(servers: str, tmp_path: Path) -> None:
    produce(servers, "killed", [b'"slow"', b'"last"'])
    receiver = SlowReceiver()
    with receiver.running():
        file = write_sink(tmp_path, "killed", receiver)
        with alone(servers, tmp_path, file) as worker:
            wait_until(receiver.is_busy.is_set)
            worker.kill()
        with alone(servers, tmp_path, file) as worker:

            def is_stalled() -> bool:
                return "Stalled" in json.dumps(worker.rest.request("GET", "/connectors/killed/status")[2])

            wait_until(lambda: is_stalled() or receiver.values)
            receiver.is_released.set()
            wait_until(lambda: "last" in receiver.values)
    assert receiver.values == ["slow", "last"]


def test_a_conflict_rejects_the_first_record_of_a_new_connector(servers: str, tmp_path: Path) -> None:
    produce(servers, "new", [b'"taken"', b'"last"'])
    receiver = SlowReceiver()
    with receiver.running(), alone(servers, tmp_path, write_sink(tmp_path, "new", receiver)):
        assert wait_until(lambda: receiver.values) == ["last"]
