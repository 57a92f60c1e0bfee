"""Recreated topics, records that fail a source, and details of the REST API, on one worker."""

from __future__ import annotations

import json
import os
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest

from ottla.client import NewTopic, TopicPartition
from ottla.client.sync import Admin, Consumer, Producer
from ottla.errors import KafkaError
from tests.kit.connect_worker import ConnectWorker, distributed, lines_of, make_source
from tests.kit.waiting import wait_until
from tests.systems.pipes import texts

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def worker(servers: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ConnectWorker]:
    settings = {"ottla.task.restarts.max": "0", "task.shutdown.graceful.timeout.ms": "25000"}
    with distributed(servers, tmp_path_factory.mktemp("worker"), **settings) as made:
        yield made


def put(worker: ConnectWorker, name: str, **settings: Any) -> None:
    status, _, response = worker.rest.request("PUT", f"/connectors/{name}/config", texts(settings))
    assert status in (200, 201), response


def records_in(servers: str, topic: str) -> list[Any]:
    with Consumer(servers, auto_offset_reset="earliest") as consumer:
        consumer.assign([partition := TopicPartition(topic, 0)])
        end, records = consumer.end_offsets()[partition], []
        while (consumer.position(partition) or 0) < end:
            records += consumer.poll(100)
        return records


def test_a_file_sink_reads_a_recreated_topic_from_its_beginning(
    servers: str, worker: ConnectWorker, tmp_path: Path
) -> None:
    sent: list[str] = []

    def recreate(count: int) -> None:
        with Admin(servers) as admin, Producer(servers) as producer:
            if sent:
                admin.topics.delete("again")
            with suppress(KafkaError):  # the sink's consumer may have created it
                admin.topics.create([NewTopic(name="again")])
            sent.extend(values := [str(n) for n in range(len(sent), len(sent) + count)])
            producer.send_many([value.encode() for value in values], topic="again").wait()

    def check() -> None:
        def found() -> list[str]:
            return sorted((line for file in tmp_path.glob("*.txt") for line in lines_of(file)), key=int)

        wait_until(lambda: len(found()) >= len(sent), found)
        assert found() == sent

    recreate(5)
    put(worker, "files", connector_class="FilesSink", topics="again", directory=tmp_path, format="txt", max_age_ms=50)
    for count in (5, 8):
        check()
        recreate(count)
    check()
    worker.rest.request("PUT", "/connectors/files/stop")
    worker.rest.until("/connectors/files/status", lambda found: found["connector"]["state"] == "STOPPED")
    recreate(9)
    worker.rest.request("PUT", "/connectors/files/resume")
    check()
    worker.rest.request("DELETE", "/connectors/files")


@pytest.mark.parametrize("cause", ["transform", "size", "limit"])
def test_the_records_before_a_failed_one_are_written_once(
    servers: str, worker: ConnectWorker, tmp_path: Path, cause: str
) -> None:
    line = "x" * {"transform": 1, "size": 1_500_000, "limit": 20_000}[cause]
    (file := tmp_path / "in").write_text(f"1\n2\n{line}\n3\n")
    with Admin(servers) as admin:
        admin.topics.create([NewTopic(name=cause, configs={"max.message.bytes": "9000"} if cause == "limit" else {})])
    cast = {"transforms": "a", "transforms_a_type": "Cast$Value", "transforms_a_spec": "int32"}
    make_source(worker, file, cause, **(cast if cause == "transform" else {}))
    worker.rest.until(f"/connectors/{cause}/status", lambda found: "Tolerance exceeded" in str(found))
    assert [record.value for record in records_in(servers, cause)] == [b"1", b"2"]
    assert worker.rest.request("GET", f"/connectors/{cause}/offsets")[2]["offsets"][0]["offset"] == {"position": 4}


def test_a_dead_letter_that_is_still_too_large_blocks_no_replay(
    servers: str, worker: ConnectWorker, tmp_path: Path
) -> None:
    with Admin(servers) as admin, Producer(servers) as producer:
        admin.topics.create([NewTopic(name="narrow", configs={"max.message.bytes": "9000"})])
        for value in (b"1", b'"%s"' % (b"x" * 20_000), b"2"):
            producer.send_and_wait("wide", value, headers=[("__connect.errors.topic", b"narrow")])
    make_source(worker, tmp_path / "in", "narrow", errors_deadletterqueue_topic_name="wide")
    assert worker.rest.request("POST", "/connectors/narrow/replay")[2] == {"sent": 2, "failed": 1}
    assert [record.value for record in records_in(servers, "narrow")] == [b"1", b"2"]
    worker.rest.request("DELETE", "/connectors/narrow")


