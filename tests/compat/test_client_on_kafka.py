"""`ottla.client` does on Apache Kafka what it does on Ottla: its integration tests run on both."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from bench.servers import ApacheKafka
from tests.compat.batteries import TOOLS

ROOT = Path(__file__).parents[2]
MODULES = (
    "test_client.py",
    "test_client_run.py",
    "test_client_share.py",
    "test_client_replicas.py",
    "test_client_admin.py",
    "test_client_values.py",
)
SETTINGS = """
group.consumer.min.heartbeat.interval.ms=100
group.consumer.heartbeat.interval.ms=100
group.share.min.heartbeat.interval.ms=100
group.share.heartbeat.interval.ms=100
group.share.min.record.lock.duration.ms=1000
"""


@pytest.mark.soak
def test_the_same_tests_pass(tmp_path: Path) -> None:
    with ApacheKafka(tmp_path / "kafka", TOOLS / "java" / "lib", settings=SETTINGS) as kafka:
        ran = subprocess.run(
            [
                sys.executable,
                "-m",
                "pytest",
                "-k",
                "not trio and not avro",
                *(f"tests/client/integration/{name}" for name in MODULES),
            ],
            cwd=ROOT,
            env=os.environ | {"OTTLA_TEST_SERVERS": kafka.bootstrap},
            capture_output=True,
            text=True,
            timeout=600,
            check=False,
        )
    assert ran.returncode == 0, ran.stdout[-20_000:]
