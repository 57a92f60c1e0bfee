"""The publisher's calls to the data plane, checked with a recording fake."""

from __future__ import annotations

import math
import threading
import uuid
from collections.abc import Awaitable, Callable
from types import SimpleNamespace
from typing import Any

import pytest
import trio
import trio.testing
from msgspec.structs import replace

from ottla.broker.config import BrokerConfig
from ottla.broker.metadata.core.records import (
    ConfigRecord,
    Endpoint,
    MetadataRecord,
    PartitionChangeRecord,
    RegisterBrokerRecord,
    RemoveTopicRecord,
    TopicRecord,
)
from ottla.broker.metadata.runtime import MetadataPublisher, Published
from ottla.broker.replication.manager import RETRY_S, STALL_TIMEOUT_S, ReplicaManager
from ottla.broker.storage.data_dirs import DataDirs
from ottla.broker.storage.directories import OfflineReplicas
from ottla.broker.storage.partition_inventory import PartitionInventory
from ottla.errors import ErrorCode
from tests.kit.partition_records import NAMESAKE, NODE, TOPIC, partition_record

INCARNATION = uuid.UUID(int=2)


class NotedPlane:
    """Partitions as a dictionary, calls as a list."""

    def __init__(self) -> None:
        self.served: dict[tuple[str, int], Any] = {}
        self.calls: list[Any] = []
        self.is_full = False
        self.disks: dict[str, threading.Event] = {}
        """By topic: the event that blocks calls while its disk is stalled."""
        self.unavailable: list[tuple[str, int, bytes]] = []

    def set_unavailable(self, partitions: list[tuple[str, int, bytes]]) -> None:
        self.unavailable = partitions

    def partition(self, topic: str, partition: int) -> Any:
        return self.served.get((topic, partition))

    def create_partition(
        self, topic: str, partition: int, *, topic_id: bytes, config: Any, leader_epoch: int | None, wall_ms: int
    ) -> None:
        self._wait(topic)
        if self.is_full:
            raise OSError("no space")
        self.calls.append(("create", topic, partition, leader_epoch, config["retention.ms"]))
        offsets = SimpleNamespace(leader_epoch=leader_epoch)
        self.served[topic, partition] = SimpleNamespace(topic=topic, topic_id=topic_id, offsets=lambda: offsets)

    def stall(self, topic: str) -> threading.Event:
        """Stall the disk of a topic until the event is set."""
        self.disks[topic] = threading.Event()
        return self.disks[topic]

    def _wait(self, topic: str) -> None:
        if (disk := self.disks.get(topic)) is not None:
            assert disk.wait(30)

    def set_leadership(self, topic: str, partition: int, leader_epoch: int, *_now: int) -> None:
        self.calls.append(("lead", topic, partition, leader_epoch))

    def lead(self, topic: str, partitions: list[int], *, leader_epoch: int, **_: Any) -> None:
        self.calls += [("lead", topic, partition, leader_epoch) for partition in partitions]

    def follow(self, topic: str, partitions: list[int], *, leader_id: int, leader_epoch: int, **_: Any) -> None:
        self.calls += [("follow", topic, partition, leader_id, leader_epoch) for partition in partitions]

    def set_partition_count(self, topic: str, topic_id: bytes, count: int) -> None:
        """Do nothing. tests/broker/share/integration/test_cluster_queues.py covers the effect of this call."""

    def set_peers(self, peers: dict[int, tuple[str, int, int]]) -> None:
        self.calls.append(("peers", peers))

    def update_config(self, topic: str, partition: int, config: Any) -> None:
        self.calls.append(("configure", topic, partition, config["retention.ms"]))

    def delete_partition(self, topic: str, partition: int, *_now: int) -> None:
        self.calls.append(("delete", topic, partition))
        del self.served[topic, partition]
        self._wait(topic)


