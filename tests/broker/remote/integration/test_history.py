"""A cluster uses a bucket only if its metadata continues the bucket's history."""

from __future__ import annotations

import shutil
from collections.abc import Mapping
from pathlib import Path

import pytest
import trio

import ottla
from ottla._objects.directory import DirectoryStore
from ottla._objects.store import Fetched, StoreError
from ottla.broker.controller import tail
from ottla.broker.controller.runtime import ControllerRuntime
from ottla.broker.remote import runtime
from ottla.broker.remote.janitor import Janitor
from ottla.client import NewTopic, ResourceType
from ottla.offline.restore import restore
from ottla.testing.embedded import BrokerFailed
from tests.kit.buckets import DISKLESS, bucket_settings, consume, newest_snapshot, numbered, produce
from tests.kit.waiting import wait_until

CLUSTER_ID = "MkU3OEVBNTcwNTJENDM2Qk"
RECORDS = numbered(5)


@pytest.fixture
def bucket(tmp_path: Path) -> Path:
    return tmp_path / "bucket"


@pytest.fixture
def settings(bucket: Path) -> dict[str, str]:
    return bucket_settings(bucket, ottla_cluster_id=CLUSTER_ID)


def contents(bucket: Path) -> dict[Path, tuple[int, bytes]]:
    paths = bucket, *bucket.rglob("*")
    return {path: (path.stat().st_mtime_ns, path.read_bytes() if path.is_file() else b"") for path in paths}


def write_orders(directory: Path, settings: Mapping[str, str]) -> None:
    with ottla.embedded(directory, settings=settings) as broker:
        produce(broker.bootstrap_servers, broker.create_topic("orders", configs=DISKLESS), RECORDS)


def assert_rejected(directory: Path, bucket: Path, settings: Mapping[str, str], *, times: int = 1) -> None:
    before = contents(bucket)
    for _ in range(times):
        with pytest.raises(BrokerFailed, match="ottla restore"), ottla.embedded(directory, settings=settings):
            pytest.fail("the broker has started")
    assert contents(bucket) == before


def assert_restorable(directory: Path, settings: Mapping[str, str]) -> None:
    assert "orders" in restore(settings["ottla.remote.storage.url"], directory).topics
    with ottla.embedded(directory, settings=settings) as broker:
        assert [record.value for record in broker.records("orders")] == RECORDS


@pytest.mark.slow
@pytest.mark.parametrize("snapshots", ["intact", "corrupt", "lost"])
def test_an_empty_node_does_not_start(tmp_path: Path, bucket: Path, settings: dict[str, str], snapshots: str) -> None:
    write_orders(tmp_path / "lost", settings)
    shutil.copytree(bucket / "metadata", tmp_path / "metadata")
    for path in bucket.glob("metadata/*"):
        {"intact": path.stat, "corrupt": lambda: path.write_bytes(b"?"), "lost": path.unlink}[snapshots]()  # noqa: B023
    # Each attempt adds to the metadata log, which ends up longer than the lost one.
    assert_rejected(tmp_path / "empty", bucket, settings, times=25 if snapshots == "intact" else 1)
    if snapshots == "corrupt":
        shutil.copytree(tmp_path / "metadata", bucket / "metadata", dirs_exist_ok=True)
    assert_restorable(tmp_path / "restored", settings)
    assert_rejected(tmp_path / "empty", bucket, settings)


def test_an_empty_node_does_not_claim_a_bucket_that_has_lost_its_cluster_file(
    tmp_path: Path, bucket: Path, settings: dict[str, str]
) -> None:
    write_orders(tmp_path / "lost", settings)
    (bucket / "cluster.json").unlink()
    assert_rejected(tmp_path / "empty", bucket, settings)
    assert_rejected(tmp_path / "other", bucket, bucket_settings(bucket))


