"""After `kill -9`, a lost disk and a restore: ids, transactions, offsets, epochs, security, and running clients."""

from __future__ import annotations

import shlex
import shutil
import stat
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

import pytest

import ottla
from ottla._auth.acl import Operation, ResourceType
from ottla._objects.directory import DirectoryStore
from ottla._objects.store import StoreError
from ottla._protocol.messages.init_producer_id import InitProducerIdRequest
from ottla._protocol.messages.offset_for_leader_epoch import (
    OffsetForLeaderEpochRequest,
    OffsetForLeaderPartition,
    OffsetForLeaderTopic,
)
from ottla._protocol.versions import ApiKey
from ottla.broker.command_line import settings_of
from ottla.broker.remote import runtime, tails
from ottla.broker.transactions.runtime import TransactionCoordinator
from ottla.client import Acl, NewTopic, OffsetAndMetadata, TopicPartition
from ottla.client.sync import Admin, Consumer, Producer
from ottla.errors import KafkaError
from ottla.offline.restore import dry_run, restore
from ottla.streams import KeyQuery, Materialized, Streams, StreamsBuilder, StreamsError, serdes
from ottla.testing.broker import BrokerProcess
from ottla.testing.embedded import EmbeddedBroker
from tests.kit.buckets import DISKLESS, TIERED, bucket_settings, newest_snapshot, numbered, produce, wait_offloaded
from tests.kit.commands import Ottla
from tests.kit.commands import ottla as command  # noqa: F401
from tests.kit.mirroring import Copy
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire

ORDERS = TopicPartition("orders", 0)
FEW_PARTITIONS = {"offsets.topic.num.partitions": "2", "transaction.state.log.num.partitions": "2"}


def rare_uploads(bucket: Path) -> dict[str, str]:
    """Return settings under which no periodic upload helps."""
    return bucket_settings(bucket, remote_log_manager_task_interval_ms="3600000") | FEW_PARTITIONS


@contextmanager
def doomed(directory: Path, settings: dict[str, str]) -> Iterator[tuple[BrokerProcess, Admin]]:
    """Run a broker, and kill it at the end."""
    with BrokerProcess(directory / "old", settings=settings) as broker:
        with Admin(broker.bootstrap_servers) as admin:
            yield broker, admin
        if broker.is_running:
            broker.kill()


def now_ms() -> int:
    """Return a time that separates what came before from what comes next."""
    time.sleep(0.02)
    at_ms = time.time_ns() // 1_000_000
    time.sleep(0.02)
    return at_ms


def files_of(directory: Path) -> dict[Path, int]:
    return {path: path.stat().st_mtime_ns for path in (directory, *directory.rglob("*"))}


def end_of_epoch(port: int, topic: str, epoch: int) -> int:
    wanted = OffsetForLeaderTopic(topic=topic, partitions=(OffsetForLeaderPartition(partition=0, leader_epoch=epoch),))
    with Wire(port) as wire:
        send = partial(wire.request, ApiKey.OFFSET_FOR_LEADER_EPOCH, 4, OffsetForLeaderEpochRequest(topics=(wanted,)))
        wait_until(lambda: not send().topics[0].partitions[0].error_code)
        return int(send().topics[0].partitions[0].end_offset)


