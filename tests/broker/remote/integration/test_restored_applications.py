"""A restore under real processes: the registry, exactly-once Streams, Connect's source and sink, and a table."""

from __future__ import annotations

import json
import shutil
import subprocess
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from ottla import embedded
from ottla.client import NewTopic, TopicPartition
from ottla.client.sync import Admin, Consumer, Producer
from ottla.offline.restore import restore
from ottla.streams import Streams, StreamsError
from ottla.testing.broker import BrokerProcess
from tests.golden.connect.calls import FILE, Rest
from tests.kit.buckets import DISKLESS, bucket_settings, newest_snapshot
from tests.kit.connect_worker import distributed, lines_of, make_source
from tests.kit.console import serving
from tests.kit.operating import OTTLA
from tests.kit.streams_instance import TOPICS, Instance
from tests.kit.waiting import wait_until
from tests.streams.lab import Lab, word_count

COUNTS = TopicPartition("counts", 0)
CONNECT = {"config_storage_topic": "settings", "offset_storage_topic": "positions", "status_storage_topic": "states"}
STREAMS = ("topic.diskless.enable=true", "session.timeout.ms=6000", "heartbeat.interval.ms=500")


def ottla(*words: str | Path) -> str:
    return subprocess.run([*OTTLA, *words], check=True, stdout=subprocess.PIPE, text=True, timeout=300).stdout


def register(url: str, subject: str, *fields: str) -> int:
    schema = {"type": "record", "name": "R", "fields": [{"name": name, "type": "int"} for name in fields]}
    status, _, response = Rest(url, Path()).request(
        "POST", f"/subjects/{subject}/versions", {"schema": json.dumps(schema)}
    )
    assert status == 200, response
    return int(response["id"])


def write_lines(file: Path, first: int, end: int) -> None:
    with file.open("a") as appended:
        appended.writelines(f"word {number}\n" for number in range(first, end))


def wait_counted(servers: str, count: int) -> list[int]:
    """Return the committed counts of `word` once they have reached `count`."""
    found: list[int] = []
    with Consumer(servers, auto_offset_reset="earliest", isolation_level="read_committed") as consumer:
        consumer.assign([COUNTS])

        def has_reached() -> bool:
            found.extend(int(record.value or 0) for record in consumer.poll(200) if record.key == b"word")
            return max(found, default=0) >= count

        wait_until(has_reached, lambda: found[-3:], timeout_s=180)
    return found


@pytest.mark.slow
@pytest.mark.parametrize("is_lost", [False, pytest.param(True, marks=pytest.mark.soak)], ids=["latest", "at"])
def test_a_schema_id_is_not_issued_twice(tmp_path: Path, is_lost: bool) -> None:
    settings = {"ottla.remote.storage.url": f"file://{tmp_path}/bucket", "transaction.state.log.num.partitions": "1"}
    with ExitStack() as stack, ExitStack() as first_registry:
        old = stack.enter_context(BrokerProcess(tmp_path / "old", settings=settings))
        servers = old.bootstrap_servers
        running = first_registry.enter_context(serving("registry", "-b", servers))
        with Admin(servers) as admin:
            admin.topics.create([NewTopic(name="payments", configs=DISKLESS)])
        register(running, "early-value", "a")
        wait_until(lambda: "payments" in newest_snapshot(tmp_path / "bucket").topic_ids)
        at_ms = time.time_ns() // 1_000_000 + 1
        wait_until(lambda: time.time() * 1000 > at_ms + 20)
        last_id = register(running, "payments-value", "account", "cents")
        old.kill()
        restore(settings["ottla.remote.storage.url"], tmp_path / "new", at_ms=at_ms if is_lost else None)
        stack.enter_context(BrokerProcess(tmp_path / "new", port=old.port, settings={} if is_lost else settings))
        restarted = stack.enter_context(serving("registry", "-b", servers))
        statuses = [Rest(url, Path()).request("GET", f"/schemas/ids/{last_id}")[0] for url in (running, restarted)]
        assert statuses == [200, 404 if is_lost else 200]
        if is_lost:
            with pytest.raises(AssertionError, match="truncated or restored"):
                register(running, "people-value", "id", "age")
            first_registry.close()
        assert register(restarted, "people-value", "id", "age") > last_id


