"""The group coordinator runtime: its internal topic, leadership, settings, and responses while unavailable."""

from __future__ import annotations

import uuid
from collections.abc import Awaitable, Callable
from types import SimpleNamespace
from typing import Any

import pytest
import trio
import trio.testing
from msgspec.structs import replace

from ottla._common.topics import CONSUMER_OFFSETS
from ottla._protocol.messages.create_topics import CreatableTopicResult, CreateTopicsRequest, CreateTopicsResponse
from ottla._protocol.messages.delete_groups import DeleteGroupsRequest
from ottla._protocol.messages.describe_groups import DescribeGroupsRequest
from ottla._protocol.messages.find_coordinator import FindCoordinatorRequest
from ottla._protocol.messages.heartbeat import HeartbeatRequest
from ottla._protocol.messages.join_group import JoinGroupRequest
from ottla._protocol.messages.list_groups import ListGroupsRequest
from ottla._protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from ottla._protocol.messages.offset_fetch import OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopic
from ottla._protocol.versions import ApiKey
from ottla.broker.config import BrokerConfig
from ottla.broker.groups.core import records
from ottla.broker.groups.core.records import OffsetCommitValue
from ottla.broker.groups.runtime import GroupCoordinator, group_config
from ottla.broker.metadata.core.delta import MetadataDelta
from ottla.broker.metadata.core.image import EMPTY_IMAGE, MetadataImage, read_only
from ottla.broker.metadata.runtime import Published
from ottla.errors import ErrorCode, KafkaError
from tests.broker.groups.group_fakes import NODE_ID, call_handler, image_of
from tests.kit.fakes import FakePartition

TOPIC_ID = uuid.UUID(int=0xC0)
WORDS_ID = uuid.UUID(int=0xD0)
WITH_TOPIC = image_of({CONSUMER_OFFSETS: (TOPIC_ID, 3), "words": (WORDS_ID, 1)})


class World:
    """A coordinator on fake partitions, with metadata controlled by the test."""

    def __init__(self, settings: dict[str, str] | None = None, *, is_alone: bool = True) -> None:
        self.partitions: dict[int, FakePartition | None] = {i: FakePartition() for i in range(3)}
        self.image = EMPTY_IMAGE
        self.created: list[CreateTopicsRequest] = []
        self.create_error = ErrorCode.NONE
        self.config = BrokerConfig.load(settings or {})
        self.coordinator = GroupCoordinator(
            SimpleNamespace(partition=lambda _topic, i: self.partitions[i], replicas=lambda *_: []),  # type: ignore[arg-type]
            node_id=NODE_ID,
            image=lambda: self.image,
            create_topics=self.create_topics,
            config=self.config,
            is_alone=lambda: is_alone,
        )

    async def create_topics(self, request: CreateTopicsRequest) -> CreateTopicsResponse:
        self.created.append(request)
        await trio.lowlevel.checkpoint()
        if self.create_error is ErrorCode.NONE:
            self.publish(WITH_TOPIC)
        result = CreatableTopicResult(name=CONSUMER_OFFSETS, error_code=self.create_error)
        return CreateTopicsResponse(topics=(result,))

    def publish(self, image: MetadataImage, config: BrokerConfig | None = None, *, is_registered: bool = True) -> None:
        before, self.image = self.image, image
        published = Published(
            image=image, delta=MetadataDelta(before), config=config or self.config, is_registered=is_registered
        )
        self.coordinator.on_published(published)

    async def call(self, api: ApiKey, version: int, message: Any) -> Any:
        return await call_handler(self.coordinator, self.image, api, version, message, None)


def run(world: World, test: Callable[[], Awaitable[None]]) -> None:
    async def main() -> None:
        async with trio.open_nursery() as nursery:
            await nursery.start(world.coordinator.run)
            await test()
            nursery.cancel_scope.cancel()

    trio.run(main)


def find(key: str = "g") -> FindCoordinatorRequest:
    return FindCoordinatorRequest(coordinator_keys=(key,))