@pytest.mark.slow
@pytest.mark.parametrize("configs", [DISKLESS, TIERED | {"segment.ms": "1"}], ids=["diskless", "tiered"])
def test_transactions_survive_epochs_that_rose_just_before(tmp_path: Path, configs: dict[str, str]) -> None:
    settings = rare_uploads(tmp_path / "bucket")
    with doomed(tmp_path, settings) as (old, admin):
        with Producer(old.bootstrap_servers, transactional_id="writer") as first, first.transaction():
            pass  # the internal topics are older than the topic
        admin.topics.create([NewTopic(name="orders", configs=configs)])
        running = Producer(old.bootstrap_servers, transactional_id="writer")
        with running:
            for number, value in enumerate(numbered(4), 1):
                running.begin_transaction()
                running.send("orders", value)
                running.commit_transaction(group_id="readers", offsets={ORDERS: OffsetAndMetadata(offset=number)})
            running.begin_transaction()
            running.send_and_wait("orders", b"never committed")
            wait_until(lambda: dry_run(settings["ottla.remote.storage.url"]).by_topic[-1].offsets == 9)
            old.kill()
            restored = restore(settings["ottla.remote.storage.url"], tmp_path / "new")
            assert restored.aborted_transactions == 1
            with ottla.embedded(tmp_path / "new", port=old.port, settings=settings) as new:
                with pytest.raises(KafkaError):
                    running.commit_transaction()
                with Producer(new.bootstrap_servers, transactional_id="writer") as later, later.transaction():
                    later.send("orders", b"later")
                values = [record.value for record in new.records("orders", read_committed=True)]
                assert values == [*numbered(4), b"later"]
                if configs is DISKLESS:
                    assert restored.open_transactions == ["writer"]
                    assert new.admin.offsets.committed("readers", None)[ORDERS].offset == 4


def test_a_decided_commit_is_completed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    settings = rare_uploads(tmp_path / "bucket")
    monkeypatch.setattr(TransactionCoordinator, "_begin_completion", lambda *_: None)
    monkeypatch.setattr(EmbeddedBroker, "_wait_for_markers", lambda _: None)
    with ottla.embedded(settings=settings) as old:
        old.create_topic("orders", configs=DISKLESS)
        with Producer(old.bootstrap_servers, transactional_id="writer") as producer:
            producer.begin_transaction()
            producer.send("orders", b"acknowledged")
            producer.commit_transaction(group_id="readers", offsets={ORDERS: OffsetAndMetadata(offset=1)})
        assert old.records("orders", read_committed=True) == []
        restored = restore(settings["ottla.remote.storage.url"], tmp_path / "new")
    assert (restored.aborted_transactions, [each.group for each in restored.by_group]) == (0, ["readers"])
    with ottla.embedded(tmp_path / "new", settings=settings) as new:
        assert [record.value for record in new.records("orders", read_committed=True)] == [b"acknowledged"]
        assert new.admin.offsets.committed("readers", None)[ORDERS].offset == 1


@pytest.mark.slow
@pytest.mark.parametrize("at", [False, True], ids=["latest", "at"])
def test_lost_epochs_end_with_the_shared_past(tmp_path: Path, at: bool) -> None:
    settings = rare_uploads(tmp_path / "bucket")
    with doomed(tmp_path, settings) as (old, admin):
        kinds = {"local": {}, "tiered": TIERED, "diskless": DISKLESS, "connect-configs": {}}
        admin.topics.create([NewTopic(name=name, configs=configs) for name, configs in kinds.items()])
        for name in kinds:
            produce(old.bootstrap_servers, name, numbered(5))
        wait_offloaded(admin, "tiered", 3)
        wait_until(lambda: "local" in newest_snapshot(tmp_path / "bucket").topic_ids)
        reader = Consumer(old.bootstrap_servers, auto_offset_reset="earliest")
        reader.__enter__()
        reader.assign([TopicPartition("tiered", 0)])
        wait_until(lambda: reader.poll(100) and reader.position(TopicPartition("tiered", 0)) == 5)
        reader.pause(TopicPartition("tiered", 0))
    restored = restore(settings["ottla.remote.storage.url"], tmp_path / "new", at_ms=now_ms() if at else None)
    shared = {"connect-configs": 5, "diskless": 5, "local": 0, "tiered": 3}
    assert {each.topic: each.offsets for each in restored.by_topic} == shared
    with ottla.embedded(tmp_path / "new", port=old.port, settings={} if at else settings) as new:
        for is_written in (False, True):
            for name, end_offset in shared.items():
                produce(new.bootstrap_servers, name, numbered(4 * is_written, 100))
                assert [end_of_epoch(old.port, name, epoch) for epoch in (0, 1, 999)] == [end_offset] * 3, name
        if not at:  # a consumer from before must not skip the new records at the offsets that it has read
            found: list[bytes | None] = []
            reader.resume(TopicPartition("tiered", 0))
            wait_until(lambda: found.extend(record.value for record in reader.poll(100)) or len(found) >= 4)
            assert found == numbered(4, 100)
    reader.__exit__(None, None, None)


