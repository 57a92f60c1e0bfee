"""Share fetches that race with other changes, and acknowledgements with delayed responses."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from types import SimpleNamespace
from typing import Any, cast

import pytest
import trio
import trio.testing
from msgspec.structs import replace

from ottla._native import build_batch
from ottla.broker.clock import now_ms
from ottla.broker.network.pending_reply import PendingReply, result_of
from ottla.broker.share import fetches, reads
from ottla.broker.share.core import partition
from ottla.broker.share.core.acknowledgement import Acknowledgement, AcknowledgeType
from ottla.broker.share.core.sessions import SessionKey, ShareKey, ShareSession
from ottla.broker.share.fetches import Fetched, FetchParams, ShareFetches
from ottla.broker.share.metrics import ShareCounters
from ottla.errors import ErrorCode
from tests.broker.share.share_fakes import SETTINGS, TOPIC, World, run

MEMBER = SessionKey("g", "m")
AT = (TOPIC, 0)
WANTED = FetchParams(
    may_read=lambda _: True,
    max_wait_ms=60_000,
    min_bytes=1,
    max_bytes=1 << 20,
    max_records=3,
    batch_size=3,
    is_limit_strict=False,
)


class Member:
    """A member with a session, whose fetches wait for a minute."""

    def __init__(self, world: World, *, concurrent: Member | None = None) -> None:
        """Create a member. `concurrent` is another member of the group."""
        self.key = MEMBER if concurrent is None else concurrent.key._replace(member_id=f"{concurrent.key.member_id}m")
        if concurrent is not None:
            self.settings, self.fetches = concurrent.settings, concurrent.fetches
            self.session = self.begin()
            return
        self.counters = ShareCounters()
        self.settings = SETTINGS
        self.fetches = ShareFetches(
            world.partitions,
            settings=cast(Any, SimpleNamespace(of=lambda _group_id: self.settings)),
            disk_threads=[trio.CapacityLimiter(1)],
            sessions_max=100,
            fetch_bytes_max=1 << 20,
            counters=self.counters,
        )
        self.session = self.begin()

    def begin(self) -> ShareSession:
        return self.fetches.sessions.fetch(
            self.key, 0, connection_id=1, owner="a", wanted=[AT], forgotten=(), acknowledges=False, partitions_max=10
        )

    async def fetch(self, *, min_bytes: int = 1) -> dict[Any, Fetched]:
        return await self.fetches.fetch(self.key, self.session, replace(WANTED, min_bytes=min_bytes))

    async def acquire(self, into: Acquired, **fields: Any) -> None:
        """Fetch, and report the acquired offsets."""
        found = await self.fetch(**fields)
        into.add(at for one in found[AT].acquired for at in range(one.first_offset, one.last_offset + 1))


class Acquired:
    """The offsets that fetches have acquired. Fetches read in threads, so the offsets arrive with a delay."""

    def __init__(self) -> None:
        self.offsets: list[int] = []
        self._added = trio.Event()

    def add(self, offsets: Iterable[int]) -> None:
        self.offsets += offsets
        self._added.set()

    async def wait(self, *offsets: int) -> None:
        """Wait until exactly these offsets are acquired."""
        with trio.fail_after(10):
            while len(self.offsets) < len(offsets):
                self._added = trio.Event()
                await self._added.wait()
        await trio.testing.wait_all_tasks_blocked()
        assert sorted(self.offsets) == list(offsets)


def members(world: World, count: int) -> list[Member]:
    found = [Member(world)]
    while len(found) < count:
        found.append(Member(world, concurrent=found[-1]))
    return found


def produce(world: World, count: int) -> None:
    world.native.high_watermark += count
    world.partitions.on_high_watermark("t", 0)


def test_a_log_start_that_advances_during_a_read_skips_no_further_records() -> None:
    async def test(world: World) -> None:
        world.start_offset = 0
        member = Member(world)

        def lose() -> None:
            world.native.log_start_offset = 2

        world.native.before_read = lose
        found = (await member.fetch())[AT]
        assert [(one.first_offset, one.last_offset) for one in found.acquired] == [(2, 4)]
        assert world.native.reads == 2

    run(test)


def test_deleted_records_no_longer_block_a_fetch() -> None:
    """Another member had acquired them, and its locks blocked all further fetches."""

    async def test(world: World) -> None:
        world.start_offset, world.native.high_watermark = 0, 4
        first, second = members(world, 2)
        limited = SETTINGS._replace(partitions=SETTINGS.partitions._replace(partition_max_record_locks=3))
        first.settings = second.settings = limited
        acquired = Acquired()
        await first.acquire(acquired)
        await acquired.wait(0, 1, 2)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(second.acquire, acquired)
            await trio.testing.wait_all_tasks_blocked()
            world.native.log_start_offset = 2
            world.partitions.on_log_start("t", 0)
            await acquired.wait(0, 1, 2, 3)

    run(test)


def test_a_fetch_ends_when_its_session_is_reopened() -> None:
    async def test(world: World) -> None:
        member = Member(world)
        async with trio.open_nursery() as nursery:
            responses: list[Any] = []

            async def fetch() -> None:
                responses.append(await member.fetch())

            nursery.start_soon(fetch)
            await trio.testing.wait_all_tasks_blocked()
            member.begin()
            world.native.high_watermark = 6
            world.partitions.on_high_watermark("t", 0)
        assert responses == [{}]
        assert world.native.reads == 0, "the records are not its own"

    run(test)


def test_the_result_of_an_acknowledgement_is_reported_however_late() -> None:
    async def test(world: World) -> None:
        world.native.high_watermark = 8
        member = Member(world)
        assert (await member.fetch())[AT].acquired
        accept = (int(AcknowledgeType.ACCEPT),)

        def acknowledge(offset: int) -> Any:
            said = {AT: [Acknowledgement(offset, offset, accept)]}
            return member.fetches.acknowledge(MEMBER, said, may_renew=False)

        world.write_error = ErrorCode.COORDINATOR_NOT_AVAILABLE
        begun = acknowledge(5)
        for _ in range(200):
            await trio.testing.wait_all_tasks_blocked()
            later = acknowledge(6)
        await trio.testing.wait_all_tasks_blocked()
        world.write_error = ErrorCode.NONE
        found = await result_of(begun.result())
        error = found[AT]
        assert error is not None
        assert error.code is ErrorCode.COORDINATOR_NOT_AVAILABLE
        assert (await result_of(later.result()))[AT] is not None
        assert member.counters.acknowledgements == 201

    run(test)


@pytest.mark.parametrize(
    ("written", "reported"),
    [
        (ErrorCode.NOT_COORDINATOR, ErrorCode.COORDINATOR_NOT_AVAILABLE),
        (ErrorCode.NETWORK_EXCEPTION, ErrorCode.COORDINATOR_NOT_AVAILABLE),
        (ErrorCode.FENCED_LEADER_EPOCH, ErrorCode.NOT_LEADER_OR_FOLLOWER),
        (ErrorCode.FENCED_STATE_EPOCH, ErrorCode.NOT_LEADER_OR_FOLLOWER),
        (ErrorCode.CLUSTER_AUTHORIZATION_FAILED, ErrorCode.UNKNOWN_SERVER_ERROR),
    ],
    ids=["moved", "unreachable", "newer leader", "newer state", "unexpected"],
)
def test_a_failed_state_write_is_translated_for_the_member(written: ErrorCode, reported: ErrorCode) -> None:
    async def test(world: World) -> None:
        world.native.high_watermark = 8
        member = Member(world)
        assert (await member.fetch())[AT].acquired
        world.write_error = written
        accepted = {AT: [Acknowledgement(5, 5, (int(AcknowledgeType.ACCEPT),))]}
        errors = await result_of(member.fetches.acknowledge(MEMBER, accepted, may_renew=False).result())
        assert errors[AT].code is reported

    run(test)


def test_settings_changed_during_a_waiting_fetch_apply() -> None:
    async def test(world: World) -> None:
        member = Member(world)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(member.fetch)
            await trio.testing.wait_all_tasks_blocked()
            member.settings = SETTINGS._replace(partitions=SETTINGS.partitions._replace(record_lock_duration_ms=1))
            world.native.high_watermark = 6
            world.partitions.on_high_watermark("t", 0)
        (led,) = world.partitions.of_group("g")
        deadline_ms = led.machine.next_deadline_ms()
        assert deadline_ms is None or deadline_ms < now_ms() + 1_000, "as long a lock as is configured now"

    run(test)


def test_records_that_arrive_just_before_a_fetch_waits_are_not_missed() -> None:
    async def test(world: World) -> None:
        member = Member(world)

        def come() -> None:
            world.native.high_watermark = 8

        world.native.before_watch = come
        with trio.fail_after(5):
            found = (await member.fetch(min_bytes=3))[AT]
        assert [(one.first_offset, one.last_offset) for one in found.acquired] == [(5, 7)]

    run(test)


def test_a_new_record_wakes_only_one_of_many_waiting_fetches() -> None:
    async def test(world: World) -> None:
        acquired = Acquired()
        async with trio.open_nursery() as nursery:
            for member in members(world, 100):
                nursery.start_soon(member.acquire, acquired)
            await trio.testing.wait_all_tasks_blocked()
            world.native.offset_queries = 0
            produce(world, 1)
            await acquired.wait(5)
            assert world.native.offset_queries < 30
            nursery.cancel_scope.cancel()

    run(test)


def test_records_left_by_one_fetch_go_to_the_next() -> None:
    async def test(world: World) -> None:
        acquired = Acquired()
        async with trio.open_nursery() as nursery:
            for member in members(world, 4):
                nursery.start_soon(member.acquire, acquired)
            await trio.testing.wait_all_tasks_blocked()
            produce(world, 7)
            await acquired.wait(5, 6, 7, 8, 9, 10, 11)
            nursery.cancel_scope.cancel()

    run(test)


@pytest.mark.parametrize("leaving", range(4))
def test_a_woken_fetch_that_ends_leaves_its_records_to_others(leaving: int) -> None:
    async def test(world: World) -> None:
        acquired = Acquired()
        scopes = [trio.CancelScope() for _ in range(4)]

        async def fetch(member: Member, scope: trio.CancelScope) -> None:
            with scope:
                await member.acquire(acquired)

        async with trio.open_nursery() as nursery:
            for member, scope in zip(members(world, 4), scopes, strict=True):
                nursery.start_soon(fetch, member, scope)
            await trio.testing.wait_all_tasks_blocked()
            produce(world, 1)
            for scope in scopes[:leaving] + scopes[leaving + 1 :]:
                scope.cancel()
        assert acquired.offsets == [5]

    run(test)


@pytest.mark.parametrize("first", [0, 1])
def test_a_fetch_that_waits_for_many_records_does_not_starve_others(first: int) -> None:
    async def test(world: World) -> None:
        acquired = Acquired()
        async with trio.open_nursery() as nursery:
            for index, member in enumerate(members(world, 2)):
                nursery.start_soon(partial(member.acquire, acquired, min_bytes=1 if index == first else 3))
                await trio.testing.wait_all_tasks_blocked()
            produce(world, 1)
            await acquired.wait(5)
            produce(world, 3)
            await acquired.wait(5, 6, 7, 8)

    run(test)


def test_closing_a_session_does_not_close_its_successor() -> None:
    """The session's last request waits for a write while the client reconnects."""

    async def test(world: World) -> None:
        member = Member(world)
        before, after = member.session, member.begin()
        world.native.high_watermark = 8
        member.session = after
        assert (await member.fetch())[AT].acquired
        await member.fetches.end_session(MEMBER, before)
        assert member.fetches.sessions.get(MEMBER) is after
        (led,) = world.partitions.of_group("g")
        assert led.machine.next_write() is None, "nothing is released"
        await member.fetches.end_session(MEMBER, after)
        assert not member.fetches.sessions.has_group("g")

    run(test)


