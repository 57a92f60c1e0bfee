"""An Iceberg table equals its topic up to its offsets, through kills, lost responses and a competing writer."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.kit import tables
from tests.kit.seeds import soak_seeds

READERS = tables.by_pyiceberg, tables.by_polars
MODES = pytest.mark.parametrize("upsert", [False, True], ids=["append", "upsert"])


@pytest.fixture(autouse=True)
def compact_early(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ottla.connect.connectors.iceberg.core.RUN_MIN", 3)
    monkeypatch.setattr("ottla.connect.connectors.iceberg.core.VERSIONS_KEPT", 1)
    monkeypatch.setattr("ottla.connect.connectors.iceberg.task.CLEANUP_INTERVAL_MIN_S", 0)
    monkeypatch.setattr(os, "fsync", lambda _: None)


@pytest.mark.soak
def test_a_kill_at_every_step(tmp_path: Path) -> None:
    """`tests/systems/test_iceberg.py` runs both modes, with DuckDB as a third reader."""
    for topic, location in tables.kill_at_every_step(tmp_path, upsert=True):
        topic.check(location, [tables.by_polars], upsert=True, is_complete=False)


@pytest.mark.slow
@MODES
def test_two_competing_writers(tmp_path: Path, upsert: bool) -> None:
    for topic in tables.compete(tmp_path, 0, upsert=upsert, steps=20):
        topic.check(tmp_path, READERS, upsert=upsert, is_complete=False)


@MODES
@pytest.mark.soak
def test_fresh_seeds(tmp_path: Path, upsert: bool, fresh_seed: int) -> None:
    for seed in soak_seeds(fresh_seed, 40):
        print("seed", seed)
        (location := tmp_path / str(seed)).mkdir()
        for topic in tables.compete(location, seed, upsert=upsert, steps=60):
            topic.check(location, READERS, upsert=upsert, is_complete=False)
