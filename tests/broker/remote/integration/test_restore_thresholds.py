"""Tails and arrivals beyond their limits, read by a restore. See docs/thresholds.md."""

from __future__ import annotations

import os
import time
from pathlib import Path

import pytest

import ottla
from ottla.broker.remote.core import layout
from ottla.broker.remote.janitor import HISTORY_MS
from ottla.client import OffsetAndMetadata, TopicPartition
from ottla.client.sync import Producer
from ottla.offline.restore import dry_run, restore
from tests.kit.buckets import DISKLESS, TIERED, bucket_settings, newest_snapshot, numbered, produce, wait_offloaded
from tests.kit.thresholds import Limits
from tests.kit.waiting import wait_until


def test_more_tails_and_committed_offsets_than_are_kept(
    tmp_path: Path, limits: Limits, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ottla.broker.remote.upkeep.INTERNAL_INTERVALS", 1 << 20)  # no upload is due by its age
    objects, commits = (
        limits.lower("broker.remote.tails.OBJECTS_MAX", 4),
        limits.lower("broker.remote.tails.COMMITS_MAX", 3),
    )
    groups = [f"g{number}" for number in range(objects + 1)]
    partitions = [TopicPartition("t", index) for index in range(commits // objects + 1)]
    bucket = tmp_path / "bucket"
    settings = bucket_settings(bucket, offsets_topic_num_partitions="1")
    with ottla.embedded(settings=settings) as old:
        old.create_topic("t", partitions=len(partitions), configs=DISKLESS)
        with Producer(old.bootstrap_servers) as producer:
            for partition in partitions * 2:
                producer.send("t", b"x", partition=partition.partition)
        for offset, committing in (1, groups), (1, groups[-3:]), (2, groups[-3:]), (1, groups[-3:]):
            for group in committing:
                old.admin.groups.set_offsets(group, dict.fromkeys(partitions, OffsetAndMetadata(offset=offset)))
        wait_until(lambda: len(list(bucket.glob("tails/*/0*"))) < objects)
        wait_until(lambda: "__consumer_offsets" in newest_snapshot(bucket).topic_ids)
        old.admin.groups.set_offsets(groups[0], dict.fromkeys(partitions, OffsetAndMetadata(offset=2)))
        old.kill()
    restore(settings["ottla.remote.storage.url"], tmp_path / "new")
    with ottla.embedded(tmp_path / "new", settings=settings) as new:
        found = [[each.offset for each in new.admin.offsets.committed(group).values()] for group in groups]
    assert found == [[offset] * len(partitions) for offset in (2, *[1] * objects)]


@pytest.mark.parametrize("is_saved", [True, False], ids=["by_arrivals", "by_timestamps"])
def test_a_restore_to_a_time_before_the_arrivals_of_the_manifest(
    tmp_path: Path, limits: Limits, monkeypatch: pytest.MonkeyPatch, is_saved: bool
) -> None:
    """Where samples were lost, as in an outage, timestamps decide. Otherwise even wrong timestamps do no harm."""
    monkeypatch.setattr("ottla.broker.remote.past.PRECISION_MS", 5)
    monkeypatch.setattr("ottla.broker.remote.past.SAVE_S", 0.01 if is_saved else 3600)
    limits.lower("broker.remote.core.manifest.ARRIVALS_MAX", 2)
    limits.lower("offline.restore_records.RECENT_OBJECTS", 2)
    limits.lower("offline.restore_records.SEGMENT_BYTES", 1)
    count, bucket = limits.lower("broker.remote.past.ARRIVALS_MAX", 2) + 4, tmp_path / "bucket"
    settings = bucket_settings(bucket, log_retention_ms="-1")
    with ottla.embedded(settings=settings) as old, Producer(old.bootstrap_servers) as producer:

        def write(topic: str, values: list[bytes]) -> None:
            for value in values:
                saved = set(bucket.glob("arrivals/0*"))
                producer.send_and_wait(topic, value, timestamp_ms=1 if is_saved else None)
                wait_until(lambda saved=saved: not is_saved or set(bucket.glob("arrivals/0*")) - saved, pause_s=0.01)
                time.sleep(0.02)  # separate samples

        for topic in "t", "other":
            old.create_topic(topic, configs=TIERED | {"internal.segment.bytes": "300"})
        write("t", numbered(4))
        wait_until(lambda: "other" in newest_snapshot(bucket).topic_ids)
        at_ms = time.time_ns() // 1_000_000
        time.sleep(0.2)  # longer than a notification is assumed to take
        write("other", numbered(count))
        write("t", numbered(count, 4))
        wait_offloaded(old.admin, "t", count + 3)
    restore(settings["ottla.remote.storage.url"], tmp_path / "new", at_ms=at_ms)
    for _ in range(2):
        with ottla.embedded(tmp_path / "new") as new:
            assert [record.value for record in new.records("t")] == numbered(4)
            assert new.records("other") == []


def test_arrivals_and_compacted_batches_are_deleted_once_no_restore_can_use_them(tmp_path: Path) -> None:
    with ottla.embedded(settings=bucket_settings(tmp_path)) as broker:
        broker.create_topic(configs=DISKLESS)
        broker.stop()
        folders, ages = ("arrivals", f"past/{'0' * 32}/0"), (0.99, 1.01)
        paths = {(name, age): tmp_path / name / f"{age * 100:.0f}-1" for name in folders for age in ages}
        for (_, age), path in paths.items():
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(b"x")
            os.utime(path, (0, time.time() - age * HISTORY_MS / 1000))
        broker.start()
        wait_until(lambda: all(path.exists() == (age < 1) for (_, age), path in paths.items()))
    assert sum(path.exists() for path in paths.values()) == 2


def test_the_mark_of_a_deleted_topic_goes_after_a_week_and_after_its_objects(tmp_path: Path) -> None:
    bucket = tmp_path / "bucket"
    settings = bucket_settings(bucket, ottla_remote_delete_delay_ms="3600000")
    with ottla.embedded(tmp_path / "data", settings=settings) as broker:
        for topic in "old", "young", "kept":
            produce(broker.bootstrap_servers, broker.create_topic(topic, configs=DISKLESS), numbered(2))
        wait_until(lambda: len(newest_snapshot(bucket).topic_ids) == 3)
        ids = newest_snapshot(bucket).topic_ids
        broker.admin.topics.delete(["old", "young"])
        marks = {age: bucket / layout.tombstone_key(ids[name], 0) for name, age in (("old", 1.01), ("young", 0.99))}
        wait_until(lambda: len(newest_snapshot(bucket).topic_ids) == 1)
    assert len(list(bucket.glob("topics/*/0/manifest"))) == 3
    for age, mark in marks.items():
        os.utime(mark, (0, time.time() - age * HISTORY_MS / 1000))
    with ottla.embedded(tmp_path / "data", settings=bucket_settings(bucket)):
        wait_until(lambda: not marks[1.01].exists() and len(list(bucket.glob("topics/*/0/manifest"))) == 1)
    assert marks[0.99].exists()
    assert not list(bucket.glob(f"{layout.topic_folder(ids['old'])}/*/*"))
    assert dry_run(settings["ottla.remote.storage.url"]).topics == ["kept"]
