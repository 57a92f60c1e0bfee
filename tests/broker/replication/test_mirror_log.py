"""The log of a read-only copy, on a simulated disk."""

from __future__ import annotations

import errno
from pathlib import Path

import pytest

from ottla._native import DataPlane, Partition, SimulatedDisk, decode_batches
from ottla.broker.config.mirror import BASE_EPOCH, PROMOTED_EPOCH
from ottla.broker.storage.data_dirs import open_data_dirs
from ottla.errors import KafkaError
from tests.kit.mirroring import batch_at

CONFIG = {BASE_EPOCH: "100", "flush.messages": "1"}


class Replica:
    def __init__(self, directory: Path, seed: int = 0) -> None:
        open_data_dirs([str(directory)], node_id=1)
        self.directory, self.disk = directory, SimulatedDisk(seed)
        self.disk.write_file(f"{directory}/meta.properties", (directory / "meta.properties").read_bytes())
        self.open()

    def open(self) -> Partition:
        self.plane = DataPlane(broker_id=1, log_dirs=[str(self.directory)], options={}, disk=self.disk)
        self.log = self.plane.create_partition("t", 0, topic_id=b"t" * 16, config=CONFIG, leader_epoch=100, wall_ms=0)
        return self.log

    def append(self, records: bytes, expected: int, end: int, start: int = 0) -> None:
        self.log.append_mirrored(records, expected=(100, expected), end_offset=end, log_start_offset=start, wall_ms=0)
        self.settle()

    def settle(self) -> None:
        while self.plane.step_disks():
            self.plane.step(0, 0)


def test_the_log_start_of_a_lost_append_deletes_nothing_after_promotion(tmp_path: Path) -> None:
    replica = Replica(tmp_path)
    replica.disk.fail("write", path_suffix=".log", times=1, errno=errno.EIO)
    replica.append(batch_at(50), 0, 51, start=50)
    replica.log.reopen(0, must_be_whole=False)
    replica.plane.update_config("t", 0, CONFIG | {PROMOTED_EPOCH: "101"})
    replica.plane.set_leadership("t", 0, 101, 0, 0)
    replica.log.append_records(batch_at(0, 3), 0)
    replica.settle()
    assert (replica.log.offsets().log_start_offset, replica.log.offsets().high_watermark) == (0, 3)


@pytest.mark.parametrize("first", ["role", "setting"])
def test_nothing_is_written_between_the_two_halves_of_a_promotion(tmp_path: Path, first: str) -> None:
    replica = Replica(tmp_path)
    if first == "role":
        replica.plane.set_leadership("t", 0, 101, 0, 0)
        with pytest.raises(KafkaError, match="epoch 100 of t-0 is older"):
            replica.append(batch_at(0), 0, 1)
    else:
        replica.plane.update_config("t", 0, CONFIG | {PROMOTED_EPOCH: "101"})
    with pytest.raises(KafkaError, match="read-only"):
        replica.log.append_records(batch_at(0), 0)


def test_synced_records_after_a_gap_survive_a_power_failure(tmp_path: Path) -> None:
    for seed in range(20):  # the seed decides which unsynced changes survive
        replica = Replica(tmp_path, seed)
        replica.append(batch_at(0), 0, 1)
        replica.append(batch_at(5), 1, 9)
        replica.disk.restart(loses_power=True)
        assert [batch.last_offset for batch in decode_batches(replica.open().read_replica(0))] == [0, 5, 8], seed
