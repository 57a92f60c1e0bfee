"""A Connect worker, tested through its REST API and its files."""

from __future__ import annotations

import json
import subprocess
import time
from collections import Counter
from pathlib import Path

import pytest

from ottla.client import OffsetAndMetadata, TopicPartition
from ottla.client.sync import Admin, Consumer, Producer
from tests.golden.connect.calls import CHAPTERS
from tests.golden.connect.compare import differences
from tests.kit.connect_worker import TEXT, ConnectWorker, alone, distributed, lines_of, make_source
from tests.kit.operating import OTTLA
from tests.kit.waiting import wait_until

PATIENCE_S = 60


@pytest.mark.slow
def test_responses_match_kafka_connect(servers: str, tmp_path: Path) -> None:
    """Some 170 calls that were sent to Kafka Connect 4.3.1, in the same order."""
    with distributed(servers, tmp_path) as worker:
        for chapter, run in CHAPTERS.items():
            worker.rest.responses = []
            run(worker.rest, "golden")
            assert differences(chapter, worker.rest.responses) == []


@pytest.mark.slow
def test_a_file_flows_through_a_topic_into_another(servers: str, tmp_path: Path) -> None:
    """A standalone worker with a YAML config copies each line once, across a restart."""
    source, target, config = tmp_path / "in.txt", tmp_path / "out.txt", tmp_path / "lines.yaml"
    source.write_text("one\ntwo\n")
    config.write_text(
        f"""
        connectors:
          lines: {{connector.class: FileStreamSource, file: {source}, topic: flow, value.converter: {TEXT}}}
          out: {{connector.class: FileStreamSink, file: {target}, topics: flow, value.converter: {TEXT}}}
        """
    )
    with alone(servers, tmp_path, config):
        wait_until(lambda: lines_of(target) == ["one", "two"], f"{lines_of(target)}")
    with source.open("a") as file:
        file.write("three\n")
    with alone(servers, tmp_path, config):
        wait_until(lambda: len(lines_of(target)) >= 3, f"{lines_of(target)}")
    assert lines_of(target) == ["one", "two", "three"]


@pytest.mark.slow
def test_a_sink_skips_aborted_records_unless_it_requests_them(servers: str, tmp_path: Path) -> None:
    with Producer(servers, transactional_id="payments") as producer:
        producer.init_transactions()
        producer.begin_transaction()
        producer.send_and_wait("payments", b"aborted", partition=0)
        producer.abort_transaction()
        with producer.transaction():
            producer.send("payments", b"committed", partition=0)
    sink = f"connector.class: FileStreamSink, topics: payments, value.converter: {TEXT}"
    default, everything, config = tmp_path / "default.txt", tmp_path / "all.txt", tmp_path / "payments.yaml"
    config.write_text(
        f"""
        connectors:
          paid: {{{sink}, file: {default}}}
          tried: {{{sink}, file: {everything}, consumer.override.isolation.level: read_uncommitted}}
        """
    )
    with alone(servers, tmp_path, config):
        wait_until(lambda: all("committed" in lines_of(file) for file in (default, everything)), timeout_s=PATIENCE_S)
    assert (lines_of(default), lines_of(everything)) == (["committed"], ["aborted", "committed"])


@pytest.mark.slow
def test_a_sink_fails_at_records_that_were_deleted_before_it_read_them(servers: str, tmp_path: Path) -> None:
    at = TopicPartition("expiring", 0)
    with Admin(servers) as admin, Producer(servers) as producer, distributed(servers, tmp_path) as worker:
        for value in b"0", b"1", b"2", b"3":
            producer.send_and_wait(at.topic, value, partition=0)
        admin.groups.set_offsets("connect-expiring", {at: OffsetAndMetadata(1)})
        admin.topics.delete_records({at: 3})
        sink = {"connector.class": "FileStreamSink", "topics": at.topic, "file": "out"}
        worker.rest.request("PUT", "/connectors/expiring/config", sink)
        status = "/connectors/expiring/status"
        worker.rest.until(status, lambda found: "expiring-0: offsets 1 to 2 were deleted before" in str(found))
        assert (admin.offsets.committed("connect-expiring")[at].offset, lines_of(tmp_path / "out")) == (1, [])

        worker.rest.request(
            "PUT", "/connectors/expiring/config", sink | {"consumer.override.auto.offset.reset": "earliest"}
        )
        wait_until(lambda: lines_of(tmp_path / "out") == ["3"], timeout_s=PATIENCE_S)


@pytest.mark.slow
def test_connectors_survive_a_killed_worker(servers: str, tmp_path: Path) -> None:
    """The next worker resumes from the internal topics, and nothing committed is read again."""
    source = tmp_path / "in.txt"
    source.write_text("one\ntwo\n")
    with distributed(servers, tmp_path / "first", group_id="killed", config_storage_topic="killed-configs") as worker:
        make_source(worker, source, "survivor")
        worker.rest.until("/connectors/survivor/offsets", lambda found: found["offsets"] != [])
        worker.kill()
    with distributed(servers, tmp_path / "next", group_id="killed", config_storage_topic="killed-configs") as worker:
        worker.rest.until_running("survivor")
        with source.open("a") as file:
            file.write("three\n")
        worker.rest.until(
            "/connectors/survivor/offsets", lambda found: found["offsets"][0]["offset"] == {"position": 14}
        )
        _, _, response = worker.rest.request("GET", "/connectors/survivor")
        assert json.dumps(response).count("survivor") > 1


