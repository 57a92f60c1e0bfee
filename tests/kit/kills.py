"""Kills a broker under load and checks that nothing acknowledged is lost."""

from __future__ import annotations

import contextlib
import os
import random
import signal
import threading
import time
from pathlib import Path

from ottla.testing.broker import BrokerFailed, BrokerProcess
from tests.kit.wire import Wire
from tests.kit.workload import SETTINGS, Churn, Client, clients, leftover_directories

PROMISES = 3


def kill_while_it_starts(broker: BrokerProcess, *, after_s: float) -> None:
    """Start a broker and kill it after `after_s` seconds, even if it is still recovering."""

    def kill() -> None:
        with contextlib.suppress(ProcessLookupError):
            os.kill(broker.pid, signal.SIGKILL)

    timer = threading.Timer(after_s, kill)
    timer.start()
    with contextlib.suppress(BrokerFailed):
        broker.start()
    timer.join()
    broker.kill()


def check_all(broker: BrokerProcess, data_dir: Path, all_members: list[Client]) -> None:
    assert [client.failure for client in all_members if client.failure] == []
    with Wire(broker.port) as wire:
        for client in all_members:
            client.check(wire)
    output = broker.output_path.read_text()
    assert "Traceback" not in output
    assert "partition_recreated_empty" not in output
    deleted = next(client.deleted for client in all_members if isinstance(client, Churn))
    deadline_s = time.monotonic() + 10
    while leftover := leftover_directories(data_dir, deleted):
        assert time.monotonic() < deadline_s, leftover
        time.sleep(0.05)


def wait_for_promises(all_members: list[Client]) -> None:
    """Wait until each client has an acknowledgement: a kill may come before the slowest gets a response."""
    deadline_s = time.monotonic() + 30
    while any(client.promises < PROMISES and not client.failure for client in all_members):
        if time.monotonic() > deadline_s:
            break
        time.sleep(0.05)


def battle(data_dir: Path, *, seed: int, kills: int, seconds: float) -> int:
    """Kill the broker until either bound is reached. Return the number of kills."""
    chance = random.Random(seed)
    with BrokerProcess(data_dir, settings=SETTINGS) as broker:
        all_members = clients(broker)
        with Wire(broker.port) as wire:
            for client in all_members:
                client.prepare(wire)
        for client in all_members:
            client.start()
        ends_s = time.monotonic() + seconds
        count = 0
        while count < kills and time.monotonic() < ends_s and not any(client.failure for client in all_members):
            time.sleep(chance.uniform(0.05, 1.0))
            broker.kill()
            for _ in range(chance.choice((0, 0, 1, 2))):
                kill_while_it_starts(broker, after_s=chance.uniform(0.1, 0.8))
            broker.start()
            count += 1
        wait_for_promises(all_members)
        for client in all_members:
            client.stop()
        check_all(broker, data_dir, all_members)
        assert {client.name: client.promises for client in all_members if client.promises < PROMISES} == {}
        broker.kill()
        broker.start()
        check_all(broker, data_dir, all_members)
        assert broker.terminate() == 0
    return count
