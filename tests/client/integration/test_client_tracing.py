"""One trace follows a request through producers, consumers, queues and Streams."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import uuid
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import anyio
import pytest
from fastapi import FastAPI
from fastapi.testclient import TestClient
from opentelemetry import baggage, context
from opentelemetry.instrumentation.fastapi import FastAPIInstrumentor
from opentelemetry.trace import SpanKind, StatusCode

from ottla import client
from ottla.client import ProducerRecord, TopicPartition, process_span
from ottla.client.sync import Consumer, Producer, ShareConsumer
from ottla.errors import KafkaError
from ottla.testing.broker import EmbeddedBroker
from tests.kit.operating import OTTLA
from tests.kit.tracing import SETUP, Spans, carried, current_trace, instrumented, trace_id, tracing, written
from tests.kit.waiting import wait_until

FOREIGN = "1" * 32
FOREIGN_HEADERS = [("TraceParent", f"00-{FOREIGN}-{'2' * 16}-01".encode()), ("tracestate", b"a=b"), ("own", b"1")]


@pytest.fixture
def spans() -> Iterator[Spans]:
    with tracing() as found:
        yield found


@pytest.fixture
def topic(broker: EmbeddedBroker) -> str:
    broker.create_topic(name := f"t-{uuid.uuid4()}")
    return name


@pytest.fixture
def producer(broker: EmbeddedBroker) -> Iterator[Producer]:
    with Producer(broker.bootstrap_servers) as opened:
        yield opened


def handle_all(broker: EmbeddedBroker, topic: str, count: int, handler: Any = id, **options: Any) -> list[str]:
    """Run a handler until it was called `count` times, and return the current trace of each call."""
    traces: list[str] = []

    def handle(record: Any) -> None:
        traces.append(current_trace())
        if len(traces) == count:
            consumer.request_stop()
        handler(record)

    with Consumer(broker.bootstrap_servers, group_id=topic) as consumer:
        consumer.subscribe(topic)
        consumer.run(handle, **options)
    return traces


def test_spans_follow_the_conventions(broker: EmbeddedBroker, topic: str, producer: Producer, spans: Spans) -> None:
    tenants: list[object] = []
    token = context.attach(baggage.set_baggage("tenant", "ada"))
    with spans.request() as request:
        producer.send_and_wait(topic, b"a")
    context.detach(token)
    assert handle_all(broker, topic, 1, lambda _: tenants.append(baggage.get_baggage("tenant"))) == [request]
    sent, handled = spans.one(f"send {topic}"), spans.one(f"process {topic}")
    assert (sent.kind, handled.kind, tenants) == (SpanKind.PRODUCER, SpanKind.CONSUMER, ["ada"])
    assert handled.parent.span_id == handled.links[0].context.span_id == sent.context.span_id
    common = {"system": "kafka", "destination.name": topic, "destination.partition.id": "0", "kafka.offset": 0}
    for span, operation, more in (
        (sent, "send", {"client.id": "ottla-producer"}),
        (handled, "process", {"consumer.group.name": topic}),
    ):
        expected = common | more | {"operation.name": operation, "operation.type": operation}
        assert dict(span.attributes) == {f"messaging.{name}": value for name, value in expected.items()}


def test_a_forwarded_header_is_replaced(broker: EmbeddedBroker, topic: str, producer: Producer, spans: Spans) -> None:
    producer.send(topic, b"stays in its trace", headers=FOREIGN_HEADERS)
    with spans.request() as request:
        producer.send(topic, b"joins the request", headers=dict(FOREIGN_HEADERS))
        records = [b"plain", (b"key", b"pair"), ProducerRecord(b"own", headers=[("own", b"1")])]
        producer.send_many([*records, ProducerRecord(b"copied", headers=FOREIGN_HEADERS)], topic=topic)
    producer.flush()
    found = broker.records(topic)
    assert [carried(record.headers) for record in found] == [FOREIGN, request, request, request, request, FOREIGN]
    assert [name for name, _ in found[1].headers] == ["own", "traceparent"]
    assert (found[3].key, found[3].value) == (b"key", b"pair")
    _, joined, batch = spans.named("send")
    assert [f"{span.links[0].context.trace_id:032x}" for span in (joined, batch)] == [FOREIGN] * 2
    assert batch.attributes["messaging.batch.message_count"] == 4


def test_malformed_headers_start_a_new_trace(broker: EmbeddedBroker, topic: str, producer: Producer) -> None:
    values = [None, b"", b"\xff\xfe", b"00-zz-01", b"00-" + b"0" * 32 + b"-" + b"0" * 16 + b"-01"]
    for value in values:
        producer.send_and_wait(topic, b"x", headers=dict.fromkeys(["traceparent", "tracestate", "baggage"], value))
    with tracing() as spans, spans.request() as unrelated:
        traces = handle_all(broker, topic, len(values))
    assert len({*traces, unrelated, "0" * 32}) == len(values) + 2


def test_retries_and_the_dead_letter_stay_in_the_trace(
    broker: EmbeddedBroker, topic: str, producer: Producer, spans: Spans
) -> None:
    with spans.request() as request:
        producer.send_and_wait(topic, b"a")
    assert handle_all(broker, topic, 2, lambda _: 1 / 0, retry=1, dead_letter_topic=f"{topic}.dead") == [request] * 2
    for span in spans.named("process"):
        assert (span.status.status_code, span.attributes["error.type"]) == (StatusCode.ERROR, "ZeroDivisionError")
        assert [event.name for event in span.events] == ["exception"]
    assert [carried(letter.headers) for letter in broker.records(f"{topic}.dead")] == [request]


def test_a_failed_send_is_recorded(topic: str, producer: Producer, spans: Spans) -> None:
    with pytest.raises(KafkaError, match=r"max.message.bytes|MESSAGE_TOO_LARGE"):
        producer.send_and_wait(topic, bytes(2 << 20))
    assert spans.one("send").status.status_code is StatusCode.ERROR


def test_own_loops_use_process_span(broker: EmbeddedBroker, topic: str, producer: Producer, spans: Spans) -> None:
    for _ in range(2):
        producer.send_and_wait(topic, b"a")
    traces = [trace_id(span) for span in spans.named("send")]
    with Consumer(broker.bootstrap_servers) as consumer:
        consumer.assign([TopicPartition(topic, 0)])
        records = consumer.poll(60_000)
    with process_span(records):
        assert current_trace() not in traces
    assert [f"{link.context.trace_id:032x}" for link in spans.one("process").links] == traces
    with process_span(records[1]):
        assert current_trace() == traces[1]


def test_a_job_keeps_its_trace_through_delay_timeout_dead_letter_and_redrive(
    broker: EmbeddedBroker, producer: Producer, spans: Spans
) -> None:
    broker.admin.queues.create(queue := f"q-{uuid.uuid4()}", max_attempts=2, backoff_ms=0)
    with spans.request() as request:
        producer.send_and_wait(queue, b"job", delay_ms=1)
    traces: list[str] = []

    async def fail() -> None:
        async def handle(_: object) -> None:
            traces.append(current_trace())
            if len(traces) == 1:
                await anyio.sleep_forever()
            consumer.request_stop()
            raise ZeroDivisionError

        async with client.ShareConsumer(broker.bootstrap_servers, fetch_max_wait_ms=50) as consumer:
            await consumer.subscribe(queue)
            await consumer.run(handle, concurrency=1, timeout_ms=200)

    anyio.run(fail)
    assert [carried(one.headers) for one in wait_until(lambda: broker.admin.queues.dead_letters(queue))] == [request]
    with spans.request():
        broker.admin.queues.redrive(queue)
    with ShareConsumer(broker.bootstrap_servers, fetch_max_wait_ms=50) as worker:
        worker.subscribe(queue)
        worker.run(lambda _: (traces.append(current_trace()), worker.request_stop()))
    assert traces == [request] * 3
    errors = [span.attributes.get("error.type") for span in spans.named(f"process {queue}")]
    assert errors == ["TimeoutError", "ZeroDivisionError", None]


def test_without_a_provider_nothing_is_imported_or_changed(broker: EmbeddedBroker, topic: str) -> None:
    code = f"""
