"""Applications on a broker. OTTLA_TEST_SERVERS=host:port runs them on another one."""

from __future__ import annotations

import json
import socket
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any

import anyio
import httpx
import pytest

import ottla
from ottla.client._consumer.core.membership import Membership, Outcome
from ottla.client._producer.partitioner import partition_for
from ottla.client.sync import Admin, Producer
from ottla.streams import (
    KeyQuery,
    Materialized,
    RangeQuery,
    Streams,
    StreamsBuilder,
    StreamsError,
    TimeWindows,
    TopologyError,
    TopologyTestDriver,
    ValueAndTimestamp,
    serdes,
)
from ottla.streams.runtime.assignment import decode_assigned, decode_state
from tests.kit.ports import free_port
from tests.streams.lab import TEXT, TIMEOUT_S, Lab, contents, task_states, until, word_count


@pytest.mark.parametrize("backend", ["asyncio", "trio"])
def test_an_application_runs_alongside_an_event_loop(lab: Lab, backend: str) -> None:
    lines, counts = lab.topic("lines"), lab.topic("counts")

    async def main() -> None:
        async with Streams(word_count(lines, counts), lab.config()) as streams:
            await streams.wait_for("RUNNING")
            await anyio.to_thread.run_sync(lab.write, lines, "a b a", "b c")
            await anyio.to_thread.run_sync(lab.totals, counts, {"a": 2, "b": 2, "c": 1})
        assert streams.state == "NOT_RUNNING"

    anyio.run(main, backend=backend)


def test_records_are_read_on_the_stream_thread(lab: Lab) -> None:
    lines, copies, threads = lab.topic("lines"), lab.topic("copies"), set()

    def read(data: bytes) -> int:
        threads.add(threading.current_thread().name)
        return int(data)

    builder = StreamsBuilder()
    builder.stream(lines, value_serde=serdes.Serde(bytes, read)).to(copies, value_serde=serdes.LONG)
    lab.write(lines, ("a", "2"), ("b", "1"))
    with Streams(builder.build(), lab.config()) as streams:
        lab.totals(copies, {"a": 2, "b": 1})
        assert threads == {thread["name"] for thread in streams.status()["threads"]}


@pytest.mark.parametrize("guarantee", ["exactly_once_v2", "at_least_once"])
def test_state_is_restored_from_disk_or_from_the_changelog(lab: Lab, guarantee: str) -> None:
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
        until(lambda: contents(streams) == {"a": 3, "b": 2})


@pytest.mark.parametrize("protocol", ["classic", "streams"])
def test_instances_serve_queries_for_each_other(lab: Lab, protocol: str) -> None:
    lines, counts = lab.topic("lines"), lab.topic("counts")
    topology, ports = word_count(lines, counts), [free_port(), free_port()]
    words = [f"w{number}" for number in range(20)]
    lab.write(lines, *words)

    def instance(port: int) -> Streams:
        return Streams(topology, lab.config(application_server=f"127.0.0.1:{port}", group_protocol=protocol))

    with instance(ports[0]) as one, instance(ports[1]) as two:
        lab.totals(counts, dict.fromkeys(words, 1))
        until(lambda: task_states(one) == task_states(two) == ["running"] * 2)
        until(lambda: contents(one) == contents(two) == dict.fromkeys(words, 1))
        found = [each.query("counts", RangeQuery()) for each in (one, two)]
        assert found[0] == found[1]
        assert [key for key, _ in found[0]] == sorted(words)
        for word in words[:5]:
            ((key, value),) = two.query("counts", KeyQuery(key=word))
            assert (key, value.value) == (word, 1)
            assert isinstance(value, ValueAndTimestamp)
            host, _, partition = one.query_metadata_for_key("counts", word)
            (owner,) = (each for each in (one, two) if each.settings.application_server == host)
            assert partition == partition_for(word.encode(), 2)
            assert f"1_{partition}" in [task["id"] for task in owner.status()["tasks"]]
        with urllib.request.urlopen(f"http://127.0.0.1:{ports[0]}/stores/counts/w3") as response:
            assert [(row["key"], row["value"]) for row in json.load(response)["rows"]] == [("w3", 1)]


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


