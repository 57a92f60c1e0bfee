"""Several log directories, of which one cannot be used when the broker starts."""

from __future__ import annotations

import json
import shutil
import subprocess
from pathlib import Path

import pytest

from ottla._common.topics import CONSUMER_OFFSETS
from ottla._protocol.messages.describe_log_dirs import DescribeLogDirsRequest
from ottla._protocol.messages.describe_topic_partitions import DescribeTopicPartitionsRequest, TopicRequest
from ottla._protocol.messages.find_coordinator import FindCoordinatorRequest
from ottla._protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from ottla._protocol.versions import ApiKey
from ottla.broker.coordinator.core.partitioning import partition_of
from ottla.errors import ErrorCode
from ottla.testing.broker import BrokerFailed, BrokerProcess
from tests.kit.broken_disk import break_disk, give_back, repair_disk, take_away
from tests.kit.operating import PATIENT, metrics_page, ottla, partition
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire

TOPICS = [f"topic-{n}" for n in range(6)]


class Disks:
    """Two log directories on disks that can be made to fail."""

    def __init__(self, path: Path) -> None:
        self.disks = {name: path / name for name in ("a", "b")}
        for disk in self.disks.values():
            disk.mkdir()
        self.dirs = {name: disk / "data" for name, disk in self.disks.items()}
        self.broker = BrokerProcess(
            Path(",".join(map(str, self.dirs.values()))), settings={"offsets.topic.num.partitions": "1"}
        )
        self.broker.output_path = path / "broker.log"

    def fill(self, wire: Wire) -> dict[str, list[str]]:
        """Topics with a record, by directory."""
        for topic in TOPICS:
            wire.create(topic)
            assert wire.produce(topic, topic.encode()).error_code is ErrorCode.NONE
        found = {name: [t for t in TOPICS if (path / f"{t}-0").exists()] for name, path in self.dirs.items()}
        assert all(found.values())
        return found

    def log(self) -> str:
        return self.broker.output_path.read_text()


@pytest.fixture
def disks(tmp_path: Path) -> Disks:
    return Disks(tmp_path)


def check_that_b_is_out_of_reach(disks: Disks, wire: Wire, placed: dict[str, list[str]]) -> None:
    for topic in placed["a"]:
        assert wire.values(topic)[0] == topic.encode()
        assert wire.produce(topic, b"more").error_code is ErrorCode.NONE
    for topic in placed["b"]:
        assert wire.produce(topic, b"lost").error_code is ErrorCode.KAFKA_STORAGE_ERROR
        assert wire.fetch(topic).error_code is ErrorCode.KAFKA_STORAGE_ERROR
        topics = (MetadataRequestTopic(name=topic),)
        (seen,) = wire.request(ApiKey.METADATA, 9, MetadataRequest(topics=topics)).topics[0].partitions
        assert (seen.error_code, seen.leader_id) == (ErrorCode.LEADER_NOT_AVAILABLE, -1)
        assert seen.offline_replicas == seen.replica_nodes
        wanted = DescribeTopicPartitionsRequest(topics=(TopicRequest(name=topic),))
        (seen,) = wire.request(ApiKey.DESCRIBE_TOPIC_PARTITIONS, 0, wanted).topics[0].partitions
        assert (seen.leader_id, seen.offline_replicas) == (-1, seen.replica_nodes)
    assert f"count={len(placed['b'])}" in disks.log()
    assert "partition_recreated_empty" not in disks.log()


def check_that_all_is_there(wire: Wire, placed: dict[str, list[str]]) -> None:
    for topic in placed["a"]:
        assert wire.values(topic)[:2] == [topic.encode(), b"more"]
    for topic in placed["b"]:
        assert wire.values(topic) == [topic.encode()]
        assert wire.produce(topic, b"again").error_code is ErrorCode.NONE


