"""Functions that raise or that change their arguments in place, in every kind of aggregation and stream join."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from typing import Any

import pytest

from ottla.streams import (
    CountWindows,
    JoinWindows,
    KStream,
    KTable,
    Materialized,
    SessionWindows,
    SlidingWindows,
    StreamsBuilder,
    StreamsError,
    TimeWindows,
    TopologyTestDriver,
    UnlimitedWindows,
    serdes,
)
from ottla.streams.core.task import Task
from ottla.streams.records import InputRecord

Event = tuple[str, str, Any, int]
"""The topic, the key, the value and the timestamp."""
WINDOWS: dict[str, Any] = {
    "none": None,
    "tumbling": TimeWindows(10, grace_ms=5),
    "hopping": TimeWindows(12, 4, grace_ms=5),
    "unlimited": UnlimitedWindows(),
    "sliding": SlidingWindows(8, grace_ms=5),
    "session": SessionWindows(4, grace_ms=5),
    "count": CountWindows(4, 2),
}
SHAPES = [
    (kind, windows)
    for kind in ("aggregate", "reduce", "cogroup", "on-close")
    for windows in WINDOWS
    if kind != "on-close" or windows not in ("none", "unlimited")
]


class Functions:
    """Collects values in a list, in place. The call number `fails_at` changes its arguments too, and then raises."""

    def __init__(self) -> None:
        self.fails_at = -1
        self.serde = serdes.Serde(lambda value: serdes.JSON.serialize(self.call(value)), serdes.JSON.deserialize)

    def call(self, result: Any) -> Any:
        self.fails_at -= 1
        if self.fails_at == -1:
            raise ValueError("on purpose")
        return result

    def initialize(self) -> Any:
        return self.call([])

    def reduce(self, aggregate: Any, value: Any) -> Any:
        aggregate += value
        return self.call(aggregate)

    def add(self, key: Any, value: Any, aggregate: Any) -> Any:
        return self.reduce(aggregate, value)

    def subtract(self, key: Any, value: Any, aggregate: Any) -> Any:
        if value[0] in aggregate:
            aggregate.remove(value[0])
        return self.call(aggregate)


def aggregated(builder: StreamsBuilder, kind: str, windows: Any, functions: Functions) -> KTable[Any, Any]:
    store: Materialized[Any, Any] = Materialized(name="store", key_serde=serdes.STRING, value_serde=functions.serde)
    source: KStream[Any, Any] = builder.stream("a")
    group: Any = source.group_by_key()
    merger = [functions.add] if isinstance(windows, SessionWindows) else []
    if kind == "cogroup":
        group = group.cogroup(functions.add).cogroup(builder.stream("b").group_by_key(), functions.add)
    group = group if windows is None else group.windowed_by(windows)
    table: KTable[Any, Any]
    if kind == "reduce":
        table = group.reduce(functions.reduce, store)
    elif kind == "cogroup":
        table = group.aggregate(functions.initialize, *merger, store)
    else:
        group = group.emit_strategy("on-window-close") if kind == "on-close" else group
        table = group.aggregate(functions.initialize, functions.add, *merger, store)
    return table


def events(seed: int, topics: str, *, disorder_ms: int = 12) -> list[Event]:
    draw = random.Random(seed)
    return [(draw.choice(topics), draw.choice("xy"), [n], 2 * n + draw.randrange(disorder_ms)) for n in range(40)]


def effects(
    build: Callable[[StreamsBuilder, Functions], None], inputs: list[Event], cache_bytes: int, seed: int | None
) -> tuple[list[Event], list[Any]]:
    """Process inputs, with random failures if there is a seed. Returns those that passed, and what was written."""
    builder = StreamsBuilder({"topology.optimization": "single.store.self.join"})
    functions, draw = Functions(), random.Random(seed)
    build(builder, functions)
    failures: list[Exception] = []
    config = {
        "statestore.cache.max.bytes": cache_bytes,
        "processing.exception.handler": lambda _, error: failures.append(error) or "continue",  # type: ignore[func-returns-value]
    }
    driver = TopologyTestDriver(builder.build(), config)
    task, passed = Task(driver.topology, driver.config, now_ms=0), []
    for offset, event in enumerate(inputs):
        topic, key, value, timestamp = event
        functions.fails_at = draw.randrange(8) if seed is not None and draw.random() < 0.5 else -1
        task.inputs.add_records(topic, [InputRecord(offset, timestamp, key.encode(), serdes.JSON.serialize(value))])
        failures.clear()
        task.process_many(1)
        assert [str(error) for error in failures] in ([], ["on purpose"])
        if not failures:
            passed.append(event)
            functions.fails_at = -1
            if len(passed) % 5 == 0:
                task.commit()
    functions.fails_at = -1
    task.commit()
    return passed, [task.collector.take_records(), {name: time for name, time in task.times().items() if "/" in name}]


def check_failures_have_no_effect(build: Callable[[StreamsBuilder, Functions], None], topics: str, cache: int) -> None:
    for seed in range(3):
        passed, written = effects(build, inputs := events(seed, topics), cache, seed)
        assert 0 < len(passed) < len(inputs)
        assert (passed, written) == effects(build, passed, cache, None)


@pytest.mark.parametrize("cache_bytes", [0, 1 << 20])
@pytest.mark.parametrize(("kind", "windows"), SHAPES)
def test_a_record_for_which_an_aggregation_raises_has_no_effect(kind: str, windows: str, cache_bytes: int) -> None:
    """The output, the changelog and the clocks are those of a run without the failed records."""

    def build(builder: StreamsBuilder, functions: Functions) -> None:
        aggregated(builder, kind, WINDOWS[windows], functions).to_stream().to("out", value_serde=serdes.JSON)

    check_failures_have_no_effect(build, "ab" if kind == "cogroup" else "a", cache_bytes)


@pytest.mark.parametrize("kind", ["join", "self-join", "flat_map", "flat_map_values"])
def test_a_record_for_which_a_joiner_or_a_generator_raises_has_no_effect(kind: str) -> None:
    def build(builder: StreamsBuilder, functions: Functions) -> None:
        source: KStream[Any, Any] = builder.stream("a")
        if kind == "flat_map":
            source.flat_map(lambda key, value: (functions.call((key, value)) for _ in range(3))).to("out")
        elif kind == "flat_map_values":
            source.flat_map_values(lambda value: (functions.call(value) for _ in range(3))).to("out")
        else:
            other = builder.stream("b") if kind == "join" else source
            source.join(other, functions.reduce, JoinWindows(10, grace_ms=5)).to("out")

    check_failures_have_no_effect(build, "ab" if kind == "join" else "a", 0)


def test_a_joiner_that_changes_its_arguments_gets_each_pair_as_it_was_written() -> None:
    builder = StreamsBuilder()
    source: KStream[Any, Any] = builder.stream("a").filter(lambda *_: True)
    source.join(builder.stream("b"), Functions().reduce, JoinWindows(10)).to("out")
    with TopologyTestDriver(builder.build()) as driver:
        for topic, value in (("b", 1), ("b", 2), ("a", 3), ("b", 4)):
            driver.create_input_topic(topic).pipe_input("k", [value])
        assert driver.create_output_topic("out").read_values_to_list() == [[3, 1], [3, 2], [3, 4]]


@pytest.mark.parametrize("kind", ["unmatched", "grace period"])
def test_a_delayed_record_fails_alone_and_once(kind: str) -> None:
    builder = StreamsBuilder()
    source: KStream[Any, Any] = builder.stream("a")
    if kind == "unmatched":
        source.left_join(builder.stream("b"), lambda value, _: value + 1, JoinWindows(10)).to("out")
    else:
        table: KTable[Any, Any] = builder.table("b", materialized=Materialized(history_retention_ms=1_000))
        source.left_join(table, lambda value, _: value + 1, grace_ms=10).to("out")
    config = {"processing.exception.handler": "log-and-continue", "errors.dead.letter.queue.topic.name": "dead"}
    with TopologyTestDriver(builder.build(), config) as driver:
        for value, timestamp in ((1, 0), ("text", 1), (2, 2), (3, 100), (4, 200), (5, 300)):
            driver.pipe_record("a", b"k", serdes.JSON.serialize(value), timestamp, ())
        assert driver.create_output_topic("out").read_values_to_list() == [2, 3, 4, 5]
        assert driver.create_output_topic("dead").read_key_values_to_list() == [("k", "text")]


@pytest.mark.parametrize("cache_bytes", [0, 1 << 20])
@pytest.mark.parametrize("windows", WINDOWS)
def test_a_store_does_not_keep_what_is_too_large_for_its_changelog(windows: str, cache_bytes: int) -> None:
    builder = StreamsBuilder()
    aggregated(builder, "aggregate", WINDOWS[windows], Functions()).to_stream().to("out")
    config = {"statestore.cache.max.bytes": cache_bytes, "production.exception.handler": "log-and-continue"}
    with TopologyTestDriver(builder.build(), config) as driver:
        driver._task.collector.record_bytes_max = 200
        driver.create_input_topic("a").pipe_key_value_list([("k", [1]), ("k", ["x" * 200]), ("k", [2])])
        assert [1, 2] in driver.create_output_topic("out", serdes.BYTES).read_values_to_list()


def test_a_skipped_record_does_not_erase_its_session() -> None:
    builder = StreamsBuilder()
    sessions = builder.stream("in").group_by_key().windowed_by(SessionWindows(10_000))
    sessions.reduce(lambda total, value: total + value).to_stream().to("out")
    with TopologyTestDriver(builder.build(), {"processing.exception.handler": "log-and-continue"}) as driver:
        source = driver.create_input_topic("in", auto_advance_ms=1_000)
        source.pipe_key_value_list([("k", 5), ("k", 7), ("k", "text"), ("k", 1)])
        assert driver.create_output_topic("out", serdes.BYTES).read_values_to_list()[-1] == 13


@pytest.mark.parametrize("cache_bytes", [0, 1 << 20])
@pytest.mark.parametrize(("kind", "windows"), [*SHAPES, ("table", "none")])
def test_regrouping_subtracts_exactly_what_it_has_added(kind: str, windows: str, cache_bytes: int) -> None:
    """The old value of a change is neither the object that the aggregator has changed, nor an initial value."""
    builder, functions = StreamsBuilder(), Functions()
    table: KTable[Any, Any]
    if kind == "table":
        groups = builder.table("a").group_by(lambda _, value: (str(value[0] % 2), value))
        table = groups.aggregate(functions.initialize, functions.add, functions.subtract)
    else:
        table = aggregated(builder, kind, WINDOWS[windows], functions)
    table.to_stream().to("rows")
    lengths = table.group_by(lambda _, items: ("all", 1_000 + len(items)), key_serde=serdes.STRING)
    lengths.reduce(lambda total, size: total + size, lambda total, size: total - size).to_stream().to("total")
    with TopologyTestDriver(builder.build(), {"statestore.cache.max.bytes": cache_bytes}) as driver:
        for topic, key, value, timestamp in events(1, "ab" if kind == "cogroup" else "a", disorder_ms=5):
            for _ in range(1 + value[0] % 2):
                driver.pipe_record(topic, key.encode(), serdes.JSON.serialize(value), timestamp, ())
        rows = driver.create_output_topic("rows", serdes.BYTES).read_key_values_to_map().values()
        total = driver.create_output_topic("total").read_values_to_list()[-1]
    assert total == sum(1_000 + len(items) for items in rows if items is not None)


def test_sliding_windows_do_not_share_an_aggregate() -> None:
    builder, inputs = StreamsBuilder(), events(2, "a", disorder_ms=30)
    aggregated(builder, "aggregate", SlidingWindows(8, grace_ms=100), Functions()).to_stream().to("out")
    with TopologyTestDriver(builder.build()) as driver:
        for topic, key, value, timestamp in inputs:
            driver.pipe_record(topic, key.encode(), serdes.JSON.serialize(value), timestamp, ())
        found = driver.create_output_topic("out", serdes.time_windowed(serdes.STRING, 8)).read_key_values_to_map()
    for (key, (start, end)), items in found.items():
        assert Counter(items) == Counter(e[2][0] for e in inputs if e[1] == key and start <= e[3] <= end)


def test_no_handler_skips_the_rest_of_a_cache_flush() -> None:
    """The flush has taken the updates of other records out of the cache, so skipping it would lose them."""

    def read(data: bytes) -> Any:
        raise ValueError("on purpose")

    builder = StreamsBuilder()
    store: Materialized[Any, Any] = Materialized(value_serde=serdes.Serde(serdes.JSON.serialize, read))
    builder.stream("in").group_by_key().reduce(max, store).to_stream().to("out")
    config = {"statestore.cache.max.bytes": 1, "processing.exception.handler": "log-and-continue"}
    with TopologyTestDriver(builder.build(), config) as driver, pytest.raises(StreamsError, match="on purpose"):
        driver.create_input_topic("in").pipe_input("k", 1)
