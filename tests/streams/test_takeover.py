"""A standby resumes where another instance stopped."""

from __future__ import annotations

import json
import time
import urllib.request
from contextlib import ExitStack
from pathlib import Path

import pytest

from ottla.client import NewTopic, TopicPartition
from ottla.client.sync import Admin, Consumer, Producer
from ottla.testing.broker import BrokerProcess
from ottla.testing.cluster import free_ports
from tests.kit.streams_instance import STREAMS_GROUPS, TIMEOUT_S, TOPICS, Instance
from tests.kit.waiting import wait_until

WORDS = [f"w{number}" for number in range(20)]
NEVER_MS = 600_000


def takeover_s(directory: Path, end: str, protocol: str = "classic") -> float:
    """Signal the first of two instances, and return the seconds until all words have new, committed counts.

    That instance has an open transaction with a long timeout: after a kill, only fencing ends it.
    """
    with ExitStack() as stack:
        directory.mkdir(exist_ok=True)
        servers = stack.enter_context(BrokerProcess(directory / "broker", settings=STREAMS_GROUPS)).bootstrap_servers
        admin, producer = stack.enter_context(Admin(servers)), stack.enter_context(Producer(servers))
        consumer = stack.enter_context(
            Consumer(servers, isolation_level="read_committed", auto_offset_reset="earliest")
        )
        admin.topics.create([NewTopic(name=name, partitions=2) for name in TOPICS])
        consumer.assign([TopicPartition("counts", partition) for partition in range(2)])
        ports, seen = free_ports(2), {}

        def start(port: int, *settings: str) -> Instance:
            both = ("num.standby.replicas=1", f"group.protocol={protocol}", f"application.server=127.0.0.1:{port}")
            instance = Instance(servers, directory, *both, *settings)
            stack.callback(instance.kill)
            instance.wait_for("RUNNING")
            return instance

        def status(port: int) -> dict[str, object]:
            with urllib.request.urlopen(f"http://127.0.0.1:{port}/status") as response:
                return json.load(response)

        def write() -> None:
            for partition in range(2):
                producer.send_and_wait("lines", " ".join(WORDS).encode(), partition=partition)

        def all_are(count: int) -> bool:
            seen.update({record.key: int(record.value or 0) for record in consumer.poll(100)})
            return list(seen.values()) == [count] * len(WORDS)

        def is_shared(port: int) -> bool:
            states = [task["state"] for task in status(port)["tasks"]]
            return states.count("running") == 3 and "standby" in states

        start(ports[0])
        write()
        wait_until(lambda: all_are(2), timeout_s=TIMEOUT_S)
        ending = start(ports[1], f"commit.interval.ms={NEVER_MS}", f"transaction.timeout.ms={NEVER_MS + 10_000}")
        wait_until(
            lambda: all(map(is_shared, ports)), lambda: [status(port)["tasks"] for port in ports], timeout_s=TIMEOUT_S
        )
        write()
        name = f"mortal-{status(ports[1])['process_id']}-1"
        wait_until(
            lambda: name in {t.transactional_id for t in admin.transactions.list_transactions(states=["Ongoing"])}
        )
        began_s = time.monotonic()
        assert not getattr(ending, end)()
        write()
        wait_until(lambda: all_are(6), seen.copy, timeout_s=TIMEOUT_S, pause_s=0)
        return time.monotonic() - began_s


@pytest.mark.parametrize("protocol", ["classic", pytest.param("streams", marks=pytest.mark.soak)])
@pytest.mark.slow
def test_a_standby_fences_the_transaction_of_a_killed_instance(tmp_path: Path, protocol: str) -> None:
    assert takeover_s(tmp_path, "kill", protocol) * 1000 < NEVER_MS
