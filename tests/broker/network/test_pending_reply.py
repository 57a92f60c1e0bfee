"""One-shot pending replies and their transformations."""

from __future__ import annotations

import gc
import weakref
from collections.abc import Callable

import pytest
import trio
import trio.testing

from ottla.broker.network.pending_reply import PendingReply, chained, finished


def fail() -> int:
    raise ValueError("wrong")


def counted(get: Callable[[], int]) -> int:
    try:
        return get() + 1
    except ValueError:
        return -1


@pytest.mark.parametrize(("begin", "expected"), [(lambda: 1, 2), (fail, -1)])
def test_an_available_result_completes_immediately(begin: Callable[[], int], expected: int) -> None:
    assert finished(begin, counted) == expected


@pytest.mark.parametrize(("begin", "expected"), [(lambda: 1, [3]), (fail, [0])])
def test_each_step_receives_the_result_of_the_previous_one(begin: Callable[[], int], expected: list[int]) -> None:
    came: list[int] = []
    later = PendingReply(lambda: None)
    found = finished(lambda: later, counted)
    assert found is later
    later.then(counted).then(lambda get: came.append(get()))
    assert not came
    later.complete(begin)
    assert came == expected


@pytest.mark.parametrize(("begin", "expected"), [(lambda: 1, 21), (fail, -1)])
@pytest.mark.parametrize("waits_again", [False, True])
def test_a_chain_ends_with_the_second_result_or_the_first_error(
    begin: Callable[[], int], expected: int, waits_again: bool
) -> None:
    came: list[int] = []
    first, second = PendingReply(lambda: None), PendingReply(lambda: None)
    whole = chained(first, lambda found: second if waits_again else found * 20)
    whole.then(counted).then(lambda get: came.append(get()))
    first.complete(begin)
    assert bool(came) == (not waits_again or begin is fail)
    second.complete(lambda: 20)
    assert came == [expected]


@pytest.mark.parametrize("expected", ["first", "second"])
def test_cancelling_a_chain_cancels_the_reply_that_it_waits_for(expected: str) -> None:
    dropped: list[str] = []
    first, second = PendingReply(lambda: dropped.append("first")), PendingReply(lambda: dropped.append("second"))
    whole = chained(first, lambda _: second)
    if expected == "second":
        first.complete(lambda: 1)
    whole.cancel()
    assert dropped == [expected]


def test_a_completed_chain_frees_its_request_without_a_garbage_collection() -> None:
    request = {"a set, because it can be referenced weakly"}
    is_kept, first = weakref.ref(request), PendingReply(lambda: None)
    chained(first, request.__contains__).then(counted)
    gc.disable()
    try:
        first.complete(lambda: 1)
        del request, first
        assert is_kept() is None
    finally:
        gc.enable()


def test_a_waiting_task_receives_the_result() -> None:
    async def wait_for(later: PendingReply, into: list[object]) -> None:
        try:
            into.append(await later.wait())
        except ValueError as error:
            into.append(error)

    async def main() -> None:
        came: list[object] = []
        good, bad = PendingReply(lambda: None), PendingReply(lambda: None)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(wait_for, good, came)
            await trio.testing.wait_all_tasks_blocked()
            good.complete(lambda: 7)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(wait_for, bad, came)
            await trio.testing.wait_all_tasks_blocked()
            bad.complete(fail)
        assert came[0] == 7
        assert isinstance(came[1], ValueError)

    trio.run(main)


def test_a_cancelled_waiter_abandons_the_reply() -> None:
    dropped: list[str] = []

    async def main() -> None:
        with trio.move_on_after(1):
            await PendingReply(lambda: dropped.append("it")).wait()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    assert dropped == ["it"]