def test_a_dry_run_reports_the_losses_and_writes_nothing(tmp_path: Path, command: Ottla) -> None:  # noqa: F811
    settings = rare_uploads(tmp_path / "bucket")
    with doomed(tmp_path, settings) as (old, admin):
        kinds = {"orders": TIERED, "safe": DISKLESS, "counter-counts-changelog": {}}
        admin.topics.create([NewTopic(name=name, configs=configs) for name, configs in kinds.items()])
        produce(old.bootstrap_servers, "orders", numbered(5))
        produce(old.bootstrap_servers, "safe", numbered(2))
        wait_offloaded(admin, "orders", 3)
        admin.groups.set_offsets("counter", {ORDERS: OffsetAndMetadata(offset=5)})
        admin.groups.set_offsets("auditor", {TopicPartition("safe", 0): OffsetAndMetadata(offset=2)})
        wait_until(lambda: len(newest_snapshot(tmp_path / "bucket").topic_ids) == 4)
    before, url = files_of(tmp_path), settings["ottla.remote.storage.url"]
    output = " ".join(command("restore", url, "--dry-run", "-d", tmp_path / "new").out.decode().split())
    assert "orders tiered 1 3 records that were not uploaded (at least 2 offsets) safe diskless 1 2 nothing" in output
    assert "auditor 1 restored counter 1 orders-0 lowered from 5 to 3" in output
    assert (
        "counter streams Its state may not match its offsets, as records of counter-counts-changelog, orders" in output
    )
    expected = command("restore", url, "--dry-run", "--json").json
    assert (
        command("restore", url, "--dry-run", "--at", str(now_ms()), "--json").json["by_group"] == expected["by_group"]
    )
    assert files_of(tmp_path) == before
    assert command("restore", url, "-d", tmp_path / "new", "--json").json == expected
    with ottla.embedded(tmp_path / "new", settings=settings) as new:
        assert new.admin.offsets.committed("counter", None)[ORDERS].offset == 3


@pytest.mark.slow
@pytest.mark.parametrize("configs", [DISKLESS, TIERED | {"segment.ms": "1"}], ids=["diskless", "tiered"])
def test_at_cuts_by_arrival_and_keeps_the_offsets_of_active_groups(tmp_path: Path, configs: dict[str, str]) -> None:
    bucket = tmp_path / "bucket"
    settings = bucket_settings(bucket, log_retention_ms="-1") | FEW_PARTITIONS
    with ottla.embedded(settings=settings) as old, Producer(old.bootstrap_servers) as producer:
        old.create_topic("orders", configs=configs)
        for number, value in enumerate(numbered(10)):
            producer.send_and_wait("orders", value, timestamp_ms=now_ms() + 1_800_000 if number == 5 else None)
        old.admin.groups.set_offsets("readers", {ORDERS: OffsetAndMetadata(offset=7)})
        wait_until(lambda: "__consumer_offsets" in newest_snapshot(bucket).topic_ids)
        at_ms = now_ms()
        time.sleep(1.2)  # the precision for wrong timestamps
        for timestamp_ms in (1, None):
            producer.send_and_wait("orders", b"late", timestamp_ms=timestamp_ms)

        def commit_until_compacted() -> bool:
            old.admin.groups.set_offsets("readers", {ORDERS: OffsetAndMetadata(offset=12)})
            return sum(int(path.name.partition("-")[0]) > at_ms for path in bucket.glob("past/*/*/0*")) > 1

        wait_until(commit_until_compacted)
    restore(settings["ottla.remote.storage.url"], tmp_path / "new", at_ms=at_ms)
    with ottla.embedded(tmp_path / "new") as new:
        assert [record.value for record in new.records("orders")] == numbered(10)
        assert new.admin.offsets.committed("readers", None)[ORDERS].offset == 7


