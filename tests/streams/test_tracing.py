"""An output record continues the trace of the input that caused it, and user functions run in that trace."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import pytest
from opentelemetry.trace import StatusCode

from ottla.streams import (
    JoinWindows,
    Processor,
    Record,
    SessionWindows,
    StreamsBuilder,
    StreamsConfig,
    StreamsError,
    TimeWindows,
    TopologyTestDriver,
    serdes,
)
from ottla.streams.core.task import Task
from ottla.streams.records import InputRecord
from ottla.streams.runtime.bridge import EventLoop
from tests.kit.tracing import Spans, carried, current_trace, trace_id, tracing

CONFIG = {"application.id": "shop", "default.key.serde": serdes.STRING, "default.value.serde": serdes.STRING}
TRACES = {key: digit * 32 for key, digit in zip("abc", "123", strict=True)}


@pytest.fixture
def spans() -> Iterator[Spans]:
    with tracing() as found:
        yield found


def headers_of(key: str) -> Any:
    return (("own", key.encode()), ("traceparent", f"00-{TRACES[key]}-{'9' * 16}-01".encode()))


def in_trace(value: object) -> str:
    return f"{value} {current_trace()}"


async def in_trace_later(value: object) -> str:
    return in_trace(value)


class Fresh(Processor[str, str, str, str]):
    def process(self, record: Record[str, str]) -> None:
        self.context.forward(Record(record.key, record.value, record.timestamp))


def unwindowed(table: Any) -> Any:
    return table.to_stream(lambda key, _: key.key).filter(lambda _, value: value is not None)


TOPOLOGIES: dict[str, Callable[[Any], Any]] = {
    "stateless": lambda stream: stream.filter(lambda *_: True).flat_map_values(lambda value: [value]),
    "processor": lambda stream: stream.process(Fresh),
    "count": lambda stream: stream.group_by_key().count().to_stream(),
    "reduce": lambda stream: stream.group_by_key().reduce(max).to_stream(),
    "table": lambda stream: stream.to_table().map_values(str).to_stream(),
    "tumbling": lambda stream: unwindowed(stream.group_by_key().windowed_by(TimeWindows(size_ms=100)).count()),
    "session": lambda stream: unwindowed(
        stream.group_by_key().windowed_by(SessionWindows(inactivity_gap_ms=100)).count()
    ),
    "map_async": lambda stream: stream.map_async(in_trace_later),
    "map_batches": lambda stream: stream.map_batches(lambda batch: batch["value"]),
}


@pytest.mark.parametrize("cache_bytes", [0, 400, 1 << 20])
@pytest.mark.parametrize("has_function", [False, True])
@pytest.mark.parametrize("name", TOPOLOGIES)
def test_records_of_one_poll_keep_their_own_traces(
    spans: Spans, name: str, has_function: bool, cache_bytes: int
) -> None:
    """Without tracing, these take the native loops. The small cache flushes while another record is processed."""
    builder = StreamsBuilder()
    stream = TOPOLOGIES[name](builder.stream("in"))
    (stream.map_values(in_trace) if has_function else stream).to("out", value_serde=serdes.JSON)
    config = StreamsConfig.parse(CONFIG | {"statestore.cache.max.bytes": cache_bytes})
    task = Task(builder.build(), config, now_ms=0, background=EventLoop())
    task.inputs.add_records(
        "in", [InputRecord(n, n, key.encode(), b"v", headers_of(key)) for n, key in enumerate("abc")]
    )
    assert task.process_many(10) == 3
    task.commit()
    rows = [row for row in task.collector.take_records() if row.topic == "out"]
    assert {row.key.decode(): carried(row.headers) for row in rows} == TRACES
    for row in rows:
        assert dict(row.headers)["traceparent"] != headers_of(row.key.decode())[1][1]
        for trace in row.value.decode().strip('"').split()[1:]:
            assert trace == TRACES[row.key.decode()]
    assert {trace_id(span): span.attributes["messaging.consumer.group.name"] for span in spans.named("process in")} == (
        dict.fromkeys(TRACES.values(), "shop")
    )


def test_joins_continue_the_trace_of_the_record_that_caused_the_result(spans: Spans) -> None:
    builder = StreamsBuilder()
    left, right = builder.stream("left"), builder.stream("right")
    left.left_join(right, lambda *values: str(values), JoinWindows(5)).to("joined")
    left.select_key(lambda key, _: key).join(builder.table("table"), lambda value, _: in_trace(value)).to("enriched")
    with TopologyTestDriver(builder.build(), CONFIG) as driver:
        driver.pipe_record("table", b"k", b"row", 0, headers_of("c"))
        driver.pipe_record("left", b"k", b"first", 1, headers_of("a"))
        driver.pipe_record("right", b"k", b"second", 2, headers_of("b"))
        driver.pipe_record("left", b"alone", b"unmatched", 3, headers_of("a"))
        driver.advance_wall_clock_time(5_000)
        driver.pipe_record("right", b"closes", b"the window", 100, headers_of("c"))
        joined = driver.create_output_topic("joined").read_records_to_list()
        (enriched,) = driver.create_output_topic("enriched").read_records_to_list()
    assert [(one.key, carried(one.headers)) for one in joined] == [("k", TRACES["b"]), ("alone", TRACES["a"])]
    assert (enriched.value, carried(enriched.headers)) == (f"first {TRACES['a']}", TRACES["a"])
    assert spans.named("process shop-")


@pytest.mark.parametrize("handler", ["log-and-fail", "log-and-continue"])
def test_errors_are_recorded_once_in_their_own_trace(spans: Spans, handler: str) -> None:
    builder = StreamsBuilder()
    builder.stream("in").map_values(lambda value: str(1 / int(value))).to("out")
    handlers = {"processing.exception.handler": handler, "deserialization.exception.handler": "log-and-continue"}
    with TopologyTestDriver(builder.build(), CONFIG | handlers) as driver:
        driver.pipe_record("in", b"k", b"\xff", 0, headers_of("a"))
        driver.pipe_record("in", b"k", b"1", 0, (("traceparent", b"\xff"),))
        assert carried(driver.create_output_topic("out").read_record().headers) not in TRACES.values()
        try:
            driver.pipe_record("in", b"k", b"0", 0, headers_of("b"))
        except StreamsError:
            assert handler == "log-and-fail"
    failed = [span for span in spans.named() if span.status.status_code is StatusCode.ERROR]
    assert [(trace_id(span), len(span.events)) for span in failed] == [(TRACES["a"], 1), (TRACES["b"], 1)]
    assert failed[1].attributes["error.type"] == "ZeroDivisionError"
