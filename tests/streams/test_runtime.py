"""Applications on a broker. OTTLA_TEST_SERVERS=host:port runs them on another one."""

from __future__ import annotations

import json
import os
import socket
import time
import urllib.request
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import anyio
import pytest

from ottla.client import ConsumerRecord, NewTopic, TopicPartition
from ottla.client.sync import Admin, Consumer, Producer
from ottla.streams import (
    KeyQuery,
    Materialized,
    RangeQuery,
    Restoration,
    Streams,
    StreamsBuilder,
    StreamsError,
    Topology,
    TopologyError,
    ValueAndTimestamp,
    serdes,
)
from ottla.testing.broker import EmbeddedBroker

TEXT: dict[str, Any] = {"key_serde": serdes.STRING, "value_serde": serdes.STRING}
TIMEOUT_S = 60


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    if given := os.environ.get("OTTLA_TEST_SERVERS"):
        yield given
        return
    with EmbeddedBroker(tmp_path_factory.mktemp("streams") / "d") as broker:
        yield broker.bootstrap_servers


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        return int(taken.getsockname()[1])


class Lab:
    """Topics and settings of one test."""

    def __init__(self, servers: str, directory: Path) -> None:
        self.servers, self.directory = servers, directory
        self.name = f"a{uuid.uuid4().hex[:8]}"

    def topic(self, name: str, partitions: int = 2) -> str:
        with Admin(self.servers) as admin:
            admin.topics.create([NewTopic(name=f"{self.name}-{name}", partitions=partitions)])
        return f"{self.name}-{name}"

    def write(self, topic: str, *values: str | tuple[str, str | None]) -> None:
        with Producer(self.servers) as producer:
            for number, value in enumerate(values):
                key, content = (None, value) if isinstance(value, str) else value
                producer.send(
                    topic,
                    None if content is None else content.encode(),
                    key=None if key is None else key.encode(),
                    partition=number % 2 if key is None else None,
                )

    def config(self, **settings: object) -> dict[str, Any]:
        return {
            "application.id": self.name,
            "bootstrap.servers": self.servers,
            "state.dir": str(self.directory / "state"),
            "processing.guarantee": "exactly_once_v2",
        } | {name.replace("_", "."): value for name, value in settings.items()}

    def read(self, topic: str, enough: Callable[[list[ConsumerRecord]], bool]) -> list[ConsumerRecord]:
        records: list[ConsumerRecord] = []
        until_s = time.monotonic() + TIMEOUT_S
        with Consumer(self.servers, isolation_level="read_committed", auto_offset_reset="earliest") as consumer:
            with Admin(self.servers) as admin:
                (found,) = admin.topics.describe(topic)
            consumer.assign([TopicPartition(topic, partition) for partition in found.partitions])
            while not enough(records):
                assert time.monotonic() < until_s, [(r.key, r.value) for r in records]
                records += consumer.poll(200)
        return records

    def totals(self, topic: str, wanted: dict[str, int]) -> None:
        """Wait until the last counts are these."""

        def last(records: list[ConsumerRecord]) -> dict[str, int]:
            return {(r.key or b"").decode(): int.from_bytes(r.value or b"") for r in records}

        assert last(self.read(topic, lambda records: last(records) == wanted)) == wanted


@pytest.fixture
def lab(servers: str, tmp_path: Path) -> Lab:
    return Lab(servers, tmp_path)


def word_count(source: str, target: str) -> Topology:
    builder = StreamsBuilder()
    words = builder.stream(source, **TEXT).flat_map_values(str.split).group_by(lambda _, word: word)
    words.count(Materialized(name="counts")).to_stream().to(target)
    return builder.build()


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_an_application_runs_beside_an_event_loop(lab: Lab, backend: str) -> None:
    lines, counts = lab.topic("lines"), lab.topic("counts")

    async def main() -> None:
        async with Streams(word_count(lines, counts), lab.config()) as streams:
            await streams.wait_for("RUNNING")
            await anyio.to_thread.run_sync(lab.write, lines, "a b a", "b c")
            await anyio.to_thread.run_sync(lab.totals, counts, {"a": 2, "b": 2, "c": 1})
        assert streams.state == "NOT_RUNNING"

    anyio.run(main, backend=backend)


