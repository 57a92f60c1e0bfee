"""How long embedded brokers take to start, and 100 tests on the pytest plugin: `python -m bench.clients.embedded`."""

from __future__ import annotations

import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import ottla

TESTS = """
from itertools import islice
import pytest
from ottla.client.sync import Consumer, Producer

@pytest.mark.parametrize("number", range(100))
def test_ten_records(ottla_broker, ottla_topic, number):
    values = [b"%d" % i for i in range(10)]
    with Producer(ottla_broker.bootstrap_servers) as producer:
        for value in values:
            producer.send(ottla_topic, value)
    with Consumer(ottla_broker.bootstrap_servers, group_id=ottla_topic, auto_offset_reset="earliest") as consumer:
        consumer.subscribe(ottla_topic)
        assert [record.value for record in islice(consumer, 10)] == values
"""


def start_ms(directory: Path | None, brokers: int) -> tuple[float, float]:
    """Wall time and CPU time."""
    wall_s, cpu_s = time.perf_counter(), time.process_time()
    with ottla.embedded(directory, brokers=brokers):
        return 1000 * (time.perf_counter() - wall_s), 1000 * (time.process_time() - cpu_s)


def main() -> None:
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        for title, on_disk, brokers, goal_ms in (
            ("in memory", False, 1, 50),
            ("on disk", True, 1, 50),
            ("three brokers", False, 3, 300),
        ):
            runs = [start_ms(directory / f"d{i}" if on_disk else None, brokers) for i in range(8)][
                1:
            ]  # the first imports
            wall_ms, cpu_ms = map(statistics.median, zip(*runs, strict=True))
            print(f"{title:14} {wall_ms:5.0f} ms (goal {goal_ms}), {cpu_ms:.0f} ms of CPU")
        (directory / "test_hundred.py").write_text(TESTS)
        started_s = time.perf_counter()
        subprocess.run([sys.executable, "-m", "pytest", "-q", "test_hundred.py"], cwd=directory, check=True)
        wall_s, cpu_s = time.perf_counter() - started_s, os.times().children_user + os.times().children_system
        print(f"100 tests, with pytest's start: {wall_s:.1f} s (goal 5), {cpu_s:.1f} s of CPU")


if __name__ == "__main__":
    main()
