"""The programs in examples/ do what they say."""

from __future__ import annotations

import subprocess
import sys
import time
from pathlib import Path

import pytest

from ottla.client import TopicPartition
from ottla.client.sync import Consumer, Producer
from ottla.testing.broker import EmbeddedBroker

EXAMPLES = Path(__file__).parents[2] / "examples"
TIMEOUT_S = 60


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "source", "records", "target", "results"),
    [
        ("word_count", "lines", [(None, "to be or not to be")], "words", {"to": "2", "be": "2", "or": "1", "not": "1"}),
        (
            "fraud",
            "payments",
            [("card-1", "600"), ("card-2", "30"), ("card-1", "450")],
            "alerts",
            {"card-1": "1050 in ten minutes"},
        ),
    ],
)
def test_example(
    tmp_path: Path, name: str, source: str, records: list[tuple[str | None, str]], target: str, results: dict[str, str]
) -> None:
    with EmbeddedBroker(tmp_path / "broker") as broker:
        servers = broker.bootstrap_servers
        command = [sys.executable, str(EXAMPLES / f"{name}.py"), servers, str(tmp_path / "state")]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as program:
            assert program.stdout is not None
            while program.stdout.readline().strip() != "RUNNING":
                assert program.poll() is None
            with Producer(servers) as producer:
                for key, value in records:
                    producer.send(source, value.encode(), key=None if key is None else key.encode())
            found: dict[str, str] = {}
            until_s = time.monotonic() + TIMEOUT_S
            with Consumer(servers, isolation_level="read_committed", auto_offset_reset="earliest") as consumer:
                consumer.assign([TopicPartition(target, partition) for partition in range(2)])
                while found != results and time.monotonic() < until_s:
                    found |= {(r.key or b"").decode(): (r.value or b"").decode() for r in consumer.poll(200)}
            program.terminate()
            assert program.wait(TIMEOUT_S) == 0
        assert found == results
