"""The fast cases of the contract test. `tests/systems/test_sink_contract.py` runs all."""

from __future__ import annotations

import base64
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, ClassVar
from unittest.mock import AsyncMock

import httpx
import pytest
import trio

import ottla
from ottla.client.sync import Consumer, Producer
from ottla.connect.api import Connector, Guarantee, SinkRecord, SinkTask
from ottla.connect.connectors.http_sink import HttpSink, HttpSinkConfig, HttpSinkTask
from ottla.connect.pipeline import Converters
from ottla.connect.runtime.task_process import run_task
from ottla.connect.runtime.time_merge import TimeMerge
from ottla.connect.worker_config import Worker
from ottla.testing.inspector import Inspector
from ottla.testing.sinks import check_sink
from tests.kit.connect_worker import alone
from tests.kit.plugin import SINK_EXAMPLE, run_pytest
from tests.kit.rigs import Rig, rigs
from tests.kit.rigs.messages import Receiver, Webhook
from tests.kit.waiting import wait_until


@pytest.fixture(scope="module")
def broker() -> Iterator[Inspector]:
    with ottla.embedded() as started:
        yield started


@pytest.mark.slow
@pytest.mark.parametrize(("rig", "name"), [(rig, name) for rig in rigs() for name in vars(rig).get("fast", ())])
def test_contract(rig: type[Rig], name: Any, broker: Inspector, tmp_path: Path) -> None:
    case, tolerance = name.split("-")
    with rig.serve(tmp_path / "target") as server:
        check_sink(rig(server, tmp_path), case, broker=broker, tolerance=tolerance)


@pytest.mark.slow
def test_the_example_for_custom_sinks(tmp_path: Path) -> None:
    status, output = run_pytest(tmp_path, SINK_EXAMPLE, "-k", "rejected-none or down-all")
    assert (status, "1 passed, 1 skipped" in output) == (0, True), output


class LosingTask(HttpSinkTask):
    async def put(self, records: Sequence[SinkRecord]) -> None:
        await super().put([record for record in records if record.value["n"] != 3])


class Losing(HttpSink):
    task_type = LosingTask


class BlamingTask(HttpSinkTask):
    async def put(self, records: Sequence[SinkRecord]) -> None:
        for record in records:
            self.context.report(record, ValueError("the server is down"))


class Blaming(HttpSink):
    task_type = BlamingTask


class Boasting(HttpSink):
    guarantees = (Guarantee("exactly once"),)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("sink", "problem"), [(Losing, "records are lost"), (Blaming, "valid records were dead"), (Boasting, "1 repeats")]
)
def test_the_contract_finds_a_faulty_sink(sink: type, problem: str, broker: Inspector, tmp_path: Path) -> None:
    with Receiver().running() as server:
        rig = Webhook(server, tmp_path)
        rig.connector = f"{__name__}:{sink.__name__}"  # type: ignore[misc]
        with pytest.raises(AssertionError, match=problem):
            check_sink(rig, "busy", broker=broker, tolerance="all")


@pytest.mark.slow
def test_a_worker_shows_why_a_task_is_stalled_and_restarts_it_without_repeats(
    broker: Inspector, tmp_path: Path
) -> None:
    class Busy(Receiver):
        is_busy, rejections = True, 0

        def respond(self, path: str, body: bytes) -> tuple[int, bytes]:
            self.rejections += b"invalid" in body
            return (503, b"come back later") if self.is_busy else super().respond(path, body)

    def status() -> Any:
        return next(iter(worker.rest.request("GET", f"/connectors/{topic}/status")[2].get("tasks", ())), {})

    with Producer(broker.bootstrap_servers) as producer:
        producer.send_many([b"1", b"2", b'"invalid"', b"4", b"5"], topic=(topic := broker.create_topic())).wait()
    with (server := Busy()).running():
        config = {"name": topic, "connector.class": "HttpSink", "topics": topic, "errors.retry.delay.max.ms": 300}
        lines = [f"{name}={text}" for name, text in config.items()] + [f"url=http://127.0.0.1:{server.port}"]
        (file := tmp_path / "sink.properties").write_text("\n".join(lines))
        with alone(broker.bootstrap_servers, tmp_path, file) as worker:
            stalled = wait_until(lambda: "come back later" in (found := status()).get("trace", "") and found)
            assert (stalled["state"], stalled["trace"][:8]) == ("RUNNING", "Stalled:")
            gauge = f'ottla_connect_task_stalled_seconds{{connector="{topic}",task="0"}} '
            wait_until(lambda: float(httpx.get(f"{worker.rest.address}/metrics").text.partition(gauge)[2].split()[0]))
            assert f"{topic}-0: Stalled:" in (tmp_path / "worker.log").read_text()
            server.is_busy = False
            wait_until(lambda: server.rejections > 1)
    assert [body for _, body in server.bodies] == [1, 2]
    broker.assert_committed(f"connect-{topic}", {topic: 2})


