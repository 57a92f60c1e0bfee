"""Which broker a consumer fetches from, and what its requests contain."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import anyio
import anyio.abc
import anyio.lowlevel
import pytest

from ottla import _native
from ottla._common.topic_partition import TopicPartition
from ottla._protocol.messages.fetch import FetchableTopicResponse, FetchRequest, FetchResponse, PartitionData
from ottla._protocol.messages.offset_for_leader_epoch import (
    EpochEndOffset,
    OffsetForLeaderEpochResponse,
    OffsetForLeaderTopicResult,
)
from ottla._protocol.versions import ApiKey
from ottla.client._consumer.core.fetch_session import FetchPosition, FetchSession
from ottla.client._consumer.core.subscription import EARLY_PAUSE_DRAINS, OffsetReset, Subscription
from ottla.client._consumer.fetcher import EARLY_BYTES_MAX, Fetcher, FetchOptions
from ottla.client._network.core.cluster import Broker, ClusterView, PartitionView, TopicView
from ottla.errors import ErrorCode, KafkaError

pytestmark = pytest.mark.anyio
P, Q = TopicPartition("t", 0), TopicPartition("t", 1)
LIMITS: dict[str, Any] = {
    "max_wait_ms": 0,
    "min_bytes": 1,
    "max_bytes": 1,
    "partition_bytes_max": 1,
    "read_committed": False,
    "rack": None,
}


@pytest.fixture
def anyio_backend() -> str:
    return "trio"


def named(request: FetchRequest) -> list[tuple[int, int]]:
    return [(row.partition, row.fetch_offset) for topic in request.topics for row in topic.partitions]


def test_a_session_names_only_what_has_changed() -> None:
    session = FetchSession()
    first = session.request({P: FetchPosition(5, 1), Q: FetchPosition(0, 1)}, **LIMITS)
    assert (first.session_id, first.session_epoch, named(first)) == (0, 0, [(0, 5), (1, 0)])
    session.on_response(FetchResponse(session_id=7))
    second = session.request({P: FetchPosition(9, 1), Q: FetchPosition(0, 1)}, **LIMITS)
    assert (second.session_id, second.session_epoch, named(second)) == (7, 1, [(0, 9)])
    session.on_response(FetchResponse(session_id=7))
    third = session.request({P: FetchPosition(9, 1)}, **LIMITS)
    assert (third.session_epoch, named(third), third.forgotten_topics_data[0].partitions) == (2, [], (1,))


def test_a_lost_session_is_reopened() -> None:
    session = FetchSession()
    session.request({P: FetchPosition(5, 1)}, **LIMITS)
    session.on_response(FetchResponse(session_id=7))
    session.request({P: FetchPosition(5, 1)}, **LIMITS)
    session.on_response(FetchResponse(error_code=ErrorCode.FETCH_SESSION_ID_NOT_FOUND))
    assert named(session.request({P: FetchPosition(5, 1)}, **LIMITS)) == [(0, 5)]
    session.on_response(FetchResponse(session_id=0))  # the session cache is full
    assert session.request({P: FetchPosition(5, 1)}, **LIMITS).session_epoch == 0


class Brokers:
    """A fake network of two brokers. The first leads `P`."""

    request_timeout_ms = 1_000
    tasks: anyio.abc.TaskGroup

    def __init__(self, respond: Callable[[int, ApiKey, Any], Any], leader_epoch: int = 1) -> None:
        partition = PartitionView(1, leader_epoch, (1, 2), (1, 2), ())
        self.view = ClusterView(
            brokers={1: Broker(1, "a", 1), 2: Broker(2, "b", 1)},
            topics={"t": TopicView("t", None, False, {0: partition})},
        )
        self.requested: list[tuple[int, ApiKey]] = []
        self._respond = respond

    async def send(self, node_id: int, api: ApiKey, message: Any, **_: object) -> Any:
        await anyio.lowlevel.checkpoint()
        self.requested.append((node_id, api))
        return self._respond(node_id, api, message)

    def ready(self, node_id: int, api: ApiKey) -> object:
        return self

    def submit(self, _: object, node_id: int, api: ApiKey, message: Any, then: Any, **__: object) -> None:
        async def exchange() -> None:
            then(await self.send(node_id, api, message))

        self.tasks.start_soon(exchange)


async def fetch(brokers: Brokers, subscription: Subscription, reset: OffsetReset = OffsetReset.EARLIEST) -> list[int]:
    """Fetch until there are records, and return their offsets. May raise KafkaError."""
    errors: list[KafkaError] = []
    options = FetchOptions(
        max_wait_ms=0,
        min_bytes=1,
        max_bytes=1,
        partition_bytes_max=1,
        read_committed=False,
        reset=reset,
        rack="r",
    )
    with anyio.fail_after(10):
        async with anyio.create_task_group() as tasks:
            brokers.tasks = tasks
            fetcher = Fetcher(
                brokers,  # type: ignore[arg-type]
                tasks,
                subscription,
                options,
                on_event=lambda error: errors.append(error) if error else None,
                on_stale_metadata=lambda: None,
            )
            while not (records := subscription.take(records_max=10)) and not errors:
                fetcher.start()
                await anyio.lowlevel.checkpoint()
            tasks.cancel_scope.cancel()
    if errors:
        raise errors[0]
    return [record.offset for record in records]


def reading(offset: int, *, leader_epoch: int = -1) -> Subscription:
    subscription = Subscription()
    subscription.assign([P])
    subscription.seek(P, offset, leader_epoch=leader_epoch)
    return subscription


def batch_from(offset: int) -> FetchResponse:
    records = _native.build_batch([(None, b"v", 0, ())], base_offset=offset)
    data = PartitionData(partition_index=0, high_watermark=99, records=records)
    return FetchResponse(responses=(FetchableTopicResponse(topic="t", partitions=(data,)),))


def rejection(code: ErrorCode) -> FetchResponse:
    data = PartitionData(partition_index=0, error_code=code)
    return FetchResponse(responses=(FetchableTopicResponse(topic="t", partitions=(data,)),))


async def test_a_leader_sends_a_consumer_to_the_nearest_replica() -> None:
    def respond(node_id: int, _: ApiKey, message: FetchRequest) -> FetchResponse:
        assert message.rack_id == "r"
        if node_id == 2:
            return batch_from(5)
        data = PartitionData(partition_index=0, preferred_read_replica=2)
        return FetchResponse(responses=(FetchableTopicResponse(topic="t", partitions=(data,)),))

    brokers = Brokers(respond)
    assert await fetch(brokers, reading(5)) == [5]
    assert [node_id for node_id, _ in brokers.requested] == [1, 2]


async def test_a_lagging_replica_is_abandoned_for_the_leader() -> None:
    is_sent_away = False

    def respond(node_id: int, _: ApiKey, message: FetchRequest) -> FetchResponse:
        nonlocal is_sent_away
        if node_id == 2:
            return rejection(ErrorCode.OFFSET_OUT_OF_RANGE)
        if is_sent_away:
            return batch_from(5)
        is_sent_away = True
        data = PartitionData(partition_index=0, preferred_read_replica=2)
        return FetchResponse(responses=(FetchableTopicResponse(topic="t", partitions=(data,)),))

    brokers = Brokers(respond)
    assert await fetch(brokers, reading(5)) == [5]
    assert [node_id for node_id, _ in brokers.requested] == [1, 2, 1]


def truncated_at(end_offset: int) -> Callable[[int, ApiKey, Any], Any]:
    def respond(_: int, api: ApiKey, message: Any) -> Any:
        if api is ApiKey.FETCH:
            return batch_from(message.topics[0].partitions[0].fetch_offset)
        row = EpochEndOffset(partition=0, leader_epoch=1, end_offset=end_offset)
        return OffsetForLeaderEpochResponse(topics=(OffsetForLeaderTopicResult(topic="t", partitions=(row,)),))

    return respond


async def test_a_position_is_checked_with_a_new_leader() -> None:
    brokers = Brokers(truncated_at(9), leader_epoch=3)
    assert await fetch(brokers, reading(5, leader_epoch=1)) == [5]
    assert [api for _, api in brokers.requested] == [ApiKey.OFFSET_FOR_LEADER_EPOCH, ApiKey.FETCH]


async def test_records_that_a_new_leader_lost_are_not_skipped_silently() -> None:
    assert await fetch(Brokers(truncated_at(3), leader_epoch=3), reading(5, leader_epoch=1)) == [3]
    with pytest.raises(KafkaError, match="t-0: the log was truncated at offset 3, and 5 was to be read next"):
        await fetch(Brokers(truncated_at(3), leader_epoch=3), reading(5, leader_epoch=1), OffsetReset.NONE)


class Tail:
    """A fetcher at the end of a log. The test responds to each fetch by hand."""

    def __init__(self) -> None:
        self.subscription, self.brokers = reading(3), Brokers(lambda *_: None)
        self.offsets: list[int] = []
        self.brokers.submit = self._submit  # type: ignore[method-assign, assignment]
        self.fetcher = Fetcher(
            self.brokers,  # type: ignore[arg-type]
            None,  # type: ignore[arg-type]
            self.subscription,
            FetchOptions(**LIMITS, reset=OffsetReset.NONE),
            on_event=lambda _: self.fetcher.start(include_buffered=False),
            on_stale_metadata=list,
        )
        self.fetcher.start()
        for offset in (3, 4):
            self.respond()
            assert self.poll() == ([offset], True)
        del self.offsets[:2]

    def _submit(self, _: object, __: int, ___: ApiKey, request: FetchRequest, then: Any, **____: object) -> None:
        self.offsets.append(named(request)[0][1])
        self._then = then

    def respond(self, value: bytes = b"v", *, lag: int = 0) -> None:
        records = _native.build_batch([(None, value, 0, ())], base_offset=self.offsets[-1])
        data = PartitionData(partition_index=0, high_watermark=self.offsets[-1] + 1 + lag, records=records)
        self._then(FetchResponse(responses=(FetchableTopicResponse(topic="t", partitions=(data,)),)))

    def poll(self) -> tuple[list[int], bool]:
        """Return the offsets of the records, and whether the client thread had to be woken."""
        self.subscription.is_changed = False
        offsets = [record.offset for record in self.subscription.take(records_max=10)]
        if self.subscription.is_changed:
            self.fetcher.start()
        return offsets, self.subscription.is_changed


def test_a_small_response_at_the_end_of_the_log_is_followed_by_an_early_fetch() -> None:
    tail = Tail()
    for offset in (5, 6):
        tail.respond()
        assert tail.offsets[-1] == offset + 1
        assert tail.poll() == ([offset], False)
    for offset, value, lag in ((7, bytes(EARLY_BYTES_MAX), 0), (8, b"v", 1)):
        tail.respond(value, lag=lag)
        assert tail.offsets[-1] == offset
        assert tail.poll() == ([offset], True)


def test_the_response_to_an_early_fetch_does_not_replace_buffered_records() -> None:
    tail = Tail()
    tail.respond()
    tail.respond()
    assert (tail.offsets, tail.poll()) == ([5, 6, 6], ([5], True))
    for offset in range(6, 30):
        tail.respond()
        assert tail.poll() == ([offset], offset < 5 + EARLY_PAUSE_DRAINS)


def test_an_early_fetch_ends_with_a_seek_or_new_metadata() -> None:
    tail = Tail()
    tail.respond()
    tail.subscription.seek(P, 2)
    tail.respond()
    assert (tail.poll()[0], tail.offsets) == ([], [5, 6, 2])
    tail.respond()
    assert tail.poll() == ([2], True)
    tail = Tail()
    tail.brokers.view.topics = dict(tail.brokers.view.topics)
    tail.respond()
    assert tail.offsets == [5]  # a new leader must first confirm the buffered record
    assert tail.poll() == ([5], True)


async def test_fetching_does_not_visit_quiet_partitions(monkeypatch: pytest.MonkeyPatch) -> None:
    requests: list[FetchRequest] = []
    visited: list[int] = []
    leader = ClusterView.leader
    monkeypatch.setattr(ClusterView, "leader", lambda view, at: visited.append(at.partition) or leader(view, at))  # type: ignore[func-returns-value]

    def respond(_: int, __: ApiKey, message: FetchRequest) -> FetchResponse:
        requests.append(message)
        rows = [PartitionData(partition_index=index, high_watermark=0) for index, _ in named(message) if index]
        rows += [batch_from(offset).responses[0].partitions[0] for index, offset in named(message) if not index]
        return FetchResponse(session_id=7, responses=(FetchableTopicResponse(topic="t", partitions=tuple(rows)),))

    brokers, subscription = Brokers(respond), Subscription()
    led = brokers.view.topics["t"].partitions
    led.update(dict.fromkeys(range(500), led[0]))
    subscription.assign([TopicPartition("t", index) for index in led])
    for at in subscription.partitions:
        subscription.seek(at, 0)
    options = FetchOptions(**LIMITS, reset=OffsetReset.NONE)
    with anyio.fail_after(10):
        async with anyio.create_task_group() as tasks:
            brokers.tasks = tasks
            fetcher = Fetcher(brokers, tasks, subscription, options, on_event=lambda _: None, on_stale_metadata=list)  # type: ignore[arg-type]
            for offset in range(6):
                if offset == 2:
                    visited.clear()
                while not (records := subscription.take(records_max=10)):
                    fetcher.start()
                    await anyio.lowlevel.checkpoint()
                assert [record.offset for record in records] == [offset]
    assert set(visited) == {0}
    assert [named(request) for request in requests[1:]] == [[(0, offset)] for offset in range(1, 6)]