@pytest.mark.parametrize("exists", [True, False], ids=["old topic", "topic made by its first record"])
def test_all_windows_of_a_key_go_to_the_partition_of_that_key(tmp_path: Path, exists: bool) -> None:
    with ottla.embedded(settings={"num.partitions": "5"}) as broker:
        lab = Lab(broker.bootstrap_servers, tmp_path)
        clicks, counts = lab.topic("clicks"), lab.topic("counts", 5) if exists else "counts"
        builder = StreamsBuilder()
        windows = builder.stream(clicks, **TEXT).group_by_key().windowed_by(TimeWindows(size_ms=10, advance_ms=1))
        windows.count().to_stream().to(counts)
        lab.write(clicks, ("ada", "home"), ("bob", "home"))
        with Streams(builder.build(), lab.config()), Admin(lab.servers) as admin:
            until(lambda: counts in {topic.name for topic in admin.topics.list_topics()})
            records = lab.read(counts, lambda records: len(records) == 20)
    assert {(r.key[:-8], r.partition) for r in records} == {(key, partition_for(key, 5)) for key in (b"ada", b"bob")}


def test_a_foreign_key_finds_rows_that_another_hash_has_placed(lab: Lab) -> None:
    orders, customers, shipments = (lab.topic(name) for name in ("orders", "customers", "shipments"))
    builder = StreamsBuilder()
    joined = builder.table(orders, **TEXT).join(
        builder.table(customers, **TEXT), max, foreign_key=str, other_partitioner=lambda topic, key, _, count: [0]
    )
    joined.to_stream().to(shipments, **TEXT)
    names = [f"c{number}" for number in range(8)]
    with Producer(lab.servers) as producer:
        for name in names:
            producer.send(customers, b"found", key=name.encode(), partition=0)
    lab.write(orders, *((name, name) for name in names))
    with Streams(builder.build(), lab.config(retry_backoff_ms=50)):
        found = lab.read(shipments, lambda records: len({record.key for record in records}) == len(names))
    assert {record.value for record in found} == {b"found"}


def test_the_query_port_rejects_web_sites_and_invalid_requests(lab: Lab) -> None:
    lines, counts, address = lab.topic("lines"), lab.topic("counts"), f"127.0.0.1:{free_port()}"
    config = lab.config(application_server=address)
    with Streams(word_count(lines, counts), config), httpx.Client(base_url=f"http://{address}", timeout=60) as client:
        assert client.get("/status").status_code == 200
        assert client.get("/status", headers={"host": "rebound.test"}).status_code == 403
        assert client.get("/status", headers={"origin": "http://other.test"}).status_code == 403
        assert client.get("/stores/missing").status_code == client.get("/other").status_code == 404
        for body in (b"x", b"1", b"[" * 500_000):
            assert client.post("/stores/counts?partition=0", content=body).status_code == 400
        assert client.post("/stores/counts?partition=0", content=bytes(2 << 20)).status_code == 413
        with pytest.raises(OSError, match=rf"cannot listen on {address}: .*application\.server"):
            Streams(word_count(lines, counts), config).start()


def test_an_instance_that_failed_closes_itself(lab: Lab) -> None:
    streams = Streams(word_count("missing", "counts"), lab.config(application_server=f"127.0.0.1:{free_port()}"))
    streams.start()
    assert streams.wait("ERROR", timeout_s=TIMEOUT_S) == "ERROR"
    with socket.create_server(("127.0.0.1", int(streams.settings.application_server.rpartition(":")[2]))):
        assert "missing" in str(streams.error)


def test_an_instance_can_start_paused_in_a_thread_of_the_program(lab: Lab) -> None:
    lines, counts = lab.topic("lines"), lab.topic("counts")
    lab.write(lines, "a")
    streams = Streams(word_count(lines, counts), lab.config())
    streams.pause()
    with ThreadPoolExecutor() as threads, closing(streams):
        running = threads.submit(streams.run)
        streams.wait(timeout_s=TIMEOUT_S)
        assert streams.status()["paused"]
        streams.resume()
        lab.totals(counts, {"a": 1})
    running.result()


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


def test_a_replaced_thread_resumes_from_the_committed_offsets(lab: Lab) -> None:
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


