"""Turning tiering off and on, and a cluster that keeps running after its restore."""

from __future__ import annotations

import shutil
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import trio

import ottla
from ottla._objects.directory import DirectoryStore
from ottla._objects.store import StoreError
from ottla.broker.remote.core import policy
from ottla.broker.remote.core.manifest import Manifest
from ottla.broker.remote.janitor import Janitor
from ottla.broker.remote.recall import Recall
from ottla.client import EARLIEST, NewTopic, ResourceType, TopicPartition
from ottla.client.sync import Admin, Producer
from ottla.errors import KafkaError
from ottla.offline.restore import restore
from ottla.testing.embedded import EmbeddedBroker
from tests.kit.buckets import (
    DISKLESS,
    EARLIEST_LOCAL,
    LATEST_TIERED,
    TIERED,
    bucket_settings,
    consume,
    listed,
    newest_snapshot,
    numbered,
    produce,
    wait_offloaded,
)
from tests.kit.waiting import wait_until

OFF = {"remote.storage.enable": "false", "remote.log.delete.on.disable": "true"}
ON = {"remote.storage.enable": "true"}
COMPACTED = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01", "delete.retention.ms": "0"}
AT = TopicPartition("t", 0)


@pytest.fixture
def bucket(tmp_path: Path) -> Path:
    return tmp_path / "bucket"


@pytest.fixture
def settings(bucket: Path) -> dict[str, str]:
    return bucket_settings(bucket, log_cleaner_backoff_ms="20")


def alter(admin: Admin, configs: Mapping[str, str]) -> None:
    admin.configs.alter(ResourceType.TOPIC, "t", configs)


def write(servers: str, *pairs: tuple[bytes, bytes | None]) -> None:
    with Producer(servers) as producer:
        for key, value in pairs:
            producer.send("t", value, key=key)
            producer.flush()


def table(broker: EmbeddedBroker) -> list[tuple[bytes | None, bytes | None]]:
    """Add to the log, so that its earlier segments can be compacted, and return the other records."""
    write(broker.bootstrap_servers, (b"filler", bytes(600)))
    return [(record.key, record.value) for record in broker.records("t") if record.key != b"filler"]


def has_objects(bucket: Path, topic: str = "t") -> bool:
    return any(bucket.glob(f"topics/{newest_snapshot(bucket).topic_ids[topic].hex}/*/*.log"))


def fail_store(patched: pytest.MonkeyPatch) -> None:
    def fail(*_: Any) -> None:
        raise StoreError("503")

    for name in ("get", "put", "replace", "list", "delete"):
        patched.setattr(DirectoryStore, name, fail)


