"""Work that is done outside an iteration of the client thread's loop."""

from __future__ import annotations

import socket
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


@pytest.mark.parametrize("work", ["timer", "callback", "earlier timer"])
def test_a_socket_that_stays_readable_does_not_hold_back_other_work(work: str) -> None:
    thread, ran = client_thread(), threading.Event()
    ours, theirs = socket.socketpair()
    reads = 0

    def on_readable() -> None:
        nonlocal reads
        reads += 1
        if reads == 5 and work == "timer":
            thread.loop.call_later(0.001, stop)
        elif reads == 5 and work == "callback":
            thread.loop.call_soon(stop)

    def stop() -> None:
        thread.loop.remove_reader(ours)
        ran.set()

    def start() -> None:
        thread.loop.add_reader(ours, on_readable)
        if work == "earlier timer":
            thread.loop.call_later(0.01, stop)

    with ours, theirs:
        theirs.send(b"x")
        thread.call_soon(start)
        assert ran.wait(60)
