"""The coordinator runtime: loading shards, parked requests, lost writes, failures and timers."""

from __future__ import annotations

import uuid
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
import trio
import trio.lowlevel
import trio.testing

from ottla._protocol.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol
from ottla._protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
    OffsetCommitResponse,
)
from ottla._protocol.messages.offset_fetch import OffsetFetchRequestGroup
from ottla.broker.coordinator.core.shard import Batch, Outcome
from ottla.broker.coordinator.runtime import LOAD_RETRY_S, CoordinatorRuntime
from ottla.broker.groups.core import records
from ottla.broker.groups.core.caller import Caller
from ottla.broker.groups.core.machine import GroupMachine
from ottla.broker.groups.core.records import OffsetCommitValue
from ottla.broker.network.pending_reply import PendingReply
from ottla.errors import ErrorCode, KafkaError
from tests.broker.groups.group_fakes import FakeCoordinator
from tests.kit.fakes import FakeBatch, FakeLog

GROUP = "group"


class Harness:
    """A runtime under test, with one partition."""

    def __init__(self, nursery: trio.Nursery) -> None:
        coordinator = FakeCoordinator()
        self.runtime: CoordinatorRuntime[GroupMachine] = coordinator.runtime
        self.log: FakeLog = coordinator.logs[0]
        self.nursery = nursery

    async def serve(self) -> None:
        self.runtime.start(0, self.log)
        await trio.testing.wait_all_tasks_blocked()
        assert self.runtime.is_ready(0)

    async def commit(self, offset: int) -> Any:
        return await self.runtime.write(0, self.committing(offset))

    @staticmethod
    def committing(offset: int) -> Callable[[GroupMachine, int, Any], Outcome]:
        def decide(machine: GroupMachine, token: int, now: Any) -> Outcome:
            request = OffsetCommitRequest(
                group_id=GROUP,
                topics=(
                    OffsetCommitRequestTopic(
                        name="topic",
                        partitions=(OffsetCommitRequestPartition(partition_index=0, committed_offset=offset),),
                    ),
                ),
            )
            return machine.offsets.commit(request, caller(token), now)

        return decide

    def begin_commit(self, offset: int) -> list[ErrorCode]:
        """Commit in a separate task. The returned list receives the result."""
        result: list[ErrorCode] = []

        async def run() -> None:
            try:
                await self.commit(offset)
                result.append(ErrorCode.NONE)
            except KafkaError as error:
                result.append(error.code)

        self.nursery.start_soon(run)
        return result

    def committed(self) -> int:
        request = OffsetFetchRequestGroup(group_id=GROUP, topics=None)
        group = self.runtime.read(0, lambda machine, _: machine.offsets.fetch(request))
        return group.topics[0].partitions[0].committed_offset if group.topics else -1

    def error(self) -> ErrorCode:
        try:
            self.committed()
        except KafkaError as error:
            return error.code
        return ErrorCode.NONE


def caller(token: int) -> Caller:
    return Caller(token=token, api_version=9, client_id="c", client_host="/h", unique_id="u")


def run(test: Callable[[Harness], Awaitable[None]]) -> None:
    async def main() -> None:
        async with trio.open_nursery() as nursery:
            harness = Harness(nursery)
            await nursery.start(harness.runtime.run)
            await test(harness)
            nursery.cancel_scope.cancel()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


def offset_commit(offset: int) -> records.CoordinatorRecord:
    return records.offset_commit(GROUP, "topic", 0, OffsetCommitValue(offset))


def test_requests_are_rejected_until_the_log_is_loaded() -> None:
    async def test(harness: Harness) -> None:
        harness.log.records = [offset_commit(i) for i in range(5)]
        harness.log.high_watermark = 5
        harness.log.read_delay_s = 1
        assert harness.error() is ErrorCode.NOT_COORDINATOR
        harness.runtime.start(0, harness.log)
        await trio.sleep(0.5)
        assert harness.error() is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
        await trio.sleep(5)
        assert harness.committed() == 4

    run(test)


def test_loading_waits_for_uncommitted_records() -> None:
    async def test(harness: Harness) -> None:
        harness.log.records = [offset_commit(1), offset_commit(2)]
        harness.log.high_watermark = 1
        harness.runtime.start(0, harness.log)
        await trio.sleep(1)
        assert harness.error() is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
        harness.log.commit()
        await trio.sleep(1)
        assert harness.committed() == 2

    run(test)


