"""Hand-built topologies: processors, stores, time, and validation."""

from __future__ import annotations

from typing import Any

import pytest

from ottla.streams import (
    FixedKeyProcessor,
    Materialized,
    Processor,
    Record,
    SessionWindows,
    StreamsBuilder,
    StreamsError,
    Topology,
    TopologyError,
    TopologyTestDriver,
    UnknownTopicError,
    ValueTransformer,
    serdes,
    stores,
)
from tests.streams.compare import cases
from tests.streams.neutral import Building, config_of

TEXT: dict[str, Any] = {"key_serde": serdes.STRING, "value_serde": serdes.STRING}


class Relay(Processor[str, str, str, str]):
    """Sends values to the child that they name."""

    def process(self, record: Record[str, str]) -> None:
        self.context.forward(record, record.value)


def relaying() -> Topology:
    topology = Topology().add_source("in", "A", **TEXT).add_processor("relay", Relay, "in")
    return topology.add_sink("left", "L", "relay", **TEXT).add_sink("right", "R", "relay", **TEXT)


def test_forward_to_one_child_by_its_name() -> None:
    with TopologyTestDriver(relaying()) as driver:
        source = driver.create_input_topic("A", serdes.STRING, serdes.STRING)
        source.pipe_key_value_list([("a", "left"), ("b", "right"), ("c", "left")])
        left = driver.create_output_topic("L", serdes.STRING, serdes.STRING)
        assert left.read_key_values_to_list() == [("a", "left"), ("c", "left")]
        with pytest.raises(StreamsError, match="relay failed for the record at A-0 offset 3") as caught:
            source.pipe_input("d", "nowhere")
        assert caught.value.node == "relay"


class Clock(Processor[str, str, str, str]):
    def init(self, context: Any) -> None:
        self.schedule = context.schedule(10, "wall-clock", self.tick)
        self.context = context

    def tick(self, time: int) -> None:
        self.context.forward(Record("tick", str(time), time))
        if time >= 25:
            self.schedule.cancel()

    def process(self, record: Record[str, str]) -> None:
        """Ignore records: this processor only reacts to time."""


def test_wall_clock_callbacks_skip_what_they_missed_until_they_are_cancelled() -> None:
    topology = (
        Topology()
        .add_source("in", "A", **TEXT)
        .add_processor("clock", Clock, "in")
        .add_sink("out", "B", "clock", **TEXT)
    )
    with TopologyTestDriver(topology) as driver:
        for advance_ms in (9, 1, 15, 5, 100):
            driver.advance_wall_clock_time(advance_ms)
        ticks = driver.create_output_topic("B", serdes.STRING, serdes.STRING).read_values_to_list()
        assert ticks == ["10", "25"]


class Renaming(FixedKeyProcessor[str, str, str]):
    def process(self, record: Record[str, str]) -> None:
        self.context.forward(record.with_key("other"))


def test_a_fixed_key_processor_cannot_change_the_key() -> None:
    topology = Topology().add_source("in", "A", **TEXT).add_processor("renaming", Renaming, "in")
    with TopologyTestDriver(topology) as driver:
        with pytest.raises(StreamsError) as caught:
            driver.create_input_topic("A", serdes.STRING, serdes.STRING).pipe_input("k", "v")
        assert "must not change the key" in str(caught.value.__cause__)


class Keep(Processor[str, str, str, str]):
    """Maintains a store."""

    def process(self, record: Record[str, str]) -> None:
        self.context.get_state_store("names").put(record.key, record.value)


class Lookup(Processor[str, str, str, str]):
    """Looks values up in the store that `Keep` maintains."""

    def process(self, record: Record[str, str]) -> None:
        found = self.context.get_state_store("names").get(record.value)
        self.context.forward(record.with_value(str(found)))


@pytest.mark.parametrize("kind", ["global", "read-only"])
def test_a_store_that_a_topic_fills(kind: str) -> None:
    store = stores.key_value_store("names", serdes.STRING, serdes.STRING)
    topology = (
        Topology()
        .add_source("in", "A", **TEXT)
        .add_processor("look", Lookup, "in")
        .add_sink("out", "B", "look", **TEXT)
    )
    if kind == "global":
        topology.add_global_store(store, "names-in", "N", "keep", Keep, **TEXT)
    else:
        topology.add_read_only_state_store(store, "names-in", "N", "keep", Keep, **TEXT)
        topology.connect_processor_and_state_stores("look", "names")
    with TopologyTestDriver(topology) as driver:
        driver.create_input_topic("N", serdes.STRING, serdes.STRING).pipe_input("1", "one")
        driver.create_input_topic("A", serdes.STRING, serdes.STRING).pipe_key_value_list([("a", "1"), ("b", "2")])
        result = driver.create_output_topic("B", serdes.STRING, serdes.STRING)
        assert result.read_key_values_to_list() == [("a", "one"), ("b", "None")]
        assert not [topic for topic in driver.produced_topic_names() if topic.endswith("-changelog")]


