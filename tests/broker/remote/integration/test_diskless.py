"""Diskless topics, restores and scans on a `file://` bucket. The simulation covers faults."""

from __future__ import annotations

import time
import uuid
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
import trio

import ottla
from ottla.broker.config.endpoints import Endpoint
from ottla.broker.node import Server
from ottla.broker.remote.core.manifest import Manifest
from ottla.broker.remote.folder import Folder
from ottla.client import LATEST, NewTopic, OffsetAndMetadata, ResourceType, TopicPartition
from ottla.client.sync import Admin, Producer
from ottla.errors import KafkaError
from ottla.offline.bucket import open_bucket
from ottla.offline.restore import restore
from ottla.testing.broker import BrokerProcess
from ottla.testing.embedded import BrokerFailed
from tests.kit.buckets import (
    DISKLESS,
    PENDING_UPLOAD,
    TIERED,
    bucket_settings,
    consume,
    listed,
    newest_snapshot,
    numbered,
    produce,
    wait_offloaded,
)
from tests.kit.commands import Ottla
from tests.kit.commands import ottla as command  # noqa: F401
from tests.kit.thresholds import Limits
from tests.kit.waiting import wait_until
from tests.kit.wire import ClosedByBroker, Wire

ORDERS = TopicPartition("orders", 0)
COORDINATED = "__consumer_offsets", "__transaction_state"


def test_batches_beyond_the_size_of_an_object_are_stored(tmp_path: Path, limits: Limits) -> None:
    unit = limits.lower("broker.remote.wal.OBJECT_BYTES_MAX", 1000) // 100
    values = [
        bytes([number]) * size * unit for number, size in enumerate((1, 150, 60, 60, 90, 1) * limits.either(3, 1))
    ]
    configs = DISKLESS | {"max.message.bytes": str(32 << 20)}
    with ottla.embedded(settings=bucket_settings(tmp_path)) as broker:
        broker.admin.topics.create([NewTopic(name="orders", partitions=3, configs=configs)])
        with Producer(
            broker.bootstrap_servers, batch_size=1, max_request_size=32 << 20, buffer_memory_bytes=256 << 20
        ) as producer:
            for value in values:
                for partition in range(3):
                    producer.send("orders", value, partition=partition)
        stored = ottla.scan(f"file://{tmp_path}/orders").to_arrow()
    assert sorted(stored["value"].to_pylist()) == sorted(3 * values)


def test_a_partition_moves_and_survives_its_broker(tmp_path: Path) -> None:
    with ottla.embedded(brokers=3, settings=bucket_settings(tmp_path)) as cluster:
        admin, servers = cluster.admin, cluster.bootstrap_servers
        admin.topics.create([NewTopic(name="orders", replication_factor=3, configs=DISKLESS)])
        produce(servers, "orders", numbered(5))
        (first,) = admin.topics.describe("orders")[0].partitions[0].replicas
        assert admin.configs.describe(ResourceType.TOPIC, "orders", keys=["diskless.enable"])[0].value == "true"
        assert admin.replicas.reassign({ORDERS: [1, 2]})
        with pytest.raises(KafkaError, match="cannot be changed"):
            admin.configs.alter(ResourceType.TOPIC, "orders", {"diskless.enable": "false"})
        admin.replicas.reassign({ORDERS: [first % 3 + 1]})
        wait_until(lambda: admin.topics.describe("orders")[0].partitions[0].leader_id == first % 3 + 1)
        produce(servers, "orders", numbered(5, 5))
        cluster.leader("orders").kill()
        produce(servers, "orders", numbered(5, 10))
        assert consume(servers, "orders", 15) == numbered(15)


