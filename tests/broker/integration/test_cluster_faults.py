"""Three and five brokers through the faults of `tests/kit/faults`."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.soak
@pytest.mark.skipif(os.geteuid() != 0 or not shutil.which("ip"), reason="network namespaces need root and iproute2")
@pytest.mark.parametrize(("brokers", "voters"), [(3, 3), (5, 3), (5, 5)])
def test_no_anomaly_under_kills_freezes_network_partitions_and_full_disks(
    brokers: int, voters: int, tmp_path: Path, fresh_seed: int
) -> None:
    seconds = int(os.environ.get("SOAK_SECONDS", "300"))
    options = f"--brokers {brokers} --voters {voters} --seconds {seconds} --seed {fresh_seed}".split()
    subprocess.run(
        [sys.executable, "-m", "tests.kit.faults.run", tmp_path, *options], check=True, timeout=seconds + 900
    )


@pytest.mark.soak
@pytest.mark.skipif(os.geteuid() != 0 or not shutil.which("ip"), reason="network namespaces need root and iproute2")
def test_no_anomaly_while_a_cluster_grows_shrinks_fills_a_disk_and_restarts(tmp_path: Path) -> None:
    subprocess.run([sys.executable, "-m", "tests.kit.faults.lifecycle", tmp_path], check=True, timeout=1800)