def test_mismatched_or_missing_topics_are_reported(lab: Lab) -> None:
    two, three = lab.topic("two", 2), lab.topic("three", 3)
    builder = StreamsBuilder()
    builder.stream(two).join(builder.table(three), lambda one, other: one).to(two)
    with pytest.raises(StreamsError, match=r"has 2, .*has 3|has 3, .*has 2") as rejected:
        with Streams(builder.build(), lab.config()) as streams:
            streams.wait(timeout_s=TIMEOUT_S)
    assert isinstance(rejected.value.__cause__, TopologyError)
    assert rejected.value.node == "KSTREAM-SOURCE-0000000000"
    builder = StreamsBuilder()
    builder.stream("nowhere").to(two)
    topology = builder.build()
    with pytest.raises(StreamsError, match="reads topic nowhere, which does not exist"):
        with Streams(topology, lab.config()) as streams:
            streams.wait(timeout_s=TIMEOUT_S)
    with pytest.raises(ValueError, match=r"did you mean 'state\.dir'"):
        Streams(topology, {"state.dirs": "x"})


def test_global_tables_are_complete_on_every_instance(lab: Lab) -> None:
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


def test_each_thread_is_a_separate_static_member(lab: Lab) -> None:
    lines, counts = lab.topic("lines"), lab.topic("counts")
    with Streams(word_count(lines, counts), lab.config(num_stream_threads=2, group_instance_id="host")) as streams:
        streams.wait(timeout_s=TIMEOUT_S)
        lab.write(lines, "a b", "a")
        lab.totals(counts, {"a": 2, "b": 1})
        with Admin(lab.servers) as admin:
            assert {member.group_instance_id for member in admin.groups.describe(lab.name).members} == {
                "host-1",
                "host-2",
            }


@pytest.mark.parametrize("protocol", ["classic", "streams"])
def test_threads_are_added_and_removed(lab: Lab, protocol: str) -> None:
    lines, counts = lab.topic("lines"), lab.topic("counts")
    with Streams(word_count(lines, counts), lab.config(group_protocol=protocol)) as streams:
        lab.write(lines, "a b", "c d")
        name = streams.add_thread()
        until(lambda: len({task["thread"] for task in streams.status()["tasks"]}) == 2)
        assert [streams.remove_thread(), streams.remove_thread()] == [name, None]
        lab.write(lines, "a b", "c d")
        lab.totals(counts, dict.fromkeys("abcd", 2))


