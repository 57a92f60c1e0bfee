"""Calls from a Streams thread to the client thread."""

from __future__ import annotations

import threading

import anyio
import pytest

from ottla.streams.runtime.bridge import Bridge, Interrupted


def test_results_and_errors_come_from_the_client_thread() -> None:
    async def divide(by: int) -> float:
        await anyio.sleep(0.001)
        return 1 / by

    bridge = Bridge()
    assert bridge.call(lambda: threading.current_thread().name) == "ottla-client"
    assert bridge.call(divide, 2) == 0.5
    with pytest.raises(ZeroDivisionError):
        bridge.call(divide, 0)


def test_a_waiting_thread_runs_posted_jobs_and_cancels_its_call_when_interrupted() -> None:
    stopping, cancelled = threading.Event(), threading.Event()
    bridge = Bridge(stopping.is_set)

    async def hang() -> None:
        bridge.post(stopping.set)
        try:
            await anyio.sleep_forever()
        finally:
            cancelled.set()

    with pytest.raises(Interrupted):
        bridge.call(hang)
    assert cancelled.wait(10)
