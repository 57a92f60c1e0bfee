"""Settings and checks for brokers with a bucket."""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from ottla.broker.metadata.core.image import EMPTY_IMAGE, MetadataImage
from ottla.broker.remote.core.snapshot import decode_snapshot
from ottla.client import TopicPartition
from ottla.client.sync import Admin, Consumer, Producer
from tests.kit.waiting import wait_until

EARLIEST_LOCAL, LATEST_TIERED, PENDING_UPLOAD = -4, -5, -6
TIERED: Final = {"remote.storage.enable": "true", "internal.segment.bytes": "1000", "local.retention.bytes": "1"}
DISKLESS: Final = {"diskless.enable": "true"}


def bucket_settings(location: Path | str, **more: str) -> dict[str, str]:
    """Return settings under which everything happens at once. In `more`, `_` stands for `.`."""
    return {
        "ottla.remote.storage.url": f"file://{location}" if isinstance(location, Path) else location,
        "remote.log.storage.system.enable": "true",
        "remote.log.manager.task.interval.ms": "50",
        "ottla.diskless.interval.ms": "5",
        "ottla.remote.delete.delay.ms": "0",
        **{name.replace("_", "."): value for name, value in more.items()},
    }


def storage_settings(directory: Path) -> dict[str, str]:
    """Make all topics tiered or diskless, with short segments, if OTTLA_COMPAT_STORAGE says so."""
    if not (storage := os.environ.get("OTTLA_COMPAT_STORAGE")):
        return {}
    more = {"ottla_topic_storage_default": storage, "ottla_remote_delete_delay_ms": "5000"}
    more["log_retention_ms"] = "-1"  # some tests write old timestamps, and retention is checked at once
    return bucket_settings(directory / "bucket", log_roll_ms="200", log_local_retention_bytes="1", **more)


def newest_snapshot(bucket: Path) -> MetadataImage:
    path = max(bucket.glob("metadata/*.checkpoint"), default=None)
    return EMPTY_IMAGE if path is None else decode_snapshot(path.read_bytes())


def numbered(count: int, start: int = 0) -> list[bytes]:
    return [b"%05d" % number * 40 for number in range(start, start + count)]


def produce(servers: str, topic: str, values: Iterable[bytes]) -> None:
    """Write each value in a separate batch."""
    with Producer(servers) as producer:
        for value in values:
            producer.send(topic, value, partition=0)
            producer.flush()


def consume(servers: str, topic: str, count: int, **settings: str) -> list[bytes | None]:
    """Read at least `count` values from the start of partition 0."""
    found: list[bytes | None] = []
    with Consumer(servers, auto_offset_reset="earliest", **settings) as consumer:
        consumer.assign([TopicPartition(topic, 0)])
        wait_until(lambda: found.extend(r.value for r in consumer.poll(100)) or len(found) >= count, lambda: len(found))
    return found


def listed(admin: Admin, topic: str, timestamp: int) -> int:
    at = TopicPartition(topic, 0)
    return admin.offsets.list_offsets({at: timestamp})[at].offset


def wait_offloaded(admin: Admin, topic: str, offset: int) -> None:
    """Wait until the leader has deleted its records below `offset`."""
    wait_until(lambda: listed(admin, topic, EARLIEST_LOCAL) >= offset, f"{topic} still has its local segments")
