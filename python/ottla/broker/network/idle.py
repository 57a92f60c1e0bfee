"""Waiting for the data plane's events without an iteration of Trio's loop, while that loop has nothing else to do.

An iteration costs a tenth of a job, and most requests need no task. Trio has no public way to find out whether it would
sleep, so this module reads its internals, but only in the versions for which that was checked.
"""

from __future__ import annotations

import inspect
import math
import select
from collections.abc import Callable
from typing import Any, Final

import trio

TRIO_CHECKED: Final = (0, 35)
"""Before raising this, check that `trio._core._run.unrolled_run` has no source of work that `idle_waiter` misses."""
WAIT_S_MAX: Final = 3600.0


def idle_waiter(fd: int) -> Callable[[], bool]:
    """Return a function that sleeps in Trio's place until `fd` is readable. Call both in the same task.

    The function returns False as soon as Trio has work: a runnable task, a cancellation, a deadline, I/O, a signal or a
    call from another thread. The caller must then await.
    """
    if tuple(map(int, trio.__version__.split(".")[:2])) > TRIO_CHECKED:
        return lambda: False
    task: Any = trio.lowlevel.current_task()
    runner = task._runner
    if runner.is_guest or not hasattr(runner.io_manager, "_epoll"):
        return lambda: False
    loop: Any = inspect.currentframe()
    while loop.f_code.co_name != "unrolled_run":
        loop = loop.f_back
    poll, only_fd = select.poll(), [(fd, select.POLLIN)]
    poll.register(fd, select.POLLIN)
    poll.register(runner.io_manager._epoll, select.POLLIN)

    def wait() -> bool:
        # `batch` has the tasks that have yet to run in this iteration.
        if runner.runq or loop.f_locals["batch"] or task._cancel_status.effectively_cancelled:
            return False
        is_observed = runner.waiting_for_idle or "before_io_wait" in runner.instruments
        if is_observed or runner.clock_autojump_threshold < math.inf:
            return False
        timeout_s = min(runner.clock.deadline_to_sleep_time(runner.deadlines.next_deadline()), WAIT_S_MAX)
        return timeout_s > 0 and poll.poll(timeout_s * 1000) == only_fd

    return wait
