"""The controller on a single-voter quorum, with a real directory and a mock clock."""

from __future__ import annotations

import itertools
import uuid
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path
from random import Random
from typing import Any

import pytest
import trio
import trio.testing

from ottla._native import QuorumNotLeaderError
from ottla._protocol.messages.broker_heartbeat import BrokerHeartbeatRequest
from ottla._protocol.messages.broker_registration import BrokerRegistrationRequest, Listener
from ottla._protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest
from ottla._protocol.messages.delete_topics import DeleteTopicsRequest, DeleteTopicState
from ottla.broker.config import BrokerConfig
from ottla.broker.controller.core.feature_control import bootstrap_records
from ottla.broker.controller.quorum import CommittedBatch, QuorumSettings
from ottla.broker.controller.runtime import ControllerRuntime
from ottla.broker.metadata.core.delta import InconsistentMetadata, MetadataDelta
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.metadata.core.records import (
    FeatureLevelRecord,
    MetadataRecord,
    TopicRecord,
    encode_record,
)
from ottla.errors import ErrorCode, KafkaError
from tests.kit.controller import FEATURES
from tests.kit.thresholds import Limits

_runtimes = itertools.count()
CLUSTER_ID = "MkU3OEVBNTcwNTJENDM2Qg"


class Follower:
    """A publisher that applies changes immediately or on demand."""

    def __init__(self) -> None:
        self.delta = MetadataDelta()
        self.offset = -1
        self.holding = False
        self.moved = trio.Event()

    def on_committed(self, records: Iterable[MetadataRecord], *, last_offset: int, epoch: int) -> None:
        self.delta.replay_all(records)
        self.offset = last_offset
        self.moved.set()

    async def wait_published(self, offset: int) -> None:
        while self.offset < offset or self.holding:
            self.moved = trio.Event()
            await self.moved.wait()

    def release(self) -> None:
        self.holding = False
        self.moved.set()

    def image(self) -> MetadataImage:
        return self.delta.image(offset=self.offset, epoch=0)


def make_runtime(directory: Path, follower: Follower, *, snapshot_bytes: int = 20 << 20) -> ControllerRuntime:
    settings = QuorumSettings(directory=str(directory), node_id=1, voters=[1], snapshot_bytes=snapshot_bytes)
    return ControllerRuntime(
        settings,
        follower,
        config=BrokerConfig.load({}),
        cluster_id=CLUSTER_ID,
        random=Random(str(directory) + str(next(_runtimes))),
        monotonic_ms=lambda: int(trio.current_time() * 1000),
        wall_clock=lambda: 1_000,
    )


def with_runtime(runtime: ControllerRuntime, work: Callable[[ControllerRuntime], Awaitable[None]]) -> None:
    async def main() -> None:
        async with trio.open_nursery() as nursery:
            await nursery.start(runtime.run)
            await work(runtime)
            nursery.cancel_scope.cancel()

    # The clock advances only when a test moves it, so that a slow disk write cannot expire sessions.
    trio.run(main, clock=trio.testing.MockClock())


async def start_broker(runtime: ControllerRuntime) -> int:
    """Register broker 1 and unfence it; return its epoch."""
    response = await runtime.handle(
        BrokerRegistrationRequest(
            broker_id=1,
            cluster_id=CLUSTER_ID,
            incarnation_id=uuid.uuid4(),
            listeners=(Listener(name="PLAINTEXT", host="localhost", port=9092, security_protocol=0),),
            features=FEATURES,
            log_dirs=(uuid.uuid4(),),
        )
    )
    assert response.error_code is ErrorCode.NONE
    heartbeat = BrokerHeartbeatRequest(broker_id=1, broker_epoch=response.broker_epoch, current_metadata_offset=1 << 60)
    assert not (await runtime.handle(heartbeat)).is_fenced
    return int(response.broker_epoch)


def creating(*names: str, partitions: int = 1) -> CreateTopicsRequest:
    topics = tuple(CreatableTopic(name=name, num_partitions=partitions, replication_factor=1) for name in names)
    return CreateTopicsRequest(topics=topics, timeout_ms=1_000)


