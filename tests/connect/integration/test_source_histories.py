"""A source's offsets count only in a cluster that has the records which they stand for."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest

from ottla import embedded
from ottla.client import ResourceType
from ottla.client.sync import Admin
from ottla.connect.worker.offsets import offset_record
from ottla.connect.worker.offsets_file import write_offsets
from ottla.testing.broker import BrokerProcess
from ottla.testing.embedded import EmbeddedBroker
from ottla.testing.inspector import Inspector
from tests.kit.buckets import produce
from tests.kit.commands import Ottla, ottla  # noqa: F401
from tests.kit.connect_worker import ConnectWorker, alone, distributed, make_source
from tests.kit.cuts import UNSYNCED, Tails
from tests.kit.waiting import wait_until

pytestmark = pytest.mark.slow
OFFSETS = "/connectors/lines/offsets"


class Folder:
    """The folder of a standalone worker that copies `in.txt` to the topic `lines`."""

    def __init__(self, path: Path) -> None:
        self.path, self.file = path, path / "in.txt"
        config = {"name": "lines", "connector.class": "FileStreamSource", "file": str(self.file), "topic": "lines"}
        (path / "lines.json").write_text(json.dumps(config | {"value.converter": "StringConverter"}))

    def append(self, line: str) -> None:
        with self.file.open("a") as file:
            file.write(line + "\n")

    @contextmanager
    def worker(self, broker: EmbeddedBroker) -> Iterator[ConnectWorker]:
        with alone(broker.bootstrap_servers, self.path, self.path / "lines.json") as worker:
            yield worker

    def copy(self, line: str, broker: EmbeddedBroker) -> list[str]:
        """Append a line, run a worker until it has arrived, and return the topic's lines."""
        self.append(line)
        with self.worker(broker):
            return lines_until(line, broker)

    def write_unnamed_offsets(self) -> None:
        """Write the file as Kafka Connect does when it has read all lines."""
        record = offset_record("lines", {"filename": str(self.file)}, {"position": self.file.stat().st_size})
        (self.path / "connect.offsets").write_bytes(write_offsets([record]))

    @property
    def log(self) -> str:
        return (self.path / "worker.log").read_text()


@pytest.fixture
def folder(tmp_path: Path) -> Folder:
    return Folder(tmp_path)


def lines_until(last: str, broker: EmbeddedBroker) -> list[str]:
    def read() -> list[str]:
        records = broker.records("lines") if "lines" in topics_of(broker) else []
        return [(record.value or b"").decode() for record in records]

    return wait_until(lambda: lines if last in (lines := read()) else [], read, timeout_s=40)


def topics_of(broker: EmbeddedBroker) -> list[str]:
    with Admin(broker.bootstrap_servers) as admin:
        return [view.name for view in admin.topics.list_topics()]


def port_of(broker: EmbeddedBroker) -> int:
    return int(broker.bootstrap_servers.rpartition(":")[2])


def failure_of(worker: ConnectWorker) -> str:
    def traces() -> list[str]:
        tasks: list[Any] = worker.rest.request("GET", "/connectors/lines/status")[2].get("tasks", [])
        return [task["trace"] for task in tasks if task["state"] == "FAILED"]

    return wait_until(traces, "the task has not failed", timeout_s=30)[0]


def reset_offsets(worker: ConnectWorker) -> None:
    worker.rest.request("PUT", "/connectors/lines/stop")
    wait_until(lambda: worker.rest.request("DELETE", OFFSETS)[0] == 200)


def test_a_new_cluster_gets_everything_and_the_first_one_continues(folder: Folder) -> None:
    with embedded() as first, embedded() as second:
        assert folder.copy("a", first) == ["a"]
        assert folder.copy("b", second) == ["a", "b"]
        assert "has no offsets for the cluster" in folder.log
        assert folder.copy("c", first) == ["a", "b", "c"]
        assert "continues at its offsets for the cluster" in folder.log


def test_a_new_cluster_with_the_same_id_gets_everything(folder: Folder) -> None:
    settings = {"ottla.cluster.id": "MkU3OEVBNTcwNTJENDM2Qg"}
    with embedded(settings=settings) as first:
        folder.copy("a", first)
    with embedded(settings=settings) as second:
        assert folder.copy("b", second) == ["a", "b"]


def test_a_cluster_that_replaces_another_under_a_running_worker_gets_everything(folder: Folder) -> None:
    folder.append("a")
    with ExitStack() as stack:
        with embedded() as first:
            stack.enter_context(folder.worker(first))
            lines_until("a", first)
            port = port_of(first)
        folder.append("b")
        with embedded(port=port) as second, stack:
            assert lines_until("b", second) == ["a", "b"]


def test_a_distributed_worker_exits_when_its_cluster_is_replaced(folder: Folder) -> None:
    folder.append("a")
    with ExitStack() as stack:
        with embedded() as first:
            settings = {"task_shutdown_graceful_timeout_ms": "500"}
            worker = stack.enter_context(distributed(first.bootstrap_servers, folder.path, **settings))
            make_source(worker, folder.file, "lines")
            lines_until("a", first)
            port = port_of(first)
        folder.append("b")
        with embedded(port=port) as second, stack:
            wait_until(lambda: worker.process.poll() is not None, "the worker still runs", timeout_s=40)
            assert worker.stop() == 1
            assert "lines" not in topics_of(second)
    assert "start the worker again" in folder.log