def test_loading_skips_gaps_control_records_and_transactions() -> None:
    async def test(harness: Harness) -> None:
        record = offset_commit(7)
        aborted = offset_commit(8)
        harness.log.records = [record] * 12
        harness.log.high_watermark = 12
        harness.log.batches = [
            # Compaction has removed offsets 0 to 3, and all but one record of the next batch.
            FakeBatch(4, [(6, 0, record.key, offset_commit(6).value, ()), (7, 0, b"\0\x03", b"\0\0", ())]),
            FakeBatch(8, [(8, 0, record.key, record.value, ())], transactional=True, producer_id=1),
            FakeBatch(9, [(9, 0, aborted.key, aborted.value, ())], transactional=True, producer_id=2),
            FakeBatch(10, [(10, 0, b"\0\0\0\1", b"\0\0\0\0\0\0", ())], control=True, producer_id=1),
            FakeBatch(11, [(11, 0, b"\0\0\0\0", b"\0\0\0\0\0\0", ())], control=True, producer_id=2),
        ]
        await harness.serve()
        assert harness.committed() == 7

    run(test)


@pytest.mark.parametrize(("is_deleted", "committed"), [(False, 38), (True, -1)])
def test_loading_keeps_the_last_value_of_a_repeated_key(is_deleted: bool, committed: int) -> None:
    async def test(harness: Harness) -> None:
        key = offset_commit(0).key
        harness.log.records = [offset_commit(0)] * 40
        harness.log.high_watermark = 40
        harness.log.batches = [
            *(FakeBatch(n, [(n, 0, key, offset_commit(n).value, ())]) for n in range(20)),
            FakeBatch(20, [(20, 0, key, offset_commit(90).value, ())], transactional=True, producer_id=1),
            *(FakeBatch(n, [(n, 0, key, offset_commit(n).value, ())]) for n in range(21, 38)),
            FakeBatch(38, [(38, 0, key, None if is_deleted else offset_commit(38).value, ())]),
            FakeBatch(39, [(39, 0, b"\0\0\0\0", b"\0\0\0\0\0\0", ())], control=True, producer_id=1),
        ]
        await harness.serve()
        assert harness.committed() == committed

    run(test)


MOVED = KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)


@pytest.mark.parametrize("error", [KafkaError(ErrorCode.KAFKA_STORAGE_ERROR), OSError(), ValueError("bad crc"), MOVED])
def test_an_unreadable_log_is_not_served_until_it_is_readable(error: Exception, caplog: Any) -> None:
    async def test(harness: Harness) -> None:
        harness.log.records = [offset_commit(1)]
        harness.log.high_watermark = 1
        harness.log.read_error = error
        harness.runtime.start(0, harness.log)
        await trio.sleep(1)
        assert harness.error() is ErrorCode.COORDINATOR_NOT_AVAILABLE
        assert ("coordinator_load_failed" in caplog.text) == (error is not MOVED)
        harness.log.read_error = None
        await trio.sleep(LOAD_RETRY_S)
        is_corrupt = isinstance(error, ValueError)
        assert harness.error() is (ErrorCode.COORDINATOR_NOT_AVAILABLE if is_corrupt else ErrorCode.NONE)
        if not is_corrupt:
            assert harness.committed() == 1

    run(test)


def test_failed_log_reads_are_retried_with_backoff() -> None:
    async def test(harness: Harness) -> None:
        harness.log.records = [offset_commit(1)]
        harness.log.high_watermark = 1
        harness.log.read_error = OSError("dead")
        harness.runtime.start(0, harness.log)
        await harness.runtime.wait_loaded()
        await trio.sleep(3 * LOAD_RETRY_S + 1)  # two more load attempts fail
        harness.log.read_error = None
        await trio.sleep(4 * LOAD_RETRY_S - 2)
        assert harness.error() is ErrorCode.COORDINATOR_NOT_AVAILABLE
        await trio.sleep(2)
        assert harness.committed() == 1

    run(test)