def test_a_store_must_be_connected() -> None:
    topology = Topology().add_source("in", "A", **TEXT).add_processor("look", Lookup, "in")
    with TopologyTestDriver(topology) as driver, pytest.raises(StreamsError) as caught:
        driver.create_input_topic("A", serdes.STRING, serdes.STRING).pipe_input("k", "v")
    assert "look has no store names" in str(caught.value.__cause__)


def test_invalid_definitions_are_rejected_by_name() -> None:
    topology = relaying()
    for rejected, message in [
        (lambda: topology.add_source("in", "B"), "another node in"),
        (lambda: topology.add_source("again", "A"), "topic A is read by another source"),
        (lambda: topology.add_source("all", pattern="A|B"), r"pattern A\|B matches topic A"),
        (lambda: topology.add_processor("p", Relay, "nobody"), "unknown parent nobody"),
        (lambda: topology.add_processor("p", Relay, "left"), "a sink as parent"),
        (lambda: topology.add_processor("p", Relay), "p needs a parent"),
        (lambda: topology.connect_processor_and_state_stores("relay", "s"), "no store s yet"),
    ]:
        with pytest.raises(TopologyError, match=message):
            rejected()
    with TopologyTestDriver(topology) as driver, pytest.raises(UnknownTopicError, match="topic X is not an input"):
        driver.create_input_topic("X", serdes.STRING, serdes.STRING).pipe_input("k", "v")


class Numbering(ValueTransformer):
    """Emits the number of earlier changes."""

    def transform(self, key: str, value: str | None) -> str | None:
        store = self.context.get_state_store("seen")
        seen = store.get(key) or 0
        store.put(key, seen + 1)
        return None if value is None else f"{value}{seen}"


def test_transform_values_of_a_table_with_a_store() -> None:
    builder = StreamsBuilder()
    builder.add_state_store(stores.key_value_store("seen", serdes.STRING, serdes.LONG))
    table = builder.table("A", **TEXT)
    kept = Materialized(name="kept", value_serde=serdes.STRING)
    table.transform_values(Numbering, "seen", materialized=kept).to_stream().to("B", **TEXT)
    with TopologyTestDriver(builder.build(), {"statestore.cache.max.bytes": 0}) as driver:
        source = driver.create_input_topic("A", serdes.STRING, serdes.STRING)
        source.pipe_key_value_list([("k", "a"), ("k", "b")])
        source.pipe_input("k", None)
        result = driver.create_output_topic("B", serdes.STRING, serdes.STRING)
        assert result.read_values_to_list() == ["a0", "b1", None]


def test_a_changelog_matches_the_store_contents() -> None:
    builder = StreamsBuilder()
    builder.stream("A", **TEXT).group_by_key().count(Materialized(name="counts"))
    with TopologyTestDriver(builder.build(), {"application.id": "app"}) as driver:
        source = driver.create_input_topic("A", serdes.STRING, serdes.STRING)
        source.pipe_input("k", "v", timestamp=7)
        source.pipe_input("k", "v", timestamp=5)
        changes = driver.create_output_topic("app-counts-changelog", serdes.STRING, serdes.LONG)
        assert [(each.key, each.value, each.timestamp) for each in changes.read_records_to_list()] == [
            ("k", 1, 7),
            ("k", 2, 7),
        ]


def test_a_builder_can_build_again() -> None:
    for case in cases():
        if "error" not in case:
            building = Building(config_of(case))
            for step in case["topology"]:
                building.take(step)
            building.builder.build()
            assert building.builder.build().describe() == case["describe"], case["case"]


def test_the_driver_returns_each_store_only_as_its_own_kind() -> None:
    builder = StreamsBuilder()
    grouped = builder.stream("A", **TEXT).group_by_key()
    grouped.windowed_by(SessionWindows(inactivity_gap_ms=10, grace_ms=0)).count(Materialized(name="sessions"))
    builder.add_state_store(stores.key_value_store("names", serdes.STRING, serdes.STRING))
    builder.stream("N", **TEXT).process(Keep, "names")
    builder.stream("T", **TEXT).to("B", **TEXT)
    with TopologyTestDriver(builder.build()) as driver:
        driver.create_input_topic("N", serdes.STRING, serdes.STRING).pipe_key_value_list([("1", "one"), ("2", "two")])
        names = driver.get_key_value_store("names")
        assert names is not None
        assert (names.get("1"), names.approximate_num_entries()) == ("one", 2)
        assert driver.get_session_store("sessions") is not None
        for wrong in driver.get_window_store, driver.get_versioned_key_value_store, driver.get_key_value_store:
            assert wrong("sessions") is None
        source = driver.create_input_topic("T", serdes.STRING, serdes.STRING)
        result = driver.create_output_topic("B", serdes.STRING, serdes.STRING)
        source.pipe_input("k", "first")
        source.advance_time(500)
        source.pipe_input("k", "second")
        assert result.get_queue_size() == 2
        first, second = result.read_records_to_list()
        assert second.timestamp - first.timestamp == 500
        source.pipe_input("k", "third")
        assert result.read_key_value() == ("k", "third")
