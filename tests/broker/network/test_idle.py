"""A task that sleeps in Trio's place must not hold back any of Trio's work."""

from __future__ import annotations

import signal
import socket
import threading
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import pytest
import trio
import trio.testing

from ottla.broker.network.idle import idle_waiter


def run_beside_a_waiter(work: Callable[[socket.socket], Awaitable[object]], **options: Any) -> int:
    """Run `work`, which gets a socket that wakes the waiter. Return how often the waiter was woken without an await."""
    ours, theirs = socket.socketpair()
    woken = 0

    async def serve() -> None:
        nonlocal woken
        wait = idle_waiter(ours.fileno())
        while True:
            if wait():
                woken += 1
            else:
                await trio.lowlevel.wait_readable(ours)
            ours.recv(1)

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(serve)
            await work(theirs)
            nursery.cancel_scope.cancel()

    with ours, theirs:
        trio.run(main, **options)
    return woken


async def by_a_socket() -> None:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        sender = threading.Timer(0.002, theirs.send, [b"x"])
        sender.start()
        await trio.lowlevel.wait_readable(ours)
        sender.join()


async def by_a_signal() -> None:
    with trio.open_signal_receiver(signal.SIGUSR1) as signals:
        threading.Timer(0.002, signal.raise_signal, [signal.SIGUSR1]).start()
        await anext(signals)


WAITS: dict[str, Callable[[], Awaitable[object]]] = {
    "checkpoint": trio.lowlevel.checkpoint,
    "deadline": partial(trio.sleep, 0.002),
    "thread": partial(trio.to_thread.run_sync, threading.Event().wait, 0.002),
    "socket": by_a_socket,
    "signal": by_a_signal,
    "idleness": trio.testing.wait_all_tasks_blocked,
}


@pytest.mark.parametrize("kind", WAITS)
def test_other_tasks_and_the_cancellation_proceed(kind: str) -> None:
    async def work(waker: socket.socket) -> None:
        for _ in range(10):  # Trio runs the tasks of an iteration in random order
            waker.send(b"x")
            await WAITS[kind]()

    for _ in range(5):
        run_beside_a_waiter(work)


def test_a_mock_clock_still_jumps() -> None:
    async def work(waker: socket.socket) -> None:
        waker.send(b"x")
        await trio.sleep(3600)

    run_beside_a_waiter(work, clock=trio.testing.MockClock(autojump_threshold=0))


def test_events_of_an_idle_loop_need_no_await() -> None:
    async def work(waker: socket.socket) -> None:
        def send() -> None:
            for _ in range(20):
                waker.send(b"x")
                threading.Event().wait(0.002)

        await trio.to_thread.run_sync(send)

    assert any(run_beside_a_waiter(work) for _ in range(20)), "is this version of Trio newer than TRIO_CHECKED?"
