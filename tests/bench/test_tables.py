"""The benchmark of tables drives the sink's task directly, so it has to follow that interface."""

from __future__ import annotations

from pathlib import Path

from bench.tables import Feeder


def test_the_feeder_commits_its_records(tmp_path: Path) -> None:
    feeder = Feeder(tmp_path, upsert=True)
    feeder.commit([(key, {"id": key}) for key in range(3)])
    feeder.task.stop()
    assert feeder.task.committed_records == 3
