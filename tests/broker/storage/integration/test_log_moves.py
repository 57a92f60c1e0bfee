"""AlterReplicaLogDirs: partitions change their log directory while clients use them."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from ottla._protocol.messages.alter_replica_log_dirs import (
    AlterReplicaLogDir,
    AlterReplicaLogDirsRequest,
    AlterReplicaLogDirTopic,
)
from ottla._protocol.messages.describe_log_dirs import DescribeLogDirsRequest
from ottla._protocol.versions import ApiKey
from ottla.client import OffsetAndMetadata, TopicPartition
from ottla.client._admin.configs import ResourceType
from ottla.client.sync import Admin, Consumer
from ottla.errors import ErrorCode
from ottla.testing.broker import BrokerProcess
from tests.kit.operating import create, wait_values, writing
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire

VALUES = [bytes([n]) * 300_000 for n in range(8)]


@pytest.fixture
def broker(tmp_path: Path) -> Iterator[BrokerProcess]:
    settings = {"log.dirs": f"{tmp_path}/a,{tmp_path}/b", "offsets.topic.num.partitions": "1"}
    with BrokerProcess(tmp_path / "a", settings=settings) as running:
        create(running, "t", [1], VALUES, segment_bytes="1048576")
        yield running


def move(broker: BrokerProcess, topic: str, to: str, version: int = 2) -> ErrorCode:
    topics = (AlterReplicaLogDirTopic(name=topic, partitions=(0,)),)
    request = AlterReplicaLogDirsRequest(
        dirs=(AlterReplicaLogDir(path=str(broker.data_dir.with_name(to)), topics=topics),)
    )
    with Wire(broker.port) as wire:
        return wire.request(ApiKey.ALTER_REPLICA_LOG_DIRS, version, request).results[0].partitions[0].error_code


def places(broker: BrokerProcess, topic: str) -> dict[str, bool]:
    """The directories that hold a topic's partition, and whether that is a future replica."""
    with Wire(broker.port) as wire:
        results = wire.request(ApiKey.DESCRIBE_LOG_DIRS, 4, DescribeLogDirsRequest(topics=None)).results
    return {Path(r.log_dir).name: t.partitions[0].is_future_key for r in results for t in r.topics if t.name == topic}


def limit(broker: BrokerProcess, rate: str | None) -> None:
    with Admin(broker.bootstrap_servers) as admin:
        admin.configs.alter(ResourceType.BROKER, "1", {"replica.alter.log.dirs.io.max.bytes.per.second": rate})


def test_producers_and_coordinators_continue_during_moves(broker: BrokerProcess, tmp_path: Path) -> None:
    assert move(broker, "t", "elsewhere", version=1) is ErrorCode.LOG_DIR_NOT_FOUND
    assert move(broker, "unknown", "a") is ErrorCode.REPLICA_NOT_AVAILABLE
    at = TopicPartition("t", 0)
    with (
        writing(broker.bootstrap_servers, "t") as written,
        Consumer(broker.bootstrap_servers, group_id="g") as consumer,
    ):
        consumer.assign([at])
        for offset, to in enumerate("babab"):
            consumer.commit({at: OffsetAndMetadata(offset)})
            for topic in ("t", "__consumer_offsets"):
                assert move(broker, topic, to) is ErrorCode.NONE
                wait_until(lambda topic=topic, to=to: places(broker, topic) == {to: False})
    wait_until(lambda: not list((tmp_path / "a").glob("t-0*")))
    broker.kill()
    broker.start()
    wait_values(broker, "t", VALUES + written)
    with Consumer(broker.bootstrap_servers, group_id="g") as consumer:
        assert consumer.committed([at])[at].offset == 4


def test_a_throttled_move_can_be_cancelled_and_survives_crashes(broker: BrokerProcess, tmp_path: Path) -> None:
    limit(broker, "10")
    move(broker, "t", "b")
    move(broker, "t", "a")
    wait_until(lambda: not list((tmp_path / "b").glob("t-0*")))
    move(broker, "t", "b")
    broker.kill()
    broker.start()
    assert places(broker, "t") == {"a": False, "b": True}
    limit(broker, None)
    wait_until(lambda: places(broker, "t") == {"b": False})
    wait_until(lambda: "log_moved" in broker.output_path.read_text())
    broker.kill()
    # A crash between the two renames leaves the partition in both directories.
    shutil.copytree(tmp_path / "b/t-0", tmp_path / "a/t-0")
    (tmp_path / "a/t-0/.moved-in").touch()
    broker.start()
    wait_until(lambda: places(broker, "t") == {"a": False})
    wait_values(broker, "t", VALUES)


def test_a_failed_move_deletes_only_its_copy(broker: BrokerProcess, tmp_path: Path) -> None:
    limit(broker, "10")
    assert move(broker, "t", "b") is ErrorCode.NONE
    (tmp_path / "b/t-0").mkdir()
    (tmp_path / "b/t-0/foreign").touch()
    limit(broker, None)
    wait_until(lambda: "log_not_moved" in broker.output_path.read_text())
    wait_until(lambda: [path.name for path in (tmp_path / "b").glob("t-0*")] == ["t-0"])
    assert (tmp_path / "b/t-0/foreign").exists()
    assert places(broker, "t") == {"a": False}
    wait_values(broker, "t", VALUES)