@pytest.mark.parametrize("is_clean", [True, False], ids=["stopped", "killed"])
@pytest.mark.slow
def test_partitions_on_a_dead_disk_stay_offline_and_the_rest_is_served(disks: Disks, is_clean: bool) -> None:
    broker = disks.broker
    with broker, Wire(broker.port) as wire:
        placed = disks.fill(wire)
        if is_clean:
            broker.terminate()
        else:
            broker.kill()
        break_disk(disks.disks["b"])
        broker.start()
        with Wire(broker.port) as wire:
            check_that_b_is_out_of_reach(disks, wire, placed)
            described = wire.request(ApiKey.DESCRIBE_LOG_DIRS, 4, DescribeLogDirsRequest(topics=None)).results
            assert {result.log_dir: result.error_code for result in described} == {
                str(disks.dirs["a"]): ErrorCode.NONE,
                str(disks.dirs["b"]): ErrorCode.KAFKA_STORAGE_ERROR,
            }
            for n in range(3):
                wire.create(f"new-{n}")
                assert wire.produce(f"new-{n}", b"new").error_code is ErrorCode.NONE
            wire.delete(placed["b"].pop())
        assert "log_dir_offline" in disks.log()
        broker.terminate()
        repair_disk(disks.disks["b"])
        broker.start()
        with Wire(broker.port) as wire:
            check_that_all_is_there(wire, placed)
            assert [wire.values(f"new-{n}") for n in range(3)] == [[b"new"]] * 3
        assert "stray_partition_renamed" in disks.log()


@pytest.mark.parametrize("is_clean", [True, False], ids=["stopped", "killed"])
@pytest.mark.slow
def test_partitions_on_an_unmounted_disk_are_not_recreated(disks: Disks, is_clean: bool) -> None:
    """The mount point is an empty directory, also at the second startup."""
    broker = disks.broker
    with broker, Wire(broker.port) as wire:
        placed = disks.fill(wire)
        if is_clean:
            broker.terminate()
        else:
            broker.kill()
        take_away(disks.disks["b"])
        disks.disks["b"].mkdir()
        for _ in range(2):
            broker.start()
            with Wire(broker.port) as wire:
                check_that_b_is_out_of_reach(disks, wire, placed)
            broker.kill()
        below = disks.disks["b"]
        below.rename(below.with_suffix(".below"))
        give_back(disks.disks["b"])
        broker.start()
        with Wire(broker.port) as wire:
            check_that_all_is_there(wire, placed)


@pytest.mark.slow
def test_a_coordinator_on_a_dead_disk_is_unavailable(disks: Disks) -> None:
    groups = [f"group-{n}" for n in range(20)]
    broker = BrokerProcess(
        Path(",".join(map(str, disks.dirs.values()))), settings={"offsets.topic.num.partitions": "6"}
    )
    broker.output_path = disks.broker.output_path

    def find(wire: Wire) -> dict[str, ErrorCode]:
        request = FindCoordinatorRequest(coordinator_keys=tuple(groups))
        found = wire.request(ApiKey.FIND_COORDINATOR, 4, request).coordinators
        return {coordinator.key: coordinator.error_code for coordinator in found}

    with broker:
        with Wire(broker.port) as wire:
            assert set(find(wire).values()) == {ErrorCode.NONE}
        broker.terminate()
        away = {path.name for path in disks.dirs["b"].glob("__consumer_offsets-*")}
        assert 0 < len(away) < 6
        break_disk(disks.disks["b"])
        broker.start()
        with Wire(broker.port) as wire:
            assert find(wire) == {
                group: ErrorCode.COORDINATOR_NOT_AVAILABLE
                if f"{CONSUMER_OFFSETS}-{partition_of(group, 6)}" in away
                else ErrorCode.NONE
                for group in groups
            }
        broker.terminate()
        repair_disk(disks.disks["b"])
        broker.start()
        with Wire(broker.port) as wire:
            assert set(find(wire).values()) == {ErrorCode.NONE}


@pytest.mark.slow
def test_swapped_directories_are_rejected(disks: Disks, tmp_path: Path) -> None:
    """Without its metadata, the broker would know no topic and treat all partitions as strays."""
    broker = disks.broker
    with broker, Wire(broker.port) as wire:
        placed = disks.fill(wire)
        broker.terminate()
        outside = tmp_path / "elsewhere"
        for data_dir, settings in (
            (f"{disks.dirs['b']},{disks.dirs['a']}", {}),
            (",".join(map(str, disks.dirs.values())), {"metadata.log.dir": str(outside)}),
        ):
            moved = BrokerProcess(Path(data_dir), settings=settings)
            moved.output_path = tmp_path / "moved.log"
            with pytest.raises(
                BrokerFailed, match=r"a/data holds metadata \(__cluster_metadata-0\), which should be in"
            ):
                moved.start()
        broker.start()
        with Wire(broker.port) as wire:
            for topic in (*placed["a"], *placed["b"]):
                assert wire.values(topic) == [topic.encode()]
        assert "stray" not in disks.log()