@pytest.mark.slow
def test_an_application_does_not_start_without_its_state(tmp_path: Path) -> None:
    settings = bucket_settings(tmp_path / "bucket")
    with embedded(settings=settings) as old:
        lab = Lab(old.bootstrap_servers, tmp_path)
        lines, counts = old.create_topic("lines", configs=DISKLESS), lab.topic("counts")
        lab.write(lines, ("key", "a a"))
        with Streams(word_count(lines, counts), lab.config()):
            lab.totals(counts, {"a": 2})
        wait_until(lambda: newest_snapshot(tmp_path / "bucket").topic(f"{lab.name}-counts-changelog"))
    restore(f"file://{tmp_path}/bucket", tmp_path / "new")
    with embedded(tmp_path / "new", settings=settings) as new:
        streams = Streams(word_count(lines, counts), lab.config(bootstrap_servers=new.bootstrap_servers))
        with pytest.raises(StreamsError, match="counts-changelog lost its records"), streams:
            streams.wait("ERROR", timeout_s=60)


@pytest.mark.soak
def test_applications_continue_after_a_restore(tmp_path: Path) -> None:
    from tests.kit import tables  # it skips the test without pyiceberg

    url, source, sink = f"file://{tmp_path}/bucket", tmp_path / "in.txt", tmp_path / "out.txt"
    settings = {"ottla.remote.storage.url": url, "group.initial.rebalance.delay.ms": "0"}
    settings |= {"offsets.topic.num.partitions": "3", "transaction.state.log.num.partitions": "3"}

    def sync_table(servers: str, registry: str) -> list[dict[str, object]]:
        ottla(
            "tables",
            "sync",
            "payments.v1",
            "--location",
            tmp_path / "table",
            "--until-end",
            "-b",
            servers,
            "--registry",
            registry,
        )
        return tables.values(tables.by_pyiceberg(tmp_path / "table"))

    with ExitStack() as stack:
        old = stack.enter_context(BrokerProcess(tmp_path / "old", settings=settings))
        servers = old.bootstrap_servers
        registry = stack.enter_context(serving("registry", "-b", servers))  # it runs throughout
        with distributed(servers, tmp_path / "worker", **CONNECT) as worker, Admin(servers) as admin:
            admin.topics.create([NewTopic(name=name, configs=DISKLESS) for name in (*TOPICS, "payments.v1")])
            streams = Instance(servers, tmp_path, *STREAMS)
            stack.callback(streams.kill)
            write_lines(source, 0, 100)
            make_source(worker, source, "lines")
            config = {"connector.class": FILE + "SinkConnector", "file": str(sink), "topics": "lines"}
            assert worker.rest.request("PUT", "/connectors/copy/config", config)[0] == 201
            first_id = register(registry, "payments.v1-value", "account", "cents")
            with Producer(servers) as producer:
                producer.send("payments.v1", b"\0" + first_id.to_bytes(4) + b"\x0e\xc4\x13")
            assert sync_table(servers, registry) == [{"account": 7, "cents": 1250}]
            write_lines(source, 100, 150)
            wait_counted(servers, 150)
            wait_until(
                lambda: [each.offset for each in admin.offsets.committed("connect-copy", None).values()] == [150]
            )
            position = {"position": source.stat().st_size}
            wait_until(
                lambda: worker.rest.request("GET", "/connectors/lines/offsets")[2]["offsets"][0]["offset"] == position
            )
            old.kill()
            streams.kill()
            worker.kill()
        shutil.rmtree(tmp_path / "old")

        expected = json.loads(ottla("restore", url, "--dry-run", "--json"))
        applications = [(each["application"], each["is_intact"]) for each in expected["by_application"]]
        assert applications == [("mortal", True), ("copy", True), ("lines", True), ("_schemas", True)]
        assert [each["topic"] for each in expected["by_topic"] if each["loses"]] == []
        ottla("restore", url, "--data-dir", tmp_path / "new")

        new = BrokerProcess(tmp_path / "new", port=old.port, settings=settings).start()
        stack.callback(new.kill)
        stack.callback(Instance(servers, tmp_path, *STREAMS).kill)
        with distributed(servers, tmp_path / "worker", **CONNECT), serving("registry", "-b", servers) as restarted:
            second_id = register(registry, "people-value", "id", "age")
            assert first_id < second_id < register(restarted, "places-value", "x", "y")
            with Producer(servers) as producer:
                producer.send("payments.v1", b"\0" + first_id.to_bytes(4) + b"\x10\x02")
            assert sync_table(servers, restarted) == [{"account": 7, "cents": 1250}, {"account": 8, "cents": 1}]
            write_lines(source, 150, 160)
            assert wait_counted(servers, 160) == list(range(1, 161))
            wait_until(lambda: "word 159" in lines_of(sink))
            assert lines_of(sink) == lines_of(source)
