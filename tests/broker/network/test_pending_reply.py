"""One-shot pending replies and their transformations."""

from __future__ import annotations

from collections.abc import Callable

import pytest
import trio
import trio.testing

from ottla.broker.network.pending_reply import PendingReply, finished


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
