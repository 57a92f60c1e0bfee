"""Objects in the bucket that no broker has written."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

import ottla
from ottla.broker.remote.core import layout
from ottla.offline.restore import dry_run, restore
from tests.kit.buckets import DISKLESS, bucket_settings, newest_snapshot, numbered, produce
from tests.kit.waiting import wait_until


def test_a_broker_and_a_restore_ignore_other_files(tmp_path: Path) -> None:
    bucket = tmp_path / "bucket"
    settings = bucket_settings(bucket, ottla_remote_delete_delay_ms="0")
    with ottla.embedded(tmp_path / "old", settings=settings) as old:
        produce(old.bootstrap_servers, old.create_topic("orders", configs=DISKLESS), numbered(2))
        wait_until(lambda: "orders" in newest_snapshot(bucket).topic_ids)
    topic = bucket / layout.topic_folder(newest_snapshot(bucket).topic_ids["orders"])
    shutil.copytree(topic / "0", topic / "0 copy")
    strays = [bucket / folder / "notes.txt" for folder in ("arrivals", "deleted", "metadata", "tails", "wal")]
    for path in strays:
        path.parent.mkdir(exist_ok=True)
        path.write_text("notes")
    with ottla.embedded(tmp_path / "old", settings=settings) as old:
        produce(old.bootstrap_servers, "orders", [b"later"])
    assert "orders" in dry_run(f"file://{bucket}").topics
    restore(f"file://{bucket}", tmp_path / "new", at_ms=2**42)
    with ottla.embedded(tmp_path / "new") as new:
        assert [record.value for record in new.records("orders")] == [*numbered(2), b"later"]
    assert all(path.exists() for path in strays)

    (topic / "0 copy").rename(topic / "200000")
    with pytest.raises(OSError, match=r"200000/manifest .* delete that folder"):
        dry_run(f"file://{bucket}")


def test_a_cluster_id_cannot_add_a_line_to_a_file() -> None:
    with pytest.raises(ValueError, match="cluster id"):
        layout.decode_cluster(memoryview(layout.seal(layout.Cluster(cluster_id="a\nnode.id=7"))))
