"""Sequences of events that could lose records in a bucket, each forced in its worst order."""

from __future__ import annotations

import threading
from pathlib import Path
from typing import Any

import pytest
import trio

import ottla
from ottla._native import Partition
from ottla._objects.directory import DirectoryStore
from ottla.broker.clock import wall_ms
from ottla.broker.remote.diskless import Tenure
from ottla.broker.remote.janitor import Janitor
from ottla.client import EARLIEST, NewTopic, ResourceType
from ottla.offline import restore as restoring
from ottla.offline.restore import restore
from tests.kit.buckets import (
    DISKLESS,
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


def test_a_fenced_cluster_cannot_delete_a_topic_of_the_restored_one(tmp_path: Path) -> None:
    settings = bucket_settings(tmp_path / "bucket")
    url = settings["ottla.remote.storage.url"]
    with ottla.embedded(settings=settings) as old:
        produce(old.bootstrap_servers, old.create_topic("orders", configs=DISKLESS), numbered(3))
        wait_until(lambda: "orders" in newest_snapshot(tmp_path / "bucket").topic_ids)
        restore(url, tmp_path / "first")
        old.admin.topics.delete("orders")
    assert restore(url, tmp_path / "second").topics == ["orders"]
    assert ottla.scan(f"{url}/orders").to_arrow()["value"].to_pylist() == numbered(3)


@pytest.mark.parametrize("delay_ms", ["1000", "600000"])
def test_a_topic_that_is_deleted_during_a_restore_keeps_its_write_ahead_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, delay_ms: str
) -> None:
    settings = bucket_settings(tmp_path / "bucket", ottla_remote_delete_delay_ms=delay_ms)
    url, fence, end, ended = settings["ottla.remote.storage.url"], restoring._fence, Tenure.end, threading.Event()

    def note_end(tenure: Tenure, *, needs_log: bool) -> None:
        end(tenure, needs_log=needs_log)
        ended.set()

    async def fence_and_delete(*arguments: Any) -> None:
        await fence(*arguments)
        await trio.to_thread.run_sync(old.admin.topics.delete, "orders")
        assert await trio.to_thread.run_sync(ended.wait, 30)
        await trio.sleep(0.3)  # for the log's objects to be deleted, if they are

    with ottla.embedded(settings=settings | {"remote.log.manager.task.interval.ms": "3600000"}) as old:
        produce(old.bootstrap_servers, old.create_topic("orders", configs=DISKLESS), numbered(3))
        wait_until(lambda: "orders" in newest_snapshot(tmp_path / "bucket").topic_ids)
        monkeypatch.setattr(Tenure, "end", note_end)
        monkeypatch.setattr(restoring, "_fence", fence_and_delete)
        assert restore(url, tmp_path / "new").topics == ["orders"]
    assert ottla.scan(f"{url}/orders").to_arrow()["value"].to_pylist() == numbered(3)


def test_a_leader_that_is_alone_in_sync_uploads_only_synced_records(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a power failure its log would end before the bucket's, and its next records would be replaced."""
    flush, put = Partition.flush, DirectoryStore.put
    synced_offsets, synced_at_upload = [0], list[int]()

    def recording_flush(partition: Partition) -> int:
        synced_offsets.append(flush(partition))
        return synced_offsets[-1]

    def recording_put(store: DirectoryStore, key: str, content: bytes | memoryview) -> None:
        if key.endswith(".log"):
            synced_at_upload.append(synced_offsets[-1])
        put(store, key, content)

    with ottla.embedded(brokers=2, settings=bucket_settings(tmp_path)) as cluster:
        configs = TIERED | {"segment.ms": "1", "min.insync.replicas": "1"}
        cluster.admin.topics.create([NewTopic(name="t", replication_factor=2, configs=configs)])
        leader = cluster.leader("t")
        cluster.brokers[3 - leader.ready.node_id].stop()
        wait_until(lambda: len(leader.admin.topics.describe("t")[0].partitions[0].isr) == 1)
        monkeypatch.setattr(Partition, "flush", recording_flush)
        monkeypatch.setattr(DirectoryStore, "put", recording_put)
        produce(leader.bootstrap_servers, "t", numbered(1))
        wait_until(lambda: listed(leader.admin, "t", LATEST_TIERED) == 0)
    assert synced_at_upload == [1]


def test_a_slow_deletion_spares_the_objects_of_tiering_that_is_on_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    empty_folder = Janitor._empty_folder
    is_reading, may_read, is_done = threading.Event(), threading.Event(), threading.Event()

    async def slow_empty_folder(*arguments: Any) -> None:
        is_reading.set()
        await trio.to_thread.run_sync(may_read.wait, 120)
        await empty_folder(*arguments)
        is_done.set()

    with ottla.embedded(settings=bucket_settings(tmp_path)) as broker:
        admin, servers = broker.admin, broker.bootstrap_servers
        produce(servers, broker.create_topic("t", configs=TIERED), numbered(10))
        wait_offloaded(admin, "t", 9)
        monkeypatch.setattr(Janitor, "_empty_folder", slow_empty_folder)
        off = {"remote.storage.enable": "false", "remote.log.delete.on.disable": "true"}
        admin.configs.alter(ResourceType.TOPIC, "t", off)
        assert is_reading.wait(60)
        admin.configs.alter(ResourceType.TOPIC, "t", {"remote.storage.enable": "true"})
        produce(servers, "t", numbered(10, 10))
        wait_offloaded(admin, "t", 18)
        may_read.set()
        assert is_done.wait(60)
        broker.stop()
        broker.start()
        start = listed(broker.admin, "t", EARLIEST)
        assert start <= 10
        assert consume(servers, "t", 20 - start) == numbered(20 - start, start)


def test_a_restore_to_a_time_names_a_deleted_topic_whose_tail_is_partly_gone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    bucket, delete = tmp_path / "bucket", DirectoryStore.delete
    settings = bucket_settings(bucket, ottla_remote_delete_delay_ms="20000")  # too short for an upload of the tail

    def delete_only_first(store: DirectoryStore, key: str) -> None:
        if not key.startswith("wal/") or key.endswith("0" * 20):
            delete(store, key)

    monkeypatch.setattr(DirectoryStore, "delete", delete_only_first)
    with ottla.embedded(settings=settings) as broker:
        produce(broker.bootstrap_servers, broker.create_topic("orders", configs=DISKLESS), numbered(3))
        wait_until(lambda: "orders" in newest_snapshot(bucket).topic_ids)
        at_ms = wall_ms() + 1
        wait_until(lambda: wall_ms() > at_ms + 20)
        broker.admin.topics.delete("orders")
        wait_until(lambda: any(bucket.glob("deleted/*")) and not any(bucket.glob(f"wal/*/{0:020}")))
    restored = restore(settings["ottla.remote.storage.url"], tmp_path / "past", at_ms=at_ms)
    assert restored.incomplete_topics == ["orders"]