def test_the_topic_is_created_once_and_the_response_waits_until_it_is_served() -> None:
    world = World({"offsets.topic.num.partitions": "3", "offsets.topic.segment.bytes": "2000000"})

    async def test() -> None:
        responses: list[Any] = []

        async def send() -> None:
            responses.append(await world.call(ApiKey.FIND_COORDINATOR, 4, find()))

        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(send)
        assert [a.coordinators[0].error_code for a in responses] == [ErrorCode.NONE] * 3
        assert [world.coordinator.runtime.is_ready(i) for i in range(3)] == [True] * 3
        (topic,) = world.created[0].topics
        assert (topic.num_partitions, topic.replication_factor) == (3, 1)
        assert {c.name: c.value for c in topic.configs} == {
            "cleanup.policy": "compact",
            "compression.type": "producer",
            "segment.bytes": "2000000",
        }
        assert len(world.created) == 1

    run(world, test)


def test_in_a_cluster_the_topic_has_the_configured_replication_factor() -> None:
    world = World(is_alone=False)

    async def test() -> None:
        world.create_error = ErrorCode.INVALID_REPLICATION_FACTOR
        found = await world.call(ApiKey.FIND_COORDINATOR, 4, find())
        assert found.coordinators[0].error_code is ErrorCode.COORDINATOR_NOT_AVAILABLE
        assert world.created[0].topics[0].replication_factor == 3
        one = await world.call(ApiKey.FIND_COORDINATOR, 3, FindCoordinatorRequest(key="g"))
        assert (one.error_code, one.node_id) == (ErrorCode.COORDINATOR_NOT_AVAILABLE, -1)

    run(world, test)


def test_without_the_topic_there_is_no_coordinator() -> None:
    world = World()

    async def test() -> None:
        assert (await world.call(ApiKey.JOIN_GROUP, 5, JoinGroupRequest(group_id="g"))).error_code is (
            ErrorCode.NOT_COORDINATOR
        )
        assert (await world.call(ApiKey.HEARTBEAT, 4, HeartbeatRequest(group_id="g"))).error_code is (
            ErrorCode.NOT_COORDINATOR
        )
        described = await world.call(ApiKey.DESCRIBE_GROUPS, 5, DescribeGroupsRequest(groups=("g",)))
        assert described.groups[0].error_code is ErrorCode.NOT_COORDINATOR
        deleted = await world.call(ApiKey.DELETE_GROUPS, 2, DeleteGroupsRequest(groups_names=("g",)))
        assert deleted.results[0].error_code is ErrorCode.NOT_COORDINATOR
        assert await world.call(ApiKey.LIST_GROUPS, 5, ListGroupsRequest()) is not None

    run(world, test)


def test_each_api_reports_its_own_error_while_groups_are_loading() -> None:
    world = World()
    record = records.offset_commit("g", "words", 0, OffsetCommitValue(5))
    world.partitions = {i: FakePartition(record, high_watermark=0) for i in range(3)}
    loading = ErrorCode.COORDINATOR_LOAD_IN_PROGRESS

    async def test() -> None:
        world.publish(WITH_TOPIC)
        assert (await world.call(ApiKey.JOIN_GROUP, 9, JoinGroupRequest(group_id="g"))).error_code is loading
        # Members get a full session timeout after loading, so no error is returned.
        assert (await world.call(ApiKey.HEARTBEAT, 4, HeartbeatRequest(group_id="g"))).error_code is ErrorCode.NONE
        assert (await world.call(ApiKey.LIST_GROUPS, 5, ListGroupsRequest())).error_code is loading
        topic = OffsetCommitRequestTopic(name="words", partitions=(OffsetCommitRequestPartition(),))
        committed = await world.call(ApiKey.OFFSET_COMMIT, 8, OffsetCommitRequest(group_id="g", topics=(topic,)))
        assert committed.topics[0].partitions[0].error_code is loading
        fetch = OffsetFetchRequest(
            group_id="g", topics=(OffsetFetchRequestTopic(name="words", partition_indexes=(0,)),)
        )
        assert (await world.call(ApiKey.OFFSET_FETCH, 5, fetch)).error_code is loading
        oldest = await world.call(ApiKey.OFFSET_FETCH, 1, fetch)
        assert oldest.topics[0].partitions[0].error_code is loading
        groups = OffsetFetchRequest(groups=(OffsetFetchRequestGroup(group_id="g", topics=None),), require_stable=True)
        assert (await world.call(ApiKey.OFFSET_FETCH, 9, groups)).groups[0].error_code is loading
        for partition in world.partitions.values():
            assert partition is not None
            assert partition.watchers
            partition.high_watermark = 1
        for i in range(3):
            world.coordinator.runtime.on_partition_moved(i, 1)
        await world.coordinator.runtime.wait_loaded()
        (group,) = (await world.call(ApiKey.OFFSET_FETCH, 9, groups)).groups
        assert group.topics[0].partitions[0].committed_offset == 5

    run(world, test)