def test_a_secured_cluster_stays_secured(tmp_path: Path, command: Ottla) -> None:  # noqa: F811
    bucket, url = tmp_path / "bucket", f"file://{tmp_path}/bucket"
    assignments = [f"{name}={value}" for name, value in rare_uploads(bucket).items()]
    settings = settings_of(data_dir=str(tmp_path / "old"), port=0, assignments=assignments, secure=True)
    acl = Acl(resource=ResourceType.TOPIC, name="orders", principal="User:mallory", operation=Operation.READ)
    with BrokerProcess(tmp_path / "old", settings={k: v for k, v in settings.items() if k != "--secure"}) as old:
        lines = Path(settings["--secure"]).read_text().splitlines()
        with Admin(dict(line.split("=", 1) for line in lines) | {"bootstrap.servers": old.bootstrap_servers}) as admin:
            admin.access.set_password("mallory", "secret")
            admin.access.create_acls([acl])
            wait_until(lambda: len(newest_snapshot(bucket).held) == 2)
            at_ms = now_ms()
            admin.access.delete_user("mallory")
            admin.access.delete_acls([acl])
    output = command("restore", url, "-d", tmp_path / "past", "--at", str(at_ms)).out.decode()
    assert "The deleted user mallory is back.\nA deleted ACL is back: ALLOW User:mallory READ on TOPIC orders" in output
    for name in ("new", "again"):  # the second restore reads what the first one has written
        (tmp_path / name).mkdir(0o755)
        output = command("restore", url, "-d", tmp_path / name).out.decode()
        assert "--secure" in shlex.split(output.partition("Start it: ")[2])
        assert stat.S_IMODE((tmp_path / name).stat().st_mode) == 0o700


def test_groups_work_while_the_store_is_down(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    settings = rare_uploads(tmp_path / "bucket")
    with doomed(tmp_path, settings) as (old, admin):
        admin.topics.create([NewTopic(name="orders", configs=DISKLESS)])
        produce(old.bootstrap_servers, "orders", numbered(3))
        admin.groups.set_offsets("a", {ORDERS: OffsetAndMetadata(offset=2)})
    restore(settings["ottla.remote.storage.url"], tmp_path / "new")

    def fail(*_: object) -> None:
        raise StoreError("the store is down")

    for name in ("get", "put", "replace", "list"):
        monkeypatch.setattr(DirectoryStore, name, fail)
    monkeypatch.setattr(runtime, "STARTUP_WAIT_S", 0)
    monkeypatch.setattr(tails, "PATIENCE_S", 0.1)
    with ottla.embedded(tmp_path / "new", settings=settings) as new:
        assert new.admin.offsets.committed("a", None)[ORDERS].offset == 2
        for group in "ab":  # the partition of the second is empty
            new.admin.groups.set_offsets(group, {ORDERS: OffsetAndMetadata(offset=3)})
            assert new.admin.offsets.committed(group, None)[ORDERS].offset == 3


def test_only_changed_offsets_wait_for_the_bucket(tmp_path: Path) -> None:
    with ottla.embedded(settings=rare_uploads(tmp_path)) as broker:
        broker.create_topic("orders", configs=DISKLESS)
        counts = []
        for offset in (1, 1, 1, 2, 2, 1):
            broker.admin.groups.set_offsets("readers", {ORDERS: OffsetAndMetadata(offset=offset)})
            counts.append(len(list(tmp_path.glob("tails/*/0*"))))
        assert [count - counts[0] for count in counts] == [0, 0, 0, 1, 1, 2]


def test_tails_are_deleted_once_manifests_cover_them(tmp_path: Path) -> None:
    with ottla.embedded(settings=bucket_settings(tmp_path) | FEW_PARTITIONS) as broker:
        broker.create_topic("orders", configs=DISKLESS)
        broker.admin.groups.set_offsets("readers", {ORDERS: OffsetAndMetadata(offset=1)})
        wait_until(lambda: not any(tmp_path.glob("tails/*/0*")))
        assert [each.group for each in dry_run(f"file://{tmp_path}").by_group] == ["readers"]


@pytest.mark.parametrize("is_migrated", [False, True])
def test_a_copied_directory_issues_no_producer_id_again(tmp_path: Path, is_migrated: bool) -> None:
    if is_migrated:
        with ottla.embedded(tmp_path / "original") as broker, Wire(broker.port) as wire:
            Copy(wire).create()

    def producer_id(directory: Path) -> int:
        with ottla.embedded(directory) as broker, Wire(broker.port) as wire:
            request = InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=1)
            return int(wire.request(ApiKey.INIT_PRODUCER_ID, 4, request).producer_id)

    producer_id(tmp_path / "original")
    shutil.copytree(tmp_path / "original", tmp_path / "copy")
    original = producer_id(tmp_path / "original")
    assert producer_id(tmp_path / "copy") >= original + 1000


