"""The Iceberg sink with its counts lowered, and a new task for each commit. See docs/thresholds.md."""

from __future__ import annotations

import os
import random
from pathlib import Path

import pytest

from tests.kit.tables import TIDY, Topic, by_pyiceberg, sync

LOWERED = {
    "core.RUN_MIN": 3,
    "core.VERSIONS_KEPT": 1,
    "keys._PARAMETERS_MAX": 3,
    "table.DELETES_MAX": 6,
    "table.MANIFEST_ENTRIES_MAX": 3,
    "task.BATCH_ROWS": 4,
}


@pytest.mark.parametrize("upsert", [False, True], ids=["append", "upsert"])
def test_the_table_equals_its_topic(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, upsert: bool) -> None:
    monkeypatch.setattr(os, "fsync", lambda _: None)
    for name, value in LOWERED.items():
        monkeypatch.setattr(f"ottla.connect.connectors.iceberg.{name}", value)
    topic, chance = Topic(), random.Random(0)
    for step in range(12):
        topic.add_random(chance, 10)
        sync(topic, tmp_path, upsert=upsert, **TIDY)
        if step % 4 == 3:
            topic.check(tmp_path, [by_pyiceberg], upsert=upsert)