@pytest.mark.parametrize("protocol", ["classic", "streams"])
def test_an_error_can_end_all_instances_and_they_can_start_again(
    lab: Lab, protocol: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    on_sync, missed = Membership.on_sync, []

    def miss_the_first_notices(member: Membership, response: Any) -> Outcome:
        """As if another rebalance had begun before the healthy instance fetched its assignment."""
        outcome = on_sync(member, response)
        if member.group_id == lab.name and outcome is Outcome.ASSIGNED and len(missed) < 2:
            own = decode_state(member.assignors[0].user_data([], 0))
            if decode_assigned(member.user_data).is_stopping and not own.is_stopping:
                missed.append(response)
                member.request_rejoin()
        return outcome

    monkeypatch.setattr(Membership, "on_sync", miss_the_first_notices)
    numbers, out = lab.topic("numbers"), lab.topic("out")
    builder = StreamsBuilder()
    builder.stream(numbers, **TEXT).map_values(int).to(out)
    topology, config = builder.build(), lab.config(group_protocol=protocol)
    both = [Streams(topology, config, uncaught_exception_handler=lambda _: "shutdown-application") for _ in range(2)]
    try:
        for each in both:
            each.start()
        until(lambda: all(task_states(each) == ["running"] for each in both))
        lab.write(numbers, "x")
        until(lambda: all(each.error for each in both))
    finally:
        for each in both:
            each.close()
    assert sorted("another instance" in str(each.error) for each in both) == [False, True]
    assert len(missed) == (2 if protocol == "classic" else 0)
    lab.write(numbers, "1")
    with Streams(topology, config | {"processing.exception.handler": "log-and-continue"}):
        lab.read(out, bool)


def test_running_tasks_read_new_topics_of_a_pattern(lab: Lab) -> None:
    first, counts = lab.topic("in-1"), lab.topic("counts")
    builder = StreamsBuilder()
    builder.stream(pattern=f"{lab.name}-in-.*", **TEXT).group_by_key().count().to_stream().to(counts)
    lab.write(first, ("a", "x"))
    with Streams(builder.build(), lab.config(metadata_max_age_ms=100)):
        lab.totals(counts, {"a": 1})
        lab.write(lab.topic("in-2"), ("a", "x"), ("b", "x"))
        lab.totals(counts, {"a": 2, "b": 1})


def test_listeners_may_query_and_close(lab: Lab) -> None:
    lines, counts = lab.topic("lines"), lab.topic("counts")
    lab.write(lines, "a b c d")
    with Streams(word_count(lines, counts), lab.config()):
        lab.totals(counts, dict.fromkeys("abcd", 1))
    responses: list[object] = []

    def listener(event: object, *_: object) -> None:
        try:
            responses.append(contents(streams))
        except StreamsError as error:
            responses.append(error)
        else:
            streams.close()

    config = lab.config(num_stream_threads=2, state_dir=lab.directory / "elsewhere")
    streams = Streams(word_count(lines, counts), config, state_listener=listener, restore_listener=listener)
    with streams:
        streams.wait("NOT_RUNNING", timeout_s=TIMEOUT_S)
    assert dict.fromkeys("abcd", 1) in responses


def test_http_serves_windows_and_versions(lab: Lab) -> None:
    clicks, prices, address = lab.topic("clicks"), lab.topic("prices"), f"127.0.0.1:{free_port()}"
    builder = StreamsBuilder()
    grouped = builder.stream(clicks, **TEXT).group_by_key()
    grouped.windowed_by(TimeWindows(size_ms=10)).count(Materialized(name="windows", retention_ms=1_000))
    builder.table(prices, Materialized(name="prices", history_retention_ms=1_000), key_serde=serdes.LONG)
    now = int(time.time()) * 1000
    with Producer(lab.servers) as producer:
        for age, price in ((1, b"5"), (2, None), (13, b"6")):
            producer.send(clicks, b"x", key=b"1", timestamp_ms=now + age)
            producer.send(prices, price, key=serdes.LONG.serialize(7), timestamp_ms=now + age)

    def values(path: str) -> list[Any]:
        with urllib.request.urlopen(f"http://{address}/stores/{path}") as response:
            return [row["value"] for row in json.load(response)["rows"]]

    with Streams(builder.build(), lab.config(application_server=address)) as streams:
        streams.wait(timeout_s=TIMEOUT_S)
        until(lambda: values("windows/1") == [2, 1] and values("prices/7") == [6])
        assert values(f"windows?first_ms={now + 10}") == [1]
        assert values("prices/7?first_ms=0") == [6, 5]
        assert values(f"prices/7?as_of_ms={now + 1}") == [5]
        assert values("prices?first=8") == []


def test_an_instance_stops_while_no_broker_responds(lab: Lab) -> None:
    streams = Streams(word_count("a", "b"), lab.config(bootstrap_servers="127.0.0.1:1", request_timeout_ms=600_000))
    streams.start()
    until(lambda: streams.status()["threads"][0]["state"] == "rebalancing")
    assert streams.close()


def test_a_stopped_application_can_change_its_protocol(lab: Lab) -> None:
    lines, counts = lab.topic("lines"), lab.topic("counts")
    for count, protocol in enumerate(("classic", "streams", "classic", "streams"), 1):
        lab.write(lines, "a")
        with Streams(word_count(lines, counts), lab.config(group_protocol=protocol)):
            lab.totals(counts, {"a": count})


def test_the_driver_and_an_application_keep_a_window_for_the_slower_side_of_a_join(lab: Lab) -> None:
    a, b, out = (lab.topic(name, 1) for name in ("a", "b", "out"))
    builder, events = StreamsBuilder(), [(a, 1_000), (a, 600_000), (b, 1_000)]
    one, other = (builder.stream(topic).group_by_key().windowed_by(TimeWindows(60_000)).count() for topic in (a, b))
    one.outer_join(other, lambda *counts: counts).to_stream().to(out)
    with TopologyTestDriver(builder.build()) as driver:
        for topic, timestamp in events:
            driver.create_input_topic(topic).pipe_input("k", 0, timestamp)
        tested = driver.create_output_topic(out, serdes.BYTES).read_values_to_list()
    with Streams(builder.build(), lab.config()), Producer(lab.servers) as producer:
        for number, (topic, timestamp) in enumerate(events, 1):
            producer.send(topic, b"0", key=b"k", timestamp_ms=timestamp)
            records = lab.read(out, lambda records: len(records) >= number)  # noqa: B023  # it is called at once
    assert (
        [serdes.JSON.deserialize(record.value or b"") for record in records] == tested == [[1, None], [1, None], [1, 1]]
    )
