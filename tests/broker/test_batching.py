"""Requests that arrive together get their responses together, after their shared work."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext
from functools import partial

import pytest
import trio
import trio.testing

from ottla.broker.batching import RequestBatch
from ottla.broker.coordinator.core.shard import Instant, Outcome, Reply
from ottla.broker.groups.core import records
from ottla.broker.groups.core.machine import GroupMachine
from ottla.broker.groups.core.records import OffsetCommitValue
from ottla.broker.network.pending_reply import Get, PendingReply, finished
from ottla.errors import ErrorCode, KafkaError
from tests.broker.groups.group_fakes import FakeCoordinator


def test_callbacks_run_when_the_outermost_batch_ends() -> None:
    notes: list[str] = []
    request_batch = RequestBatch()
    request_batch.before_end(partial(notes.append, "at once"))
    with request_batch:
        with request_batch:
            request_batch.before_end(lambda: request_batch.before_end(partial(notes.append, "what follows")))
            request_batch.before_end(partial(notes.append, "last"))
        notes.append("inside")
    assert notes == ["at once", "inside", "last", "what follows"]


def _fail_after(act: Callable[[], None]) -> None:
    act()
    raise RuntimeError("a bug")


def test_callbacks_run_even_if_a_request_in_the_batch_fails() -> None:
    notes: list[str] = []
    request_batch = RequestBatch()
    with pytest.raises(RuntimeError), request_batch:
        _fail_after(partial(request_batch.before_end, partial(notes.append, "first")))
    request_batch.before_end(partial(notes.append, "at once"))
    assert notes == ["first", "at once"]


def test_writes_of_batched_requests_are_appended_and_post_processed_once() -> None:
    notes: list[str] = []
    request_batch = RequestBatch()

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            coordinator = FakeCoordinator(on_decided=lambda *_: notes.append("follow up"), request_batch=request_batch)
            runtime, log = coordinator.runtime, coordinator.logs[0]
            await nursery.start(runtime.run)
            coordinator.start_all()
            notes.clear()
            seen: list[int | None] = []

            def commit(machine: GroupMachine, token: int, _now: Instant) -> Outcome:
                latest = machine.table.offsets.get("group", "topic", 0)
                seen.append(None if latest is None else latest.record_offset)
                return Outcome().write([records.offset_commit("group", "topic", 0, OffsetCommitValue(5))], Reply(token))

            with request_batch:
                responses = [runtime.write_nowait(0, commit) for _ in range(3)]
                assert log.records == []
            assert seen == [None, 0, 1], "each sees what was decided before it"
            assert log.batch_sizes == [3]
            assert notes == ["follow up"]
            assert [await response.wait() for response in responses if isinstance(response, PendingReply)] == [None] * 3
            runtime.write_nowait(0, commit)
            assert log.batch_sizes == [3, 1], "a single write does not wait"
            nursery.cancel_scope.cancel()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


@pytest.mark.parametrize("comes_alone", [True, False])
def test_waiters_get_an_error_when_post_processing_breaks_the_shard(comes_alone: bool) -> None:
    """The write is in the log, but the shard that tracked its waiters is gone."""
    is_broken = False
    request_batch = RequestBatch()

    def on_decided(_partition: int, _machine: GroupMachine) -> None:
        nonlocal is_broken
        if is_broken:
            is_broken = False
            raise RuntimeError("a bug")

    def commit(_machine: GroupMachine, token: int, _now: Instant) -> Outcome:
        return Outcome().write([records.offset_commit("group", "topic", 0, OffsetCommitValue(5))], Reply(token))

    async def main() -> None:
        nonlocal is_broken
        async with trio.open_nursery() as nursery:
            coordinator = FakeCoordinator(on_decided=on_decided, request_batch=request_batch)
            await nursery.start(coordinator.runtime.run)
            coordinator.start_all()
            is_broken = True
            responses: list[Get] = []
            with nullcontext() if comes_alone else request_batch:
                finished(lambda: coordinator.runtime.write_nowait(0, commit), responses.append)
            await trio.sleep(60)
            (get,) = responses
            with pytest.raises(KafkaError) as raised:
                get()
            assert raised.value.code is ErrorCode.NOT_COORDINATOR
            assert coordinator.runtime.is_ready(0)
            nursery.cancel_scope.cancel()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
