"""What a tiered replica still knows after it has deleted local segments and lost power, on a simulated disk."""

from __future__ import annotations

from pathlib import Path

import pytest

from ottla._native import DataPlane, Partition, RemoteLog, SimulatedDisk, build_batch
from ottla.broker.storage.data_dirs import open_data_dirs

CONFIG = {"remote.storage.enable": "true", "segment.bytes": "1000", "local.retention.bytes": "1"}
CONFIG |= {"flush.messages": "1"}
PRODUCER_ID = 7


def open_partition(directory: Path, disk: SimulatedDisk) -> tuple[DataPlane, Partition]:
    plane = DataPlane(broker_id=1, log_dirs=[str(directory)], options={}, disk=disk)
    return plane, plane.create_partition("t", 0, topic_id=b"t" * 16, config=CONFIG, leader_epoch=0, wall_ms=0)


def settle(plane: DataPlane) -> None:
    while plane.step_disks():
        plane.step(0, 0)


@pytest.mark.parametrize("before_deletion", ["nothing", "restart", "power failure"])
def test_a_transaction_that_began_in_a_deleted_segment_stays_open(tmp_path: Path, before_deletion: str) -> None:
    """Its records are in the bucket, and would otherwise be read as committed.

    The producer snapshot at the local start is unsynced, is missing because the segment was rolled right after a
    restart, or was torn by an earlier power failure.
    """
    open_data_dirs([str(tmp_path)], node_id=1)
    record = None, bytes(600), 0, ()
    for seed in range(20):  # the seed decides which unsynced changes survive
        disk = SimulatedDisk(seed)
        disk.write_file(f"{tmp_path}/meta.properties", (tmp_path / "meta.properties").read_bytes())
        plane, partition = open_partition(tmp_path, disk)
        batch = build_batch([record], producer_id=PRODUCER_ID, producer_epoch=0, base_sequence=0, transactional=True)
        partition.append_batch(batch, wall_ms=0)
        settle(plane)
        if before_deletion == "restart":
            plane.close(0, 0)
            disk.restart(loses_power=False)
            plane, partition = open_partition(tmp_path, disk)
        partition.append_batch(build_batch([record]), wall_ms=0)
        settle(plane)
        if before_deletion == "power failure":
            disk.restart(loses_power=True)
            plane, partition = open_partition(tmp_path, disk)
        remote = RemoteLog(partition)
        remote.set_in_bucket((0, 1, 0), [(0, 0)])
        assert remote.delete_local_segments(0) == 1
        settle(plane)
        disk.restart(loses_power=True)
        plane, partition = open_partition(tmp_path, disk)
        assert [(each[0], each[5]) for each in partition.producers()] == [(PRODUCER_ID, 0)], seed