@pytest.mark.slow
def test_a_dedicated_metadata_directory_belongs_to_one_broker(disks: Disks, tmp_path: Path) -> None:
    settings = {"metadata.log.dir": str(tmp_path / "m")}
    broker, other = (BrokerProcess(tmp_path / name, settings=settings) for name in ("c", "d"))
    with broker, Wire(broker.port) as wire:
        wire.create("topic")
        with pytest.raises(BrokerFailed, match="m is locked by another process"):
            other.start()
        wire.produce("topic", b"value")
        broker.kill()
        broker.start()
        with Wire(broker.port) as wire:
            assert wire.values("topic") == [b"value"]
        broker.terminate()
        take_away(tmp_path / "m")
        with pytest.raises(BrokerFailed, match="m should hold the metadata but is empty"):
            broker.start()


@pytest.mark.slow
def test_a_topic_recreated_while_its_disk_was_offline_is_the_new_one(disks: Disks) -> None:
    """The old topic becomes a stray when its disk returns, as in Kafka. No partition is in two directories."""
    broker = disks.broker
    with broker, Wire(broker.port) as wire:
        placed = disks.fill(wire)
        broker.terminate()
        break_disk(disks.disks["b"])
        broker.start()
        again, *others = placed["b"]
        with Wire(broker.port) as wire:
            wire.delete(again)
            wire.create(again)
            assert wire.produce(again, b"new").error_code is ErrorCode.NONE
        broker.terminate()
        repair_disk(disks.disks["b"])
        for _ in range(2):
            broker.start()
            with Wire(broker.port) as wire:
                assert wire.values(again) == [b"new"]
                for topic in others:
                    assert wire.values(topic) == [topic.encode()]
            broker.kill()
        assert disks.log().count(f"stray_partition_renamed topic={again} partition=0") == 1


def test_a_partition_in_two_directories_is_reported_at_startup(disks: Disks) -> None:
    broker = disks.broker
    with broker, Wire(broker.port) as wire:
        topic = disks.fill(wire)["b"][0]
        broker.terminate()
        copied = disks.dirs["a"] / f"{topic}-0"
        shutil.copytree(disks.dirs["b"] / f"{topic}-0", copied)
        with pytest.raises(BrokerFailed, match=rf"{topic}-0 is in two log directories, .*/a/data and .*/b/data"):
            broker.start()
        shutil.rmtree(copied)
        broker.start()
        with Wire(broker.port) as wire:
            assert wire.values(topic) == [topic.encode()]


def test_startup_fails_without_the_metadata(disks: Disks) -> None:
    broker = disks.broker
    with broker, Wire(broker.port) as wire:
        placed = disks.fill(wire)
        broker.terminate()
        break_disk(disks.disks["a"])
        with pytest.raises(BrokerFailed, match="symbolic links"):
            broker.start()
        repair_disk(disks.disks["a"])
        broker.start()
        with Wire(broker.port) as wire:
            for topic in (*placed["a"], *placed["b"]):
                assert wire.values(topic) == [topic.encode()]


@pytest.mark.slow
def test_a_partition_that_was_moved_to_another_directory_is_found_there(disks: Disks) -> None:
    broker = disks.broker
    with broker, Wire(broker.port) as wire:
        placed = disks.fill(wire)
        broker.terminate()
        for topic in placed["b"]:
            (disks.dirs["b"] / f"{topic}-0").rename(disks.dirs["a"] / f"{topic}-0")
        for _ in range(2):
            broker.start()
            with Wire(broker.port) as wire:
                for topic in TOPICS:
                    assert wire.values(topic) == [topic.encode()]
            broker.terminate()
            if disks.disks["b"].is_dir():
                break_disk(disks.disks["b"])
        broker.start()
        assert "partitions_offline" not in disks.log()