def test_a_reply_waits_for_the_high_watermark() -> None:
    async def test(harness: Harness) -> None:
        await harness.serve()
        harness.log.holding = True
        result = harness.begin_commit(5)
        await trio.sleep(1)
        assert result == []
        assert harness.committed() == -1
        harness.log.commit()
        await trio.lowlevel.checkpoint()
        assert harness.committed() == 5
        await trio.testing.wait_all_tasks_blocked()
        assert result == [ErrorCode.NONE]

    run(test)


def test_write_nowait_returns_the_reply_or_a_pending_reply() -> None:
    async def test(harness: Harness) -> None:
        await harness.serve()
        reply = harness.runtime.write_nowait(0, lambda _machine, token, _now: Outcome().reply(token, "reply"))
        assert reply == "reply"
        with pytest.raises(KafkaError, match="NOT_COORDINATOR"):
            harness.runtime.write_nowait(1, harness.committing(5))
        harness.log.holding = True
        waited, called_back, dropped = (
            harness.runtime.write_nowait(0, harness.committing(offset)) for offset in (5, 6, 7)
        )
        assert isinstance(waited, PendingReply)
        assert isinstance(called_back, PendingReply)
        assert isinstance(dropped, PendingReply)
        came: list[object] = []
        called_back.then(lambda get: came.append(get()))
        dropped.then(lambda get: came.append(get()))
        dropped.cancel()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(waited.wait)
            await trio.testing.wait_all_tasks_blocked()
            harness.log.commit()
            assert [type(reply) for reply in came] == [OffsetCommitResponse]
        assert harness.committed() == 7
        assert not harness.runtime._parked

    run(test)


def test_a_callback_may_submit_another_request() -> None:
    """A shard finishes one request, including its callbacks, before it handles the next."""

    async def test(harness: Harness) -> None:
        await harness.serve()
        harness.log.holding = True
        came: list[str] = []

        def retry(get: Callable[[], object]) -> None:
            get()
            came.append("first")
            again = harness.runtime.write_nowait(0, harness.committing(6))
            assert isinstance(again, PendingReply)
            again.then(lambda get: came.append(type(get()).__name__))

        for name in ("retry", "note"):
            found = harness.runtime.write_nowait(0, harness.committing(5))
            assert isinstance(found, PendingReply)
            found.then(retry if name == "retry" else lambda _get: came.append("second"))
        harness.log.commit()
        assert came == ["first", "second"]
        harness.log.commit()
        assert came == ["first", "second", "OffsetCommitResponse"]
        assert harness.committed() == 6

    run(test)


def test_stopping_runs_pending_callbacks() -> None:
    async def test(harness: Harness) -> None:
        await harness.serve()
        harness.log.holding = True
        found = harness.runtime.write_nowait(0, harness.committing(5))
        assert isinstance(found, PendingReply)
        came: list[ErrorCode] = []

        def note(get: Callable[[], object]) -> None:
            with pytest.raises(KafkaError) as stopped:
                get()
            came.append(stopped.value.code)

        found.then(note)
        harness.runtime.stop(0)
        assert came == [ErrorCode.NOT_COORDINATOR]
        assert not harness.runtime._parked

    run(test)


def test_waiting_ends_with_the_timeout() -> None:
    async def test(harness: Harness) -> None:
        await harness.serve()
        harness.log.holding = True
        result = harness.begin_commit(5)
        await trio.sleep(4.99)
        assert result == []
        await trio.sleep(0.02)
        assert result == [ErrorCode.COORDINATOR_NOT_AVAILABLE]

    run(test)


def test_rejected_and_lost_appends_are_reported_to_the_client() -> None:
    async def test(harness: Harness) -> None:
        await harness.serve()
        harness.log.error = ErrorCode.KAFKA_STORAGE_ERROR
        with pytest.raises(KafkaError) as rejected:
            await harness.commit(5)
        assert rejected.value.code is ErrorCode.NOT_COORDINATOR
        harness.log.error = None
        await harness.commit(6)
        harness.log.holding = True
        result = harness.begin_commit(7)
        await trio.testing.wait_all_tasks_blocked()
        harness.log.cut(1)
        await trio.testing.wait_all_tasks_blocked()
        assert result == [ErrorCode.NOT_COORDINATOR]
        assert harness.committed() == 6
        harness.log.holding = False
        await harness.commit(8)
        assert harness.committed() == 8

    run(test)