def test_a_bucket_without_terms_rejects_an_empty_node_and_loses_no_topic_to_a_backup(
    tmp_path: Path, bucket: Path, settings: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The controllers have no `ottla.remote.storage.url`."""
    with monkeypatch.context() as patched:
        patched.setattr(ControllerRuntime, "_record_term", lambda *_: None)
        write_orders(tmp_path / "lost", settings)
    assert_rejected(tmp_path / "empty", bucket, settings, times=20)
    with ottla.embedded(tmp_path / "empty") as broker:
        broker.create_topic("other", partitions=50)
    with ottla.embedded(tmp_path / "empty", settings=settings):
        wait_until(lambda: "other" in newest_snapshot(bucket).topic_ids)
    assert_restorable(tmp_path / "restored", settings)


def test_an_empty_node_writes_nothing_to_a_bucket_that_is_mounted_while_it_runs(
    tmp_path: Path, bucket: Path, settings: dict[str, str], caplog: pytest.LogCaptureFixture
) -> None:
    def rejections() -> set[str]:
        return {each.getMessage() for each in caplog.records if "ottla restore" in str(vars(each))}

    write_orders(tmp_path / "lost", settings)
    bucket.rename(tmp_path / "unmounted")
    with ottla.embedded(tmp_path / "empty", settings=settings) as broker:
        wait_until(lambda: any(bucket.glob("metadata/*.checkpoint")))
        bucket.rename(tmp_path / "hidden")
        (tmp_path / "unmounted").rename(bucket)
        before = contents(bucket)
        broker.admin.topics.create([NewTopic(name="orders", configs=DISKLESS)])
        wait_until(lambda: rejections() == {"bucket_upkeep_failed", "remote_partition_failed"}, rejections)
    assert contents(bucket) == before
    assert_restorable(tmp_path / "restored", settings)


def test_a_backup_starts_only_while_the_bucket_is_not_newer(
    tmp_path: Path, bucket: Path, settings: dict[str, str]
) -> None:
    with ottla.embedded(tmp_path / "data", settings=settings) as broker:
        broker.create_topic("local")
    shutil.copytree(tmp_path / "data", tmp_path / "backup")
    write_orders(tmp_path / "backup", settings)
    assert_rejected(tmp_path / "data", bucket, settings, times=3)
    with ottla.embedded(tmp_path / "data") as broker:  # it grows past the bucket's offset, on its own path
        broker.create_topic("other", partitions=50)
    assert_rejected(tmp_path / "data", bucket, settings)
    assert_restorable(tmp_path / "restored", settings)


@pytest.mark.parametrize("since", ["a restart", "a topic"])
def test_a_backup_does_not_start_although_a_crash_has_prevented_the_next_snapshot(
    tmp_path: Path, bucket: Path, settings: dict[str, str], monkeypatch: pytest.MonkeyPatch, since: str
) -> None:
    async def never(_: Janitor) -> None:
        """Write no snapshot."""

    with ottla.embedded(tmp_path / "data", settings=settings) as broker:
        produce(broker.bootstrap_servers, broker.create_topic("orders", configs=DISKLESS), RECORDS[:1])
        wait_until(lambda: "orders" in newest_snapshot(bucket).topic_ids)
        broker.stop()
        monkeypatch.setattr(Janitor, "save_metadata", never)
        if since == "a topic":
            broker.start()
        shutil.copytree(tmp_path / "data", tmp_path / "copy", ignore=shutil.ignore_patterns("orders-*", "*.tmp"))
        if since == "a topic":
            produce(broker.bootstrap_servers, broker.create_topic("later", configs=DISKLESS), RECORDS)
        else:
            broker.start()
        produce(broker.bootstrap_servers, "orders", RECORDS[1:])
    monkeypatch.undo()
    assert_rejected(tmp_path / "copy", bucket, settings)
    with ottla.embedded(tmp_path / "data", settings=settings):
        wait_until(lambda: not any(bucket.glob("positions/0*")), "a snapshot has not replaced the positions")
    assert_restorable(tmp_path / "restored", settings)


def test_a_shutdown_waits_for_a_bucket_that_is_being_opened(
    bucket: Path, settings: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    mark_position, drain, is_draining = Janitor.mark_position, runtime.RemoteRuntime.drain, trio.Event()

    async def mark_late(janitor: Janitor) -> None:
        await is_draining.wait()
        await mark_position(janitor)

    async def observed_drain(remote: runtime.RemoteRuntime) -> None:
        is_draining.set()
        await drain(remote)

    monkeypatch.setattr(Janitor, "mark_position", mark_late)
    monkeypatch.setattr(runtime.RemoteRuntime, "drain", observed_drain)
    with ottla.embedded(settings=settings) as broker:
        broker.create_topic("local")
    assert "local" in newest_snapshot(bucket).topic_ids


def test_a_copy_of_a_running_node_that_lacks_one_record_does_not_start(
    tmp_path: Path, bucket: Path, settings: dict[str, str]
) -> None:
    with ottla.embedded(tmp_path / "data", settings=settings) as broker:
        produce(broker.bootstrap_servers, broker.create_topic("orders", configs=DISKLESS), RECORDS)
        shutil.copytree(tmp_path / "data", tmp_path / "copy", ignore=shutil.ignore_patterns("orders-*", "*.tmp"))
        broker.admin.configs.alter(ResourceType.TOPIC, "orders", {"retention.ms": "-1"})
    assert_rejected(tmp_path / "copy", bucket, settings, times=3)


def test_an_empty_node_stops_when_an_unavailable_store_returns(
    tmp_path: Path, bucket: Path, settings: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(store: DirectoryStore, key: str, span: tuple[int, int] | None = None) -> Fetched:
        raise StoreError("503")

    write_orders(tmp_path / "lost", settings)
    before = contents(bucket)
    monkeypatch.setattr(runtime, "STARTUP_WAIT_S", 0.05)
    monkeypatch.setattr(DirectoryStore, "get", fail)
    with pytest.raises(BrokerFailed) as failed:  # noqa: PT012
        with ottla.embedded(tmp_path / "empty", settings=settings) as broker:
            broker.create_topic("orders", partitions=50, configs=DISKLESS)
            monkeypatch.undo()
            wait_until(lambda: broker.server.plane is None)
    assert "ottla restore" in str(failed.value.__cause__)
    assert contents(bucket) == before


def test_a_cluster_that_ran_without_its_bucket_continues(
    tmp_path: Path, bucket: Path, settings: dict[str, str]
) -> None:
    with ottla.embedded(tmp_path / "data", settings=settings) as broker:
        broker.create_topic("deleted")
        wait_until(lambda: "deleted" in newest_snapshot(bucket).topic_ids)
    deleted = newest_snapshot(bucket).topic_ids["deleted"]
    with ottla.embedded(tmp_path / "data") as broker:
        broker.admin.topics.delete("deleted")
    write_orders(tmp_path / "data", settings)
    assert [path.name for path in bucket.glob("deleted/*")] == [deleted.hex]
    assert_restorable(tmp_path / "restored", settings)


def test_an_empty_node_joins_a_live_quorum_but_an_empty_quorum_does_not_start(
    tmp_path: Path, bucket: Path, settings: dict[str, str]
) -> None:
    with ottla.embedded(tmp_path / "data", brokers=3, settings=settings) as cluster:
        produce(cluster.bootstrap_servers, cluster.create_topic("orders", configs=DISKLESS), RECORDS)
        replaced = cluster.brokers[1]
        replaced.stop()
        shutil.rmtree(replaced.data_dir)
        replaced.start()
        assert consume(replaced.bootstrap_servers, "orders", len(RECORDS)) == RECORDS
    before = contents(bucket)
    with pytest.raises(BrokerFailed, match="ottla restore"), ottla.embedded(brokers=3, settings=settings):
        pytest.fail("the cluster has started")
    assert contents(bucket) == before
    assert_restorable(tmp_path / "restored", settings)


@pytest.mark.slow
@pytest.mark.parametrize("state", ["empty", "older", "empty and longer", "a snapshot"])
def test_running_brokers_stop_if_their_controller_returns_with_other_metadata(
    tmp_path: Path, bucket: Path, settings: dict[str, str], monkeypatch: pytest.MonkeyPatch, state: str
) -> None:
    """They would take the new metadata for a continuation of theirs, in which all topics were deleted."""
    with pytest.raises(BrokerFailed) as failed:  # noqa: PT012
        with ottla.embedded(tmp_path / "data", brokers=2, settings=settings) as cluster:
            controller, other = cluster.controller, tmp_path / "other"
            if state == "older":
                shutil.copytree(controller.data_dir, other)
            elif state != "empty":
                with ottla.embedded(other, settings={"ottla.cluster.id": CLUSTER_ID, "node.id": "3000"}) as alone:
                    produce(alone.bootstrap_servers, alone.create_topic("other", partitions=100), RECORDS)
                monkeypatch.setattr(tail, "KEPT_BYTES_MAX", 0 if state == "a snapshot" else 1 << 20)
            produce(cluster.bootstrap_servers, cluster.create_topic("orders", configs=DISKLESS), RECORDS)
            wait_until(lambda: "orders" in newest_snapshot(bucket).topic_ids)
            controller.kill()
            shutil.rmtree(controller.data_dir)
            if other.exists():
                other.rename(controller.data_dir)
            controller.start()
            wait_until(lambda: all(broker.server.plane is None for broker in cluster.brokers.values()))
    assert "ottla restore" in str(failed.value.__cause__)
    assert any(tmp_path.glob("data/*/orders-0"))
    assert_restorable(tmp_path / "restored", settings)
