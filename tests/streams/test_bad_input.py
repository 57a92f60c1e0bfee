"""Bad records, foreign state and a full disk end in an error that names the node, and lose nothing."""

from __future__ import annotations

import sqlite3
import time
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import ottla
from ottla.client.sync import Producer
from ottla.streams import (
    Materialized,
    Streams,
    StreamsBuilder,
    StreamsError,
    TimeWindows,
    Topology,
)
from ottla.streams.runtime.disk import FILE_NAME, TaskDatabase
from ottla.streams.runtime.state_directory import StateDirectory
from tests.streams.lab import TEXT, TIMEOUT_S, Lab, contents, until, word_count


def failure(topology: Topology, config: dict[str, Any]) -> StreamsError:
    with pytest.raises(StreamsError) as failed, Streams(topology, config) as streams:
        streams.wait("NOT_RUNNING", timeout_s=TIMEOUT_S)
    return failed.value


def test_unreadable_late_and_keyless_records(lab: Lab) -> None:
    clicks, now = lab.topic("clicks", 1), int(time.time() * 1000)
    builder = StreamsBuilder()
    builder.stream(clicks, name="read").group_by_key().windowed_by(TimeWindows(size_ms=10)).count(name="count")
    topology = builder.build()
    with Producer(lab.servers) as producer:
        for key, value, age_ms in ((b"a", b"1", 0), (b"a", b"{", 0), (None, b"1", 0), (b"a", b"1", 100)):
            producer.send(clicks, value, key=key, timestamp_ms=now - age_ms)
    error = failure(topology, lab.config())
    assert error.node == "read"
    assert f"{clicks}-0 offset 1" in str(error)
    with Streams(topology, lab.config(deserialization_exception_handler="log-and-continue")) as streams:
        until(
            lambda: (
                sorted(d["node"] for t in streams.status()["tasks"] for d in t["dropped"]) == ["count", "count", "read"]
            )
        )


def test_a_result_that_is_too_large_goes_to_the_production_handler(lab: Lab) -> None:
    sizes, out = lab.topic("sizes", 1), lab.topic("out")
    builder = StreamsBuilder()
    builder.stream(sizes).map_values(lambda size: "x" * size).to(out, name="write", **TEXT)
    topology = builder.build()
    lab.write(sizes, ("a", "2000000"), ("a", "2"))
    assert failure(topology, lab.config()).node == "write"
    with Streams(topology, lab.config(production_exception_handler="log-and-continue")):
        assert [record.value for record in lab.read(out, bool)] == [b"xx"]


@pytest.mark.parametrize("part", ["key", "header", "changelog", "cached changelog"])
def test_any_oversized_part_goes_to_the_production_handler(lab: Lab, part: str) -> None:
    keys, out = lab.topic("keys", 1), lab.topic("out", 1)
    builder = StreamsBuilder()
    stream = builder.stream(keys)
    if "changelog" in part:
        stream = stream.group_by_key().count(Materialized(caching="cached" in part), name="count").to_stream()
    stream.to(out, name="write")
    topology, config = builder.build(), lab.config(producer_max_request_size=1_000)
    with Producer(lab.servers) as producer:
        large = b"x" * 1_000
        producer.send(keys, b"1", **({"headers": [("h", large)]} if part == "header" else {"key": large}))
        producer.send(keys, b"1", key=b"small")
    assert failure(topology, config).node == ("count" if "changelog" in part else "write")
    with Streams(topology, config | {"production.exception.handler": "log-and-continue"}):
        assert [record.key for record in lab.read(out, bool)] == [b"small"]


@pytest.mark.parametrize("table", ["store counts", "facts"], ids=["at a record", "at the start"])
def test_a_corrupt_file_is_restored_from_the_changelog(lab: Lab, table: str) -> None:
    keys, counts = lab.topic("keys", 1), lab.topic("counts")
    builder = StreamsBuilder()
    builder.stream(keys).group_by_key().count(Materialized(name="counts")).to_stream().to(counts)
    topology, config = builder.build(), lab.config(processing_exception_handler="log-and-continue")
    lab.write(keys, ("a", "1"), ("b", "1"))
    with Streams(topology, config):
        lab.totals(counts, {"a": 1, "b": 1})
    (path,) = lab.directory.rglob(FILE_NAME)
    with closing(sqlite3.connect(path)) as database:
        (page,) = database.execute("SELECT rootpage FROM sqlite_master WHERE name = ?", (table,)).fetchone()
        (size,) = database.execute("PRAGMA page_size").fetchone()
    with path.open("r+b") as file:
        file.seek((page - 1) * size)
        file.write(bytes(size))
    lab.write(keys, ("a", "1"))
    with Streams(topology, config) as streams:
        lab.totals(counts, {"a": 2, "b": 1})
        until(lambda: contents(streams) == {"a": 2, "b": 1})


