"""Fills the replicas of an embedded cluster, corrupts their files, and compares them afterwards."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from ottla._native import decode_batches
from ottla._protocol.messages.describe_log_dirs import DescribeLogDirsRequest, StorageCondition
from ottla._protocol.versions import ApiKey
from ottla.client import NewTopic
from ottla.errors import ErrorCode
from ottla.offline.segment import BatchAt, walk
from ottla.testing.embedded_broker import EmbeddedBroker
from ottla.testing.embedded_cluster import EmbeddedCluster
from tests.kit.operating import create_topic
from tests.kit.waiting import wait_until
from tests.kit.wire import Wire

VALUES: Final = [b"%04d" % number * 25 for number in range(1000)]
BATCH_RECORDS: Final = 50
SEGMENT_BATCHES: Final = 4
SEGMENT_RECORDS: Final = SEGMENT_BATCHES * BATCH_RECORDS
SEGMENTED: Final = {"internal.segment.bytes": "24000", "retention.ms": "-1"}
"""Settings with which `VALUES` take five segments."""


def fill(
    cluster: EmbeddedCluster, topic: str, replicas: Sequence[int] = (1, 2, 3), configs: dict[str, str] = SEGMENTED
) -> None:
    """Create a topic with one partition, and write `VALUES` to all of its replicas."""
    create_topic(cluster.bootstrap_servers, NewTopic(name=topic, assignments=[replicas], configs=configs))
    with Wire(cluster.brokers[replicas[0]].port) as wire:
        for start in range(0, len(VALUES), BATCH_RECORDS):
            assert wire.produce(topic, *VALUES[start : start + BATCH_RECORDS]).error_code is ErrorCode.NONE
    for broker_id in replicas:
        wait_served(cluster.brokers[broker_id], topic, VALUES)


def segments(broker: EmbeddedBroker, topic: str) -> list[Path]:
    return sorted((broker.data_dir / f"{topic}-0").glob("*.log"))


def flip_bit(path: Path, *, batch: int, byte: int = 100) -> None:
    """Change one byte of a segment's batch, in place."""
    position = [item.position for item in walk(path)][batch] + byte
    with path.open("r+b") as file:
        file.seek(position)
        flipped = file.read(1)[0] ^ 4
        file.seek(position)
        file.write(bytes([flipped]))


def stored_values(paths: Sequence[Path]) -> list[bytes | None]:
    """Return the values in segment files, which must be free of corruption."""
    items = [item for path in paths for item in walk(path)]
    batches = [item.batch for item in items if isinstance(item, BatchAt)]
    assert len(batches) == len(items), items
    return [record[3] for batch in batches for record in batch.records]


def served_values(broker: EmbeddedBroker, topic: str, offset: int = 0) -> list[bytes | None]:
    """Return what a broker's own replica serves, up to the first error."""
    found: list[bytes | None] = []
    with Wire(broker.port) as wire:
        while True:
            try:
                batches = decode_batches(wire.fetch(topic, offset).records or b"")
            except ValueError:
                return found
            if not batches:
                return found
            found += [record[3] for batch in batches for record in batch.records if record[0] >= offset]
            offset = batches[-1].last_offset + 1


def wait_served(broker: EmbeddedBroker, topic: str, values: Sequence[bytes | None], offset: int = 0) -> None:
    wait_until(
        lambda: served_values(broker, topic, offset) == list(values),
        lambda: f"{len(served_values(broker, topic, offset))} of {len(values)} values, {conditions(broker, topic)}",
    )


def wait_whole(cluster: EmbeddedCluster, topic: str, values: Sequence[bytes] = VALUES) -> None:
    """Wait until all replicas are in sync, and serve and store exactly these values."""

    def is_in_sync() -> bool:
        view = cluster.admin.topics.describe(topic)[0].partitions[0]
        return set(view.isr) == set(view.replicas)

    for broker_id in cluster.admin.topics.describe(topic)[0].partitions[0].replicas:
        wait_served(cluster.brokers[broker_id], topic, values)
        assert stored_values(segments(cluster.brokers[broker_id], topic)) == list(values)
    wait_until(is_in_sync)


def conditions(broker: EmbeddedBroker, topic: str) -> list[StorageCondition]:
    """Return what a broker reports about its replicas of a topic."""
    with Wire(broker.port) as wire:
        response = wire.request(ApiKey.DESCRIBE_LOG_DIRS, 4, DescribeLogDirsRequest(topics=(), include_storage=True))
    return [condition for condition in response.storage if condition.topic == topic]
