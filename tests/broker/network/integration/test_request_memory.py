"""`queued.max.request.bytes` bounds the requests that are arriving, and no sender can starve the others."""

from __future__ import annotations

import contextlib
import socket
import struct
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from ottla.errors import ErrorCode
from ottla.testing.broker import BrokerProcess
from tests.kit.innocent import memory_bytes, reset_peak
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire

MIB = 1 << 20


@pytest.fixture(scope="module", params=[1, 3], ids=["one_thread", "three_threads"])
def limited(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrokerProcess]:
    settings = {
        "queued.max.request.bytes": str(2 * MIB),
        "socket.request.max.bytes": str(16 * MIB),
        "message.max.bytes": str(16 * MIB),
        "num.network.threads": str(request.param),
    }
    with BrokerProcess(tmp_path_factory.mktemp("limited") / "data", settings=settings) as broker:
        with Wire(broker.port) as wire:
            wire.create("topic")
        yield broker


def produce(broker: BrokerProcess, size_bytes: int, *, times: int = 1) -> None:
    with Wire(broker.port) as wire:
        for _ in range(times):
            assert wire.produce("topic", bytes(size_bytes)).error_code is ErrorCode.NONE


@contextlib.contextmanager
def stalled(
    broker: BrokerProcess, *, count: int, announced_bytes: int, sent_bytes: int
) -> Iterator[list[socket.socket]]:
    """Open connections that send a part of a request, or as much of it as the broker reads."""
    data = memoryview(struct.pack(">i", announced_bytes) + bytes(sent_bytes))
    with contextlib.ExitStack() as stack:
        left = {stack.enter_context(socket.create_connection(("127.0.0.1", broker.port))): data for _ in range(count)}
        last_sent_s = time.monotonic()
        while any(left.values()) and time.monotonic() - last_sent_s < 0.3:
            time.sleep(0.001)
            for sender, rest in left.items():
                with contextlib.suppress(BlockingIOError, ConnectionError):
                    if rest:
                        left[sender] = rest[sender.send(rest, socket.MSG_DONTWAIT) :]
                        last_sent_s = time.monotonic()
        yield list(left)


def is_closed(sender: socket.socket) -> bool:
    try:
        return not sender.recv(1, socket.MSG_DONTWAIT)
    except BlockingIOError:
        return False
    except ConnectionResetError:
        return True


def test_partial_requests_take_bounded_memory_and_others_are_served(limited: BrokerProcess) -> None:
    before_bytes = memory_bytes(limited)
    reset_peak(limited)
    with stalled(limited, count=16, announced_bytes=16 * MIB, sent_bytes=15 * MIB):
        assert memory_bytes(limited, "VmHWM") - before_bytes < 64 * MIB  # 240 MiB without the limit
        produce(limited, 100, times=20)
        produce(limited, MIB, times=20)


def test_requests_above_the_limit_all_complete(limited: BrokerProcess) -> None:
    with ThreadPoolExecutor(6) as pool:
        list(pool.map(lambda size: produce(limited, size, times=2), [15 * MIB, 9 * MIB, *[3 * MIB] * 4]))


def test_a_stalled_sender_is_closed_only_when_another_request_waits_for_it(limited: BrokerProcess) -> None:
    with stalled(limited, count=1, announced_bytes=3 * MIB, sent_bytes=3 * MIB - 1) as (sender,):
        time.sleep(3.2)
        assert not is_closed(sender)
        produce(limited, 3 * MIB)
        wait_until(lambda: is_closed(sender), timeout_s=10)
    wait_until(lambda: "queued.max.request.bytes" in limited.output_path.read_text())


def test_announcing_large_requests_takes_nothing(limited: BrokerProcess) -> None:
    with stalled(limited, count=50, announced_bytes=16 * MIB, sent_bytes=1000) as senders:
        produce(limited, 15 * MIB)
        assert not any(map(is_closed, senders))


@pytest.mark.soak
def test_the_default_limit_bounds_partial_requests(data_dir: Path) -> None:
    with BrokerProcess(data_dir, settings={"message.max.bytes": str(16 * MIB)}) as broker:
        with Wire(broker.port) as wire:
            wire.create("topic")
        before_bytes = memory_bytes(broker)
        reset_peak(broker)
        with stalled(broker, count=60, announced_bytes=16 * MIB, sent_bytes=15 * MIB):
            assert 200 * MIB < memory_bytes(broker, "VmHWM") - before_bytes < 450 * MIB  # 900 MiB without the limit
            produce(broker, 100, times=20)
            produce(broker, MIB)
