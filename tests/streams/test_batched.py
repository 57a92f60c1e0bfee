"""`map_async` and `map_batches`."""

from __future__ import annotations

from typing import Any

import anyio
import pytest

from ottla.streams import StreamsBuilder, StreamsConfig, StreamsError, TopologyTestDriver, serdes
from ottla.streams.core.task import Task
from ottla.streams.records import InputRecord
from ottla.streams.runtime.bridge import EventLoop

TEXT: dict[str, Any] = {"key_serde": serdes.STRING, "value_serde": serdes.STRING}


def records(*values: str) -> list[InputRecord]:
    return [InputRecord(offset, offset, None, value.encode()) for offset, value in enumerate(values)]


@pytest.mark.parametrize("ordered", [True, False])
def test_external_calls_run_concurrently(ordered: bool) -> None:
    running: set[str] = set()
    together: list[anyio.Event] = []

    async def call(value: str) -> str:
        running.add(value)
        assert len(running) <= 4
        if value in "0123":  # the calls for the first four records wait for each other
            together.append(anyio.Event())
            if len(together) == 4:
                for event in together:
                    event.set()
            await together[int(value)].wait()
        running.discard(value)
        return value * 2

    builder = StreamsBuilder()
    builder.stream("in", **TEXT).map_async(call, concurrency=4, ordered=ordered).to("out", **TEXT)
    task = Task(builder.build(), builder._plan.config, now_ms=0, background=EventLoop())
    task.inputs.add_records("in", records(*map(str, range(10))))
    while task.inputs.ready:
        task.process()
    assert len(task.collector.rows) < 10
    task.commit()
    values = [(record.value or b"").decode() for record in task.collector.take_records()]
    assert (values if ordered else sorted(values)) == [str(number) * 2 for number in range(10)]


def test_all_results_complete_before_a_commit() -> None:
    async def call(value: str) -> str:
        await anyio.sleep(0.001)
        return value.upper()

    builder = StreamsBuilder()
    builder.stream("in", **TEXT).map_async(call).to("out", **TEXT)
    with TopologyTestDriver(builder.build()) as driver:
        source = driver.create_input_topic("in", serdes.STRING, serdes.STRING)
        result = driver.create_output_topic("out", serdes.STRING, serdes.STRING)
        source.pipe_input("k", "a", timestamp=7)
        record = result.read_record()
        assert (record.key, record.value, record.timestamp) == ("k", "A", 7)


def test_a_failed_call_names_the_node_or_is_skipped() -> None:
    async def call(value: str) -> str:
        raise RuntimeError(value)

    for handler in ("log-and-fail", "log-and-continue"):
        builder = StreamsBuilder()
        builder.stream("in", **TEXT).map_async(call, name="call").to("out", **TEXT)
        settings = {"processing.exception.handler": handler}
        with TopologyTestDriver(builder.build(), settings) as driver:
            source = driver.create_input_topic("in", serdes.STRING, serdes.STRING)
            if handler == "log-and-fail":
                with pytest.raises(StreamsError, match="call failed") as failed:
                    source.pipe_input("k", "a")
                assert failed.value.node == "call"
            else:
                source.pipe_input("k", "a")


def test_a_function_gets_arrow_batches() -> None:
    sizes = []

    def double(batch: Any) -> Any:
        import pyarrow.compute

        sizes.append(batch.num_rows)
        assert batch.schema.names == ["key", "value", "timestamp"]
        return pyarrow.compute.multiply(batch.column("value"), 2)

    builder = StreamsBuilder()
    numbers = builder.stream("in", key_serde=serdes.STRING, value_serde=serdes.LONG)
    numbers.map_batches(double, max_records=4).to("out", value_serde=serdes.LONG)
    task = Task(builder.build(), builder._plan.config, now_ms=0)
    task.inputs.add_records("in", [InputRecord(n, n, b"k", serdes.LONG.serialize(n)) for n in range(10)])
    while task.inputs.ready:
        task.process()
    task.commit()
    assert sizes == [4, 4, 2]
    values = [serdes.LONG.deserialize(record.value or b"") for record in task.collector.take_records()]
    assert values == [2 * n for n in range(10)]


def test_a_batch_has_a_value_for_each_row() -> None:
    builder = StreamsBuilder()
    builder.stream("in", **TEXT).map_batches(lambda batch: [], name="none").to("out")
    with TopologyTestDriver(builder.build()) as driver:
        source = driver.create_input_topic("in", serdes.STRING, serdes.STRING)
        with pytest.raises(StreamsError, match="returned 0 values for a batch of 1 records"):
            source.pipe_input("k", "a")


def test_a_commit_waits_for_calls_downstream_of_a_cache() -> None:
    async def call(count: int) -> str:
        return str(count)

    builder = StreamsBuilder()
    builder.stream("in", **TEXT).group_by_key().count().to_stream().map_async(call).to("out", **TEXT)
    with TopologyTestDriver(builder.build()) as driver:
        driver.create_input_topic("in", **TEXT).pipe_input("k", "a")
        assert driver.create_output_topic("out", **TEXT).read_values_to_list() == ["1"]


@pytest.mark.parametrize("batches", [True, False])
@pytest.mark.parametrize("odd", [b"fine", None, b"\xff", b"boom"])
def test_batched_and_single_record_processing_give_the_same_results(batches: bool, odd: bytes | None) -> None:
    def double(value: str | None) -> str | None:
        assert value != "boom"
        return value and value * 2

    def run(at_once: bool) -> object:
        builder = StreamsBuilder()
        stream = builder.stream("a", "b", **TEXT)
        batched = lambda batch: [double(value) for value in batch["value"].to_pylist()]  # noqa: E731
        (stream.map_batches(batched, max_records=4) if batches else stream.map_values(double)).to("out", **TEXT)
        handlers = {f"{kind}.exception.handler": "log-and-continue" for kind in ("processing", "deserialization")}
        task = Task(builder.build(), StreamsConfig.parse(handlers), now_ms=0)
        task.inputs.add_records(
            "a", [InputRecord(n, n ^ 1, b"k", odd if n == 17 else b"%d" % n, (("h", b"1"),)) for n in range(30)]
        )
        task.inputs.add_records("b", records("x", "y", "z"))
        while task.inputs.ready:
            task.process_many(7) if at_once else task.process()
        task.commit()
        assert len(task.collector.rows) >= 29
        return task.collector.rows, task.times(), task.context.stream_time, task.context.dropped, task.record_counts()

    assert run(at_once=True) == run(at_once=False)