@pytest.mark.parametrize("guarantee", ["exactly_once_v2", "at_least_once"])
def test_state_comes_back_from_the_disk_or_from_the_changelog(lab: Lab, guarantee: str) -> None:
    lines, counts = lab.topic("lines"), lab.topic("counts")
    topology = word_count(lines, counts)
    how = {"processing.guarantee": guarantee, "commit.interval.ms": 100, "num.stream.threads": 2}
    lab.write(lines, "a b a")
    with Streams(topology, lab.config() | how):
        lab.totals(counts, {"a": 2, "b": 1})
    lab.write(lines, "a")
    with Streams(topology, lab.config() | how):
        lab.totals(counts, {"a": 3, "b": 1})
    lab.write(lines, "b")
    with Streams(topology, lab.config(state_dir=str(lab.directory / "elsewhere")) | how) as streams:
        lab.totals(counts, {"a": 3, "b": 2})
        assert streams.query("counts", KeyQuery(key="a"))[0][1].value == 3


def test_instances_answer_for_each_other(lab: Lab) -> None:
    lines, counts = lab.topic("lines"), lab.topic("counts")
    topology, ports = word_count(lines, counts), [free_port(), free_port()]
    words = [f"w{number}" for number in range(20)]
    lab.write(lines, *words)

    def instance(port: int) -> Streams:
        return Streams(topology, lab.config(application_server=f"127.0.0.1:{port}"))

    with instance(ports[0]) as one, instance(ports[1]) as two:
        lab.totals(counts, dict.fromkeys(words, 1))
        until_s = time.monotonic() + TIMEOUT_S
        while True:
            try:
                found = [s.query("counts", RangeQuery()) for s in (one, two)]
                if {len(share.active) for share in one.environment.assigned.members.values()} == {2}:  # type: ignore[union-attr]
                    break
            except StreamsError:
                assert time.monotonic() < until_s
            time.sleep(0.05)
        assert found[0] == found[1]
        assert [key for key, _ in found[0]] == sorted(words)
        for word in words[:5]:
            ((key, value),) = two.query("counts", KeyQuery(key=word))
            assert (key, value.value) == (word, 1)
            assert isinstance(value, ValueAndTimestamp)
        with urllib.request.urlopen(f"http://127.0.0.1:{ports[0]}/stores/counts/w3") as response:
            assert json.load(response)[0]["value"][0] == 1


def test_the_status_shows_topology_tasks_and_counts(lab: Lab) -> None:
    lines, counts, address = lab.topic("lines"), lab.topic("counts"), f"127.0.0.1:{free_port()}"
    lab.write(lines, "a b a", "c")
    with Streams(word_count(lines, counts), lab.config(application_server=address)):
        lab.totals(counts, {"a": 2, "b": 1, "c": 1})
        with urllib.request.urlopen(f"http://{address}/status") as response:
            status = json.load(response)
    source, *_, sink = status["subtopologies"][0]["nodes"]
    assert (status["state"], status["instances"], source["topics"]) == ("RUNNING", [address], [lines])
    assert {task["id"] for task in status["tasks"]} == {"0_0", "0_1", "1_0", "1_1"}
    assert [sum(task["records"].get(node["name"], 0) for task in status["tasks"]) for node in (source, sink)] == [2, 4]


def test_a_paused_application_processes_nothing(lab: Lab) -> None:
    lines, counts = lab.topic("lines"), lab.topic("counts")
    with Streams(word_count(lines, counts), lab.config()) as streams:
        streams.wait(timeout_s=TIMEOUT_S)
        streams.pause()
        time.sleep(0.3)
        lab.write(lines, "a")
        time.sleep(0.5)
        assert streams.query("counts", KeyQuery(key="a")) == []
        streams.resume()
        lab.totals(counts, {"a": 1})


def test_an_error_names_the_node_and_ends_the_application(lab: Lab) -> None:
    numbers, out = lab.topic("numbers"), lab.topic("out")
    builder = StreamsBuilder()
    builder.stream(numbers, **TEXT).map_values(int, name="to-number").to(out, value_serde=serdes.LONG)
    topology = builder.build()
    lab.write(numbers, "1", "x", "3")
    with pytest.raises(StreamsError, match="to-number failed"), Streams(topology, lab.config()) as streams:
        streams.wait("NOT_RUNNING", timeout_s=TIMEOUT_S)
    assert streams.state == "ERROR"
    settings = {
        "processing.exception.handler": "log-and-continue",
        "errors.dead.letter.queue.topic.name": lab.topic("dead"),
    }
    with Streams(topology, lab.config() | settings):
        assert {r.value for r in lab.read(out, lambda records: len(records) == 2)} == {
            serdes.LONG.serialize(1),
            serdes.LONG.serialize(3),
        }
        (dead,) = lab.read(f"{lab.name}-dead", lambda records: len(records) == 1)
    assert dead.value == b"x"


