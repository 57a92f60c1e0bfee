"""Where Kafka Streams loses results or reports wrong ones, Ottla differs (docs/streams.md)."""

from __future__ import annotations

from typing import Any

import pytest

from tests.streams.neutral import DIFFERENCES, Case, run

COUNT = [{"op": "stream", "topic": "A"}, {"op": "groupByKey"}]
OUT = [{"op": "toStream"}, {"op": "to", "topic": "OUT"}]


def record(key: str, ts: int, *, topic: str = "A", value: str = "v", header: str | None = None) -> Case:
    return {"topic": topic, "key": key, "value": value, "ts": ts, "headers": [["h", header]] if header else []}


def windows(steps: list[Case], events: list[Case], config: Case | None = None, *, undone: Any) -> list[Any]:
    """The windows and values that came out."""
    case = {"topology": [*COUNT, *steps, *OUT], "input": events, "config": config or {}}
    output = run(case, undone=undone)["output"]
    return [(each["key"]["start"], each["key"]["end"], each["value"]) for each in output]


def test_a_window_that_closed_in_a_pause_has_its_result() -> None:
    steps = [{"op": "windowedBy", "windows": {"size": 10}}, {"op": "emitOnWindowClose"}, {"op": "count"}]
    events = [record("k", 1), record("k", 12), record("k", 500), record("k", 900)]
    assert windows(steps, events, undone=()) == [(0, 10, 1), (10, 20, 1), (500, 510, 1)]
    assert windows(steps, events, undone=DIFFERENCES) == [(0, 10, 1)]


def test_closed_windows_are_emitted_regardless_of_the_emit_interval() -> None:
    steps = [{"op": "windowedBy", "windows": {"size": 10}}, {"op": "emitOnWindowClose"}, {"op": "count"}]
    config = {"__emit.interval.ms.kstreams.windowed.aggregation__": "1000"}
    events = [record("k", ts) for ts in (1, 10, 20, 30)]
    assert windows(steps, events, config, undone=()) == [(0, 10, 1), (10, 20, 1), (20, 30, 1)]


@pytest.mark.parametrize("cache", ["0", "10485760"])
def test_sessions_do_not_depend_on_caches(cache: str) -> None:
    steps = [{"op": "windowedBy", "windows": {"gap": 10}}, {"op": "count"}]
    events = [record("k", 0), record("j", 10), record("k", 1)]
    found = windows(steps, events, {"statestore.cache.max.bytes": cache}, undone=())
    assert found[-1] == (0, 1, 2), "the late record belongs to the first session of its key"


def join(events: list[Case], config: Case | None = None, *, undone: Any) -> list[Any]:
    steps: list[Case] = [
        {"op": "stream", "topic": "A", "id": "a"},
        {"op": "stream", "topic": "B", "id": "b"},
        {"op": "leftJoin", "on": "a", "with": "b", "windows": {"difference": 10}},
        {"op": "to", "topic": "OUT"},
    ]
    output = run({"topology": steps, "input": events, "config": config or {}}, undone=undone)["output"]
    return [(each["value"], each["ts"], each.get("headers", [])) for each in output]


def test_records_without_a_partner_come_out_when_their_window_closes() -> None:
    config = {"__emit.interval.ms.kstreams.outer.join.spurious.results.fix__": "1000"}
    events = [record("k", ts, value=str(ts)) for ts in (0, 20, 40)]
    assert join(events, config, undone=()) == [("0+null", 0, []), ("20+null", 20, [])]
    assert join(events, config, undone=DIFFERENCES) == []


def test_a_join_of_equal_timestamps_needs_no_grace() -> None:
    at_once = {"op": "join", "on": "a", "with": "b", "windows": {"difference": 0, "grace": 0}}
    streams = [{"op": "stream", "topic": name, "id": name.lower()} for name in ("A", "B")]
    case = {
        "topology": [*streams, at_once, {"op": "to", "topic": "OUT"}],
        "input": [record("k", 5, value="a"), record("j", 5), record("k", 5, topic="B", value="b")],
    }
    assert [each["value"] for each in run(case, undone=())["output"]] == ["a+b"]
    assert run(case, undone=DIFFERENCES)["output"] == []


def test_a_result_emitted_by_stream_time_keeps_its_own_headers() -> None:
    events = [record("k", 0, header="first"), record("k", 20, header="second")]
    assert join(events, undone=()) == [("v+null", 0, [["h", "first"]])]
    assert join(events, undone=DIFFERENCES) == [("v+null", 0, [["h", "second"]])]


def test_stores_that_keep_headers_have_them() -> None:
    case: Case = {
        "topology": [{"op": "table", "topic": "A", "store": {"name": "S"}}, *OUT],
        "input": [record("k", 5, header="mine")],
        "config": {"dsl.store.format": "HEADERS"},
    }
    assert run(case, undone=())["storeContents"]["S"] == [["k", "v", 5, [["h", "mine"]]]]
    assert run(case, undone=DIFFERENCES)["storeContents"]["S"] == [["k", "v", 5, []]]


def test_a_late_record_does_not_bring_a_deleted_row_back() -> None:
    steps = [{"op": "table", "topic": "A", "store": {"name": "s", "versioned": 100}}, {"op": "groupBy", "key": "key"}]
    case = {
        "topology": [*steps, {"op": "count"}, *OUT],
        "input": [record("k", 9), record("k", 9) | {"value": None}, record("k", 5)],
    }
    assert [each["value"] for each in run(case, undone=())["output"]] == [1, 0]
    assert [each["value"] for each in run(case, undone=DIFFERENCES)["output"]] == [1, 0, 1]


def test_a_dead_letter_has_the_record_that_failed() -> None:
    """It has neither the later record that flushed the buffer, nor an empty record if a sink ran first."""
    steps = [{"op": "table", "topic": "A"}, {"op": "suppress", "timeLimit": 10}, *OUT]
    case = {
        "topology": [*steps, {"op": "mapValues", "value": "boom"}],
        "config": {"errors.dead.letter.queue.topic.name": "DLQ"},
        "input": [record("a", 0, value="bad"), record("b", 50)],
    }
    for undone, letter in (((), ("a", "bad")), (DIFFERENCES, (None, None))):
        first = run(case, undone=undone)["output"][0]
        assert (first["topic"], first["key"], first["value"]) == ("DLQ", *letter)