def test_a_disconnect_during_a_fetch_read_leaks_no_memory() -> None:
    async def test(world: World) -> None:
        world.start_offset = 0
        member = Member(world)
        world.native.before_read = partial(member.fetches.on_connection_closed, 1)
        assert await member.fetch() == {}
        assert len(world.partitions) == 0

    run(test)


def test_a_fetch_visits_no_quiet_partition_and_is_woken_by_any(monkeypatch: pytest.MonkeyPatch) -> None:
    visited: list[int] = []
    next_range = fetches._next_range

    def counted(led: Any, settings: Any) -> tuple[int, int] | None:
        visited.append(led.key.partition)
        return next_range(led, settings)

    monkeypatch.setattr(fetches, "_next_range", counted)

    async def fetched_after(member: Member, event: Any) -> set[int]:
        found: dict[Any, Fetched] = {}

        async def fetch() -> None:
            found.update(await member.fetch())

        async with trio.open_nursery() as nursery:
            nursery.start_soon(fetch)
            await trio.testing.wait_all_tasks_blocked()
            event()
        return {index for (_, index), one in found.items() if one.acquired}

    async def test(world: World) -> None:
        world.add_quiet_partitions(200)
        member = Member(world)
        member.session.update([(TOPIC, index) for index in world.quiet], ())
        for index in world.quiet:
            await world.partitions.load(ShareKey("g", TOPIC, index), SETTINGS)
        await world.load()
        assert await fetched_after(member, partial(produce, world, 1)) == {0}
        visited.clear()
        assert await fetched_after(member, partial(produce, world, 1)) == {0}
        assert set(visited) == {0}
        assert all(native.watchers == 1 for native in world.quiet.values())

        def write(index: int, *, is_evicted: bool) -> None:
            world.quiet[index].high_watermark += 1
            if is_evicted:
                world.partitions.unload([ShareKey("g", TOPIC, index)], ErrorCode.FENCED_STATE_EPOCH)
            world.partitions.on_high_watermark("t", index)

        assert await fetched_after(member, partial(write, 70, is_evicted=False)) == {70}
        assert await fetched_after(member, partial(write, 80, is_evicted=True)) == {80}

    run(test)