import sys
from ottla.client import process_span
from ottla.client.sync import Producer
with Producer({broker.bootstrap_servers!r}) as producer, process_span([]):
    producer.send({topic!r}, b"a", headers={FOREIGN_HEADERS})
    assert "opentelemetry" not in sys.modules
    import opentelemetry.trace
    producer.send_many([b"b"], topic={topic!r})
    assert "opentelemetry.propagate" not in sys.modules
"""
    subprocess.run([sys.executable, "-c", code], check=True)
    assert [list(record.headers) for record in broker.records(topic)] == [FOREIGN_HEADERS, []]


REVENUE = """
from ottla.streams import StreamsBuilder, serdes
builder = StreamsBuilder()
orders = builder.stream("orders", key_serde=serdes.STRING, value_serde=serdes.STRING)
counts = orders.group_by(lambda _, item: item, key_serde=serdes.STRING).count().to_stream()
counts.map_values(str).to("receipts", key_serde=serdes.STRING, value_serde=serdes.STRING)
"""
WORKER = """
import sys
from ottla.client.sync import ShareConsumer
with ShareConsumer(sys.argv[1], fetch_max_wait_ms=50) as jobs:
    jobs.subscribe("receipts")
    jobs.run(lambda job: jobs.request_stop())
"""


@pytest.mark.slow
@pytest.mark.parametrize("setup", ["opentelemetry-instrument", pytest.param("module", marks=pytest.mark.soak)])
def test_one_trace_from_the_request_to_the_worker(tmp_path: Path, spans: Spans, setup: str) -> None:
    prefix = [] if setup == "module" else [str(Path(sys.executable).with_name(setup))]
    for name, code in ("revenue.py", REVENUE), ("worker.py", WORKER):
        (tmp_path / name).write_text(code if prefix else SETUP + code)
    with ExitStack() as stack:
        broker = stack.enter_context(EmbeddedBroker(tmp_path / "data"))
        broker.create_topic("orders")
        broker.admin.queues.create("receipts")
        producer = client.Producer(servers := broker.bootstrap_servers)

        def start(name: str, *command: str) -> subprocess.Popen[bytes]:
            output = stack.enter_context((tmp_path / name).open("a"))
            environment = instrumented() if prefix else os.environ | {"SPANS": output.name}
            process = subprocess.Popen([*prefix, *command], cwd=tmp_path, env=environment, stdout=output)
            stack.enter_context(process)
            stack.callback(process.terminate)
            return process

        options = ["--processes", "1", "-b", servers, "--state-dir", "state", "--set", "commit.interval.ms=100"]
        start("streams.json", *OTTLA, "streams", "run", "revenue:builder", *options)
        worker = start("worker.json", sys.executable, "worker.py", servers)

        @asynccontextmanager
        async def lifespan(_: FastAPI) -> AsyncIterator[None]:
            async with producer:
                yield

        app = FastAPI(lifespan=lifespan)

        @app.post("/orders")
        async def place_order() -> None:
            await producer.send_and_wait("orders", b"tea", key=b"ada")

        FastAPIInstrumentor.instrument_app(app, exclude_spans=["send", "receive"])
        with TestClient(app) as web:
            web.post("/orders").raise_for_status()
        assert worker.wait(120) == 0
    found = written(tmp_path / "streams.json") + written(tmp_path / "worker.json")
    assert {trace for _, trace in found} == {trace_id(span) for span in spans.named()}
    assert len({trace for _, trace in found}) == 1
    first, second, third = (name for name, _ in found if name.startswith("process"))
    assert (first, second.endswith("-repartition"), third) == ("process orders", True, "process receipts")
    assert spans.named("POST /orders")


def test_the_example_of_the_docs(broker: EmbeddedBroker) -> None:
    """It sets the global provider, so it needs its own process."""
    (code,) = re.findall(r"(?s)```python\n(.*?)```", (Path(__file__).parents[3] / "docs/tracing.md").read_text())
    command = [sys.executable, "-c", code.replace("localhost:9092", broker.bootstrap_servers)]
    assert subprocess.check_output(command, text=True, timeout=120).splitlines() == re.findall(r"# > (.*)", code)


def test_typed_topics_are_traced_in_every_use_of_a_client(broker: EmbeddedBroker, topic: str, spans: Spans) -> None:
    typed, traces = client.Topic(topic, str), list[str]()
    producer = Producer(broker.bootstrap_servers)
    consumer = Consumer(broker.bootstrap_servers, topic=typed, group_id=topic, group_protocol="classic")
    for send in partial(producer.send, typed, "a"), partial(producer.send_many, ["b"], topic=typed):
        with producer, spans.request() as request:
            send()
        with consumer:
            consumer.run(lambda record: (traces.append(f"{record.value} {current_trace()}"), consumer.request_stop()))
        assert traces[-1].endswith(request)
    assert [text[0] for text in traces] == ["a", "b"]
