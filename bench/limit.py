"""The host's lower bound on CPU cost for any broker, measured by `rust/ottla-io/examples/limit.rs`."""

from __future__ import annotations

import json
import statistics
import subprocess
from pathlib import Path

RUNS = 3
COMMAND = ["cargo", "run", "--quiet", "--release", "--package", "ottla-io", "--example", "limit", "--"]


def measure(directory: Path) -> dict[str, float]:
    """Return one thread's CPU seconds per GB by operation, as the median of a few runs."""
    runs: list[dict[str, float]] = []
    for _ in range(RUNS):
        done = subprocess.run([*COMMAND, str(directory)], check=True, capture_output=True, text=True)
        runs.append(json.loads(done.stdout))
    return {name: statistics.median(run[name] for run in runs) for name in runs[0]}