def test_a_fetch_from_many_cached_partitions_lets_other_work_run() -> None:
    async def test(world: World) -> None:
        world.add_quiet_partitions(fetches.INLINE_READS_MAX + 1)
        member = Member(world)
        member.session.update([(TOPIC, index) for index in world.quiet], ())
        wanted = replace(WANTED, max_wait_ms=0, max_records=1000)
        assert await member.fetches.fetch(MEMBER, member.session, wanted) == {}
        for count in (fetches.INLINE_READS_MAX, len(world.quiet)):
            for index in range(1, count + 1):
                world.quiet[index].is_cached = True
                world.quiet[index].high_watermark += 1
                world.partitions.on_high_watermark("t", index)
            found = member.fetches.fetch_loaded(MEMBER, member.session, wanted)
            assert isinstance(found, PendingReply) == (count > fetches.INLINE_READS_MAX)
            assert len(await result_of(found)) == count

    run(test)


def test_a_fetch_that_arrives_with_new_records_does_not_overtake_a_waiting_one() -> None:
    async def test(world: World) -> None:
        world.native.is_cached = True
        first, second = members(world, 2)
        for member in (first, second):
            assert await member.fetches.fetch(member.key, member.session, replace(WANTED, max_wait_ms=0)) == {}
        waiting = first.fetches.fetch_loaded(first.key, first.session, WANTED)
        with world.partitions.request_batch:
            produce(world, 1)
            late = second.fetches.fetch_loaded(second.key, second.session, WANTED)
        assert isinstance(late, PendingReply)
        assert (await result_of(waiting))[AT].acquired == [(5, 5, 1)]
        produce(world, 1)
        assert (await result_of(late))[AT].acquired == [(6, 6, 1)]

    run(test)