def test_a_write_lost_to_an_io_error_is_never_acknowledged() -> None:
    """Even if the log has regrown to the same end offset before the next check."""

    async def test(harness: Harness) -> None:
        await harness.serve()
        await harness.commit(5)
        harness.log.holding = True
        lost = harness.begin_commit(6)
        await trio.testing.wait_all_tasks_blocked()
        harness.log.holding = False
        harness.log.lose(1, is_reloaded=True)
        rejected = harness.begin_commit(7)
        await trio.testing.wait_all_tasks_blocked()
        assert (lost, rejected) == ([], [ErrorCode.NOT_COORDINATOR]), "it would rest on what is lost"
        harness.log.on_moved()
        await harness.runtime.wait_loaded()
        await trio.testing.wait_all_tasks_blocked()
        assert lost == [ErrorCode.NOT_COORDINATOR]
        assert harness.committed() == 5
        await harness.commit(8)
        assert harness.committed() == 8
        assert harness.log.high_watermark == 2

    run(test)


def test_a_write_kept_by_recovery_applies_although_it_was_reported_lost() -> None:
    async def test(harness: Harness) -> None:
        await harness.serve()
        await harness.commit(5)
        harness.log.holding = True
        lost = harness.begin_commit(6)
        await trio.testing.wait_all_tasks_blocked()
        harness.log.lose(2, is_reloaded=True)
        harness.log.commit()
        await harness.runtime.wait_loaded()
        await trio.testing.wait_all_tasks_blocked()
        assert lost == [ErrorCode.NOT_COORDINATOR]
        assert harness.committed() == 6

    run(test)


def test_a_shard_with_a_mismatched_log_end_offset_is_reloaded() -> None:
    async def test(harness: Harness) -> None:
        await harness.serve()
        await harness.commit(5)
        harness.log.records.append(offset_commit(6))  # another writer appends
        harness.log.commit()
        assert harness.committed() == 5
        with pytest.raises(KafkaError) as rejected:
            await harness.commit(7)
        assert rejected.value.code is ErrorCode.NOT_COORDINATOR
        await harness.runtime.wait_loaded()
        await trio.testing.wait_all_tasks_blocked()
        assert harness.committed() == 6
        await harness.commit(7)
        assert harness.committed() == 7

    run(test)


def test_a_bug_in_the_log_fails_only_that_write() -> None:
    async def test(harness: Harness) -> None:
        await harness.serve()
        append = harness.log.append

        def fails(_batch: Batch) -> None:
            raise RuntimeError("a bug")

        harness.log.append = fails  # type: ignore[method-assign]
        with pytest.raises(KafkaError) as failed:
            await harness.commit(5)
        assert failed.value.code is ErrorCode.UNKNOWN_SERVER_ERROR
        harness.log.append = append  # type: ignore[method-assign]
        await harness.commit(6)
        assert harness.committed() == 6

    run(test)


def test_stopping_completes_pending_requests() -> None:
    async def test(harness: Harness) -> None:
        await harness.serve()
        harness.log.holding = True
        result = harness.begin_commit(5)
        await trio.testing.wait_all_tasks_blocked()
        harness.runtime.stop(0)
        await trio.testing.wait_all_tasks_blocked()
        assert result == [ErrorCode.NOT_COORDINATOR]
        assert harness.error() is ErrorCode.NOT_COORDINATOR
        harness.runtime.on_partition_moved(0, 1)

    run(test)


def test_stopping_cancels_loading() -> None:
    async def test(harness: Harness) -> None:
        harness.log.records = [offset_commit(1)]
        harness.runtime.start(0, harness.log)
        await trio.testing.wait_all_tasks_blocked()
        harness.runtime.stop(0)
        harness.log.commit()
        await trio.sleep(1)
        assert harness.error() is ErrorCode.NOT_COORDINATOR

    run(test)


def test_a_disconnected_client_leaks_nothing() -> None:
    async def test(harness: Harness) -> None:
        await harness.serve()
        harness.log.holding = True
        with trio.move_on_after(1):
            await harness.commit(5)
        assert not harness.runtime._parked
        harness.log.commit()
        assert harness.committed() == 5

    run(test)


