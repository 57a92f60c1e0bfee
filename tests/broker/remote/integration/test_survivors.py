"""Brokers and consumers of the old cluster that reach the restored one."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest

import ottla
from ottla._common.topics import METADATA_PARTITION
from ottla._protocol.messages.streams_group_heartbeat import StreamsGroupHeartbeatRequest, Subtopology, Topology
from ottla._protocol.versions import ApiKey
from ottla.broker.controller.fork import Fork
from ottla.client import NewTopic, OffsetAndMetadata, ResourceType, TopicPartition
from ottla.client.sync import Admin, Consumer, Producer
from ottla.offline.restore import restore
from ottla.testing.cluster import LocalCluster
from ottla.testing.embedded import BrokerFailed
from ottla.testing.embedded_cluster import CONTROLLER_ID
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
)
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire

ORDERS = TopicPartition("orders", 0)
VOTERS = "controller.quorum.voters"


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


@pytest.mark.soak
def test_old_controllers_do_not_take_the_restored_one_back(tmp_path: Path) -> None:
    """They are a majority of the old quorum, with a later epoch, and the restored node has its old id and address."""
    settings = bucket_settings(tmp_path / "bucket")
    with LocalCluster(tmp_path, settings=settings) as cluster:
        first, *others = cluster.nodes.values()
        with Admin(cluster.bootstrap_servers) as admin:
            admin.topics.create([NewTopic(name="orders", configs=DISKLESS)])
        produce(cluster.bootstrap_servers, "orders", numbered(3))
        cluster.stop()
        shutil.rmtree(first.data_dir)
        restore(settings["ottla.remote.storage.url"], first.data_dir)
        first.settings[VOTERS] = first.settings[VOTERS].partition(",")[0]
        first.start()
        for node in others:  # as dedicated controllers, which never read the bucket
            listener = node.settings["listeners"].partition(",")[2]
            node.settings |= {"process.roles": "controller", "listeners": listener}
            state = node.data_dir / METADATA_PARTITION / "quorum-state"  # as after many elections
            state.write_text(json.dumps(json.loads(state.read_text()) | {"leaderEpoch": 50, "leaderId": -1}))
            node.launch()
        for node_id, node in enumerate(others, 2):
            reason = f"the metadata of node {node_id} is from before the cluster was restored"
            wait_until(lambda: reason in node.output_path.read_text(), first.output_path.read_text)  # noqa: B023
        produce(first.bootstrap_servers, "orders", numbered(1, 3))
        assert consume(first.bootstrap_servers, "orders", 4) == numbered(4)

        # The remedy: an empty controller joins, and is still accepted once it has a log.
        second = others[0]
        second.kill()
        shutil.rmtree(second.data_dir)
        second.settings[VOTERS] = first.settings[VOTERS]
        second.start()
        with Admin(first.bootstrap_servers) as admin:
            for topic in "a", "b":
                admin.topics.create([NewTopic(name=topic)])
                end = admin.cluster.describe_quorum().high_watermark
                wait_until(lambda: any(o.log_end_offset >= end for o in admin.cluster.describe_quorum().observers))  # noqa: B023
                if topic == "a":
                    second.kill()
                    second.start()


def test_a_controller_stays_on_the_side_of_a_restore_that_filled_its_log(tmp_path: Path) -> None:
    old, empty = Fork(tmp_path, lambda: True), Fork(tmp_path, lambda: False)
    assert not old.join(7)
    assert "this controller is from before" in (old.rejection(1, 7) or "")
    assert [old.rejection(1, 0), old.rejection(1, None), empty.rejection(1, 0)] == [None] * 3
    assert [empty.join(each) for each in (None, 0, 7, 8)] == [False, False, True, False]
    restarted = Fork(tmp_path, lambda: True)
    assert restarted.rejection(1, 7) is None
    assert "node 1 is from before" in (restarted.rejection(1, 0) or "")


def restored_with_lost_tail(directory: Path) -> dict[str, str]:
    """Restore into `new` with 3 of 8 records in `orders`, and an offset of the group `early`. Return the settings."""
    settings = settings_in(directory)
    with ottla.embedded(settings=settings) as old:
        produce(old.bootstrap_servers, old.create_topic("whole", configs=DISKLESS), numbered(2))
        produce(old.bootstrap_servers, old.create_topic("orders", configs=TIERED | {"segment.ms": "1"}), numbered(3))
        wait_until(lambda: listed(old.admin, "orders", LATEST_TIERED) == 2)
        patient = {"segment.ms": "3600000", "internal.segment.bytes": "100000"}
        old.admin.configs.alter(ResourceType.TOPIC, "orders", patient)
        produce(old.bootstrap_servers, "orders", numbered(5, 3))
        old.admin.groups.set_offsets("early", {ORDERS: OffsetAndMetadata(2, leader_epoch=0)})
    restore(settings["ottla.remote.storage.url"], directory / "new")
    return settings


def committed(admin: Admin, offset: int, leader_epoch: int, at: TopicPartition = ORDERS) -> int:
    admin.groups.set_offsets("readers", {at: OffsetAndMetadata(offset, leader_epoch=leader_epoch)})
    return admin.offsets.committed("readers", None)[at].offset


@pytest.mark.slow
def test_a_position_of_a_lost_history_is_lowered_to_its_fork(tmp_path: Path) -> None:
    settings = restored_with_lost_tail(tmp_path)
    with ottla.embedded(tmp_path / "new", settings=settings) as new:
        new.admin.configs.alter(ResourceType.TOPIC, "orders", {"segment.ms": "1"})
        produce(new.bootstrap_servers, "orders", numbered(9))
        # Valid commits come first, so that the data plane could be serving this connection.
        valid = [(2, 0), (3, 0), (8, 100_000), (8, -1), (12, -1)]
        assert [committed(new.admin, *position) for position in valid] == [offset for offset, _ in valid]
        assert [committed(new.admin, *position) for position in ((8, 0), (4, 0), (13, 0), (13, -1))] == [3] * 4

        with Producer(new.bootstrap_servers, transactional_id="app") as producer:
            producer.init_transactions()
            producer.begin_transaction()
            producer.commit_transaction(group_id="app", offsets={ORDERS: OffsetAndMetadata(8, leader_epoch=0)})
        assert new.admin.offsets.committed("app", None, require_stable=True)[ORDERS].offset == 3

        # Sarama commits the epoch that it has fetched at startup with every later offset.
        fetched = new.admin.offsets.committed("early", None)[ORDERS]
        assert (fetched.offset, committed(new.admin, 12, fetched.leader_epoch)) == (2, 12)
        produce(new.bootstrap_servers, "whole", numbered(2))
        assert committed(new.admin, 4, 0, TopicPartition("whole", 0)) == 4  # nothing was lost
        wait_until(lambda: listed(new.admin, "orders", LATEST_TIERED) == 11)
    restore(settings["ottla.remote.storage.url"], tmp_path / "third")
    with ottla.embedded(tmp_path / "third", settings=settings) as third:
        produce(third.bootstrap_servers, "orders", numbered(3))
        epochs = sorted({record.leader_epoch for record in third.records("orders")})
        assert [committed(third.admin, 14, epoch) for epoch in epochs] == [3, 12, 14]
        third.clock.advance(hours=25)
        assert [committed(third.admin, 99, epoch) for epoch in (-1, 0)] == [99, 3]


def test_a_coordinator_without_the_partition_lowers_a_position_too(tmp_path: Path) -> None:
    settings, reserved = settings_in(tmp_path), tmp_path / "data"
    with ottla.embedded(reserved, brokers=2, settings=settings) as old:
        produce(old.bootstrap_servers, old.create_topic("orders"), numbered(5))
        wait_until(lambda: "orders" in newest_snapshot(tmp_path / "bucket").topic_ids)
        directory = old.controller.data_dir
    shutil.rmtree(reserved)
    restore(settings["ottla.remote.storage.url"], directory, node_id=CONTROLLER_ID)
    with ottla.embedded(reserved, brokers=2, settings=settings) as new:  # the only replica is on the controller's node
        # The first epoch after the restore depends on how often the old cluster's leader has changed.
        assert [committed(new.admin, 5, epoch) for epoch in (0, 1_000_000)] == [0, 5]


@pytest.mark.slow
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
        wait_until(lambda: not wire.request(ApiKey.STREAMS_GROUP_HEARTBEAT, 0, join).error_code)
        old.stop()
    restore(settings["ottla.remote.storage.url"], tmp_path / "new")
    with ottla.embedded(tmp_path / "new", settings=settings) as new:
        group = new.admin.groups.describe("app")
        assert (group.kind, group.members) == ("streams", ())
        assert new.admin.offsets.committed("app", None)[ORDERS].offset == 0