def test_a_restored_cluster_stops_the_source_until_its_offsets_are_reset(folder: Folder) -> None:
    with embedded(folder.path / "original") as broker:
        folder.copy("a", broker)
        shutil.copytree(folder.path / "original", folder.path / "backup", ignore=shutil.ignore_patterns("*.tmp"))
        folder.copy("b", broker)
    with embedded(folder.path / "backup") as restored, folder.worker(restored) as worker:
        assert "lines-0 was written up to offset 2, and has lost those from 1 on" in failure_of(worker)
        reset_offsets(worker)
        worker.rest.request("PUT", "/connectors/lines/resume")
        assert lines_until("b", restored) == ["a", "a", "b"]


def test_a_migrated_cluster_continues(folder: Folder, ottla: Ottla) -> None:  # noqa: F811
    with embedded() as old, embedded() as new:
        folder.copy("a", old)
        assert ottla("migrate", "--from", old.bootstrap_servers, "--to", new.bootstrap_servers).status == 0
        assert ottla("migrate", "--to", new.bootstrap_servers, "--promote", "--force").status == 0
        assert folder.copy("b", new) == ["a", "b"]


def test_a_migrated_cluster_that_lacks_records_stops_the_source(folder: Folder, ottla: Ottla) -> None:  # noqa: F811
    with embedded() as old, embedded() as new:
        folder.copy("a", old)
        assert ottla("migrate", "--from", old.bootstrap_servers, "--to", new.bootstrap_servers).status == 0
        folder.copy("b", old)
        assert ottla("migrate", "--to", new.bootstrap_servers, "--promote", "--force").status == 0
        with folder.worker(new) as worker:
            assert f"DELETE {OFFSETS}" in failure_of(worker)


@pytest.mark.parametrize(
    ("topic", "warning"),
    [
        pytest.param("lines", "name no cluster, and are taken to be of", id="its-cluster"),
        pytest.param("other", "has no offsets for the cluster", id="another-cluster"),
    ],
)
def test_offsets_without_a_cluster_count_only_where_the_topic_has_records(
    folder: Folder, topic: str, warning: str
) -> None:
    folder.append("a")
    folder.write_unnamed_offsets()
    with embedded() as broker:
        broker.create_topic(topic, partitions=1)
        produce(broker.bootstrap_servers, topic, [b"a"])
        assert folder.copy("b", broker) == ["a", "b"]
    assert warning in folder.log


@pytest.mark.soak
def test_a_reset_leaves_the_offsets_of_another_cluster(folder: Folder) -> None:
    with embedded() as first, embedded() as second:
        folder.copy("a", first)
        with folder.worker(second) as worker:
            reset_offsets(worker)
            assert worker.rest.request("GET", OFFSETS)[2] == {"offsets": []}
        assert folder.copy("b", first) == ["a", "b"]


def test_a_link_in_place_of_the_temporary_offsets_file_is_not_followed(folder: Folder) -> None:
    other = folder.path / "other"
    other.write_text("kept")
    (folder.path / "connect.offsets.new").symlink_to(other)
    with embedded() as broker:
        folder.copy("a", broker)
    assert (folder.path / "connect.offsets").stat().st_size > 0
    assert other.read_text() == "kept"


def sync_setting(servers: Inspector, topic: str) -> str | None:
    return servers.admin.configs.describe(ResourceType.TOPIC, topic, keys=["ottla.sync.enable"])[0].value


def test_a_distributed_source_stops_when_its_unsynced_topic_has_lost_committed_lines(folder: Folder) -> None:
    with BrokerProcess(folder.path / "data", settings=UNSYNCED | {"offsets.topic.num.partitions": "1"}) as broker:
        servers: Any = Inspector(broker.bootstrap_servers)
        folder.append("a")
        with distributed(broker.bootstrap_servers, folder.path) as worker:
            make_source(worker, folder.file, "lines")
            lines_until("a", servers)
            created = ("lines", "connect-offsets", "connect-configs", "connect-status")
            assert {sync_setting(servers, topic) for topic in created} == {"true"}
            servers.admin.configs.alter(ResourceType.TOPIC, "lines", UNSYNCED)
            worker.rest.request("POST", "/connectors/lines/tasks/0/restart")
            tails = Tails(broker, "lines-0")
            folder.append("lost")
            expected = [{"partition": {"filename": str(folder.file)}, "offset": {"position": 7}}]
            wait_until(lambda: worker.rest.request("GET", OFFSETS)[2]["offsets"] == expected, timeout_s=30)
            assert "lines has ottla.sync.enable=false" in folder.log
            tails.lose()
            broker.start()
            produce(broker.bootstrap_servers, "lines", [b"other"] * 3)
            worker.rest.request("POST", "/connectors/lines/tasks/0/restart")
            assert "lines-0 was written up to offset 2, and has lost those from 1 on" in failure_of(worker)
            reset_offsets(worker)
            worker.rest.request("PUT", "/connectors/lines/resume")
            assert lines_until("lost", servers)[-2:] == ["a", "lost"]
        servers.close_clients()


def test_a_running_source_repeats_lost_lines_whose_offsets_another_producer_has_filled(folder: Folder) -> None:
    with BrokerProcess(folder.path / "data", settings=UNSYNCED) as broker:
        servers: Any = Inspector(broker.bootstrap_servers)
        servers.create_topic("lines")
        tails = Tails(broker, "lines-0")
        folder.append("lost")
        with folder.worker(servers):
            lines_until("lost", servers)
            wait_until(lambda: "lines has ottla.sync.enable=false" in folder.log)
            tails.lose()
            broker.start()
            produce(broker.bootstrap_servers, "lines", [b"other"] * 3)
        assert folder.copy("new", servers) == ["other"] * 3 + ["lost", "new"]
        servers.close_clients()
