"""The worker thread for large requests is shared fairly between principals."""

from __future__ import annotations

import threading
from functools import partial

import trio
import trio.testing

from ottla.broker.network.time_slices import RECOVERY_S_MAX, ClientWork, offload


def test_more_connections_do_not_give_a_principal_more_of_the_thread() -> None:
    served: list[str] = []
    may_finish = threading.Event()

    def step(principal: str) -> None:
        may_finish.wait()
        served.append(principal)

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            for principal in ["flood"] * 5 + ["victim"]:
                nursery.start_soon(
                    ClientWork(principal).run, partial(offload, partial(step, principal), may_be_slow=True)
                )
                await trio.testing.wait_all_tasks_blocked(cushion=2 * RECOVERY_S_MAX)
            may_finish.set()

    trio.run(main)
    assert served.index("victim") == 1