def test_single_records_of_a_backlog_share_one_read() -> None:
    async def test(world: World) -> None:
        world.native.high_watermark = 305
        member, acquired = Member(world), Acquired()
        for _ in range(100):
            await member.acquire(acquired)
        assert (acquired.offsets, world.native.reads) == (list(range(5, 305)), 1)

    run(test)


@pytest.mark.parametrize("ends_by", ["timer", "response", "release"])
def test_acknowledgements_of_fetches_that_queue_behind_others_share_a_write(
    ends_by: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    if ends_by != "timer":
        monkeypatch.setattr(fetches, "LINGER_MS", 3_600_000)

    async def test(world: World) -> None:
        world.native.high_watermark = 8
        member, idle = members(world, 2)
        assert (await member.fetch())[AT].acquired

        def acknowledge(offset: int, kind: AcknowledgeType) -> fetches.Acknowledging:
            said = {AT: [Acknowledgement(offset, offset, (int(kind),))]}
            return member.fetches.acknowledge(MEMBER, said, may_renew=False, is_fetching=True)

        with trio.fail_after(10):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(idle.fetch)
                await trio.testing.wait_all_tasks_blocked()
                first, _ = (acknowledge(offset, AcknowledgeType.ACCEPT) for offset in (5, 6))
                if ends_by == "response":
                    assert await result_of(first.result()) == {AT: None}
                elif ends_by == "release":
                    acknowledge(7, AcknowledgeType.RELEASE)
                while not world.writes:  # noqa: ASYNC110
                    await trio.sleep(0.005)
                nursery.cancel_scope.cancel()
        assert [write.start_offset for write in world.writes] == [7]

    run(test)


def test_closing_a_session_ends_its_waiting_fetch() -> None:
    async def test(world: World) -> None:
        member = Member(world)
        with trio.fail_after(10):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(member.fetch)
                await trio.testing.wait_all_tasks_blocked()
                await member.fetches.end_session(MEMBER, member.session)

    run(test)


def test_kept_batches_are_bounded_and_an_oversized_one_is_sent_whole(monkeypatch: pytest.MonkeyPatch) -> None:
    batch = build_batch([(None, bytes(100), 0, ())] * 100, compression="zstd", base_offset=5)
    monkeypatch.setattr(reads, "SLICED_BYTES_MAX", 5_000)
    monkeypatch.setattr(reads, "KEPT_BYTES_MAX", 5 * len(batch))

    async def test(world: World) -> None:
        world.add_quiet_partitions(10)
        kept = reads.ShareReads([trio.CapacityLimiter(1)])
        for index, native in world.quiet.items():
            monkeypatch.setattr(native, "read_batches", lambda *_, **__: (batch, [(5, 104, 0, False)]))
            led = await world.partitions.load(ShareKey("g", TOPIC, index), SETTINGS)
            for offset in (9, 8, 7):
                chunk = await kept.read(led, reads.Read(offset, 1, 105, False, True), min_bytes=1)
                assert chunk.records([partition.Acquired(offset, offset, 1)]) == batch
                assert 0 < kept.kept_bytes <= reads.KEPT_BYTES_MAX

    run(test)
