"""An Iceberg table equals its topic up to its offsets, through kills, lost responses and a competing writer."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.kit import tables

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


@MODES
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 40))])
def test_two_competing_writers(tmp_path: Path, upsert: bool, seed: int) -> None:
    for topic in tables.compete(tmp_path, seed, upsert=upsert, steps=60 if seed else 20):
        topic.check(tmp_path, READERS, upsert=upsert, is_complete=False)