async def create(runtime: ControllerRuntime, *names: str, partitions: int = 1) -> list[ErrorCode]:
    response = await runtime.handle(creating(*names, partitions=partitions))
    return [topic.error_code for topic in response.topics]


def test_a_new_cluster_starts_with_its_features_and_serves_requests(tmp_path: Path) -> None:
    follower = Follower()

    async def work(runtime: ControllerRuntime) -> None:
        assert runtime.is_active
        assert follower.delta.features == {
            record.name: record.feature_level
            for record in bootstrap_records(BrokerConfig.load({}))
            if isinstance(record, FeatureLevelRecord)
        }
        await start_broker(runtime)
        assert await create(runtime, "a", "b", partitions=3) == [ErrorCode.NONE, ErrorCode.NONE]
        assert await create(runtime, "a") == [ErrorCode.TOPIC_ALREADY_EXISTS]

    with_runtime(make_runtime(tmp_path, follower), work)
    assert follower.image().topic_ids.keys() == {"a", "b"}


def test_a_brokers_epoch_is_the_offset_of_its_registration(tmp_path: Path) -> None:
    follower = Follower()

    async def work(runtime: ControllerRuntime) -> None:
        before = runtime.quorum_status().log_end_offset
        assert await start_broker(runtime) == before

    with_runtime(make_runtime(tmp_path, follower), work)


def test_a_restart_recovers_all_metadata_without_bootstrapping_again(tmp_path: Path) -> None:
    first, second = Follower(), Follower()

    async def write(runtime: ControllerRuntime) -> None:
        await start_broker(runtime)
        await create(runtime, "a", "b")
        await runtime.handle(DeleteTopicsRequest(topics=(DeleteTopicState(name="a"),), timeout_ms=1_000))

    async def read(runtime: ControllerRuntime) -> None:
        assert second.image().topics == first.image().topics
        # The restart appends one leader change record, and does not repeat the bootstrap records.
        assert second.offset == first.offset + 1

    with_runtime(make_runtime(tmp_path, first), write)
    with_runtime(make_runtime(tmp_path, second), read)


def test_snapshots_preserve_the_metadata(tmp_path: Path) -> None:
    first, second = Follower(), Follower()

    async def write(runtime: ControllerRuntime) -> None:
        await start_broker(runtime)
        for number in range(30):
            await create(runtime, f"topic-{number}")

    async def read(runtime: ControllerRuntime) -> None:
        assert second.image().topics == first.image().topics
        assert await create(runtime, "topic-7", "new") == [ErrorCode.TOPIC_ALREADY_EXISTS, ErrorCode.NONE]

    with_runtime(make_runtime(tmp_path, first, snapshot_bytes=500), write)
    assert list(tmp_path.glob("*.checkpoint"))
    with_runtime(make_runtime(tmp_path, second, snapshot_bytes=500), read)


def test_a_change_is_acknowledged_once_applied_and_does_not_delay_heartbeats(tmp_path: Path) -> None:
    follower = Follower()

    async def work(runtime: ControllerRuntime) -> None:
        epoch = await start_broker(runtime)
        follower.holding = True
        responses: list[str] = []

        async def one(name: str, request: Any) -> None:
            await runtime.handle(request)
            responses.append(name)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(one, "create", creating("a"))
            heartbeat = BrokerHeartbeatRequest(broker_id=1, broker_epoch=epoch, current_metadata_offset=0)
            await one("heartbeat", heartbeat)
            assert responses == ["heartbeat"]
            follower.release()
        assert responses == ["heartbeat", "create"]

    with_runtime(make_runtime(tmp_path, follower), work)


def test_concurrent_requests_are_processed_in_order(tmp_path: Path) -> None:
    follower = Follower()
    outcomes: list[ErrorCode] = []

    async def work(runtime: ControllerRuntime) -> None:
        await start_broker(runtime)

        async def one() -> None:
            outcomes.extend(await create(runtime, "same"))

        async with trio.open_nursery() as nursery:
            for _ in range(20):
                nursery.start_soon(one)

    with_runtime(make_runtime(tmp_path, follower), work)
    assert sorted(outcomes) == [ErrorCode.NONE] + [ErrorCode.TOPIC_ALREADY_EXISTS] * 19