def test_deleted_data_does_not_return_when_tiering_is_on_again(
    bucket: Path, settings: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def never(_: Janitor) -> None:
        await trio.sleep_forever()

    configs = TIERED | {"local.retention.bytes": "-2", "remote.log.delete.on.disable": "true"}
    pairs = [(value[:5], value) for value in numbered(12)]
    monkeypatch.setattr(Janitor, "_delete_untiered", never)
    with ottla.embedded(settings=settings) as broker:
        broker.create_topic("t", configs=configs)
        write(broker.bootstrap_servers, *pairs)
        wait_until(lambda: listed(broker.admin, "t", LATEST_TIERED) >= 8)
        with monkeypatch.context() as patched:
            fail_store(patched)
            alter(broker.admin, OFF | COMPACTED | {"cleanup.policy": "compact,delete"})
            assert broker.admin.topics.delete_records({AT: 3}) == {AT: 3}
            write(broker.bootstrap_servers, (pairs[4][0], None))
            wait_until(lambda: table(broker) == [pairs[3], *pairs[5:]])
            broker.stop()
        broker.start()
        alter(broker.admin, ON | {"local.retention.bytes": "1"})
        wait_offloaded(broker.admin, "t", 13)
        assert listed(broker.admin, "t", EARLIEST) == 3
        assert table(broker) == [pairs[3], *pairs[5:]]


def test_a_deletion_that_waited_for_the_bucket_is_checkpointed_when_tiering_ends(
    tmp_path: Path, settings: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The local start had waited for an upload. With operators, seed 70000260 got the records back after a crash."""
    with ottla.embedded(data_dir=tmp_path / "data", settings=settings) as broker, ThreadPoolExecutor() as pool:
        broker.create_topic("t", configs=TIERED | {"local.retention.bytes": "-2"})
        with monkeypatch.context() as patched, Admin(broker.bootstrap_servers) as admin:
            fail_store(patched)
            produce(broker.bootstrap_servers, "t", numbered(5))
            deleted = pool.submit(admin.topics.delete_records, {AT: 3})
            wait_until(lambda: listed(broker.admin, "t", EARLIEST) == 3)
            alter(broker.admin, OFF)
            assert deleted.result() == {AT: 3}
            assert "t 0 3" in next(tmp_path.rglob("log-start-offset-checkpoint")).read_text()


def test_the_deletion_of_the_objects_resumes_after_a_restart(
    bucket: Path, settings: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with ottla.embedded(settings=settings) as broker:
        produce(broker.bootstrap_servers, broker.create_topic("t", configs=TIERED), numbered(10))
        wait_offloaded(broker.admin, "t", 9)
        with monkeypatch.context() as patched:
            fail_store(patched)
            alter(broker.admin, OFF)
            wait_until(lambda: broker.server.plane and not broker.server.plane.partition("t", 0).is_remote)
            broker.stop()
        broker.start()
        wait_until(lambda: "t" in newest_snapshot(bucket).topic_ids and not has_objects(bucket))
        assert not any("tiering" in entry.name for entry in broker.admin.configs.describe(ResourceType.TOPIC, "t"))
        with pytest.raises(KafkaError, match=r"ottla\.tiering\.epoch"):
            alter(broker.admin, {"ottla.tiering.epoch": "0"})


@pytest.mark.slow
@pytest.mark.parametrize("is_hasty", [False, True], ids=["after the deletion", "at once"])
def test_a_new_replica_gets_the_records_before_the_bucket_loses_them(
    bucket: Path, settings: dict[str, str], is_hasty: bool
) -> None:
    with ottla.embedded(brokers=2, settings=settings) as cluster:
        admin, servers = cluster.admin, cluster.bootstrap_servers
        admin.topics.create(
            [NewTopic(name="t", replication_factor=1, configs=TIERED | {"local.retention.bytes": "-2"})]
        )
        with Producer(servers, transactional_id="aborts") as producer, pytest.raises(ZeroDivisionError):  # noqa: PT012
            with producer.transaction():
                producer.send("t", b"aborted")
                producer.flush()
                raise ZeroDivisionError
        produce(servers, "t", numbered(30))
        wait_until(lambda: listed(admin, "t", LATEST_TIERED) >= 28 and "t" in newest_snapshot(bucket).topic_ids)
        first = admin.topics.describe("t")[0].partitions[0].leader_id
        admin.replicas.reassign({AT: [3 - first, first]})
        wait_until(lambda: len(admin.topics.describe("t")[0].partitions[0].isr) == 2)
        alter(admin, OFF)
        wait_until(lambda: is_hasty or not has_objects(bucket))
        admin.replicas.elect_leaders([AT])
        wait_until(lambda: admin.topics.describe("t")[0].partitions[0].leader_id != first and not has_objects(bucket))
        cluster.brokers[first].stop()
        elected = cluster.brokers[3 - first]
        elected.kill()
        elected.start()
        assert consume(elected.bootstrap_servers, "t", 30, isolation_level="read_committed") == numbered(30)


@pytest.mark.parametrize("way", ["off", "copy.disable"])
def test_a_compacted_topic_keeps_its_keys_and_its_compaction(bucket: Path, settings: dict[str, str], way: str) -> None:
    pairs = [(value[:5], value) for value in numbered(30)]
    with ottla.embedded(settings=settings) as broker:
        broker.create_topic("t", configs=TIERED | COMPACTED)
        write(broker.bootstrap_servers, *pairs)
        wait_offloaded(broker.admin, "t", 27)
        alter(broker.admin, OFF if way == "off" else {"remote.log.copy.disable": "true", "local.retention.bytes": "-2"})
        wait_until(lambda: listed(broker.admin, "t", EARLIEST_LOCAL) == 0 and "t" in newest_snapshot(bucket).topic_ids)
        wait_until(lambda: has_objects(bucket) == (way != "off"))
        write(broker.bootstrap_servers, (pairs[0][0], b"old"), (pairs[0][0], b"new"), (pairs[1][0], None))
        kept = [*pairs[2:], (pairs[0][0], b"new")]
        # The bucket still has the value that the tombstone deletes.
        wait_until(lambda: table(broker) == kept + [(pairs[1][0], None)] * (way != "off"))
        broker.stop()
        broker.start()
        alter(broker.admin, ON | {"remote.log.copy.disable": "false", "local.retention.bytes": "1"})
        wait_offloaded(broker.admin, "t", 33)
        wait_until(lambda: [pair for pair in table(broker) if pair[1] is not None] == kept)


@pytest.mark.slow
@pytest.mark.parametrize("configs", [DISKLESS, TIERED | {"segment.ms": "1"}], ids=["diskless", "tiered"])
def test_a_fenced_cluster_changes_nothing_that_a_restore_uses(
    tmp_path: Path,
    bucket: Path,
    settings: dict[str, str],
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    configs: dict[str, str],
) -> None:
    """Each of its checks before a write has passed just before the restore."""
    url, check_owner = settings["ottla.remote.storage.url"], Janitor.check_owner

    def count_manifests() -> int:
        return len(list(bucket.glob("topics/*/*/manifest")))

    async def check_too_early(janitor: Janitor) -> None:
        if janitor.cluster is None or janitor.cluster.generation or count_manifests() > known:
            await check_owner(janitor)

    with ottla.embedded(settings=settings) as old:
        produce(old.bootstrap_servers, old.create_topic("t", configs=configs), numbered(1))
        wait_until(lambda: "t" in newest_snapshot(bucket).topic_ids and len(ottla.scan(f"{url}/t").to_arrow()) == 1)
        restore(url, tmp_path / "first")
        with ottla.embedded(tmp_path / "first", settings=settings) as successor:
            produce(successor.bootstrap_servers, "t", numbered(19, 1))
            wait_until(lambda: len(ottla.scan(f"{url}/t").to_arrow()) == 20)
        known = count_manifests()
        monkeypatch.setattr(Janitor, "check_owner", check_too_early)
        old.admin.topics.delete("t")
        wait_until(lambda: any(bucket.glob("deleted/*")))
        old.admin.topics.create([NewTopic(name="t", configs=configs)])
        wait_until(lambda: any(each.getMessage() == "cluster_replaced" for each in caplog.records))
        with pytest.raises((KafkaError, TimeoutError)):  # noqa: PT012
            with Producer(old.bootstrap_servers, delivery_timeout_ms=300, request_timeout_ms=200) as producer:
                producer.send("t", b"lost")
                producer.flush()
    restore(url, tmp_path / "second")
    with ottla.embedded(tmp_path / "second", settings=settings) as second:
        assert consume(second.bootstrap_servers, "t", 20) == numbered(20)


def test_a_cluster_does_not_take_a_partition_back_from_its_copy(
    tmp_path: Path, settings: dict[str, str], caplog: pytest.LogCaptureFixture
) -> None:
    with ottla.embedded(tmp_path / "data", settings=settings) as original:
        produce(original.bootstrap_servers, original.create_topic("t", configs=DISKLESS), numbered(1))
        shutil.copytree(tmp_path / "data", tmp_path / "copy", ignore=shutil.ignore_patterns("t-*", "*.tmp"))
        with ottla.embedded(tmp_path / "copy", settings=settings) as copy:
            produce(copy.bootstrap_servers, "t", numbered(1, 1))
            with Producer(original.bootstrap_servers, enable_idempotence=False, acks=0) as producer:
                producer.send("t", b"lost")
            wait_until(lambda: any("copy of this one's directories" in str(vars(each)) for each in caplog.records))
            assert consume(copy.bootstrap_servers, "t", 2) == numbered(2)


def test_a_replica_that_has_missed_a_tombstone_does_not_keep_its_key(bucket: Path, settings: dict[str, str]) -> None:
    """The bucket's compaction has removed the tombstone, and the leader has recalled the result."""
    with ottla.embedded(brokers=2, settings=settings) as cluster:
        configs = TIERED | COMPACTED | {"min.insync.replicas": "1"}
        cluster.admin.topics.create([NewTopic(name="t", replication_factor=2, configs=configs)])
        write(cluster.bootstrap_servers, (b"kept", b"value"), (b"deleted", b"value"))
        leader = cluster.leader("t")
        follower = cluster.brokers[3 - leader.ready.node_id]
        follower.stop()
        write(leader.bootstrap_servers, (b"deleted", None))
        wait_until(lambda: table(leader) == [(b"kept", b"value")])
        alter(leader.admin, OFF)
        wait_until(lambda: listed(leader.admin, "t", EARLIEST_LOCAL) == 0)
        follower.start()
        wait_until(lambda: "t" in newest_snapshot(bucket).topic_ids and not has_objects(bucket))
        leader.stop()
        assert [record.key for record in follower.records("t") if record.key != b"filler"] == [b"kept"]


def test_a_recall_of_several_segments_survives_a_crash(
    bucket: Path, settings: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    step, pairs = Recall._step, [(value[:5], value) for value in numbered(30)]

    async def only_once(recall: Recall, manifest: Manifest) -> bool:
        await step(recall, manifest)
        await trio.sleep_forever()

    monkeypatch.setattr(policy, "RECALLED_BYTES", 1)
    with ottla.embedded(settings=settings) as broker:
        broker.create_topic("t", configs=TIERED | {"cleanup.policy": "compact", "min.compaction.lag.ms": "3600000"})
        for offset, pair in enumerate(pairs):
            write(broker.bootstrap_servers, pair)
            wait_offloaded(broker.admin, "t", offset - 3)
        wait_offloaded(broker.admin, "t", 27)
        with monkeypatch.context() as patched:
            patched.setattr(Recall, "_step", only_once)
            alter(broker.admin, OFF)
            wait_until(lambda: 0 < listed(broker.admin, "t", EARLIEST_LOCAL) < 27)
            broker.kill()
        broker.start()
        wait_until(lambda: "t" in newest_snapshot(bucket).topic_ids and not has_objects(bucket))
        assert table(broker) == pairs