def run(
    scenario: Callable[[MetadataPublisher, NotedPlane, Callable[..., Awaitable[None]]], Awaitable[None]],
    *,
    stall_timeout_s: float = math.inf,
    clock: trio.testing.MockClock | None = None,
    offline: OfflineReplicas | None = None,
) -> None:
    async def main() -> None:
        plane: Any = NotedPlane()
        publisher = MetadataPublisher(node_id=NODE, config=BrokerConfig.load({}), incarnation_id=INCARNATION)
        manager = ReplicaManager(plane, publisher, stall_timeout_s=stall_timeout_s, offline=offline)
        offset = 0

        async def commit(*records: MetadataRecord) -> None:
            nonlocal offset
            offset += len(records)
            publisher.on_committed(records, last_offset=offset, epoch=1)
            await publisher.wait_published(offset)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(manager.run)
            await scenario(publisher, plane, commit)
            nursery.cancel_scope.cancel()

    trio.run(main, clock=clock or trio.testing.MockClock(autojump_threshold=0.05))


def test_a_new_topic_is_served_before_requests_see_it() -> None:
    async def scenario(publisher: MetadataPublisher, plane: NotedPlane, commit: Any) -> None:
        seen: list[Any] = []
        publisher.follow(lambda published: seen.append((published.image.topic("t"), dict(plane.served))))
        await commit(TopicRecord(name="t", topic_id=TOPIC), partition_record(0), partition_record(1, leader=2))
        assert plane.calls == [("create", "t", 0, 0, "604800000")]
        ((topic, served),) = seen
        assert topic is publisher.image.topic("t") is not None
        assert list(served) == [("t", 0)]

    run(scenario)


def test_a_replica_leads_follows_or_is_removed_according_to_the_metadata() -> None:
    async def scenario(_publisher: MetadataPublisher, plane: NotedPlane, commit: Any) -> None:
        others = [
            RegisterBrokerRecord(
                broker_id=broker_id,
                incarnation_id=INCARNATION if broker_id == NODE else uuid.UUID(int=broker_id + 10),
                broker_epoch=broker_id,
                end_points=(Endpoint(name="PLAINTEXT", host=f"h{broker_id}", port=9092),),
                features=(),
                rack=None,
                fenced=broker_id == 3,
                log_dirs=(),
            )
            for broker_id in (NODE, 2, 3)
        ]
        replicated = replace(partition_record(0, leader=2), replicas=(2, NODE), isr=(2, NODE))
        await commit(*others, TopicRecord(name="t", topic_id=TOPIC), replicated)
        assert plane.calls == [
            ("peers", {1: ("h1", 9092, 1), 2: ("h2", 9092, 2), 3: ("h3", 9092, -1)}),
            ("create", "t", 0, None, "604800000"),
            ("follow", "t", 0, 2, 0),
        ]
        plane.calls.clear()
        await commit(PartitionChangeRecord(partition_id=0, topic_id=TOPIC, leader=NODE, isr=(NODE,)))
        await commit(PartitionChangeRecord(partition_id=0, topic_id=TOPIC, leader=-1))
        await commit(PartitionChangeRecord(partition_id=0, topic_id=TOPIC, leader=2, isr=(2,), replicas=(2, 3)))
        assert plane.calls == [("lead", "t", 0, 1), ("follow", "t", 0, -1, 2), ("delete", "t", 0)]

    run(scenario)


def test_followers_know_whether_the_broker_has_registered_since_it_started() -> None:
    async def scenario(publisher: MetadataPublisher, _plane: NotedPlane, commit: Any) -> None:
        seen: list[bool] = []
        publisher.follow(lambda published: seen.append(published.is_registered))
        for incarnation_id in (uuid.UUID(int=1), INCARNATION):
            await commit(
                RegisterBrokerRecord(
                    broker_id=NODE,
                    incarnation_id=incarnation_id,
                    broker_epoch=1,
                    end_points=(),
                    features=(),
                    rack=None,
                    log_dirs=(),
                )
            )
        assert seen == [False, True]

    run(scenario)


def test_epoch_bumps_and_config_changes_are_applied() -> None:
    async def scenario(_publisher: MetadataPublisher, plane: NotedPlane, commit: Any) -> None:
        await commit(TopicRecord(name="t", topic_id=TOPIC), partition_record(0))
        plane.calls.clear()
        await commit(PartitionChangeRecord(partition_id=0, topic_id=TOPIC, leader=NODE))
        await commit(ConfigRecord(resource_type=2, resource_name="t", name="retention.ms", value="5"))
        await commit(ConfigRecord(resource_type=4, resource_name="", name="log.retention.ms", value="6"))
        assert plane.calls == [("lead", "t", 0, 1), ("configure", "t", 0, "5"), ("configure", "t", 0, "5")]

    run(scenario)


