"""Workers, tasks and a broker in their own processes: the cases that take too long for every test run."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest

from ottla.client import NewTopic
from ottla.client.sync import Admin, Producer
from ottla.errors import KafkaError
from ottla.testing.broker import BrokerProcess
from tests.kit.connect_worker import ConnectWorker, distributed, lines_of, make_source, read_json_values
from tests.kit.operating import OTTLA
from tests.kit.waiting import wait_until
from tests.systems.pipes import texts

pytestmark = pytest.mark.systems


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[str]:
    with BrokerProcess(tmp_path / "broker") as broker:
        yield broker.bootstrap_servers


def put(worker: ConnectWorker, name: str, **settings: Any) -> None:
    status, _, response = worker.rest.request("PUT", f"/connectors/{name}/config", texts(settings))
    assert status in (200, 201), response


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_sink_commits_before_its_partition_moves(servers: str, tmp_path: Path, protocol: str) -> None:
    settings = {"offset.flush.interval.ms": "600000", "consumer.group.protocol": protocol}
    sink = {"connector.class": "FileStreamSink", "topics": "t", "consumer.override.group.id": "g"}
    with Admin(servers) as admin, Producer(servers) as producer, distributed(servers, tmp_path, **settings) as worker:
        admin.topics.create([NewTopic(name="t", partitions=2)])
        sent: list[str] = []

        def has_lines(name: str) -> bool:
            producer.send_and_wait("t", b"%d" % len(sent), partition=len(sent) % 2)
            sent.append(str(len(sent)))
            return len(lines_of(tmp_path / name)) > 10

        for name in "ab":
            put(worker, name, file=name, **sink)
            wait_until(lambda name=name: has_lines(name), f"{name} gets nothing")
        wait_until(lambda: {*lines_of(tmp_path / "a"), *lines_of(tmp_path / "b")} == {*sent}, "lines are missing")
    assert sorted(lines_of(tmp_path / "a") + lines_of(tmp_path / "b")) == sorted(sent)


def test_replay_reaches_a_sink_that_holds_records_back(servers: str, tmp_path: Path) -> None:
    sink = {"connector.class": "FilesSink", "topics": "t", "directory": tmp_path, "errors.tolerance": "all"}
    sink |= {"errors.deadletterqueue.topic.name": "dead"}
    with Producer(servers) as producer, distributed(servers, tmp_path) as worker:
        producer.send_many([b"1", b"2"], topic="t").wait()
        put(worker, "files", format="csv", flush_size=2, **sink)  # CSV rejects values without fields
        worker.rest.until("/connectors/files/offsets", lambda found: found["offsets"] != [])
        put(worker, "files", format="txt", **sink)
        command = [*OTTLA, "connect", "replay", "files", "--url", worker.rest.address]
        assert [subprocess.check_output(command)[:6] for _ in range(2)] == [b"2 sent", b"0 sent"]
    assert [file.read_text() for file in tmp_path.glob("*.txt")] == ["1\n2\n"]


def test_a_record_that_the_broker_rejects_is_a_whole_dead_letter(servers: str, tmp_path: Path) -> None:
    (file := tmp_path / "in").write_text(f"1\n{'x' * 2000}\n3\n")
    with Admin(servers) as admin, distributed(servers, tmp_path) as worker:
        admin.topics.create([NewTopic(name="t", configs={"max.message.bytes": "1000"})])
        make_source(worker, file, "t", errors_tolerance="all", errors_deadletterqueue_topic_name="dead")
        assert read_json_values(servers, "dead", 1)[0]["payload"] == "x" * 2000
        assert read_json_values(servers, "t", 2) == [1, 3]
        file.write_text("")
        worker.rest.until("/connectors/t/status", lambda found: "was truncated" in str(found))


def test_custom_offsets_topic_and_fencing_of_earlier_tasks(servers: str, tmp_path: Path) -> None:
    """Java workers left offsets in the connector's own topic only, and a second task that still runs."""
    (file := tmp_path / "in").write_text("1\n2\n")
    with (
        Admin(servers) as admin,
        Producer(servers) as producer,
        Producer(servers, transactional_id="connect-t-1") as zombie,
        distributed(servers, tmp_path, exactly_once_source_support="enabled") as worker,
    ):
        admin.topics.create([NewTopic(name="own", configs={"cleanup.policy": "compact"})])
        producer.send_and_wait("own", b'{"position":2}', key=b'["t",{"filename":"%b"}]' % bytes(file))
        producer.send_and_wait("connect-configs", b'{"task-count":2}', key=b"tasks-fencing-t")
        with zombie.transaction():
            zombie.send_and_wait("other", b"0")
        make_source(worker, file, "t", offsets_storage_topic="own")
        assert read_json_values(servers, "t", 1) == [2]
        assert (
            read_json_values(servers, "own", 2)[1:]
            == read_json_values(servers, "connect-offsets", 1)
            == [{"position": 4}]
        )
        with pytest.raises(KafkaError), zombie.transaction():
            zombie.send_and_wait("other", b"0")


HANGING = """
import pathlib, time
from ottla.connect.connectors.file_stream import FileStreamSource, SourceTask
class Task(SourceTask):
    async def poll(self):
        pathlib.Path("hangs").touch()
        time.sleep(600)
class Hanging(FileStreamSource):
    task_type = Task
"""


def test_a_task_that_hangs_ends_with_its_killed_worker(servers: str, tmp_path: Path) -> None:
    (tmp_path / "hanging.py").write_text(HANGING)
    with distributed(servers, tmp_path, plugin_path=str(tmp_path), ottla_allowed_paths="") as worker:
        put(worker, "hanging", connector_class="hanging:Hanging", topic="t")
        wait_until((tmp_path / "hangs").exists, "the task does not start")
        (task,) = psutil.Process(worker.process.pid).children()
        worker.kill()

    def has_ended() -> bool:
        try:
            return task.status() == psutil.STATUS_ZOMBIE
        except psutil.NoSuchProcess:
            return True

    wait_until(has_ended, "the task outlives its worker")


def test_a_worker_stops_while_its_broker_is_gone(tmp_path: Path) -> None:
    with BrokerProcess(tmp_path / "broker") as broker, distributed(broker.bootstrap_servers, tmp_path) as worker:
        put(worker, "out", connector_class="FileStreamSink", topics="t", file="out")
        worker.rest.until_running("out")
        broker.kill()
        assert worker.stop() == 0
