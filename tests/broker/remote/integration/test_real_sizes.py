"""Tiered and diskless topics beyond the real sizes that other tests lower. See docs/thresholds.md."""

from __future__ import annotations

import shutil
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

import ottla
from ottla.broker.remote import folder, upkeep, wal
from ottla.broker.remote.core import policy
from ottla.client import LATEST, ResourceType, TopicPartition
from ottla.client.sync import Consumer, Producer
from ottla.offline import restore_records
from ottla.offline.restore import restore
from ottla.testing.embedded import EmbeddedBroker
from tests.kit.buckets import DISKLESS, EARLIEST_LOCAL, TIERED, bucket_settings, listed, wait_offloaded
from tests.kit.waiting import wait_until

pytestmark = pytest.mark.soak

MIB = 1 << 20
OFF = {"remote.storage.enable": "false", "remote.log.delete.on.disable": "true"}
LARGE = {"max.message.bytes": str(2 * MIB), "retention.ms": "-1"}


@pytest.fixture
def directory(tmp_path: Path) -> Iterator[Path]:
    yield tmp_path
    shutil.rmtree(tmp_path)  # pytest would keep gigabytes


def write(broker: EmbeddedBroker, count: int, size_bytes: int = MIB, partition: int = 0) -> None:
    with Producer(broker.bootstrap_servers, max_request_size=2 * MIB) as producer:
        for number in range(count):
            producer.send_and_wait("t", number.to_bytes(4) * (size_bytes // 4), key=b"%d" % number, partition=partition)


def check(broker: EmbeddedBroker, count: int, size_bytes: int = MIB, partition: int = 0) -> None:
    with Consumer(broker.bootstrap_servers, auto_offset_reset="earliest") as consumer:
        consumer.assign([TopicPartition("t", partition)])
        records = (record for batch in consumer.read_to_end() for record in batch)
        assert [r.value == r.offset.to_bytes(4) * (size_bytes // 4) for r in records] == [True] * count


def test_a_segment_of_many_objects_is_uploaded_restored_and_recalled(directory: Path) -> None:
    size_bytes = max(upkeep.OBJECTS_PER_WRITE * folder.OBJECT_BYTES, restore_records.SEGMENT_BYTES) + 40 * MIB
    count, settings = size_bytes // MIB + 2, bucket_settings(directory / "bucket")
    with ottla.embedded(settings=settings) as broker:
        compacted = {"cleanup.policy": "compact", "min.compaction.lag.ms": "3600000"}  # only such a topic is recalled
        broker.create_topic("t", configs=TIERED | LARGE | compacted | {"internal.segment.bytes": str(size_bytes)})
        write(broker, count)
        wait_offloaded(broker.admin, "t", count - 3)
        broker.kill()
        broker.start()
        check(broker, count)
        restore(settings["ottla.remote.storage.url"], directory / "copy", at_ms=int(time.time() * 1000))
        broker.admin.configs.alter(ResourceType.TOPIC, "t", OFF)
        wait_until(lambda: listed(broker.admin, "t", EARLIEST_LOCAL) == 0)
        broker.kill()
        broker.start()
        check(broker, count)
    assert len(list(directory.glob("copy/t-0/*.log"))) == 2
    with ottla.embedded(directory / "copy") as copy:
        check(copy, count - 3)


def test_more_objects_than_a_page_of_the_manifest_holds(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(folder, "OBJECT_BYTES", 1)  # each batch becomes an object
    monkeypatch.setattr(policy, "SMALL_BYTES", 1)  # which is never merged
    count, settings = folder.PAGE_ROWS * 2 + 20, bucket_settings(directory / "bucket")
    with ottla.embedded(settings=settings) as broker:
        broker.create_topic("t", configs=TIERED | LARGE | {"internal.segment.bytes": "10000"})
        write(broker, count + 10, 1000)
        wait_offloaded(broker.admin, "t", count)
        broker.kill()
        broker.start()
        check(broker, count + 10, 1000)
    assert len(list(directory.glob("bucket/topics/*/0/page-*"))) == 2
    restore(settings["ottla.remote.storage.url"], directory / "new")
    with ottla.embedded(directory / "new", settings=settings) as new:
        check(new, max(listed(new.admin, "t", LATEST), count), 1000)


@pytest.mark.parametrize(
    ("count", "size_bytes"), [(wal.TRIM_BYTES // MIB + 100, MIB), (wal.TRIM_OBJECTS + 100, 100)], ids=["bytes", "count"]
)
def test_a_quiet_partition_does_not_pin_a_long_write_ahead_log(directory: Path, count: int, size_bytes: int) -> None:
    settings = bucket_settings(directory, remote_log_manager_task_interval_ms="3600000", ottla_diskless_interval_ms="1")
    with ottla.embedded(settings=settings) as broker:
        broker.create_topic("t", partitions=2, configs=DISKLESS | LARGE)
        write(broker, 1, partition=1)
        first = min(directory.glob("wal/*/0*"))
        write(broker, count, size_bytes)
        wait_until(lambda: not first.exists())
        broker.kill()
        for index in range(2):
            shutil.rmtree(broker.data_dir / f"t-{index}")
        broker.start()
        check(broker, 1, partition=1)
        check(broker, count, size_bytes)
