"""Acknowledged data survives repeated kills, both while the broker serves and while it recovers."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.kit.kills import battle


@pytest.mark.slow
def test_acknowledged_data_survives_a_few_kills(tmp_path: Path) -> None:
    assert battle(tmp_path / "data", seed=1, kills=3, seconds=60) == 3


@pytest.mark.soak
def test_acknowledged_data_survives_many_kills(tmp_path: Path, fresh_seed: int) -> None:
    seconds = float(os.environ.get("SOAK_SECONDS", "60"))
    assert battle(tmp_path / "data", seed=fresh_seed, kills=1 << 30, seconds=seconds) > 0