def test_a_rejected_record_of_any_size_becomes_a_dead_letter(
    servers: str, worker: ConnectWorker, tmp_path: Path
) -> None:
    """The first is too large as it is, and the second exceeds the producer's limit until it is compressed."""
    values = [b"x" + os.urandom(1_300_000), b"x" * 3_000_000]
    with Admin(servers) as admin, Producer(servers, compression_type="gzip") as producer:
        limits = {"large-1": {"max.message.bytes": "2000000"}, "own-limit": {"max.message.bytes": "9000"}, "plain": {}}
        admin.topics.create([NewTopic(name=name, configs=configs) for name, configs in limits.items()])
        for value in values:
            producer.send_and_wait("large-1", value)
    sink = {"connector_class": "FileStreamSink", "file": tmp_path / "out", "topics_regex": "large-.*"}
    sink |= {"value_converter": "JsonConverter", "errors_tolerance": "all", "producer_override_max_request_size": 2**20}
    for name in ("created", "plain", "own-limit"):
        more = {"errors_deadletterqueue_topic_name": name, "errors_deadletterqueue_context_headers_enable": "true"}
        put(worker, name, **sink, **more)
    for name in ("created", "plain"):
        worker.rest.until(f"/connectors/{name}/topics", lambda found: "large-1" in str(found))
        wait_until(lambda: len(records_in(servers, name)) == 2)  # noqa: B023
        assert [letter.value for letter in records_in(servers, name)] == values
    assert worker.rest.request("POST", "/connectors/created/replay")[2] == {"sent": 0, "failed": 2}
    worker.rest.until("/connectors/own-limit/status", lambda found: "own-limit: raise its max.message" in str(found))
    assert worker.rest.request("GET", "/connectors/own-limit/offsets")[2] == {"offsets": []}
    for name in ("created", "plain", "own-limit"):
        worker.rest.request("DELETE", f"/connectors/{name}")


def test_a_file_sink_writes_the_records_before_a_tombstone_that_stops_it(
    servers: str, worker: ConnectWorker, tmp_path: Path
) -> None:
    with Producer(servers) as producer:
        producer.send_many([("deleted", 0, b"k", value, 0, ()) for value in (b"1", b"2", None, b"3")])
    put(worker, "strict", connector_class="FilesSink", topics="deleted", directory=tmp_path, format="avro")
    worker.rest.until("/connectors/strict/status", lambda found: "set behavior.on.null.values=ignore" in str(found))
    assert [file.name for file in tmp_path.glob("*.avro")] == ["deleted+0+0000000000+0000000001.avro"]
    worker.rest.request("DELETE", "/connectors/strict")


def test_a_file_sink_under_a_new_name_is_rejected(servers: str, worker: ConnectWorker, tmp_path: Path) -> None:
    with Producer(servers) as producer:
        producer.send("twice", b"1")
    sink = {"connector_class": "FilesSink", "topics": "twice", "directory": tmp_path, "format": "txt", "max_age_ms": 1}
    put(worker, "first", **sink)
    wait_until(lambda: list(tmp_path.glob("*.txt")))
    worker.rest.request("DELETE", "/connectors/first")

    def response(**more: str) -> Any:
        config = texts(sink | {"name": "second"} | more)
        return worker.rest.request(
            "POST", "/connectors", {"name": "second", "config": config, "initial_state": "STOPPED"}
        )

    for more in ({}, {"topics": "", "topics_regex": "tw.*"}, {"path": "{time:yyyy}", "format": "csv"}):
        status, _, body = response(**more)
        assert (status, "the connector first writes twice" in body["message"]) == (400, True)
    for more in ({"topics": "other"}, {"path": "{topic}"}, {"writer_name": "first"}, {"on_other_writer": "continue"}):
        assert response(**more)[0] == 201
        worker.rest.request("DELETE", "/connectors/second")
    with Admin(servers) as admin:
        admin.topics.delete("twice")
    wait_until(lambda: response()[0] == 201)
    worker.rest.request("DELETE", "/connectors/second")


def test_a_dead_letter_cannot_choose_another_target(servers: str, worker: ConnectWorker, tmp_path: Path) -> None:
    with Admin(servers) as admin, Producer(servers) as producer:
        admin.topics.create([NewTopic(name="genuine")])
        for topic in (b"../other", b"__consumer_offsets", b"genuine"):
            headers = [("__connect.errors.topic", topic), ("__connect.errors.offset", b"9" * 5000)]
            for queue in ("forged-in", "forged-out"):
                producer.send_and_wait(queue, b"1", headers=headers)
    make_source(worker, tmp_path / "in", "genuine", errors_deadletterqueue_topic_name="forged-in")
    sink = {"connector_class": "FileStreamSink", "file": tmp_path / "out", "topics": "genuine"}
    put(worker, "genuine-out", errors_deadletterqueue_topic_name="forged-out", **sink)
    for name in ("genuine", "genuine-out"):
        assert worker.rest.request("POST", f"/connectors/{name}/replay")[2] == {"sent": 1, "failed": 2}
        worker.rest.request("DELETE", f"/connectors/{name}")


