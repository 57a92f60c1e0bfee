"""Waiting for an `Event` under asyncio."""

from __future__ import annotations

import asyncio
import gc
import os
import threading
from contextvars import ContextVar

import pytest

from ottla.client._network.asyncio_waits import waker_of
from ottla.client._network.signal import Event

NAME = ContextVar[int]("name")


def set_elsewhere(*events: Event) -> None:
    thread = threading.Thread(target=lambda: [event.set() for event in events])
    thread.start()
    thread.join()


def test_tasks_resume_in_the_order_of_their_events_and_in_their_own_context() -> None:
    async def main() -> list[int]:
        events, order = [Event() for _ in range(300)], []

        async def wait(number: int) -> None:
            NAME.set(number)
            await events[number].wait()
            assert asyncio.current_task() is tasks[number]
            order.append(NAME.get())

        tasks = [asyncio.create_task(wait(number)) for number in range(len(events))]
        await asyncio.sleep(0)
        set_elsewhere(*events)
        await asyncio.gather(*tasks)
        return order

    assert asyncio.run(main()) == list(range(300))


@pytest.mark.parametrize("is_cancelled_first", [False, True])
def test_a_task_that_is_woken_and_cancelled_is_cancelled(is_cancelled_first: bool) -> None:
    async def main() -> None:
        event = Event()
        task = asyncio.create_task(event.wait(60))
        await asyncio.sleep(0)
        steps = [lambda: set_elsewhere(event), task.cancel]
        for step in steps[:: -1 if is_cancelled_first else 1]:
            step()
        await asyncio.wait([task])
        assert task.cancelled()

    asyncio.run(main())


def test_a_task_that_exits_the_loop_loses_no_other_wakeup() -> None:
    first, second = Event(), Event()

    async def leave() -> None:
        await first.wait()
        raise SystemExit

    with asyncio.Runner() as runner:
        loop = runner.get_loop()
        leaving, other = loop.create_task(leave()), loop.create_task(second.wait())
        loop.call_soon(set_elsewhere, first, second)
        with pytest.raises(SystemExit):
            loop.run_forever()
        assert isinstance(leaving.exception(), SystemExit)
        loop.run_until_complete(asyncio.wait_for(other, 60))


def test_each_wait_ends_at_its_own_deadline() -> None:
    async def main() -> None:
        loop, early = asyncio.get_running_loop(), Event()

        async def wait(timeout_s: float) -> None:
            began_s = loop.time()
            await Event().wait(timeout_s)
            assert loop.time() - began_s >= timeout_s - 0.001

        loop.call_soon(early.set)
        await early.wait(0.005)  # leaves the shared timer behind
        endless = asyncio.create_task(Event().wait(3600))
        await asyncio.wait_for(asyncio.gather(wait(0.06), wait(0.02), wait(0.04), wait(0)), 60)
        assert not endless.done()

    asyncio.run(main())


def test_closing_a_loop_closes_its_pipe() -> None:
    async def main() -> tuple[int, os.stat_result]:
        await Event().wait(0.001)
        end = waker_of(asyncio.get_running_loop())._pipe[0]
        return end, os.fstat(end)

    gc.disable()
    try:
        end, pipe = asyncio.run(main())
    finally:
        gc.enable()
    assert not os.path.exists(f"/dev/fd/{end}") or not os.path.samestat(os.fstat(end), pipe)