def test_dynamic_settings_reach_topics_and_followers() -> None:
    async def scenario(publisher: MetadataPublisher, plane: NotedPlane, commit: Any) -> None:
        followed: list[Published] = []
        publisher.follow(followed.append)
        await commit(TopicRecord(name="t", topic_id=TOPIC), partition_record(0))
        await commit(ConfigRecord(resource_type=4, resource_name="", name="log.retention.ms", value="6"))
        assert plane.calls[-1] == ("configure", "t", 0, "6")
        assert followed[-1].config.integer("log.retention.ms") == 6

    run(scenario)


def test_a_recreated_topic_opens_after_the_old_one_is_deleted() -> None:
    async def scenario(_publisher: MetadataPublisher, plane: NotedPlane, commit: Any) -> None:
        await commit(TopicRecord(name="t", topic_id=TOPIC), partition_record(0))
        plane.calls.clear()
        await commit(
            RemoveTopicRecord(topic_id=TOPIC),
            TopicRecord(name="t", topic_id=NAMESAKE),
            partition_record(0, NAMESAKE),
        )
        assert [call[0] for call in plane.calls] == ["delete", "create"]
        assert plane.served["t", 0].topic_id == NAMESAKE.bytes

    run(scenario)


def test_a_failed_open_is_retried_and_other_partitions_are_served() -> None:
    async def scenario(publisher: MetadataPublisher, plane: NotedPlane, commit: Any) -> None:
        retried: list[Published] = []
        publisher.follow(lambda published: retried.append(published) if published.is_retry else None)
        plane.is_full = True
        await commit(TopicRecord(name="t", topic_id=TOPIC), partition_record(0))
        assert publisher.image.topic("t") is not None
        assert plane.served == {}
        assert plane.unavailable == [("t", 0, TOPIC.bytes)]
        assert publisher.missing_error("t", 0) is ErrorCode.KAFKA_STORAGE_ERROR
        assert publisher.missing_error("t", 1) is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        await trio.sleep(RETRY_S * 1.5)
        assert retried == []
        assert plane.unavailable == [("t", 0, TOPIC.bytes)]
        plane.is_full = False
        await trio.sleep(RETRY_S)
        assert list(plane.served) == [("t", 0)]
        assert len(retried) == 1
        assert plane.unavailable == []

    run(scenario)


def test_a_replica_that_may_be_in_an_offline_directory_is_not_recreated_on_a_leader_change() -> None:
    async def scenario(publisher: MetadataPublisher, plane: NotedPlane, commit: Any) -> None:
        await commit(TopicRecord(name="t", topic_id=TOPIC), partition_record(0))
        await commit(TopicRecord(name="new", topic_id=NAMESAKE), partition_record(0, NAMESAKE))
        for leader in (-1, NODE):  # as at startup, when a broker first registers and then is unfenced
            await commit(PartitionChangeRecord(partition_id=0, topic_id=TOPIC, leader=leader))
            assert list(plane.served) == [("new", 0)]
            assert publisher.missing_error("t", 0) is ErrorCode.KAFKA_STORAGE_ERROR

    directory = uuid.UUID(int=9)
    dirs = DataDirs(cluster_id="c", node_id=NODE, directory_ids={"a": directory}, offline={"b": "its disk is dead"})
    run(scenario, offline=OfflineReplicas(NODE, dirs, inventory=PartitionInventory({})))


def test_a_failed_open_is_dropped_with_its_topic() -> None:
    async def scenario(publisher: MetadataPublisher, plane: NotedPlane, commit: Any) -> None:
        plane.is_full = True
        await commit(TopicRecord(name="t", topic_id=TOPIC), partition_record(0))
        await commit(RemoveTopicRecord(topic_id=TOPIC))
        assert plane.unavailable == []
        assert publisher.missing_error("t", 0) is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION

    run(scenario)


def topic(name: str, topic_id: uuid.UUID) -> tuple[MetadataRecord, ...]:
    return TopicRecord(name=name, topic_id=topic_id), partition_record(0, topic_id)


