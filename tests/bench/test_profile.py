"""The selection of loads to profile."""

from __future__ import annotations

from bench.profile import PROFILED
from bench.scenarios import SCENARIOS


def test_every_profiled_load_is_a_benchmark_load() -> None:
    assert set(PROFILED) <= {scenario.name for scenario in SCENARIOS}
