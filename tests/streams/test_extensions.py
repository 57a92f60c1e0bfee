"""LRU stores, processor wrappers, task assignors, standby listeners and position bounds."""

from __future__ import annotations

from typing import Any

import pytest

from ottla.client import TopicPartition
from ottla.streams import (
    KeyQuery,
    Materialized,
    MemberState,
    Processor,
    Record,
    Share,
    Streams,
    StreamsBuilder,
    StreamsConfig,
    StreamsError,
    Topology,
    TopologyTestDriver,
    serdes,
    stores,
)
from ottla.streams.core.task import Task
from ottla.streams.runtime.assignment import reassign
from ottla.streams.runtime.layout import TaskId
from tests.kit.ports import free_port
from tests.streams.lab import Lab, task_states, until, word_count

TASK = TaskId(0, 0)


def counting(topic: str) -> Topology:
    builder = StreamsBuilder()
    builder.stream(topic).group_by_key().count(Materialized(name="counts"))
    return builder.build()


def test_an_lru_store_and_its_restored_copy_keep_the_keys_used_last() -> None:
    topology = Topology()
    topology.add_source("in", "in")
    topology.add_processor("node", Processor, "in")
    topology.add_state_store(stores.lru_store("recent", 2), "node")
    task, copy = (Task(topology, StreamsConfig(), now_ms=0) for _ in range(2))
    store = task.state.stores["recent"]
    store.put_all([("a", 1), ("b", 2)])
    assert store.get("a") == 1
    store.put("c", 3)
    copy.state.restore(*task.state.changelogs, task.collector.take_records())
    assert dict(store.all()) == dict(copy.state.stores["recent"].all()) == {"a": 1, "c": 3}


def test_a_wrapper_sees_each_processor_and_its_error_names_the_node() -> None:
    seen = []

    def wrapper(name: str, process: Any) -> Any:
        def traced(record: Record[Any, Any]) -> None:
            assert record.value != "bad"
            seen.append(name)
            process(record)

        return traced

    topology = word_count("in", "out")
    with TopologyTestDriver(topology, {"processor.wrapper.class": wrapper}) as driver:
        source = driver.create_input_topic("in", serdes.STRING, serdes.STRING)
        source.pipe_input(None, "a a")
        assert driver.create_output_topic("out", serdes.STRING, serdes.LONG).read_key_values_to_map() == {"a": 2}
        assert set(seen) == {name for name, spec in topology.nodes.items() if hasattr(spec, "prototype")}
        with pytest.raises(StreamsError, match=seen[0]):
            source.pipe_input(None, "bad")


@pytest.mark.parametrize(
    ("shares", "reason"),
    [
        ({}, "exactly one"),
        ({"a": Share(active=[TASK]), "b": Share(active=[TASK])}, "exactly one"),
        ({"a": Share(active=[TASK]), "b": Share(standby=[TASK])}, "a standby"),
        ({"c": Share(active=[TASK])}, "no member c"),
    ],
)
def test_an_assignment_that_cannot_run_is_rejected(shares: dict[str, Share], reason: str) -> None:
    with pytest.raises(StreamsError, match=reason):
        reassign(lambda *_: shares, dict.fromkeys("ab", MemberState(process_id="p")), {"a": Share(active=[TASK])})


def test_an_assignor_places_a_standby_and_the_listener_follows_it(lab: Lab) -> None:
    keys, events = lab.topic("keys", 1), []

    def by_rank(members: dict[str, MemberState], proposed: dict[str, Share]) -> dict[str, Share]:
        first, *others = sorted(members, key=lambda member: members[member].tags["rank"])
        return {first: Share(active=[TASK])} | {other: Share(standby=[TASK]) for other in others}

    def instance(rank: str) -> Streams:
        config = lab.config(task_assignor_class=by_rank, client_tag_rank=rank)
        return Streams(counting(keys), config, standby_listener=lambda event, _: events.append((rank, event)))

    lab.write(keys, ("a", "1"))
    with instance("1") as one:
        until(lambda: task_states(one) == ["running"])
        with instance("2"):
            with instance("3"):
                until(lambda: ("2", "loaded") in events and ("3", "loaded") in events)
            one.close()
            until(lambda: ("2", "promoted") in events)
    for rank, last in (("2", "promoted"), ("3", "migrated")):
        assert list(dict.fromkeys(event for each, event in events if each == rank)) == ["started", "loaded", last]


def test_a_query_with_a_position_bound_never_returns_an_older_result(lab: Lab) -> None:
    keys = lab.topic("keys", 1)
    config = lab.config(processing_guarantee="at_least_once", commit_interval_ms=3_600_000)

    def instance() -> Streams:
        return Streams(counting(keys), config | {"application.server": f"127.0.0.1:{free_port()}"})

    def query(streams: Streams, offset: int) -> str:
        try:
            return str(
                streams.query("counts", KeyQuery(key="a", position_bound={TopicPartition(keys, 0): offset}))[0][1].value
            )
        except StreamsError as error:
            return str(error)

    lab.write(keys, ("a", "1"))
    with instance() as one, instance() as two:
        until(lambda: query(one, 0) == query(two, 0) == "1")
        until(lambda: all("not up to the bound" in query(each, 1) for each in (one, two)))
        lab.write(keys, ("a", "1"))
        until(lambda: query(one, 1) == query(two, 1) == "2")
