"""The Iceberg sink with its counts lowered, and a new task for each commit. See docs/thresholds.md."""

from __future__ import annotations

import os
import random
from pathlib import Path
from typing import Any

import pyarrow as pa
import pytest

from ottla._objects.directory import DirectoryStore
from ottla.connect.api import Header
from tests.kit.tables import TIDY, Topic, Writer, by_polars, by_pyiceberg, read, sync, table_at, unused_files
from tests.kit.thresholds import Limits

# isort: split
from pyroaring import BitMap64  # the kit skips this module without the extra

from ottla.connect.connectors.iceberg import core, table
from ottla.connect.connectors.iceberg.files import encode

LOWERED = {
    "core.RUN_MIN": 3,
    "core.VERSIONS_KEPT": 1,
    "keys._PARAMETERS_MAX": 3,
    "table.DELETES_MAX": 6,
    "table.MANIFEST_ENTRIES_MAX": 3,
    "task.BATCH_ROWS": 4,
}


@pytest.mark.slow
@pytest.mark.parametrize("upsert", [False, True], ids=["append", "upsert"])
def test_the_table_equals_its_topic(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limits: Limits, upsert: bool
) -> None:
    monkeypatch.setattr(os, "fsync", lambda _: None)
    for name, value in LOWERED.items():
        limits.lower(f"connect.connectors.iceberg.{name}", value)
    topic, chance = Topic(), random.Random(0)
    for step in range(limits.either(12, 24)):
        topic.add_random(chance, *limits.either((10, 12), (5_500, 4_000)))
        sync(topic, tmp_path, upsert=upsert, **TIDY)
        if step % 4 == 3:
            topic.check(tmp_path, [by_pyiceberg], upsert=upsert)


@pytest.mark.soak
def test_more_live_files_than_a_manifest_takes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "fsync", lambda _: None)
    topic, chance, commits = Topic(), random.Random(0), table.MANIFEST_ENTRIES_MAX // 4 + 10
    for _ in range(5):
        with Writer(topic, DirectoryStore(tmp_path), target_file_bytes=1, **TIDY) as writer:
            for _ in range(commits):
                topic.add_random(chance, 30 if not any(topic.partitions) else 2)
                writer.sync()
            writer.finish()
    stored = table_at(tmp_path)
    counts = [len(each.fetch_manifest_entry(stored.io)) for each in stored.current_snapshot().manifests(stored.io)]
    assert max(counts) <= table.MANIFEST_ENTRIES_MAX < sum(counts)
    assert len(counts) < 30
    topic.check(tmp_path, [by_pyiceberg], upsert=False)
    assert not unused_files(tmp_path)


@pytest.mark.soak
def test_more_deleted_rows_than_a_merged_delete_file_takes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The rows go to the task's table as columns, because records would take minutes."""
    monkeypatch.setattr(os, "fsync", lambda _: None)
    monkeypatch.setattr(table, "DELETED_SHARE_MAX", 2)  # no data file is rewritten
    topic, step, steps = Topic(), table.DELETES_MAX // 20, 31
    topic.add({"n": 0}, b"0")
    sync(topic, tmp_path)
    for first in range(0, steps, 8):
        with Writer(topic, DirectoryStore(tmp_path)) as writer:
            writer.sync()
            stored, row = writer.task.table, table_at(tmp_path).scan(limit=1).to_arrow()
            for number in range(first, min(first + 8, steps)):
                numbers = range(1 + number * step, 1 + (number + 1) * step)
                rows = row.take([0] * step).set_column(row.column_names.index("n"), "n", pa.array(numbers))
                added = encode(rows.select(stored.schema.names).cast(stored.schema).to_batches(), stored.schema)
                offsets = stored.note(core.OFFSETS)
                stored.commit(offsets, added=added, deleted=BitMap64(numbers[1:]), operation="overwrite")
    counts = [file["record_count"] for file in table_at(tmp_path).inspect.delete_files().to_pylist()]
    assert table.DELETES_MAX // 4 <= max(counts) <= table.DELETES_MAX < sum(counts)
    assert len(counts) < steps // 2
    assert sorted(row["n"] for row in by_polars(tmp_path)) == [0, *range(1, 1 + steps * step, step)]


class MovingRows(Topic):
    """Change events whose old keys are in partition 0, and whose new keys are in partition 1."""

    def _event(self, operation: str, after: Any, key: int, partition: int, *headers: Header) -> None:
        self.add({"op": operation, "after": after, "source": {}}, {"id": key}, None, partition, *headers)

    def insert(self, key: int, text: str) -> None:
        self._event("c", {"id": key, "text": text}, key, 0)

    def leave(self, old: int, new: int) -> None:
        self._event("d", None, old, 0, Header("__debezium.newkey", {"id": new}))

    def arrive(self, old: int, new: int) -> None:
        row = {"id": new, "text": "__debezium_unavailable_value"}
        self._event("c", row, new, 1, Header("__debezium.oldkey", {"id": old}))


def test_a_moved_row_that_is_no_longer_kept_is_rejected(tmp_path: Path) -> None:
    topic = MovingRows()
    for key in range(18):
        topic.insert(key, f"text {key}")
        topic.leave(key, 100 + key)
        topic.arrive(key, 100 + key)
    rejected = sync(topic, tmp_path, upsert=True)
    assert [offset for offset, error in rejected if "REPLICA IDENTITY FULL" in error] == [0, 1]
    assert sync(topic, tmp_path, upsert=True) == []
    assert read(tmp_path) == [{"id": 100 + key, "text": f"text {key}"} for key in range(2, 18)]


def test_a_restart_between_the_halves_of_more_key_changes_than_are_kept(tmp_path: Path) -> None:
    """No row gets a wrong value: it is rejected, until the source sends its values."""
    topic = MovingRows()
    for key in range(18):
        topic.insert(key, f"text {key}")
        topic.leave(key, 100 + key)
    assert sync(topic, tmp_path, upsert=True) == []
    for key in range(18):
        topic.arrive(key, 100 + key)
    rejected = sync(topic, tmp_path, upsert=True)
    assert [offset for offset, error in rejected if "REPLICA IDENTITY FULL" in error] == list(range(18))
    topic.insert(117, "text 17")
    assert sync(topic, tmp_path, upsert=True) == []
    assert read(tmp_path) == [{"id": 117, "text": "text 17"}]


def test_a_kept_row_is_not_taken_for_a_later_row_of_its_key(tmp_path: Path) -> None:
    topic = MovingRows()
    topic.insert(1, "first")
    topic.leave(1, 2)
    topic.insert(1, "second")
    topic.arrive(1, 2)
    topic.arrive(1, 3)
    with Writer(topic, DirectoryStore(tmp_path), upsert=True) as writer:
        writer.sync()
        topic.leave(1, 3)
        writer.finish()
    assert read(tmp_path) == [{"id": 2, "text": "first"}, {"id": 3, "text": "second"}]