def test_the_store_of_another_topology_is_rejected(lab: Lab) -> None:
    keys, counts = lab.topic("keys", 1), lab.topic("counts")
    before, after = StreamsBuilder(), StreamsBuilder()
    before.stream(keys).group_by_key().count(Materialized(name="counts")).to_stream().to(counts)
    after.stream(keys).group_by_key().windowed_by(TimeWindows(size_ms=10)).count(Materialized(name="counts"), name="n")
    lab.write(keys, ("a", "1"))
    with Streams(before.build(), lab.config()):
        lab.totals(counts, {"a": 1})
    topology = after.build()
    for state_dir in ("state", "elsewhere"):  # the old state is read from disk first, then from the changelog
        error = failure(topology, lab.config(state_dir=lab.directory / state_dir))
        assert error.node == "n"
        assert "another topology" in str(error)


@pytest.mark.parametrize("memory_bytes", [10_000, 100_000_000], ids=["at a record", "at a commit"])
def test_no_handler_skips_a_full_disk(lab: Lab, monkeypatch: pytest.MonkeyPatch, memory_bytes: int) -> None:
    keys, counts = lab.topic("keys", 1), lab.topic("counts")
    builder = StreamsBuilder()
    builder.stream(keys).group_by_key().count(name="count").to_stream().to(counts)
    topology, names = builder.build(), [f"{number:0200}" for number in range(500)]
    config = lab.config(processing_exception_handler="log-and-continue", state_memory_max_bytes=memory_bytes)
    lab.write(keys, *((name, "1") for name in names))

    class Small(TaskDatabase):
        def _open(self) -> None:
            super()._open()
            self.execute("PRAGMA max_page_count=16")  # beyond this size, SQLite reports a full disk

    with monkeypatch.context() as patch:
        patch.setattr("ottla.streams.runtime.stream_task.TaskDatabase", Small)
        error = failure(topology, config)
    assert error.node == "count"
    assert "disk is full" in str(error)
    with Streams(topology, config):
        lab.totals(counts, dict.fromkeys(names, 1))


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("commit.interval.ms", 60_000),
        ("application.server", "nowhere"),
        ("group.protocol", "consumer"),
        ("main.consumer.session.timeout.ms", 0),
        ("producer.transactional.id", "mine"),
    ],
)
def test_an_invalid_setting_is_reported(lab: Lab, key: str, value: object) -> None:
    with pytest.raises(ValueError, match=key):
        Streams(Topology(), lab.config() | {key: value})


def test_all_clients_of_an_application_log_in(tmp_path: Path) -> None:
    module = "org.apache.kafka.common.security.plain.PlainLoginModule"
    settings = {
        "listeners": "PLAINTEXT://127.0.0.1:0,LOGIN://127.0.0.1:0",
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,LOGIN:SASL_PLAINTEXT",
        "sasl.enabled.mechanisms": "PLAIN",
        "listener.name.login.plain.sasl.jaas.config": f"{module} required user_ann=secret;",
    }
    with ottla.embedded(settings=settings) as broker:
        lab = Lab(broker.bootstrap_servers, tmp_path)
        lines, counts = lab.topic("lines"), lab.topic("counts")
        config = lab.config(
            bootstrap_servers=f"127.0.0.1:{broker.ready.listeners['LOGIN'].port}",
            security_protocol="SASL_PLAINTEXT",
            sasl_mechanism="PLAIN",
            sasl_username="ann",
        )
        assert "auth" in str(failure(word_count(lines, counts), config | {"sasl.password": "wrong"})).lower()
        lab.write(lines, "a a")
        with Streams(word_count(lines, counts), config | {"sasl.password": "secret"}):
            lab.totals(counts, {"a": 2})


@pytest.mark.parametrize("handler", [lambda _: "replace-thread", lambda _: 1 / 0], ids=["replace", "raises"])
def test_a_fatal_thread_error_stops_the_instance_with_that_error(lab: Lab, handler: Any) -> None:
    keys, out = lab.topic("keys", 1), lab.topic("out")
    builder = StreamsBuilder()
    builder.stream(keys).select_key(lambda *_: "x" * 2_000_000).to(out)
    lab.write(keys, ("a", "1"))
    config = lab.config(producer_max_request_size=10_000_000)
    with pytest.raises(StreamsError, match="a broker rejected"):
        with Streams(builder.build(), config, uncaught_exception_handler=handler) as streams:
            streams.wait("NOT_RUNNING", timeout_s=TIMEOUT_S)
    assert streams.state == "ERROR"


def test_other_users_cannot_read_the_state(tmp_path: Path) -> None:
    with closing(StateDirectory(tmp_path, "app")) as state:
        assert not state.path.stat().st_mode & 0o007
