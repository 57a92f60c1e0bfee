"""Limits on what a connector's configuration, or a sender, can take from a worker."""

from __future__ import annotations

import math
from typing import Any
from unittest.mock import AsyncMock

import httpx
import pytest
import trio
import trio.testing

from ottla.connect.connectors import syslog
from ottla.connect.connectors.http_push import HttpPushConfig, HttpPushTask
from ottla.connect.connectors.syslog import SyslogConfig, SyslogTask
from ottla.connect.plugins import find
from ottla.connect.runtime.source import Context
from ottla.connect.runtime.standalone_storage import StandaloneStorage
from ottla.connect.runtime.worker import Worker
from ottla.connect.secrets import masked
from ottla.connect.settings import HIDDEN, ConfigError
from ottla.connect.tasks import task_configs
from ottla.connect.validation import errors_of, validate
from ottla.connect.worker_config import Worker as Settings
from tests.systems.servers import free_port

SOURCE = {"connector.class": "FileStreamSource", "name": "n", "topic": "t"}


def errors(config: dict[str, str], worker: dict[str, str]) -> dict[str, str]:
    return dict(errors_of(validate(find("FileStreamSource"), SOURCE | config, worker)))


def test_tasks_max_has_a_limit() -> None:
    assert errors({"tasks.max": "100"}, {}) == errors({"tasks.max": "101"}, {"ottla.connector.tasks.max": "101"}) == {}
    assert "ottla.connector.tasks.max" in errors({"tasks.max": "101"}, {})["tasks.max"]
    with pytest.raises(ConfigError, match="101 tasks exceed"):  # a stored configuration is not validated again
        task_configs(SOURCE | {"tasks.max": "101"}, {})


def test_a_task_gets_no_reference_that_its_connector_lacks(monkeypatch: pytest.MonkeyPatch) -> None:
    """The source divides its list among its tasks, and only an administrator may use the worker's providers."""
    monkeypatch.setenv("STREAMS", "a,b")
    worker = {"config.providers": "env"}
    source = SOURCE | {"connector.class": "RedisStreamSource", "redis.uri": "redis://x", "tasks.max": "2"}
    made = task_configs(source | {"redis.stream.name": "${env:STREAMS}"}, worker)
    assert [task["redis.stream.name"] for task in made] == ["a", "b"]
    with pytest.raises(ConfigError, match="a reference to a config provider"):
        task_configs(source | {"redis.stream.name": "${a,${env:STREAMS}"}, worker)


@pytest.mark.parametrize("topic", ["connect-configs", " connect-status"])
def test_offsets_never_go_to_the_config_or_status_topic(topic: str) -> None:
    config = {"offsets.storage.topic": topic}
    assert "use another topic" in errors(config, {})["offsets.storage.topic"]
    worker = Worker(Settings({"group.id": "g"}), StandaloneStorage(None))
    with pytest.raises(ConfigError, match="use another topic"):
        trio.run(worker.offsets_topic_of, "n", SOURCE | config)


def test_a_replay_has_a_time_limit() -> None:
    worker = Worker(Settings({"ottla.replay.timeout.ms": "1"}), StandaloneStorage(None))
    assert "ottla.replay.timeout.ms" in trio.run(worker.replay, "n", SOURCE)["error"]


def test_only_real_provider_references_are_shown() -> None:
    def shown(text: str) -> list[str]:
        config = {"password": text, "a.url": f"http://ann:{text}@h", "b.url": f"http://h?token={text}"}
        return list(Settings({"config.providers": "vault"}).access().call(masked, config).values())

    for literal in ("${abc", "${abc}", "${ab:c}", "${env:A", "${env:A}abc"):
        assert shown(literal) == [HIDDEN] * 3
    for reference in ("${env:A}", "${vault:/a:b}"):
        assert all(reference in text for text in shown(reference))


def test_syslog_connections_are_limited_and_closed_when_idle() -> None:
    class Stream:
        """A connection that sends one more byte of an unfinished line every second."""

        socket = property(lambda self: self)

        def getpeername(self) -> tuple[str, int]:
            return "127.0.0.1", 1

        async def __anext__(self) -> bytes:
            await trio.sleep(1)
            return b"x"

        def __aiter__(self) -> Stream:
            return self

    async def main() -> None:
        config = SyslogConfig(topic="t", max_connections=2, connections_max_idle_ms=10_000)
        task: Any = SyslogTask(config, Context("n", 0))
        durations: list[int] = []

        async def connect() -> None:
            began = trio.current_time()
            await task._serve(Stream())
            durations.append(round(trio.current_time() - began))

        for _ in range(2):
            async with trio.open_nursery() as nursery:
                for _ in range(3):
                    nursery.start_soon(connect)
        assert durations == [0, 10, 10] * 2

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


def test_the_syslog_queue_is_limited_in_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(syslog, "QUEUED_BYTES_MAX", 3000)

    async def main() -> None:
        task: Any = SyslogTask(SyslogConfig(topic="t", protocols=()), Context("n", 0))
        await task.start()
        async with trio.open_nursery() as nursery:
            for _ in range(7):
                nursery.start_soon(task._take, b"x" * 1000, "127.0.0.1")
            for count in (3, 3, 1):
                await trio.testing.wait_all_tasks_blocked()
                assert len(await task.poll()) == count
        await task.stop()

    trio.run(main)


def test_a_new_syslog_connection_evicts_a_silent_or_idle_one() -> None:
    class Stream:
        """A connection that may send one message, and then nothing."""

        socket = property(lambda self: self)

        def __init__(self, *data: bytes) -> None:
            self._data = list(data)

        def getpeername(self) -> tuple[str, int]:
            return "127.0.0.1", 1

        async def __anext__(self) -> bytes:
            await trio.sleep(0 if self._data else math.inf)
            return self._data.pop()

        def __aiter__(self) -> Stream:
            return self

    async def main() -> None:
        task: Any = SyslogTask(SyslogConfig(topic="t", max_connections=2), Context("n", 0))
        task._take, closed = AsyncMock(), []

        async def connect(name: str) -> None:
            await task._serve(Stream() if name == "silent" else Stream(b"<1>hello\n"))
            closed.append(name)

        async with trio.open_nursery() as nursery:
            for name, pause_s in (("first", 0.1), ("silent", 0.1), ("second", 0.1), ("early", 5), ("late", 0.1)):
                nursery.start_soon(connect, name)
                await trio.sleep(pause_s)
            assert closed == ["silent", "early", "first"]
            nursery.cancel_scope.cancel()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


def test_a_push_source_that_stops_responds_to_its_pending_requests() -> None:
    async def main() -> None:
        task = HttpPushTask(HttpPushConfig(topic="t", port=(port := free_port())), Context("n", 0))
        await task.start()

        async def post() -> None:
            async with httpx.AsyncClient(timeout=2) as client:
                response = await client.post(f"http://127.0.0.1:{port}", content="hello")
            assert (response.status_code, "retry later" in response.text) == (503, True)
            nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(post)
            while not await task.poll():
                pass
            await task.stop()

    trio.run(main, clock=trio.testing.MockClock(rate=0.02))  # a busy host must not use up the time for the shutdown
