"""Other projects' clients, with all topics tiered or all topics diskless."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

SUITES = (
    *("java_clients", "java_consumer_groups", "java_share_groups", "java_transactions", "kafka_streams"),
    *("confluent_kafka", "confluent_consumer_groups", "confluent_transactions", "franz_go"),
)


@pytest.mark.soak
@pytest.mark.parametrize("storage", ["tiered", "diskless"])
@pytest.mark.parametrize("suite", SUITES)
def test_a_client_suite_passes_on_a_bucket(suite: str, storage: str, tmp_path: Path) -> None:
    path = Path(__file__).with_name(f"test_{suite}.py")
    command = [sys.executable, "-m", "pytest", "-m", "compat and not soak", "-p", "no:unraisableexception", path]
    subprocess.run([*command, f"--basetemp={tmp_path}"], env=os.environ | {"OTTLA_COMPAT_STORAGE": storage}, check=True)
    assert any(tmp_path.glob("*/bucket/topics/*/*/*.log")), "the suite has not used the bucket"