@pytest.mark.slow
def test_nothing_is_written_to_the_mount_point_of_a_disk_that_disappears(disks: Disks) -> None:
    broker, mount_point = disks.broker, disks.dirs["b"]
    with broker, Wire(broker.port) as wire:
        placed = disks.fill(wire)
        take_away(mount_point)
        mount_point.mkdir()
        wait_until(lambda: disks.log().count("log_offline") >= len(placed["b"]), disks.log)
        assert "meta.properties has disappeared or was replaced" in disks.log()
        assert wire.produce(placed["b"][0], b"lost").error_code is ErrorCode.KAFKA_STORAGE_ERROR
        assert wire.produce(placed["a"][0], b"more").error_code is ErrorCode.NONE
        broker.terminate()
        mount_point.rmdir()  # fails unless it is empty
        give_back(mount_point)
        broker.start()
        with Wire(broker.port) as wire:
            assert [wire.values(topic) for topic in placed["b"]] == [[topic.encode()] for topic in placed["b"]]


@pytest.mark.slow
def test_a_disk_that_disappears_is_reported_until_it_is_back(disks: Disks) -> None:
    broker, mount_point = disks.broker, disks.dirs["b"]
    broker.settings = {**broker.settings, **PATIENT}
    with broker, Wire(broker.port) as wire:
        topic, servers = disks.fill(wire)["b"][0], broker.bootstrap_servers
        take_away(mount_point)
        mount_point.mkdir()
        wait_until(lambda: partition(broker, topic).offline_replicas == (1,), disks.log)
        said = ottla("why", "cluster", "--sample", 0, "-b", servers, status=1)
        assert f"Log directory {mount_point} of broker 1 is offline" in said
        assert f"offline: {topic}-0" in said
        assert "accept-loss" in ottla("why", "topic", topic, "--sample", 0, "-b", servers, status=1)
        (row,) = json.loads(ottla("topics", "describe", topic, "--json", "-b", servers, status=1))
        assert (row["leader"], row["offline_replicas"]) == (-1, [1])
        assert f'ottla_log_dir_offline{{log_dir="{mount_point}"}} 1' in metrics_page(broker)
        mount_point.rmdir()
        give_back(mount_point)
        wait_until(lambda: partition(broker, topic).leader_id == 1, disks.log)
        assert f'ottla_log_dir_offline{{log_dir="{mount_point}"}} 0' in metrics_page(broker)
        assert wire.values(topic) == [topic.encode()]


@pytest.mark.slow
def test_the_loss_of_one_partition_is_accepted_and_its_old_copy_becomes_a_stray(disks: Disks) -> None:
    broker = disks.broker
    with broker:
        with Wire(broker.port) as wire:
            lost, kept, *_ = disks.fill(wire)["b"]
        broker.terminate()
        break_disk(disks.disks["b"])
        broker.start()
        printed = ottla("topics", "accept-loss", lost, 0, "--yes", "-b", broker.bootstrap_servers)
        assert printed.startswith(f"{lost}-0 is led by broker 1, and continues at offset 0.\n")
        assert "ottla groups reset-offsets" in printed
        with Wire(broker.port) as wire:
            assert wire.produce(lost, b"new").error_code is ErrorCode.NONE
            assert wire.produce(kept, b"new").error_code is ErrorCode.KAFKA_STORAGE_ERROR
        broker.terminate()
        repair_disk(disks.disks["b"])
        broker.start()
        with Wire(broker.port) as wire:
            assert (wire.values(lost), wire.values(kept)) == ([b"new"], [kept.encode()])
        assert f"stray_partitions log_dir={disks.dirs['b']} count=1" in disks.log()
        findings = json.loads(ottla("why", "cluster", "--json", "--sample", 0, "-b", broker.bootstrap_servers))
        (found,) = [each for each in findings if "nearly full" not in each["what"]]  # the host's disk may be
        assert found["what"].startswith(f"Log directory {disks.dirs['b']} of broker 1 has 1 stray partition with ")
        before = set(disks.dirs["b"].glob("*-0*"))
        subprocess.run(["sh", "-c", found["command"]], check=True)
        (removed,) = before - set(disks.dirs["b"].glob("*-0*"))
        assert removed.match(f"{lost}-0.*-stray")
