"""Work in threads, and cancellation of its caller."""

from __future__ import annotations

import pytest
import trio

from ottla.broker.threads import close_in_thread, in_thread, not_closed
from tests.kit.fakes import WAIT_S_MAX, Held
from tests.kit.waiting import wait_until


def test_results_and_exceptions_are_propagated() -> None:
    async def main() -> None:
        assert await in_thread(lambda: 5) == 5
        with pytest.raises(ZeroDivisionError):
            await in_thread(lambda: 1 // 0)

    trio.run(main)


def test_a_cancelled_caller_still_gets_the_result() -> None:
    async def main() -> None:
        work, got = Held(), ""
        with trio.CancelScope() as scope:
            async with trio.open_nursery() as nursery:

                @nursery.start_soon
                async def cancel() -> None:
                    await work.began.wait()
                    scope.cancel()
                    work.released.set()

                got = await in_thread(work, grace_s=WAIT_S_MAX)
        assert got == "done"

    trio.run(main)


def test_a_stuck_thread_is_abandoned() -> None:
    async def main() -> None:
        work, is_left = Held(), True
        with trio.CancelScope() as scope:
            async with trio.open_nursery() as nursery:

                @nursery.start_soon
                async def cancel() -> None:
                    await work.began.wait()
                    scope.cancel()

                with trio.fail_after(WAIT_S_MAX):
                    await in_thread(work, grace_s=0.01)
                is_left = False
        assert is_left
        assert not work.is_done
        work.released.set()

    trio.run(main)


def test_an_unfinished_close_is_tracked_until_it_completes() -> None:
    async def main() -> None:
        close, quick = Held(), Held()
        quick.released.set()
        await close_in_thread("one", quick, grace_s=WAIT_S_MAX)
        await close_in_thread("other", close, grace_s=0.01)
        assert not_closed() == ["other"]
        close.released.set()

    trio.run(main)
    wait_until(lambda: not not_closed(), timeout_s=WAIT_S_MAX, pause_s=0.001)


def test_cancelled_work_that_waits_for_a_thread_never_starts() -> None:
    async def main() -> None:
        work, threads = Held(), trio.CapacityLimiter(1)
        threads.acquire_on_behalf_of_nowait("somebody")
        with trio.move_on_after(0.01) as scope:
            await in_thread(work, limiter=threads)
        assert scope.cancelled_caught
        threads.release_on_behalf_of("somebody")
        assert await in_thread(lambda: 5, limiter=threads) == 5
        assert not work.began.is_set()

    trio.run(main)