@pytest.mark.slow
def test_secrets_that_a_target_quotes_reach_neither_the_log_nor_dead_letters(broker: Inspector, tmp_path: Path) -> None:
    secrets = ["the-path", "the-key", "the-password", base64.b64encode(b"u:the-password").decode()]

    class Quoting(Receiver):
        def respond(self, path: str, body: bytes) -> tuple[int, bytes]:
            return 400, f"\x1b[2J\nforged {' '.join(secrets)} end".encode()

    with Producer(broker.bootstrap_servers) as producer:
        producer.send_many([b"1"], topic=(topic := broker.create_topic())).wait()
    with (server := Quoting()).running():
        config = {"name": topic, "connector.class": "HttpSink", "topics": topic, "errors.tolerance": "all"}
        config |= {"url": f"http://127.0.0.1:{server.port}/the-path", "user": "u", "password": "the-password"}
        config |= {"headers": "X-Key: the-key, X-Other: 1"}
        config |= {"errors.deadletterqueue.topic.name": (letters := broker.create_topic())}
        config |= {"errors.deadletterqueue.context.headers.enable": "true"}
        (file := tmp_path / "sink.properties").write_text("\n".join(f"{name}={text}" for name, text in config.items()))
        with (
            alone(broker.bootstrap_servers, tmp_path, file),
            Consumer(broker.bootstrap_servers, group_id=letters, auto_offset_reset="earliest") as consumer,
        ):
            consumer.subscribe([letters])
            (letter,) = wait_until(lambda: list(consumer.poll(timeout_ms=200)))
    for text in ((tmp_path / "worker.log").read_text(), b"".join(value or b"" for _, value in letter.headers).decode()):
        assert "400 \ufffd[2J forged [hidden] [hidden] [hidden] [hidden] end" in text
        assert not [secret for secret in secrets if secret in text]


class MergingTask(SinkTask[HttpSinkConfig]):
    times: ClassVar[list[int]] = []

    def time_ms_of(self, record: SinkRecord) -> int:
        return int(record.value)

    async def put(self, records: Sequence[SinkRecord]) -> None:
        self.times.extend(record.value for record in records)
        if len(self.times) == 300:
            raise EOFError


class Merging(Connector[HttpSinkConfig]):
    config_type, task_type = HttpSinkConfig, MergingTask


def test_a_merge_by_time_is_bounded_by_expanded_bytes(broker: Inspector, monkeypatch: pytest.MonkeyPatch) -> None:
    """Two partitions wait for the third one's records, each of which expands to a tenth of the bound."""
    held, add, from_kafka = [0], TimeMerge.add, Converters.from_kafka

    def expanded(converters: Converters, record: Any) -> SinkRecord:
        converters.poll.expanded_bytes += 100
        return from_kafka(converters, record).derive(expanded_bytes=100)

    def counting(merge: TimeMerge, records: Sequence[SinkRecord]) -> None:
        add(merge, records)
        held.append(sum(map(len, merge._queues.values())))

    monkeypatch.setattr("ottla.connect.runtime.sink.EXPANDED_BYTES_MAX", 1000)
    monkeypatch.setattr(Converters, "from_kafka", expanded)
    monkeypatch.setattr(TimeMerge, "add", counting)
    topic, client = broker.create_topic(partitions=3), {"bootstrap.servers": broker.bootstrap_servers}
    with Producer(client) as producer:
        for number in range(300):
            producer.send(topic, b"%d" % number, partition=2 - number // 100)
    config = {"name": topic, "connector.class": f"{__name__}:Merging", "topics": topic, "url": "http://unused"}
    start = {"connector": topic, "task": 0, "config": config, "worker": Worker({}).converter_settings()}
    consumer = client | {"group.id": topic, "auto.offset.reset": "earliest", "fetch.max.wait.ms": "10"}
    start |= {"producer": client, "consumer": consumer, "flush_interval_ms": 60_000}
    with pytest.RaisesGroup(EOFError, flatten_subgroups=True, allow_unwrapped=True):
        trio.run(run_task, start, AsyncMock(), lambda *_: None)
    assert (MergingTask.times, max(held) <= 30) == (list(range(300)), True)