def test_a_new_topic_accepts_records_without_acknowledgements(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write = Folder.write

    async def write_slowly(folder: Folder, manifest: Manifest) -> Manifest:
        await trio.sleep(0.2)
        return await write(folder, manifest)

    monkeypatch.setattr(Folder, "write", write_slowly)
    with ottla.embedded(settings=bucket_settings(tmp_path)) as cluster:
        cluster.create_topic("orders", configs=DISKLESS)
        with Producer(cluster.bootstrap_servers, acks=0, enable_idempotence=False) as producer:
            producer.send("orders", b"unacknowledged")
        assert consume(cluster.bootstrap_servers, "orders", 1) == [b"unacknowledged"]


def test_a_broker_with_diskless_partitions_may_stop_unless_it_is_the_last(tmp_path: Path, command: Ottla) -> None:  # noqa: F811
    with ottla.embedded(brokers=3, settings=bucket_settings(tmp_path)) as cluster:
        cluster.admin.topics.create([NewTopic(name="orders", partitions=3, configs=DISKLESS)])
        ok_to_stop = "cluster", "ok-to-stop", "--json", "-b", cluster.bootstrap_servers
        assert command(*ok_to_stop, "--timeout", "30s", "1").json["reasons"] == []
        assert "no other broker could take over" in command(*ok_to_stop, "1", "2", "3").json["reasons"][-1]


def test_set_replicas_plans_no_second_replica(tmp_path: Path, command: Ottla) -> None:  # noqa: F811
    with ottla.embedded(brokers=2, settings=bucket_settings(tmp_path)) as cluster:
        cluster.admin.topics.create([NewTopic(name="orders", configs=DISKLESS)])
        set_replicas = "topics", "set-replicas", "orders", "-b", cluster.bootstrap_servers
        for options in (("-r", "2"), ("--replicas", "1,2", "--execute")):
            result = command(*set_replicas, *options)
            assert (result.out, "orders is diskless" in result.err) == (b"", True)
        assert not command(*set_replicas, "--replicas", "1").err


def test_a_scan_of_any_source_rejects_a_partition_that_does_not_exist(tmp_path: Path) -> None:
    with ottla.embedded(tmp_path / "data", settings=bucket_settings(tmp_path / "bucket")) as broker:
        produce(broker.bootstrap_servers, broker.create_topic("orders", partitions=2, configs=DISKLESS), numbered(1))
        wait_until(lambda: "orders" in newest_snapshot(tmp_path / "bucket").topic_ids)
        for source in ("orders", f"{tmp_path}/data/orders", f"file://{tmp_path}/bucket/orders"):
            assert ottla.scan(source, servers=broker.bootstrap_servers, partitions=[0]).to_arrow().num_rows == 1
            with pytest.raises(ValueError, match="has no partition 99"):
                ottla.scan(source, servers=broker.bootstrap_servers, partitions=[0, 99]).to_arrow()


def test_only_a_topic_that_is_explicitly_diskless_may_name_more_replicas_than_brokers(tmp_path: Path) -> None:
    with ottla.embedded(settings=bucket_settings(tmp_path, ottla_topic_storage_default="diskless")) as cluster:
        topics = cluster.admin.topics
        with pytest.raises(KafkaError, match="needs as many brokers"):
            topics.create([NewTopic(name="orders", replication_factor=3)])
        topics.create([NewTopic(name="orders", replication_factor=3, configs=DISKLESS)])
        assert len(topics.describe("orders")[0].partitions[0].replicas) == 1


def test_a_cluster_is_restored_from_the_bucket_alone(tmp_path: Path, command: Ottla) -> None:  # noqa: F811
    settings = bucket_settings(tmp_path / "bucket", ottla_topic_storage_default="diskless")
    url = settings["ottla.remote.storage.url"]
    with ottla.embedded(tmp_path / "old", settings=settings) as old:
        servers = old.bootstrap_servers
        old.admin.access.set_password("alice", "a password")
        wait_until(lambda: any(newest_snapshot(tmp_path / "bucket").held.values()))
        old.create_topic("orders", configs={"retention.ms": "-1"})
        with Producer(servers, transactional_id="writer") as producer:
            with pytest.raises(ZeroDivisionError), producer.transaction():  # noqa: PT012
                producer.send("orders", b"aborted")
                producer.flush()
                raise ZeroDivisionError
            with producer.transaction():
                producer.send("orders", b"committed")
        produce(servers, "orders", numbered(3))
        old.admin.groups.set_offsets("readers", {ORDERS: OffsetAndMetadata(offset=4)})
        expected = [b"committed", *numbered(3)]
        assert ottla.scan(f"{url}/orders").to_arrow()["value"].to_pylist() == expected
        old.stop()
        old.start()
        produce(old.bootstrap_servers, "orders", numbered(2, 3))

        assert command("restore", url, "--data-dir", tmp_path / "new", "--json").json["empty_topics"] == []
        with Producer(old.bootstrap_servers, delivery_timeout_ms=500, request_timeout_ms=400) as producer:
            with pytest.raises(KafkaError):  # noqa: PT012
                producer.send("orders", b"too late")
                producer.flush()
    with ottla.embedded(tmp_path / "new", settings=settings) as new:
        produce(new.bootstrap_servers, "orders", numbered(1, 5))
        assert [record.value for record in new.records("orders", read_committed=True)] == [b"committed", *numbered(6)]
        assert new.admin.offsets.committed("readers", None)[ORDERS].offset == 4
        assert list(new.admin.access.users()) == ["alice"]
        assert new.admin.configs.describe(ResourceType.TOPIC, "orders", keys=["retention.ms"])[0].value == "-1"
    with pytest.raises(BrokerFailed, match="restored"), ottla.embedded(tmp_path / "old", settings=settings):
        pytest.fail("the old cluster has started")
    with pytest.raises(BrokerFailed, match="has records in a bucket"), ottla.embedded(tmp_path / "new"):
        pytest.fail("the broker has started without its bucket")


def test_a_restore_repairs_what_refers_to_a_lost_tail(tmp_path: Path) -> None:
    settings = bucket_settings(tmp_path / "bucket")
    with ottla.embedded(settings=settings) as old:
        old.create_topic("local")
        old.create_topic("orders", configs=TIERED)
        with Producer(old.bootstrap_servers, transactional_id="cut") as producer, producer.transaction():
            for value in numbered(5):
                producer.send("orders", value)
                producer.flush()
        wait_offloaded(old.admin, "orders", 3)
        old.admin.groups.set_offsets("readers", {ORDERS: OffsetAndMetadata(offset=6)})
        wait_until(lambda: old.admin.transactions.describe("cut").state == "CompleteCommit")
        wait_until(lambda: all(listed(old.admin, topic, PENDING_UPLOAD) == -1 for topic in COORDINATED))
        wait_until(lambda: "local" in newest_snapshot(tmp_path / "bucket").topic_ids)
    restored = restore(settings["ottla.remote.storage.url"], tmp_path / "new")
    assert (restored.empty_topics, restored.lowered_offsets, restored.aborted_transactions) == (["local"], 1, 1)
    with ottla.embedded(tmp_path / "new", settings=settings) as new:
        assert new.admin.offsets.committed("readers", None)[ORDERS].offset == 3
        assert (len(new.records("orders")), new.records("orders", read_committed=True)) == (3, [])
    with pytest.raises(FileExistsError):
        restore(settings["ottla.remote.storage.url"], tmp_path / "new")


def test_a_restore_as_of_a_time_leaves_the_bucket_as_it_is(tmp_path: Path) -> None:
    bucket = tmp_path / "bucket"
    with (
        BrokerProcess(tmp_path / "old", settings=bucket_settings(bucket)) as old,
        Admin(old.bootstrap_servers) as admin,
    ):
        admin.topics.create([NewTopic(name="orders", configs=DISKLESS | {"internal.segment.bytes": "1000"})])
        produce(old.bootstrap_servers, "orders", numbered(8))
        admin.topics.delete_records({ORDERS: 1})
        wait_until(lambda: "orders" in newest_snapshot(bucket).topic_ids)
        at_ms = time.time_ns() // 1_000_000
        wait_until(lambda: time.time() * 1000 > at_ms + 20)
        produce(old.bootstrap_servers, "orders", numbered(5, 8))
        admin.topics.create([NewTopic(name="later", configs=DISKLESS)])
        produce(old.bootstrap_servers, "later", numbered(1))
        old.kill()
    before = {path: path.read_bytes() for path in bucket.rglob("*") if path.is_file()}
    later = ottla.scan(f"file://{bucket}/orders", from_=datetime.fromtimestamp(at_ms / 1000 + 0.01, UTC), to=12)
    assert later.to_arrow()["offset"].to_pylist() == [8, 9, 10, 11]
    assert restore(f"file://{bucket}", tmp_path / "new", at_ms=at_ms).topics == ["orders"]
    with ottla.embedded(tmp_path / "new") as new:
        assert listed(new.admin, "orders", LATEST) == 8
        assert [record.value for record in new.records("orders")] == numbered(7, 1)
    assert {path: path.read_bytes() for path in bucket.rglob("*") if path.is_file()} == before


def test_the_node_of_a_restore_serves_no_other_client(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    settings, wait_for_stop, ports = bucket_settings(tmp_path / "bucket"), Server._wait_for_stop, list[int]()
    with ottla.embedded(settings=settings) as old:
        produce(old.bootstrap_servers, old.create_topic("orders", configs=DISKLESS), numbered(1))

    def intrude(port: int) -> None:
        with Wire(port) as wire, pytest.raises(ClosedByBroker):
            wire.fetch("orders")
        guess = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", "sasl.username": "restore"}
        with Admin({"bootstrap.servers": f"127.0.0.1:{port}", "sasl.password": "restore", **guess}) as admin:
            with pytest.raises(KafkaError, match="invalid credentials"):
                admin.topics.list_topics()
        ports.append(port)

    async def intruded(server: Server, dirs: Any, listeners: Mapping[str, Endpoint], *rest: Any) -> None:
        for listener in listeners.values():
            await trio.to_thread.run_sync(intrude, listener.port)
        await wait_for_stop(server, dirs, listeners, *rest)

    monkeypatch.setattr(Server, "_wait_for_stop", intruded)
    assert restore(settings["ottla.remote.storage.url"], tmp_path / "new").topics == ["orders"]
    assert len(ports) == 1


def test_a_restore_does_not_use_a_manifests_topic_as_a_path(tmp_path: Path) -> None:
    settings = bucket_settings(tmp_path / "bucket")
    url = settings["ottla.remote.storage.url"]
    with ottla.embedded(settings=settings):
        wait_until(lambda: any((tmp_path / "bucket").glob("metadata/*.checkpoint")))
    folder = Folder(open_bucket(url)[0], uuid.uuid4(), 0)
    trio.run(folder.write, Manifest(topic="../outside", config=DISKLESS))
    with pytest.raises(OSError, match="is not a topic name"):
        restore(url, tmp_path / "new", node_id=1, at_ms=2**62)
    assert not (tmp_path / "outside-0").exists()
    assert (tmp_path / "new").stat().st_mode & 0o777 == 0o700