class PendingCommit:
    """A change requested concurrently with others, which records its completion."""

    def __init__(self, nursery: trio.Nursery, commit: Any, *records: MetadataRecord) -> None:
        self.has_response = False
        nursery.start_soon(self._request, commit, records)

    async def _request(self, commit: Any, records: Any) -> None:
        await commit(*records)
        self.has_response = True


def test_a_disk_that_stalls_during_an_open_blocks_no_other_partition() -> None:
    async def scenario(publisher: MetadataPublisher, plane: NotedPlane, commit: Any) -> None:
        late: list[Published] = []
        publisher.follow(lambda published: late.append(published) if published.is_retry else None)
        await commit(*topic("before", uuid.UUID(int=9)))
        disk = plane.stall("slow")
        async with trio.open_nursery() as nursery:
            slow = PendingCommit(nursery, commit, *topic("slow", TOPIC))
            await trio.testing.wait_all_tasks_blocked()
            await commit(*topic("fast", NAMESAKE))
            assert ("fast", 0) in plane.served
            assert publisher.image.topic("slow") is not None
            assert plane.unavailable == [("slow", 0, TOPIC.bytes)]
            assert publisher.missing_error("slow", 0) is ErrorCode.KAFKA_STORAGE_ERROR
            await commit(ConfigRecord(resource_type=2, resource_name="slow", name="retention.ms", value="5"))
            raised = PendingCommit(nursery, commit, PartitionChangeRecord(partition_id=0, topic_id=TOPIC, leader=NODE))
            await trio.testing.wait_all_tasks_blocked()
            await commit(RemoveTopicRecord(topic_id=NAMESAKE))
            assert not slow.has_response
            assert not raised.has_response
            plane.calls.clear()
            disk.set()
        # The request completed, and the changes made meanwhile are in effect.
        assert plane.calls == [
            ("create", "slow", 0, 0, "604800000"),
            ("lead", "slow", 0, 1),
            ("configure", "slow", 0, "5"),
        ]
        assert plane.served.keys() == {("before", 0), ("slow", 0)}
        assert plane.unavailable == []
        assert late[-1].image is publisher.image

    run(scenario, stall_timeout_s=STALL_TIMEOUT_S)


def test_a_topic_that_is_deleted_and_recreated_while_its_disk_stalls() -> None:
    async def scenario(publisher: MetadataPublisher, plane: NotedPlane, commit: Any) -> None:
        await commit(*topic("before", uuid.UUID(int=9)))
        plane.calls.clear()
        disk = plane.stall("t")
        async with trio.open_nursery() as nursery:
            first = PendingCommit(nursery, commit, *topic("t", TOPIC))
            await trio.sleep(10)
            await commit(RemoveTopicRecord(topic_id=TOPIC))
            assert publisher.missing_error("t", 0) is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
            second = PendingCommit(nursery, commit, *topic("t", NAMESAKE))
            await trio.sleep(10)
            assert publisher.image.topic("t") is not None
            assert not first.has_response
            assert not second.has_response
            assert plane.calls == []
            disk.set()
        assert [call[:2] for call in plane.calls] == [("create", "t"), ("delete", "t"), ("create", "t")]
        assert plane.served["t", 0].topic_id == NAMESAKE.bytes
        assert plane.unavailable == []

    run(scenario, stall_timeout_s=STALL_TIMEOUT_S)


def test_a_disk_that_stalls_during_a_delete_blocks_only_the_recreated_topic() -> None:
    async def scenario(publisher: MetadataPublisher, plane: NotedPlane, commit: Any) -> None:
        await commit(*topic("t", TOPIC))
        disk = plane.stall("t")
        async with trio.open_nursery() as nursery:
            deleting = PendingCommit(nursery, commit, RemoveTopicRecord(topic_id=TOPIC))
            await trio.sleep(10)
            assert publisher.image.topic("t") is None
            making = PendingCommit(nursery, commit, *topic("t", NAMESAKE))
            await trio.sleep(10)
            await commit(*topic("fast", uuid.UUID(int=9)))
            assert not deleting.has_response
            assert not making.has_response
            assert plane.served.keys() == {("fast", 0)}
            disk.set()
        assert plane.served["t", 0].topic_id == NAMESAKE.bytes

    run(scenario, stall_timeout_s=STALL_TIMEOUT_S)