@pytest.mark.slow
def test_streams_keeps_no_state_of_the_lost_history(tmp_path: Path) -> None:
    """One instance runs through the restore. Another starts on its old state after the changelog has grown again."""
    builder, bucket = StreamsBuilder(), tmp_path / "bucket"
    lines = builder.stream("orders", key_serde=serdes.STRING, value_serde=serdes.BYTES)
    lines.group_by_key().count(Materialized(name="counts"))

    def instance(servers: str, directory: str) -> Streams:
        config = {"application.id": "app", "bootstrap.servers": servers, "state.dir": str(tmp_path / directory)}
        config |= {"commit.interval.ms": "100", "statestore.cache.max.bytes": "0", "session.timeout.ms": "6000"}
        return Streams(builder.build(), config | {"heartbeat.interval.ms": "500", "topic.diskless.enable": "true"})

    def add(broker: BrokerProcess | EmbeddedBroker, key: bytes, count: int) -> None:
        with Producer(broker.bootstrap_servers) as producer, Admin(broker.bootstrap_servers) as admin:
            end = [producer.send_and_wait("orders", b"", key=key).offset for _ in range(count)][-1] + 1
            wait_until(lambda: [at.offset for at in admin.offsets.committed("app").values()] == [end], timeout_s=60)

    def counts(streams: Streams) -> list[int]:
        return [sum(row.value for _, row in streams.query("counts", KeyQuery(key=key))) for key in "ab"]

    settings = bucket_settings(bucket) | FEW_PARTITIONS
    with doomed(tmp_path, settings | {"group.initial.rebalance.delay.ms": "0"}) as (old, admin):
        admin.topics.create([NewTopic(name="orders", configs=DISKLESS)])
        (running := instance(old.bootstrap_servers, "first")).start()
        add(old, b"a", 3)
        wait_until(lambda: {"app-counts-changelog", "__consumer_offsets"} <= newest_snapshot(bucket).topic_ids.keys())
        at_ms = now_ms()
        add(old, b"a", 2)
        assert counts(running) == [5, 0]
    try:
        restore(settings["ottla.remote.storage.url"], tmp_path / "new", at_ms=at_ms)
        with ottla.embedded(tmp_path / "new", port=old.port) as new:
            assert "was restored" in str(wait_until(lambda: running.error, timeout_s=60))
            running.close()
            with instance(new.bootstrap_servers, "second"):
                add(new, b"b", 4)
            with instance(new.bootstrap_servers, "first") as restarted:
                restarted.wait()
                assert counts(restarted) == [3, 4]
    finally:
        with suppress(StreamsError):
            running.close()
