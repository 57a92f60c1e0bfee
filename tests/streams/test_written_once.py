"""Whatever a record causes is written once, however long its task waits and however often it restarts."""

from __future__ import annotations

import random
from collections import Counter
from typing import Any

import pytest

from ottla.client import TopicPartition
from ottla.client.sync import Admin, Producer
from ottla.streams import (
    JoinWindows,
    KStream,
    Processor,
    ProcessorContext,
    Record,
    SessionWindows,
    SlidingWindows,
    Streams,
    StreamsBuilder,
    StreamsConfig,
    Suppressed,
    TimeWindows,
    Topology,
    TopologyTestDriver,
    ValueAndTimestamp,
    serdes,
    stores,
)
from ottla.streams.core.collector import OutputRecord
from ottla.streams.core.task import Task
from ottla.streams.records import InputRecord, SourceRecord
from ottla.streams.runtime.offset_metadata import decode_times, encode_times
from tests.kit.waiting import wait_until
from tests.streams.lab import Lab

SKIPPING = {
    "deserialization.exception.handler": "log-and-continue",
    "processing.exception.handler": "log-and-continue",
    "errors.dead.letter.queue.topic.name": "dead",
}
WINDOWS: dict[str, Any] = {
    "hopping": TimeWindows(10, 5),
    "sliding": SlidingWindows(6),
    "session": SessionWindows(4),
    "session-with-grace": SessionWindows(3, grace_ms=3),
}


class Ticks(Processor[Any, Any, Any, Any]):
    def init(self, context: ProcessorContext) -> None:
        context.schedule(10, "stream", lambda time: context.forward(Record("tick", time, time)))

    def process(self, record: Record[Any, Any]) -> None:
        pass


def final_results(source: KStream[Any, Any], windows: Any, how: str) -> KStream[Any, Any]:
    grouped = source.group_by_key().windowed_by(windows)
    if how == "on-close":
        grouped = grouped.emit_strategy("on-window-close")
    table = grouped.reduce(lambda one, other: sorted(one + other))
    results: KStream[Any, Any] = (
        table.suppress(Suppressed.until_window_closes()) if how == "suppress" else table
    ).to_stream()
    return results


def everything() -> Topology:
    builder = StreamsBuilder()
    source: KStream[Any, Any] = builder.stream("in").map_values(lambda value: [value + 0])
    source.to("copy")
    source.process(Ticks).to("ticks")
    for name, windows in WINDOWS.items():
        for how in ("on-close", "suppress"):
            final_results(source, windows, how).to(f"{name}-{how}")
    sides = [source.filter(lambda _, value, rest=rest: value[0] % 2 == rest) for rest in (0, 1)]  # type: ignore[misc]
    sides[0].outer_join(sides[1], lambda left, right: [left, right], JoinWindows(3, grace_ms=2)).to("joined")
    return builder.build()


def inputs(seed: int) -> list[InputRecord]:
    draw = random.Random(seed)
    values = [draw.choice([b"%d" % n] * 6 + [b"not JSON", b'"no number"']) for n in range(60)]
    times = [2 * n + draw.randrange(10) for n in range(60)]
    records = [InputRecord(n, times[n], draw.choice([b"x", b"y", b"z"]), values[n]) for n in range(60)]
    return [*records, InputRecord(60, 1_000, b"end", b"60"), InputRecord(61, 2_000, b"end", b"61")]


def written(records: list[InputRecord], seed: int | None) -> Counter[Any]:
    """The committed output. With a seed, the task polls, waits, commits and loses its transaction at random."""
    topology, draw, config = everything(), random.Random(seed), StreamsConfig.parse(SKIPPING)
    log: list[OutputRecord] = []
    offset, metadata = 0, ""
    while offset < len(records):
        task, position = Task(topology, config, now_ms=0, opened=False), offset
        for row in log:
            if row.topic in task.state.changelogs:
                task.state.restore(
                    row.topic, [SourceRecord(row.topic, 0, InputRecord(0, row.timestamp, *row[2:4], row.headers))]
                )
        task.open()
        task.restore_times(decode_times("in", metadata))
        for _ in range(1 if seed is None else draw.randrange(12)):
            polled = records[position : position + (100 if seed is None else draw.randrange(4))]
            task.inputs.add_records("in", polled)
            position += len(polled)
            task.process_many(100 if seed is None else draw.choice([0, 1, 100]))
            if task.needs_commit and (seed is None or draw.random() < 0.6):
                task.commit()
                log += task.collector.take_records()
                offset = queue.first_offset() if (queue := task.inputs.queues["in"]) else position
                metadata = encode_times(["in"], task.times())[0]["in"]
                assert not task.needs_commit
            assert task.needs_commit or not task.collector.rows, "a transaction would stay open"
    return Counter((row.topic, row.key, row.value, row.timestamp) for row in log if "changelog" not in row.topic)


