"""Writing transaction markers: waiting for their commit, and handling markers that cannot be committed."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, cast

import pytest
import trio
import trio.testing

from ottla.broker.coordinator.core.shard import TransactionEnd
from ottla.broker.network.pending_reply import PendingReply, result_of
from ottla.broker.transactions.markers import COMMIT_TIMEOUT_S, TransactionMarkers
from ottla.errors import ErrorCode, KafkaError
from tests.kit.fakes import FakePartition

GROUPS = ("__consumer_offsets", 3)
A, B = ("a", 0), ("b", 0)


class World:
    """Partitions by name, and a group coordinator that responds on demand."""

    def __init__(self) -> None:
        self.partitions = {at: FakePartition() for at in (A, B, GROUPS)}
        self.is_group_ready = False
        self.group_reply = PendingReply(lambda: None)
        self.groups_error: ErrorCode | None = None
        self.ended: list[tuple[int, TransactionEnd]] = []
        self.markers = TransactionMarkers(cast(Any, self), self.end_offsets)

    def partition(self, topic: str, index: int) -> FakePartition | None:
        return self.partitions.get((topic, index))

    def end_offsets(self, partition: int, end: TransactionEnd) -> PendingReply | None:
        if self.groups_error is not None:
            raise KafkaError(self.groups_error)
        self.ended.append((partition, end))
        return None if self.is_group_ready else self.group_reply

    async def write(self, *partitions: tuple[str, int]) -> Mapping[tuple[str, int], ErrorCode]:
        found = self.markers.write(TransactionEnd(7, 2, True, 5, 2), partitions)
        results: Mapping[tuple[str, int], ErrorCode] = await result_of(found)
        return results

    def commit(self, at: tuple[str, int]) -> None:
        for pending in self.partitions[at].pending:
            pending.committed = True
        self.markers.on_high_watermark(*at)

    @property
    def is_at_rest(self) -> bool:
        return not (self.markers._waiting or self.markers._writes or any(p.watchers for p in self.partitions.values()))


def run(test: Callable[[World], Awaitable[None]]) -> None:
    async def main() -> None:
        world = World()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(world.markers.run)
            with trio.fail_after(10 * COMMIT_TIMEOUT_S):
                await test(world)
            nursery.cancel_scope.cancel()
        assert world.is_at_rest

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


def test_the_write_returns_when_every_marker_is_committed() -> None:
    async def test(world: World) -> None:
        results: list[Mapping[tuple[str, int], ErrorCode]] = []
        async with trio.open_nursery() as nursery:

            async def write() -> None:
                results.append(await world.write(A, GROUPS, B, A))

            nursery.start_soon(write)
            await trio.testing.wait_all_tasks_blocked()
            assert [len(world.partitions[at].markers) for at in (A, B, GROUPS)] == [1, 1, 0]
            world.commit(A)
            await trio.testing.wait_all_tasks_blocked()
            assert not results
            world.commit(B)
            await trio.testing.wait_all_tasks_blocked()
            assert not results
            world.group_reply.complete(lambda: None)
        assert results == [dict.fromkeys((A, GROUPS, B), ErrorCode.NONE)]
        end = TransactionEnd(7, 2, True, 5, 2)
        assert world.partitions[A].markers == [end._asdict()]
        assert world.ended == [(3, end)]

    run(test)


@pytest.mark.parametrize(
    ("said", "reported"),
    [
        (ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, ErrorCode.NOT_LEADER_OR_FOLLOWER),
        (ErrorCode.NOT_COORDINATOR, ErrorCode.NOT_LEADER_OR_FOLLOWER),
        (ErrorCode.TRANSACTION_COORDINATOR_FENCED, ErrorCode.TRANSACTION_COORDINATOR_FENCED),
    ],
)
def test_group_errors_are_translated_for_the_transaction_coordinator(said: ErrorCode, reported: ErrorCode) -> None:
    async def test(world: World) -> None:
        world.groups_error = said
        assert await world.write(GROUPS) == {GROUPS: reported}

    run(test)


def test_each_partition_has_its_own_result() -> None:
    async def test(world: World) -> None:
        world.partitions[A].error = ErrorCode.INVALID_PRODUCER_EPOCH
        with trio.move_on_after(1):
            world.is_group_ready = True
            results = await world.write(A, ("absent", 0), GROUPS)
        assert results == {
            A: ErrorCode.INVALID_PRODUCER_EPOCH,
            ("absent", 0): ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
            GROUPS: ErrorCode.NONE,
        }

    run(test)


def test_a_lost_marker_and_a_deleted_partition_are_not_waited_for() -> None:
    async def test(world: World) -> None:
        results: list[Mapping[tuple[str, int], ErrorCode]] = []
        async with trio.open_nursery() as nursery:

            async def write() -> None:
                results.append(await world.write(A, B))

            nursery.start_soon(write)
            await trio.testing.wait_all_tasks_blocked()
            world.partitions[A].pending[0].error = ErrorCode.KAFKA_STORAGE_ERROR
            world.markers.on_high_watermark(*A)
            gone = world.partitions.pop(B)
            world.markers.on_published(cast(Any, None))
        assert results == [{A: ErrorCode.KAFKA_STORAGE_ERROR, B: ErrorCode.UNKNOWN_TOPIC_OR_PARTITION}]
        assert gone.watchers == 0

    run(test)


def test_the_wait_for_a_stalled_disk_is_bounded() -> None:
    async def test(world: World) -> None:
        await trio.sleep(7)
        started_s = trio.current_time()
        assert await world.write(A, GROUPS) == dict.fromkeys((A, GROUPS), ErrorCode.REQUEST_TIMED_OUT)
        assert trio.current_time() - started_s == pytest.approx(COMMIT_TIMEOUT_S)
        world.group_reply.complete(lambda: None)  # too late, and ignored

    run(test)


def test_a_cancelled_caller_leaks_nothing() -> None:
    async def test(world: World) -> None:
        with trio.move_on_after(1):
            await world.write(A, B)
        world.commit(A)

    run(test)


def test_a_partition_that_rejects_a_marker_may_have_the_transaction_open() -> None:
    async def test(world: World) -> None:
        await trio.lowlevel.checkpoint()
        partition = world.partitions[A]
        assert not world.markers.is_open(A, 7, 2)
        partition.open_producers = [(8, 0), (7, 3)]
        assert not world.markers.is_open(A, 7, 2), "another producer's, and a later one"
        partition.open_producers.append((7, 1))
        assert world.markers.is_open(A, 7, 2)
        assert not world.markers.is_open(("absent", 0), 7, 2)
        partition.open_producers.clear()
        partition.error = ErrorCode.KAFKA_STORAGE_ERROR
        assert world.markers.is_open(A, 7, 2), "it is unknown"

    run(test)