def test_deadlines_fire_without_requests() -> None:
    async def test(harness: Harness) -> None:
        await harness.serve()

        def join(machine: GroupMachine, token: int, now: Any) -> Outcome:
            request = JoinGroupRequest(
                group_id=GROUP,
                session_timeout_ms=10_000,
                rebalance_timeout_ms=10_000,
                protocol_type="consumer",
                protocols=(JoinGroupRequestProtocol(name="range"),),
                group_instance_id="i",
            )
            return machine.membership.join(request, caller(token), now)

        def state() -> str:
            return harness.runtime.read(0, lambda m, _: m.directory.describe(GROUP, api_version=5).group_state)

        joined: Any = await harness.runtime.write(0, join)
        assert joined.generation_id == 1
        await trio.sleep(9.9)
        assert state() == "CompletingRebalance"
        await trio.sleep(0.2)
        assert state() == "Empty"

    run(test)


def test_a_bug_in_one_shard_reloads_only_that_shard() -> None:
    async def test(harness: Harness) -> None:
        await harness.serve()
        await harness.commit(5)
        harness.log.holding = True
        result = harness.begin_commit(6)
        await trio.testing.wait_all_tasks_blocked()
        machine = harness.runtime.read(0, lambda machine, _: machine)

        def fails(_high_watermark: int) -> None:
            raise RuntimeError("a bug")

        machine.commit = fails  # type: ignore[method-assign]
        harness.log.commit()
        await trio.testing.wait_all_tasks_blocked()
        assert result == [ErrorCode.NOT_COORDINATOR]
        assert harness.committed() == 6
        assert harness.runtime.read(0, lambda machine, _: machine) is not machine

    run(test)


def test_a_rejected_timer_write_is_retried_after_a_pause() -> None:
    async def test(harness: Harness) -> None:
        await harness.serve()
        machine, ticks_ms = harness.runtime.read(0, lambda machine, _: machine), []
        machine.next_deadline_ms = lambda: 0 if len(ticks_ms) < 3 else None  # type: ignore[method-assign]
        machine.on_tick = lambda now: ticks_ms.append(now.now_ms) or Outcome().write([offset_commit(1)])  # type: ignore[method-assign]
        harness.log.error = ErrorCode.NOT_ENOUGH_REPLICAS
        harness.begin_commit(1)
        await trio.sleep(1)
        assert ticks_ms == [0, 100, 200]

    run(test)


def test_a_bug_at_a_deadline_reloads_that_shard() -> None:
    async def test(harness: Harness) -> None:
        await harness.serve()
        await harness.commit(5)
        machine = harness.runtime.read(0, lambda machine, _: machine)

        def fails(_now: Any) -> Outcome:
            raise RuntimeError("a bug")

        machine.on_tick = fails  # type: ignore[method-assign]
        await trio.sleep(601)
        assert harness.committed() == 5
        assert harness.runtime.read(0, lambda machine, _: machine) is not machine

    run(test)


def delete_topic(machine: GroupMachine, _now: Any) -> Outcome:
    return machine.on_topics_deleted({"topic": uuid.UUID(int=1)})


def test_commands_reach_served_shards_only() -> None:
    async def test(harness: Harness) -> None:
        harness.runtime.command(0, delete_topic)
        await harness.serve()
        await harness.commit(5)
        harness.runtime.command(0, delete_topic)
        await trio.sleep(1)
        assert harness.committed() == -1

    run(test)


def test_commands_wait_until_loading_is_over() -> None:
    async def test(harness: Harness) -> None:
        harness.log.records = [offset_commit(1)]
        harness.log.high_watermark = 1
        harness.log.read_delay_s = 1
        harness.runtime.start(0, harness.log)
        harness.runtime.command(0, delete_topic)
        await trio.sleep(5)
        assert harness.committed() == -1

    run(test)


def test_a_caller_can_wait_until_all_shards_are_loaded() -> None:
    async def test(harness: Harness) -> None:
        harness.log.records = [offset_commit(1)]
        harness.log.high_watermark = 1
        harness.log.read_delay_s = 3
        harness.runtime.start(0, harness.log)
        started = trio.current_time()
        await harness.runtime.wait_loaded()
        assert trio.current_time() - started == pytest.approx(3)
        assert harness.committed() == 1

    run(test)