def test_a_partition_is_watched_once_however_often_its_shard_starts() -> None:
    """A second watcher would wake Python for each commit that the data plane serves."""
    world = World()

    async def test() -> None:
        for is_registered in (True, False, True):
            world.publish(image_of({CONSUMER_OFFSETS: (TOPIC_ID, 3)}), is_registered=is_registered)
            assert world.coordinator.runtime.is_ready(0) is is_registered
        assert [partition and partition.watchers for partition in world.partitions.values()] == [1, 1, 1]
        await trio.lowlevel.checkpoint()

    run(world, test)


def test_the_coordinator_follows_partition_leadership() -> None:
    world = World()

    async def test() -> None:
        world.publish(WITH_TOPIC)
        runtime = world.coordinator.runtime
        machine = runtime.read(0, lambda machine, _: machine)
        topic = WITH_TOPIC.topics[TOPIC_ID]

        def led(**changes: Any) -> MetadataImage:
            partitions = {**topic.partitions, 0: replace(topic.partitions[0], **changes)}
            return replace(
                WITH_TOPIC, topics=read_only({**WITH_TOPIC.topics, TOPIC_ID: replace(topic, partitions=partitions)})
            )

        world.publish(led(partition_epoch=7))
        assert runtime.read(0, lambda machine, _: machine) is machine, "only the leader's epoch matters"
        world.publish(led(leader_epoch=1))
        assert runtime.read(0, lambda machine, _: machine) is not machine
        world.publish(led(leader=9, leader_epoch=2))
        assert not runtime.is_ready(0)
        assert runtime.is_ready(1)
        lost = await world.call(ApiKey.FIND_COORDINATOR, 4, find(""))  # the empty group id maps to partition 0
        assert lost.coordinators[0].error_code is ErrorCode.COORDINATOR_NOT_AVAILABLE
        world.partitions[0] = None
        world.publish(led(leader_epoch=3))
        with pytest.raises(KafkaError):
            runtime.read(0, lambda machine, _: machine)

    run(world, test)


def test_leadership_from_before_the_restart_is_not_loaded() -> None:
    world = World()

    async def test() -> None:
        world.publish(WITH_TOPIC, is_registered=False)
        assert world.coordinator.runtime.partitions() == []
        # Once the broker is unfenced, the partitions that it still leads have new epochs.
        world.publish(replace(WITH_TOPIC, topics=read_only(dict(WITH_TOPIC.topics))))
        await world.coordinator.runtime.wait_loaded()
        assert [world.coordinator.runtime.is_ready(i) for i in range(3)] == [True] * 3

    run(world, test)


def test_offsets_are_deleted_with_their_topic() -> None:
    world = World()
    value = OffsetCommitValue(5, topic_id=WORDS_ID)
    partition = FakePartition(records.offset_commit("", "words", 0, value))
    world.partitions[0] = partition

    async def test() -> None:
        world.publish(WITH_TOPIC)
        await world.coordinator.runtime.wait_loaded()
        world.publish(image_of({CONSUMER_OFFSETS: (TOPIC_ID, 3)}))
        assert partition.appends == 1

    run(world, test)


def test_changed_settings_reach_the_state_machines() -> None:
    world = World()

    async def test() -> None:
        world.publish(WITH_TOPIC)
        joined = await world.call(ApiKey.JOIN_GROUP, 9, JoinGroupRequest(group_id="g", session_timeout_ms=1_000))
        assert joined.error_code is ErrorCode.INVALID_SESSION_TIMEOUT
        world.publish(WITH_TOPIC, BrokerConfig.load({"group.min.session.timeout.ms": "500"}))
        joined = await world.call(ApiKey.JOIN_GROUP, 9, JoinGroupRequest(group_id="g", session_timeout_ms=1_000))
        assert joined.error_code is ErrorCode.INCONSISTENT_GROUP_PROTOCOL

    run(world, test)


def test_assignors_may_be_named_by_kafkas_classes() -> None:
    package = "org.apache.kafka.coordinator.group.assignor"
    config = BrokerConfig.load({"group.consumer.assignors": f"{package}.RangeAssignor,uniform"})
    assert group_config(config, EMPTY_IMAGE).consumer_assignors == ("range", "uniform")