@pytest.mark.parametrize("seed", [*range(4), *(pytest.param(n, marks=pytest.mark.soak) for n in range(4, 80))])
def test_waits_and_restarts_do_not_change_what_is_written(seed: int) -> None:
    expected = written(records := inputs(seed), None)
    assert len({topic for topic, *_ in expected}) == 4 + 2 * len(WINDOWS)
    assert written(records, seed) == expected


@pytest.mark.parametrize("cache_bytes", [0, 1 << 20])
@pytest.mark.parametrize("how", ["on-close", "suppress"])
@pytest.mark.parametrize("windows", WINDOWS)
def test_a_window_has_one_final_result_and_a_record_one_final_session(windows: str, how: str, cache_bytes: int) -> None:
    builder, draw = StreamsBuilder(), random.Random(1)
    final_results(builder.stream("in"), WINDOWS[windows], how).to("out")
    with TopologyTestDriver(builder.build(), {"statestore.cache.max.bytes": cache_bytes}) as driver:
        for number in range(200):
            driver.pipe_record("in", draw.choice([b"x", b"y", b"z"]), b"[%d]" % number, number + draw.randrange(8), ())
        results = driver.create_output_topic("out", serdes.BYTES).read_key_values_to_list()
    assert set(Counter(key for key, _ in results).values()) == {1}
    if "session" in windows:
        assert set(Counter(number for _, numbers in results for number in numbers).values()) == {1}


@pytest.mark.parametrize("how", ["on-close", "suppress"])
def test_a_record_for_a_closed_session_starts_another(how: str) -> None:
    builder = StreamsBuilder()
    final_results(builder.stream("in"), SessionWindows(10_000), how).to("out")
    with TopologyTestDriver(builder.build()) as driver:
        for key, seconds in ((b"a", 0), (b"b", 11), (b"a", 5), (b"b", 16)):
            driver.pipe_record("in", key, b"[%d]" % seconds, seconds * 1_000, ())
        assert driver.create_output_topic("out", serdes.BYTES).read_values_to_list() == [[0], [5]]


def test_a_task_that_waits_commits_its_dead_letter_with_the_offset_and_its_epoch(lab: Lab) -> None:
    source, idle, dead = lab.topic("in", 1), lab.topic("idle", 1), lab.topic("dead", 1)
    builder = StreamsBuilder()
    builder.stream(source).merge(builder.stream(idle)).to(lab.topic("out", 1))
    config = lab.config(max_task_idle_ms=600_000) | SKIPPING | {"errors.dead.letter.queue.topic.name": dead}
    with Admin(lab.servers) as admin:
        for count in (1, 2):
            with Streams(builder.build(), config) as streams:
                streams.wait("RUNNING", timeout_s=60)
                lab.write(source, (str(count), "not JSON"))
                found = lab.read(dead, lambda records, key=b"%d" % count: key in [r.key for r in records])  # type: ignore[misc]
            assert len(found) == count
        committed = admin.offsets.committed(lab.name, require_stable=True)[TopicPartition(source, 0)]
    assert (committed.offset, committed.leader_epoch) == (2, 0)


class KeepsDuplicates(Processor[Any, Any, Any, Any]):
    def init(self, context: ProcessorContext) -> None:
        self.store = context.get_state_store("seen")

    def process(self, record: Record[Any, Any]) -> None:
        self.store.put("key", ValueAndTimestamp(record.value, record.timestamp), 0)


def test_duplicates_in_a_window_store_have_different_changelog_keys_after_a_restart(lab: Lab) -> None:
    """Otherwise compaction would keep only one of them."""
    source, changelog = lab.topic("in", 1), f"{lab.name}-seen-changelog"
    topology = Topology().add_source("source", source).add_processor("keep", KeepsDuplicates, "source")
    topology.add_state_store(stores.window_store("seen", 1_000, 1_000, duplicates=True), "keep")
    with Producer(lab.servers) as producer, Admin(lab.servers) as admin:
        for count in (1, 2):
            producer.send(source, b"1")
            with Streams(topology, lab.config()):
                wait_until(lambda count=count: count in [o.offset for o in admin.offsets.committed(lab.name).values()])  # type: ignore[misc]
    assert len({record.key for record in lab.read(changelog, lambda records: len(records) == 2)}) == 2