def jump(seconds: float) -> None:
    clock = trio.lowlevel.current_clock()
    assert isinstance(clock, trio.testing.MockClock)
    clock.jump(seconds)


def test_a_broker_without_heartbeats_is_fenced(tmp_path: Path) -> None:
    follower = Follower()

    async def work(runtime: ControllerRuntime) -> None:
        await start_broker(runtime)
        await trio.testing.wait_all_tasks_blocked()
        jump(9)
        assert not follower.delta.brokers[1].fenced
        await follower.wait_published(follower.offset + 1)
        assert follower.delta.brokers[1].fenced

    with_runtime(make_runtime(tmp_path, follower), work)


@pytest.mark.parametrize("returns", [False, True])
def test_a_broker_with_more_partitions_than_fit_a_batch_is_fenced_and_unfenced(
    tmp_path: Path, limits: Limits, returns: bool
) -> None:
    follower, (topics, partitions) = Follower(), limits.either((1, 50), (32, 9_000))

    async def work(runtime: ControllerRuntime) -> None:
        await start_broker(runtime)
        for number in range(topics):
            assert await create(runtime, f"t{number}", partitions=partitions) == [ErrorCode.NONE]
        limits.lower("broker.controller.quorum.BATCH_BYTES_MAX", 1000)
        limits.lower("broker.controller.runtime.CHANGES_PER_BATCH", 7)
        runtime.on_broker_lost(1)
        await runtime.committed_offset()
        if returns:
            await start_broker(runtime)

    with_runtime(make_runtime(tmp_path, follower), work)
    assert follower.delta.brokers[1].fenced != returns
    states = [
        (p.leader, p.partition_epoch) for topic in follower.delta.topics.values() for p in topic.partitions.values()
    ]
    assert states == [(1, 2) if returns else (-1, 1)] * topics * partitions


