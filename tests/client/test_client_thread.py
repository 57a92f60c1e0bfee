"""Work that other threads do in place of the client thread."""

from __future__ import annotations

import threading
from concurrent.futures import ThreadPoolExecutor
from queue import SimpleQueue

import pytest

from ottla.client._network.thread import Tasks, client_thread


@pytest.mark.parametrize("work", ["timer", "callback", "task"])
def test_call_now_runs_in_the_caller_and_wakes_the_loop_for_new_work(work: str) -> None:
    thread, ran = client_thread(), SimpleQueue[str]()

    def note() -> None:
        ran.put(threading.current_thread().name)

    async def task() -> None:
        note()

    def callback() -> None:
        note()
        if work == "task":
            Tasks(print).start_soon(task)
        elif work == "timer":
            thread.loop.call_later(0.001, note)
        else:
            thread.loop.call_soon(note)

    def visit() -> None:
        with thread.lock:
            thread.call_now(callback)

    with ThreadPoolExecutor(1, "caller") as pool:
        pool.submit(visit).result()
    assert [ran.get(timeout=60), ran.get(timeout=60)] == ["caller_0", "ottla-client"]
    if threading.current_thread() is threading.main_thread():
        visit()
        assert [ran.get(timeout=60), ran.get(timeout=60)] == ["ottla-client"] * 2
