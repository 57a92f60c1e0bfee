"""The share partitions that a broker leads: loaded once, written one write at a time, evicted at the right time."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from ottla._protocol.messages.read_share_group_state import StateBatch
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.share.core.records import RecordState
from ottla.broker.share.runtime import LedSharePartition
from ottla.broker.share.settings import EARLIEST, LATEST
from ottla.errors import ErrorCode, KafkaError
from tests.broker.share.share_fakes import KEY, SETTINGS, TOPIC, World, run


def test_state_is_read_once_for_all_waiters() -> None:
    async def test(world: World) -> None:
        world.stall()
        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(world.load)
            await trio.testing.wait_all_tasks_blocked()
            world.may_respond.set()
        assert [read.leader_epoch for read in world.reads] == [3]
        assert (await world.load()).machine.start_offset == 5

    run(test)


def test_offsets_altered_during_a_read_are_read_again() -> None:
    async def test(world: World) -> None:
        world.stall()
        found: list[LedSharePartition] = []

        async def load() -> None:
            found.append(await world.load())

        async with trio.open_nursery() as nursery:
            nursery.start_soon(load)
            await trio.testing.wait_all_tasks_blocked()
            world.partitions.evict_topics("g", [TOPIC])
            world.start_offset = 9
            world.may_respond.set()
        assert len(world.reads) == 2
        assert (found[0].machine.start_offset, found[0].state_epoch) == (9, 2)

    run(test)


@pytest.mark.parametrize(
    ("said", "reported"),
    [
        (ErrorCode.INVALID_REQUEST, ErrorCode.UNKNOWN_SERVER_ERROR),
        (ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, ErrorCode.NOT_LEADER_OR_FOLLOWER),
        (ErrorCode.FENCED_LEADER_EPOCH, ErrorCode.NOT_LEADER_OR_FOLLOWER),
        (ErrorCode.FENCED_STATE_EPOCH, ErrorCode.NOT_LEADER_OR_FOLLOWER),
    ],
)
def test_errors_are_translated_for_members(said: ErrorCode, reported: ErrorCode) -> None:
    async def test(world: World) -> None:
        world.read_error = said
        with pytest.raises(KafkaError) as rejected:
            await world.load()
        assert rejected.value.code is reported
        world.read_error = ErrorCode.NONE
        await world.load()

    run(test)


def test_acknowledgements_during_a_write_go_into_the_next_write() -> None:
    async def test(world: World) -> None:
        led = await world.load()
        world.acquire(led, 4)
        world.stall()
        outcomes = [world.accept(led, 5)]
        await trio.testing.wait_all_tasks_blocked()
        outcomes += [world.accept(led, 6), world.accept(led, 7)]
        await trio.testing.wait_all_tasks_blocked()
        assert [write.start_offset for write in world.writes] == [6]
        world.may_respond.set()
        assert [await outcome.wait() for outcome in outcomes] == [ErrorCode.NONE] * 3
        assert [write.start_offset for write in world.writes] == [6, 8]
        assert {(write.state_epoch, write.leader_epoch) for write in world.writes} == {(1, 3)}

    run(test)


def test_a_temporarily_failing_write_leaves_the_records_with_their_member() -> None:
    async def test(world: World) -> None:
        led = await world.load()
        world.acquire(led, 1)
        world.write_error = ErrorCode.COORDINATOR_NOT_AVAILABLE
        assert await world.accept(led, 5).wait() is ErrorCode.COORDINATOR_NOT_AVAILABLE
        world.write_error = ErrorCode.NONE
        assert await world.accept(led, 5).wait() is ErrorCode.NONE
        assert led.machine.start_offset == 6

    run(test)


def test_a_fenced_state_is_read_again() -> None:
    async def test(world: World) -> None:
        led = await world.load()
        world.acquire(led, 2)
        woken: list[ErrorCode | None] = []
        world.partitions.on_woken = lambda led: woken.append(led.error)
        led.watch()
        assert world.native.watchers == 1
        world.write_error = ErrorCode.FENCED_STATE_EPOCH
        first = world.accept(led, 5)
        world.accept(led, 6)
        assert await first.wait() is ErrorCode.FENCED_STATE_EPOCH
        assert ErrorCode.FENCED_STATE_EPOCH in woken, "a waiting fetch checks again"
        assert world.native.watchers == 0
        assert world.partitions.get(KEY) is None
        assert await world.load() is not led

    run(test)


def test_an_unused_partition_is_evicted() -> None:
    async def test(world: World) -> None:
        await world.load()
        world.partitions.retire("other")
        assert len(world.partitions) == 1
        world.partitions.retire("g")
        assert len(world.partitions) == 0
        led = await world.load()
        world.acquire(led, 1)
        world.partitions.retire("g")
        assert len(world.partitions) == 1, "a member holds records of it"

    run(test)


@pytest.mark.parametrize(("start", "reported"), [(LATEST, [5]), (EARLIEST, [])])
def test_the_initial_offset_is_persisted_unless_it_is_the_log_start(start: int, reported: list[int]) -> None:
    """A returning group must not skip the records produced meanwhile."""

    async def test(world: World) -> None:
        world.start_offset = -1
        await world.load(SETTINGS._replace(start=start))
        await trio.testing.wait_all_tasks_blocked()
        assert [write.start_offset for write in world.writes] == reported

    run(test)


def test_state_for_records_that_the_log_lost_is_truncated() -> None:
    """New records at the lost offsets must not count as processed, however many there are."""

    async def test(world: World) -> None:
        world.written_by, world.start_offset, world.native.high_watermark = 1, 4, 50
        world.native.epoch_ends[1] = 8
        lost = StateBatch(first_offset=9, last_offset=20, delivery_state=2, delivery_count=1)
        partly = StateBatch(first_offset=6, last_offset=8, delivery_state=2, delivery_count=1)
        world.batches = (partly, lost)
        led = await world.load()
        assert [data.start_offset for data in world.restarted] == [4]
        (write,) = world.writes
        assert (write.start_offset, write.delivery_complete_count, write.leader_epoch) == (4, 2, 3)
        assert [(run.first_offset, run.last_offset, run.state) for run in led.machine.runs()] == [
            (4, 5, RecordState.AVAILABLE),
            (6, 7, RecordState.ARCHIVED),
        ]

    run(test)


@pytest.mark.parametrize("ends", [{1: 3}, {}])
def test_a_group_beyond_the_log_end_restarts_at_the_log_end(ends: dict[int, int]) -> None:
    async def test(world: World) -> None:
        world.written_by, world.start_offset, world.native.high_watermark = 1, 5, 3
        world.native.epoch_ends |= ends
        led = await world.load()
        assert led.machine.start_offset == 3
        assert [data.start_offset for data in world.restarted] == [3]

    run(test)


@pytest.mark.parametrize(("written_by", "end"), [(1, 5), (1, 9), (3, 2)])
def test_a_state_within_the_log_or_from_this_leader_is_kept(written_by: int, end: int) -> None:
    async def test(world: World) -> None:
        world.written_by = written_by
        world.native.epoch_ends[written_by] = end
        assert (await world.load()).machine.start_offset == 5
        assert world.restarted == []
        assert [read.leader_epoch for read in world.reads][-1] == 3

    run(test)


def test_an_unused_partition_is_evicted_after_its_write() -> None:
    async def test(world: World) -> None:
        world.start_offset = -1
        world.partitions.has_readers = lambda _group_id: False
        await world.load()
        await trio.testing.wait_all_tasks_blocked()
        assert len(world.writes) == 1
        assert len(world.partitions) == 0

    run(test)


def test_a_recreated_topic() -> None:
    """The metadata does not show the change yet."""

    async def test(world: World) -> None:
        world.native.topic_id = bytes(16)
        with pytest.raises(KafkaError) as rejected:
            await world.load()
        assert rejected.value.code is ErrorCode.NOT_LEADER_OR_FOLLOWER

    run(test)


def test_an_unknown_topic() -> None:
    async def test(world: World) -> None:
        world.image = MetadataImage()
        with pytest.raises(KafkaError) as rejected:
            await world.load()
        assert rejected.value.code is ErrorCode.UNKNOWN_TOPIC_ID
        assert world.reads == []

    run(test)


def test_an_unknown_partition() -> None:
    async def test(world: World) -> None:
        with pytest.raises(KafkaError) as rejected:
            await world.partitions.load(KEY._replace(partition=1), SETTINGS)
        assert rejected.value.code is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION

    run(test)


def test_members_that_leave_during_shutdown_write_nothing() -> None:
    """The members' connections are closed after writes have stopped."""

    async def main() -> None:
        world = World()
        async with trio.open_nursery() as nursery:
            await nursery.start(world.partitions.run)
            led = await world.load()
            world.acquire(led, 1)
            nursery.cancel_scope.cancel()
        assert led.machine.release("m") is not None
        world.partitions.write(led)
        assert world.writes == []

    trio.run(main)


def test_a_backoff_that_has_ended_starts_again_only_under_a_new_leader() -> None:
    """A worker that connects only briefly must still get the record."""

    async def test(world: World) -> None:
        settings = SETTINGS._replace(partitions=SETTINGS.partitions._replace(retry_backoff_ms=20))
        world.batches = (StateBatch(first_offset=5, last_offset=5, delivery_state=0, delivery_count=1),)
        world.partitions.has_readers = lambda _group_id: False
        assert (await world.load(settings)).machine.next_fetch_offset() == 6
        with trio.fail_after(10):
            while len(world.partitions):  # noqa: ASYNC110
                await trio.sleep(0.01)
        assert (await world.load(settings)).machine.next_fetch_offset() == 5
        world.partitions.unload([KEY], ErrorCode.NOT_LEADER_OR_FOLLOWER)
        assert (await world.load(settings)).machine.next_fetch_offset() == 6

    run(test)
