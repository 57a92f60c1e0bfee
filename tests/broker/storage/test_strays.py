"""Stray partitions on a simulated disk."""

from __future__ import annotations

from pathlib import Path

import pytest

from ottla._native import DataPlane, SimulatedDisk
from ottla.broker.storage.data_dirs import open_data_dirs
from ottla.broker.storage.strays import rename_conflicting_partition


@pytest.mark.parametrize("is_deleted", [False, True], ids=["stray", "deleted"])
def test_a_power_failure_does_not_bring_a_partition_back(tmp_path: Path, is_deleted: bool) -> None:
    """The partition would then be in two directories, which prevents the startup."""
    open_data_dirs([str(tmp_path)], node_id=1)
    for seed in range(20):  # the seed decides which unsynced changes survive
        disk = SimulatedDisk(seed)
        disk.write_file(f"{tmp_path}/meta.properties", (tmp_path / "meta.properties").read_bytes())
        for name in ("stray-0", "kept-0"):
            disk.write_file(f"{tmp_path}/{name}/{0:020}.log", b"")
        plane = DataPlane(broker_id=1, log_dirs=[str(tmp_path)], options={}, disk=disk)
        if is_deleted:
            plane.discard_partition(0, "stray", 0)
        else:
            rename_conflicting_partition(plane, "stray", 0)
        disk.restart(loses_power=True)
        restarted = DataPlane(broker_id=1, log_dirs=[str(tmp_path)], options={}, disk=disk)
        assert list(restarted.log_dirs()[0]["partitions"]) == [("kept", 0)], seed