@pytest.mark.parametrize("stalls_at", ["opening", "deleting"])
def test_a_recreated_topic_waits_for_every_partition_of_its_predecessor(stalls_at: str) -> None:
    """The old and the new topic have different partitions here, and the data plane holds one topic per name."""

    async def scenario(publisher: MetadataPublisher, plane: NotedPlane, commit: Any) -> None:
        await commit(*topic("before", uuid.UUID(int=9)))
        first = TopicRecord(name="t", topic_id=TOPIC), partition_record(0, leader=2), *map(partition_record, (1, 2))
        async with trio.open_nursery() as nursery:
            if stalls_at == "deleting":
                await commit(*first)
            disk = plane.stall("t")
            if stalls_at == "opening":
                PendingCommit(nursery, commit, *first)
                await trio.sleep(10)
            PendingCommit(nursery, commit, RemoveTopicRecord(topic_id=TOPIC))
            await trio.sleep(10)
            del plane.disks["t"]  # the new topic's disk is not stalled
            second = PendingCommit(nursery, commit, *topic("t", NAMESAKE))
            await trio.sleep(10)
            has_waited = ("t", 0) not in plane.served and not second.has_response
            disk.set()
        assert has_waited
        assert plane.served.keys() == {("before", 0), ("t", 0)}
        assert plane.calls[-1][:3] == ("create", "t", 0)

    run(scenario, stall_timeout_s=STALL_TIMEOUT_S)


@pytest.mark.parametrize("moves", [(2, NODE), (2, 3), (2, 3, NODE)])
def test_a_replica_that_moves_before_a_stalled_disk_has_deleted_it_follows_the_last_move(moves: list[int]) -> None:
    def move(index: int, to: int) -> PartitionChangeRecord:
        return PartitionChangeRecord(partition_id=index, topic_id=TOPIC, replicas=(to,), isr=(to,), leader=to)

    async def scenario(publisher: MetadataPublisher, plane: NotedPlane, commit: Any) -> None:
        await commit(*topic("t", TOPIC), partition_record(1), partition_record(2))
        disk = plane.stall("t")
        async with trio.open_nursery() as nursery:
            for to in moves:
                PendingCommit(nursery, commit, *(move(index, to) for index in range(3)))
                await trio.sleep(10)
            disk.set()
        assert plane.served.keys() == {("t", index) for index in range(3) if moves[-1] == NODE}

    run(scenario, stall_timeout_s=STALL_TIMEOUT_S)


def test_each_partition_of_a_large_change_gets_its_own_role_once() -> None:
    async def scenario(_publisher: MetadataPublisher, plane: NotedPlane, commit: Any) -> None:
        indexes = range(150)
        await commit(TopicRecord(name="t", topic_id=TOPIC), *map(partition_record, indexes))
        plane.calls.clear()
        changed = (*indexes, *indexes[::3])
        await commit(*(PartitionChangeRecord(partition_id=index, topic_id=TOPIC, leader=NODE) for index in changed))
        assert sorted(plane.calls) == [("lead", "t", index, changed.count(index)) for index in indexes]

    run(scenario)


def test_opening_many_partitions_is_no_stall_while_it_makes_progress() -> None:
    async def scenario(publisher: MetadataPublisher, plane: NotedPlane, commit: Any) -> None:
        await commit(*topic("before", uuid.UUID(int=9)))
        seen: list[int] = []
        publisher.follow(lambda _published: seen.append(len(plane.served)))
        open_one = plane.create_partition

        def slowly(*args: Any, **kwargs: Any) -> None:
            trio.from_thread.run_sync(clock.jump, STALL_TIMEOUT_S / 2)
            open_one(*args, **kwargs)

        plane.create_partition = slowly  # type: ignore[method-assign]
        await commit(TopicRecord(name="t", topic_id=TOPIC), *(partition_record(index) for index in range(20)))
        assert seen == [21]

    clock = trio.testing.MockClock()
    run(scenario, stall_timeout_s=STALL_TIMEOUT_S, clock=clock)