def test_a_replaced_thread_goes_on_from_what_was_committed(lab: Lab) -> None:
    lines, counts = lab.topic("lines"), lab.topic("counts")
    failures: list[BaseException] = []
    builder = StreamsBuilder()

    def fragile(word: str) -> str:
        if word == "boom" and not failures:
            raise RuntimeError("once")
        return word

    words = builder.stream(lines, **TEXT).flat_map_values(str.split).map_values(fragile)
    words.group_by(lambda _, word: word).count().to_stream().to(counts)

    def replace(error: BaseException) -> str:
        failures.append(error)
        return "replace-thread"

    lab.write(lines, "a boom a")
    with Streams(builder.build(), lab.config(), uncaught_exception_handler=replace):  # type: ignore[arg-type]
        lab.totals(counts, {"a": 2, "boom": 1})
    assert len(failures) == 1


def test_what_does_not_fit_is_said(lab: Lab) -> None:
    two, three = lab.topic("two", 2), lab.topic("three", 3)
    builder = StreamsBuilder()
    builder.stream(two).join(builder.table(three), lambda one, other: one).to(two)
    with pytest.raises(StreamsError, match=r"has 2, .*has 3|has 3, .*has 2") as refused:
        with Streams(builder.build(), lab.config()) as streams:
            streams.wait(timeout_s=TIMEOUT_S)
    assert isinstance(refused.value.__cause__, TopologyError)
    builder = StreamsBuilder()
    builder.stream("nowhere").to(two)
    topology = builder.build()
    with pytest.raises(StreamsError, match="reads topic nowhere, which does not exist"):
        with Streams(topology, lab.config()) as streams:
            streams.wait(timeout_s=TIMEOUT_S)
    with pytest.raises(ValueError, match=r"did you mean 'state\.dir'"):
        Streams(topology, {"state.dirs": "x"})


def test_global_tables_are_whole_on_every_instance(lab: Lab) -> None:
    orders, customers, out = lab.topic("orders"), lab.topic("customers"), lab.topic("out")
    lab.write(customers, *((f"c{number}", f"name {number}") for number in range(10)))
    builder = StreamsBuilder()
    table = builder.global_table(customers, **TEXT)
    named = builder.stream(orders, **TEXT).join(table, "{}: {}".format, selector=lambda key, value: value)
    named.to(out, **TEXT)
    lab.write(orders, *((f"o{number}", f"c{number}") for number in range(10)))
    with Streams(builder.build(), lab.config()):
        found = lab.read(out, lambda records: len(records) == 10)
    assert {r.value for r in found} == {b"c%d: name %d" % (number, number) for number in range(10)}


def test_a_snapshot_spares_the_changelog(lab: Lab) -> None:
    lines, counts = lab.topic("lines"), lab.topic("counts")
    topology, place = word_count(lines, counts), lab.directory / "snapshots"
    snapshots = {"state.snapshot.dir": f"file://{place}", "state.snapshot.interval.ms": 1}
    restored: dict[str, int] = {}

    def note(restoration: Restoration) -> None:
        restored[restoration.task] = restoration.restored_records

    lab.write(lines, *["a b"] * 200)
    with Streams(topology, lab.config(statestore_cache_max_bytes=0) | snapshots):
        lab.totals(counts, {"a": 200, "b": 200})
        until_s = time.monotonic() + TIMEOUT_S
        while len(list(place.rglob("1_*.db"))) < 2:
            lab.write(lines, "c", "d")
            assert time.monotonic() < until_s
            time.sleep(0.1)
        before = lab.read(counts, lambda records: len(records) >= 400)
    lab.write(lines, "a")
    for name, others in (("with", snapshots), ("without", {})):
        restored.clear()
        config = lab.config(state_dir=str(lab.directory / name)) | others
        with Streams(topology, config, restore_listener=note) as streams:
            streams.wait(timeout_s=TIMEOUT_S)
            assert streams.query("counts", KeyQuery(key="b"))[0][1].value == 200
        assert (sum(restored.values()) >= 400) == (name == "without"), (restored, len(before))
