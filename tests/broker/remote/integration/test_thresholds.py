"""Tiered and diskless topics with their limits lowered, through kills. See docs/thresholds.md."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

import ottla
from tests.kit.buckets import DISKLESS, TIERED, bucket_settings, consume, numbered, produce, wait_offloaded

LOWERED = {
    "core.policy.TAIL_BYTES_MAX": 5_000,
    "folder.FOOTERS_MAX": 1,
    "upkeep.OBJECTS_PER_WRITE": 1,
    "wal.TRIM_BYTES": 2_000,
    "wal_reader.HEAD_BYTES": 16,
}


@pytest.mark.parametrize("configs", [TIERED, DISKLESS], ids=["tiered", "diskless"])
def test_every_record_is_read_from_the_bucket_after_each_kill(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, configs: dict[str, str]
) -> None:
    for name, value in LOWERED.items():
        monkeypatch.setattr(f"ottla.broker.remote.{name}", value)
    values = [value + bytes(500) for value in numbered(45)]
    with ottla.embedded(settings=bucket_settings(tmp_path)) as broker:
        topic = broker.create_topic(configs=configs)
        for end in 15, 30, 45:
            produce(broker.bootstrap_servers, topic, values[end - 15 : end])
            if configs is TIERED:
                wait_offloaded(broker.admin, topic, end - 5)
            broker.kill()
            if configs is DISKLESS:
                shutil.rmtree(broker.data_dir / f"{topic}-0")
            broker.start()
            assert consume(broker.bootstrap_servers, topic, end) == values[:end]
