"""Tiered and diskless topics with their limits lowered, through kills. See docs/thresholds.md."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

import ottla
from ottla.client import TopicPartition
from tests.kit.buckets import DISKLESS, TIERED, bucket_settings, consume, numbered, produce, wait_offloaded

LOWERED = {
    "core.policy.TAIL_BYTES_MAX": 5_000,
    "folder.FOOTERS_MAX": 1,
    "upkeep.OBJECTS_PER_WRITE": 1,
    "wal.TRIM_BYTES": 2_000,
    "wal_reader.HEAD_BYTES": 16,
}


@pytest.mark.slow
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


def test_a_manifest_of_several_pages_and_a_start_beyond_it(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ottla.broker.remote.folder.PAGE_ROWS", 2)
    values = [value * 5 for value in numbered(12)]  # an object each
    with ottla.embedded(settings=bucket_settings(tmp_path)) as broker:
        topic = broker.create_topic(configs=TIERED | {"internal.segment.bytes": "1500"})
        for offset, value in enumerate(values):
            produce(broker.bootstrap_servers, topic, [value])
            wait_offloaded(broker.admin, topic, offset)
        assert len(list(tmp_path.glob("topics/*/0/page-*"))) > 1
        for start_offset in 0, 5, 12:  # the last is beyond what was uploaded
            broker.admin.topics.delete_records({TopicPartition(topic, 0): start_offset})
            broker.stop()
            broker.start()
            assert [record.value for record in broker.records(topic)] == values[start_offset:]
        produce(broker.bootstrap_servers, topic, values[:3])
        wait_offloaded(broker.admin, topic, 14)
        assert [(r.offset, r.value) for r in broker.records(topic)] == list(enumerate(values[:3], 12))
