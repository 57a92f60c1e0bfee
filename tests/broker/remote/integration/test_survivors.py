"""Brokers and consumers of the old cluster that reach the restored one."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

import ottla
from ottla._protocol.messages.streams_group_heartbeat import StreamsGroupHeartbeatRequest, Subtopology, Topology
from ottla._protocol.versions import ApiKey
from ottla.client import OffsetAndMetadata, TopicPartition
from ottla.client.sync import Consumer
from ottla.offline.restore import restore
from ottla.testing.embedded import BrokerFailed
from ottla.testing.embedded_cluster import CONTROLLER_ID
from tests.kit.buckets import DISKLESS, bucket_settings, newest_snapshot, numbered, produce
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire

ORDERS = TopicPartition("orders", 0)


def settings_in(directory: Path) -> dict[str, str]:
    return bucket_settings(directory / "bucket") | {
        "offsets.topic.num.partitions": "1",
        "group.initial.rebalance.delay.ms": "0",
    }


def test_an_old_broker_does_not_join_and_keeps_its_records(tmp_path: Path) -> None:
    """It has the only copy of an ordinary topic, which the restored metadata assigns to another node."""
    settings = settings_in(tmp_path)
    with ottla.embedded(tmp_path / "data", brokers=2, settings=settings) as old:
        produce(old.bootstrap_servers, old.create_topic("orders"), numbered(3))
        wait_until(lambda: "orders" in newest_snapshot(tmp_path / "bucket").topic_ids)
        controller, brokers = old.controller, list(old.brokers.values())
    shutil.rmtree(controller.data_dir)
    restore(settings["ottla.remote.storage.url"], controller.data_dir, node_id=CONTROLLER_ID)
    with pytest.raises(BrokerFailed, match="before the cluster was restored"):
        with ottla.embedded(tmp_path / "data", brokers=2, settings=settings):
            pytest.fail("the broker has started")
    assert any(path.stat().st_size for broker in brokers for path in broker.data_dir.glob("orders-0/*.log"))
    for broker in brokers:
        shutil.rmtree(broker.data_dir)
    for count in (1, 2):
        with ottla.embedded(tmp_path / "data", brokers=2, settings=settings) as new:
            produce(new.bootstrap_servers, "later", [b"x"])
            assert len(new.records("later")) == count


def test_a_commit_beyond_the_restored_log_is_lowered(tmp_path: Path) -> None:
    settings = settings_in(tmp_path)
    with ottla.embedded(settings=settings) as old:
        produce(old.bootstrap_servers, old.create_topic("orders"), numbered(5))
    restore(settings["ottla.remote.storage.url"], tmp_path / "new")
    with ottla.embedded(tmp_path / "new", settings=settings) as new:
        produce(new.bootstrap_servers, "orders", numbered(2))

        def committed(offset: int, leader_epoch: int) -> int:
            new.admin.groups.set_offsets("readers", {ORDERS: OffsetAndMetadata(offset, leader_epoch=leader_epoch)})
            return new.admin.offsets.committed("readers", None)[ORDERS].offset

        assert [committed(5, 0) for _ in range(3)] == [0, 0, 0]
        assert committed(2, 0) == 2  # some clients repeat the epoch that they have started with
        assert (committed(5, -1), committed(5, 100_000)) == (5, 5)


@pytest.mark.parametrize("assignors", [None, ["range"]], ids=["consumer", "classic"])
def test_old_members_are_removed_also_without_a_lowered_offset(tmp_path: Path, assignors: list[str] | None) -> None:
    """They may have read a lost tail since the last commit that the bucket has, and would commit its end."""
    settings = settings_in(tmp_path)
    with ottla.embedded(settings=settings) as old:
        produce(old.bootstrap_servers, old.create_topic("orders", configs=DISKLESS), numbered(1))
        options = {"group_id": "readers", "auto_offset_reset": "earliest", "assignors": assignors}
        with Consumer(old.bootstrap_servers, **options) as consumer:  # type: ignore[arg-type]
            consumer.subscribe(["orders"])
            wait_until(lambda: consumer.poll(timeout_ms=100))
            consumer.commit()
            restore(settings["ottla.remote.storage.url"], tmp_path / "new", at_ms=2**43)  # the consumer can still leave
    with ottla.embedded(tmp_path / "new") as new:
        assert not new.admin.groups.describe("readers").members
        assert new.admin.offsets.committed("readers", None)[ORDERS].offset == 1


def test_a_streams_group_with_members_is_restored(tmp_path: Path) -> None:
    """LeaveGroup does not apply to it (KIP-1071)."""
    settings = settings_in(tmp_path)
    topology = Topology(subtopologies=(Subtopology(subtopology_id="0", source_topics=("orders",)),))
    join = StreamsGroupHeartbeatRequest(
        group_id="app", member_id="member", process_id="process", rebalance_timeout_ms=60_000, topology=topology
    )
    with ottla.embedded(settings=settings) as old, Wire(old.port) as wire:
        produce(old.bootstrap_servers, old.create_topic("orders"), numbered(5))
        old.admin.groups.set_offsets("app", {ORDERS: OffsetAndMetadata(5)})
        wait_until(lambda: not wire.ask(ApiKey.STREAMS_GROUP_HEARTBEAT, 0, join).error_code)
        old.stop()
    restore(settings["ottla.remote.storage.url"], tmp_path / "new")
    with ottla.embedded(tmp_path / "new", settings=settings) as new:
        group = new.admin.groups.describe("app")
        assert (group.kind, group.members) == ("streams", ())
        assert new.admin.offsets.committed("app", None)[ORDERS].offset == 0
