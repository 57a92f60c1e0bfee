"""Whether a new leader's log continues the bucket's records. If not, the log is discarded."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from ottla._native import DataPlane, RemoteLog, build_batch
from ottla.broker.remote.core.manifest import Manifest
from ottla.broker.remote.replica import continues_bucket
from ottla.broker.storage.data_dirs import open_data_dirs

IN_BUCKET = Manifest(end_offset=7, epochs=((1, 0), (3, 4)))


@pytest.mark.parametrize(
    ("epochs", "continues"),
    [
        pytest.param({0: 1, 4: 3, 6: 3, 7: 4}, True, id="the same records"),
        pytest.param({0: 1, 3: 1, 9: 3}, True, id="fetched after compaction removed the start of the epoch"),
        pytest.param({0: 1, 7: 4}, True, id="fetched after compaction removed the whole epoch"),
        pytest.param({8: 3}, True, id="fetched after compaction removed all of the bucket's records"),
        pytest.param({0: 1, 4: 3, 5: 3}, False, id="too short"),
        pytest.param({0: 1, 4: 1, 9: 4}, False, id="a record of a deposed leader"),
        pytest.param({0: 1, 6: 2, 7: 2}, False, id="records of another leader"),
        pytest.param({0: 1, 4: 3, 6: 4}, False, id="records of an unclean leader"),
    ],
)
def test_only_a_record_of_another_history_counts_against_the_log(
    tmp_path: Path, epochs: dict[int, int], continues: bool
) -> None:
    """`epochs` has the leader epoch of each local record. With operators, seed 60000158 lost 17 records at a gap."""
    open_data_dirs([str(tmp_path)], node_id=1)
    (tmp_path / "t-0").mkdir()
    batches = (build_batch([(b"k", b"v", 0, ())], base_offset=at, leader_epoch=epoch) for at, epoch in epochs.items())
    (tmp_path / "t-0" / f"{0:020}.log").write_bytes(b"".join(batches))
    config = {"remote.storage.enable": "true", "cleanup.policy": "compact"}
    plane = DataPlane(broker_id=1, log_dirs=[str(tmp_path)], options={})
    try:
        partition = plane.create_partition("t", 0, topic_id=b"t" * 16, config=config, leader_epoch=5, wall_ms=0)
        assert partition.offsets().log_end_offset == max(epochs) + 1
        assert trio.run(continues_bucket, RemoteLog(partition), IN_BUCKET) is continues
    finally:
        plane.close(0, 0)
