"""Client observability: statistics, and traces if the program uses OpenTelemetry."""

from __future__ import annotations

import sys

import pytest

import ottla
from ottla.client import ConsumerRecord
from ottla.client.sync import Consumer, Producer


class Done(Exception):
    """All records were handled."""


def handle(record: ConsumerRecord) -> None:
    raise Done


def test_requests_are_counted() -> None:
    with ottla.embedded() as broker, Producer(broker.bootstrap_servers) as producer:
        producer.send_and_wait("letters", b"a")
        found = producer.statistics()
        assert found.connections >= 1
        assert (found.requests["PRODUCE"].count, found.requests["PRODUCE"].failed) == (1, 0)
        assert 0 < found.requests["PRODUCE"].seconds_max <= found.requests["PRODUCE"].seconds


def test_a_record_carries_its_trace_to_the_handler() -> None:
    trace = pytest.importorskip("opentelemetry.trace")
    sdk = pytest.importorskip("opentelemetry.sdk.trace")
    export = pytest.importorskip("opentelemetry.sdk.trace.export")
    in_memory = pytest.importorskip("opentelemetry.sdk.trace.export.in_memory_span_exporter")
    spans = in_memory.InMemorySpanExporter()
    provider = sdk.TracerProvider()
    provider.add_span_processor(export.SimpleSpanProcessor(spans))
    trace.set_tracer_provider(provider)
    try:
        with ottla.embedded() as broker:
            with Producer(broker.bootstrap_servers) as producer:
                producer.send_and_wait("letters", b"untraced", headers=[("own", b"1")])
                producer.send("letters", b"a")
            with Consumer(broker.bootstrap_servers, group_id="g", auto_offset_reset="earliest") as consumer:
                consumer.subscribe("letters")
                with pytest.raises(Done):
                    consumer.run(handle)
    finally:
        del sys.modules["opentelemetry.trace"]  # other tests are not traced
    sent, handled = (next(s for s in spans.get_finished_spans() if s.name.startswith(n)) for n in ("send", "process"))
    assert handled.context.trace_id == sent.context.trace_id
    assert handled.parent.span_id == sent.context.span_id
    assert handled.attributes["messaging.destination.name"] == "letters"