def test_a_stall_that_ends_at_a_deadline_does_not_fence(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    follower = Follower()
    monkeypatch.setattr("ottla.broker.controller.runtime.monotonic", trio.current_time)

    async def work(runtime: ControllerRuntime) -> None:
        await start_broker(runtime)
        for seconds in [0.05] * 190:  # wait over one session timeout, so that the fencing timer sees the broker
            await trio.testing.wait_all_tasks_blocked()
            jump(seconds)
            epoch = follower.delta.brokers[1].broker_epoch
            await runtime.handle(
                BrokerHeartbeatRequest(broker_id=1, broker_epoch=epoch, current_metadata_offset=1 << 60)
            )
        jump(9)
        await trio.testing.wait_all_tasks_blocked()
        assert runtime.live_brokers()
        for _ in range(200):  # a broker that stays silent while the controller runs is fenced
            jump(0.05)
            await trio.testing.wait_all_tasks_blocked()
        assert not runtime.live_brokers()

    with_runtime(make_runtime(tmp_path, follower), work)


def test_a_controller_that_learns_late_of_its_deposition_does_not_spin(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The quorum rejects appends immediately, but reports its resignation only once the new epoch is on disk."""
    rejections = []

    async def reject(offset: int, _epoch: int) -> None:
        rejections.append(offset)
        assert len(rejections) < 100
        raise QuorumNotLeaderError("deposed")

    async def work(runtime: ControllerRuntime) -> None:
        await start_broker(runtime)
        await trio.testing.wait_all_tasks_blocked()
        monkeypatch.setattr(runtime.quorum, "wait_committed", reject)
        jump(10)
        await trio.testing.wait_all_tasks_blocked()
        assert len(rejections) == 1

    with_runtime(make_runtime(tmp_path, Follower()), work)


def test_a_controller_that_was_stalled_renews_the_broker_sessions(tmp_path: Path) -> None:
    follower = Follower()

    async def work(runtime: ControllerRuntime) -> None:
        await start_broker(runtime)
        jump(30)
        await trio.testing.wait_all_tasks_blocked()
        assert not follower.delta.brokers[1].fenced
        jump(9)
        await follower.wait_published(follower.offset + 1)
        assert follower.delta.brokers[1].fenced

    with_runtime(make_runtime(tmp_path, follower), work)


def test_a_non_leader_redirects_requests(tmp_path: Path) -> None:
    runtime = make_runtime(tmp_path, Follower())

    async def main() -> None:
        with pytest.raises(KafkaError) as rejected:
            await runtime.handle(creating("a"))
        assert rejected.value.code is ErrorCode.NOT_CONTROLLER

    trio.run(main)


def test_losing_leadership_fails_pending_requests_and_drops_uncommitted_state(tmp_path: Path) -> None:
    runtime = make_runtime(tmp_path, Follower())

    async def work(runtime: ControllerRuntime) -> None:
        await start_broker(runtime)
        runtime.on_resigned(1)
        assert not runtime.is_active
        with pytest.raises(KafkaError):
            await runtime.handle(creating("a"))
        runtime.on_claimed(1)
        assert await create(runtime, "a") == [ErrorCode.NONE]

    with_runtime(runtime, work)


def test_an_inconsistent_log_stops_the_controller(tmp_path: Path) -> None:
    runtime = make_runtime(tmp_path, Follower())
    twice = encode_record(TopicRecord(name="a", topic_id=uuid.UUID(int=1)))

    async def work(runtime: ControllerRuntime) -> None:
        await runtime.quorum.propose([twice])
        await runtime.quorum.propose([twice])

    with pytest.raises(BaseExceptionGroup) as failed:
        with_runtime(runtime, work)
    assert failed.value.subgroup(InconsistentMetadata) is not None


def test_a_decision_that_contradicts_the_metadata_never_reaches_the_log(tmp_path: Path) -> None:
    runtime = make_runtime(tmp_path, Follower())
    ends: list[int] = []

    async def work(runtime: ControllerRuntime) -> None:
        await start_broker(runtime)
        ends.append(runtime.quorum_status().log_end_offset)
        controller = runtime._controller
        assert controller is not None
        runtime._decide(controller, [TopicRecord(name="a", topic_id=uuid.UUID(int=1))] * 2)

    with pytest.raises(BaseExceptionGroup) as failed:
        with_runtime(runtime, work)
    assert failed.value.subgroup(InconsistentMetadata) is not None
    follower = Follower()

    async def read(runtime: ControllerRuntime) -> None:
        assert runtime.quorum_status().log_end_offset == ends[0] + 1

    with_runtime(make_runtime(tmp_path, follower), read)


def test_batches_of_another_leader_are_decoded_where_local_ones_were_expected(tmp_path: Path) -> None:
    follower = Follower()
    runtime = make_runtime(tmp_path, follower)

    async def work(runtime: ControllerRuntime) -> None:
        end = runtime.quorum_status().log_end_offset
        runtime._proposed.append((end, 1, [TopicRecord(name="lost", topic_id=uuid.UUID(int=1))]))
        other = encode_record(TopicRecord(name="won", topic_id=uuid.UUID(int=2)))
        runtime.on_committed(
            [CommittedBatch(base_offset=end, last_offset=end, epoch=2, timestamp_ms=0, records=[other])]
        )
        assert follower.delta.topic_ids.keys() == {"won"}

    with_runtime(runtime, work)


def test_metadata_of_a_newer_feature_level_stops_the_controller(tmp_path: Path) -> None:
    async def work(runtime: ControllerRuntime) -> None:
        runtime.quorum.propose_nowait([encode_record(FeatureLevelRecord(name="metadata.version", feature_level=99))])
        await trio.sleep_forever()

    for _ in ("while it runs", "at its next start"):
        with pytest.raises(BaseExceptionGroup) as failed:
            with_runtime(make_runtime(tmp_path, Follower()), work)
        assert failed.group_contains(InconsistentMetadata, match=r"level 99 of metadata.version.*newer release")
