"""The exit status and final output of a foreground broker."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Mapping
from typing import Any

import pytest
import trio

from ottla._native import QuorumNotLeaderError
from ottla.broker import foreground
from ottla.broker.config.endpoints import Endpoint
from ottla.broker.node import Ready
from ottla.broker.threads import close_in_thread
from tests.kit.fakes import Held

READY = Ready(node_id=1, cluster_id="c", listeners={"P": Endpoint(name="P", host="127.0.0.1", port=9092)}, http=None)


class FakeServer:
    """Serves until SIGTERM, which is sent right after startup."""

    def __init__(self, settings: Mapping[str, str]) -> None:
        self.stopping = trio.Event()
        self.stopped = trio.Event()

    def stop(self) -> None:
        self.stopping.set()

    async def wait_stopped(self) -> None:
        await self.stopped.wait()

    async def run(self, *, task_status: trio.TaskStatus[Ready]) -> None:
        await self.start()
        os.kill(os.getpid(), signal.SIGTERM)
        task_status.started(READY)
        await self.stopping.wait()
        await self.close()
        self.stopped.set()

    async def start(self) -> None:
        pass

    async def close(self) -> None:
        pass


def fail(_server: Any) -> Any:
    raise OSError("the disk is broken")


def serve(monkeypatch: pytest.MonkeyPatch, **ways: Any) -> int:
    monkeypatch.setattr(foreground, "Server", type("Server", (FakeServer,), ways))
    return trio.run(foreground.serve, {})


def test_clean_shutdown(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    assert serve(monkeypatch) == 0
    assert capsys.readouterr() == ("listening on P://127.0.0.1:9092\n", "")


def test_the_startup_callback_runs_before_any_output(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(foreground, "Server", FakeServer)
    assert trio.run(foreground.serve, {}, lambda _ready: print("started")) == 0
    assert capsys.readouterr().out.startswith("started\nlistening on ")


def test_existing_objects_are_frozen_for_the_garbage_collector() -> None:
    """Runs in a subprocess, because garbage collector state is process-wide."""
    program = (
        "import gc; from ottla.broker import foreground as f; before = len(gc.get_objects()); f.freeze_heap(); "
        "print(gc.get_freeze_count() >= before > len(gc.get_objects()), gc.get_threshold() == f.GC_THRESHOLDS)"
    )
    done = subprocess.run([sys.executable, "-c", program], check=True, capture_output=True, text=True)
    assert done.stdout == "True True\n"


def test_failed_startup(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    assert serve(monkeypatch, start=fail) == 1
    assert capsys.readouterr() == ("", "cannot start: the disk is broken\n")


def test_failed_shutdown(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    assert serve(monkeypatch, close=fail) == 1
    assert capsys.readouterr().err == "failed: the disk is broken\n"


def test_a_disk_failure_in_several_tasks_is_reported_in_one_line() -> None:
    rejected = ExceptionGroup("peer", [QuorumNotLeaderError("the quorum is not running")])
    broken = ExceptionGroup(
        "node", [rejected, OSError("writing failed"), OSError("writing failed"), OSError("no sync")]
    )
    assert foreground.explain(broken) == "writing failed; no sync"
    assert foreground.explain(rejected) is None
    assert foreground.explain(ExceptionGroup("server", [broken, KeyError("a bug")])) is None


def test_hanging_startup(monkeypatch: pytest.MonkeyPatch) -> None:
    async def start(_server: Any) -> None:
        os.kill(os.getpid(), signal.SIGTERM)
        await trio.sleep_forever()

    monkeypatch.setattr(foreground, "STARTING_S", 0.01)
    assert serve(monkeypatch, start=start) == 1


def test_shutdown_that_leaves_something_open(monkeypatch: pytest.MonkeyPatch) -> None:
    held: list[Held] = []

    async def close(_server: Any) -> None:
        held.append(Held())
        await close_in_thread("a directory", held[0], grace_s=0.01)

    try:
        assert serve(monkeypatch, close=close) == 1
    finally:
        held[0].released.set()