def test_a_router_can_repair_the_topic_of_a_dead_letter(servers: str, worker: ConnectWorker, tmp_path: Path) -> None:
    with Producer(servers) as producer:
        producer.send_and_wait("misnamed", b"1", headers=[("__connect.errors.topic", b"shop.order lines")])
    router = {"type": "RegexRouter", "regex": ".* (.*)", "replacement": "repaired-$1"}
    settings = {f"transforms_route_{name}": text for name, text in router.items()}
    settings |= {"transforms": "route", "errors_deadletterqueue_topic_name": "misnamed"}
    make_source(worker, tmp_path / "in", "routed", **settings)
    assert worker.rest.request("POST", "/connectors/routed/replay")[2] == {"sent": 1, "failed": 0}
    assert len(records_in(servers, "repaired-lines")) == 1
    worker.rest.request("DELETE", "/connectors/routed")


def test_a_slow_receiver_gets_no_record_twice(servers: str, worker: ConnectWorker) -> None:
    """One poll takes longer than `max.poll.interval.ms`. The task commits during it, and is restarted in its middle."""
    received: list[int] = []

    class Slow(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            received.append(int(self.rfile.read(int(self.headers["Content-Length"]))))
            time.sleep(0.2)
            self.send_response_only(204)
            self.end_headers()

    with Producer(servers) as producer:
        producer.send_many([b"%d" % n for n in range(2000)], topic="slow").wait()
    with HTTPServer(("127.0.0.1", 0), Slow) as server, Admin(servers) as admin:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            put(worker, "slow", connector_class="HttpSink", topics="slow", url=f"http://127.0.0.1:{server.server_port}")
            wait_until(lambda: admin.offsets.committed("connect-slow", None))
            assert len(received) < 2000
            worker.rest.request("PUT", "/connectors/slow/stop")
            worker.rest.until("/connectors/slow/status", lambda found: found["connector"]["state"] == "STOPPED")
            count = len(received)
            worker.rest.request("PUT", "/connectors/slow/resume")
            wait_until(lambda: len(received) > count + 1)
            assert (found := received.copy()) == list(range(len(found)))
        finally:
            worker.rest.request("DELETE", "/connectors/slow")
            server.shutdown()


def test_log_lines_fit_a_topic_with_a_low_limit(servers: str, worker: ConnectWorker, tmp_path: Path) -> None:
    (log := tmp_path / "a.log").write_text(f"before\n{'x' * 50_000}\nafter\n")
    with Admin(servers) as admin:
        admin.topics.create([NewTopic(name="small", configs={"max.message.bytes": "5000"})])
    put(worker, "logs", connector_class="LogFileSource", files=log, topic="small", value_converter="JsonConverter")
    worker.rest.until("/connectors/logs/offsets", lambda found: f"'position': {log.stat().st_size}" in str(found))
    before, *parts, after = records_in(servers, "small")
    assert "".join(json.loads(r.value)["payload"]["message"] for r in parts) == "x" * 50_000
    assert [dict(r.headers)["ottla.part"] for r in parts] == [b"%d" % number for number in range(len(parts))]
    assert [len(r.headers) for r in (before, *parts, after)] == [0, *[2] * (len(parts) - 1), 1, 0]
    assert len({r.key for r in parts} - {None}) == 1
    worker.rest.request("DELETE", "/connectors/logs")


def test_a_reset_topic_returns_and_a_deletion_leaves_no_status(
    servers: str, worker: ConnectWorker, tmp_path: Path
) -> None:
    def until_topics(topics: list[str]) -> None:
        worker.rest.until("/connectors/used/topics", lambda found: found["used"]["topics"] == topics)

    def keys() -> list[bytes]:
        last = {record.key: record.value for record in records_in(servers, "connect-status")}
        return [key for key, value in last.items() if b"used" in key and value is not None]

    (file := tmp_path / "in").write_text("1\n")
    make_source(worker, file, "used")
    until_topics(["used"])
    worker.rest.request("PUT", "/connectors/used/topics/reset")
    until_topics([])
    with file.open("a") as more:
        more.write("2\n")
    until_topics(["used"])
    assert len(keys()) == 3
    worker.rest.request("DELETE", "/connectors/used")
    wait_until(lambda: not keys(), keys, pause_s=0.5)


def test_a_missing_name_or_version_is_a_bad_request(worker: ConnectWorker) -> None:
    config = {"connector.class": "FileStreamSource", "topic": "t"}
    assert worker.rest.request("POST", "/connectors", {"config": config})[0] == 400
    assert worker.rest.request("PUT", "/connectors/v/config", config | {"connector.plugin.version": "99"})[0] == 400
    assert worker.rest.request("GET", "/connector-plugins/FileStreamSource/config?version=99")[0] == 400


def test_an_unsupported_capture_scope_is_a_bad_request(worker: ConnectWorker) -> None:
    config = {"connector.class": "MongoDb", "mongodb.connection.string": "mongodb://127.0.0.1:1", "topic.prefix": "db"}
    config |= {"capture.scope": "collection", "capture.target": "shop.orders"}
    status, _, response = worker.rest.request("POST", "/connectors", {"name": "scope", "config": config})
    assert (status, "capture.scope" in response["message"]) == (400, True)