@pytest.mark.slow
def test_dead_letters_are_kept_and_sent_again(servers: str, tmp_path: Path) -> None:
    """A sink continues after records that it cannot read. Once it can, `replay` delivers them."""
    target, config = tmp_path / "out.txt", tmp_path / "sink.json"
    with Producer(servers) as producer:
        for value in (b'{"a":1}', b"no json", b'{"a":2}'):
            producer.send("letters", value, key=b"k")
    settings = {
        "name": "tolerant",
        "connector.class": "FileStreamSink",
        "file": str(target),
        "topics": "letters",
        "value.converter": "org.apache.kafka.connect.json.JsonConverter",
        "value.converter.schemas.enable": "false",
        "errors.tolerance": "all",
        "errors.deadletterqueue.topic.name": "letters-dead",
        "errors.deadletterqueue.context.headers.enable": "true",
    }
    config.write_text(json.dumps(settings))
    with alone(servers, tmp_path, config):
        wait_until(lambda: len(lines_of(target)) == 2, f"{lines_of(target)}")
    assert lines_of(target) == ["{a=1}", "{a=2}"]
    with Consumer(servers, group_id="look", auto_offset_reset="earliest") as consumer:
        consumer.subscribe("letters-dead")
        letter = next(iter(consumer))
    headers = {name.removeprefix("__connect.errors."): text for name, text in letter.headers}
    assert (letter.key, letter.value, headers["topic"], headers["offset"]) == (b"k", b"no json", b"letters", b"1")
    assert headers["stage"] == b"VALUE_CONVERTER"
    assert headers["exception.class.name"] == b"org.apache.kafka.connect.errors.DataException"

    def replay() -> subprocess.CompletedProcess[str]:
        command = [*OTTLA, "connect", "replay", str(config), "-b", servers]
        return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)

    assert "letters-0@1 failed again" in replay().stderr
    config.write_text(json.dumps(settings | {"value.converter": TEXT}))
    assert replay().stdout == "1 sent, 0 failed again\n"
    assert replay().stdout == "0 sent, 0 failed again\n"
    assert lines_of(target)[-1] == "no json"


@pytest.mark.slow
def test_exactly_once_source_through_kills(servers: str, tmp_path: Path) -> None:
    """The worker and its task are killed again and again: readers of committed records see each line once."""
    source, count = tmp_path / "in.txt", 3_000
    settings = {"group_id": "once", "config_storage_topic": "once-configs", "exactly_once_source_support": "enabled"}
    found: list[bytes | None] = []

    def read_until(length: int) -> None:
        deadline = time.monotonic() + PATIENCE_S
        while len(found) < length:
            assert time.monotonic() < deadline, f"{len(found)} of {length} lines"
            found.extend(record.value for record in consumer.poll(100))

    with Consumer(
        servers, group_id="readers", auto_offset_reset="earliest", isolation_level="read_committed"
    ) as consumer:
        consumer.subscribe("once")
        for attempt in range(3):
            with source.open("a") as file:  # give each worker new lines, however fast the previous worker was
                file.writelines(f"{number}\n" for number in range(attempt * count // 3, (attempt + 1) * count // 3))
            with distributed(servers, tmp_path / str(attempt), **settings) as worker:
                if attempt == 0:
                    make_source(worker, source, "once", batch_size="50")
                if attempt < 2:
                    read_until(len(found) + 1)
                    worker.kill()
                else:
                    read_until(count)
    assert found == [b"%d" % number for number in range(count)]


@pytest.mark.slow
def test_workers_share_the_work_and_take_over(servers: str, tmp_path: Path) -> None:
    """Either worker accepts requests. When one is killed, the other runs all tasks."""
    settings = {"group_id": "shared", "config_storage_topic": "shared-configs", "session_timeout_ms": "6000"}

    def workers_of(worker: ConnectWorker) -> list[str]:
        _, _, found = worker.rest.request("GET", "/connectors?expand=status")
        tasks = [task for one in found.values() if "status" in one for task in one["status"]["tasks"]]
        return [task["worker_id"] for task in tasks if task["state"] == "RUNNING"]

    with (
        distributed(servers, tmp_path / "a", **settings) as one,
        distributed(servers, tmp_path / "b", **settings) as two,
    ):
        for number, worker in enumerate((one, two, one, two)):
            file = tmp_path / f"{number}.txt"
            file.write_text(f"{number}\n")
            make_source(worker, file, f"shared-{number}")
        wait_until(lambda: sorted(Counter(workers_of(one)).values()) == [2, 2], f"{workers_of(one)}")
        assert two.rest.request("POST", "/connectors/shared-0/tasks/0/restart")[0] == 204
        assert one.rest.request("POST", "/connectors/shared-0/tasks/0/restart")[0] == 204
        one.kill()
        rest = two.rest.address.removeprefix("http://")
        wait_until(lambda: workers_of(two) == [rest] * 4, f"{workers_of(two)}")
        assert two.rest.request("DELETE", "/connectors/shared-0")[0] == 204
