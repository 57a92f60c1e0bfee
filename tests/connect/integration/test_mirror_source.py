"""MirrorSource, which copies to any Kafka cluster by producing each record again."""

from __future__ import annotations

import json
import random
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Any, cast

import pytest
import trio

from ottla import embedded
from ottla.client import EARLIEST, LATEST, NewTopic, TopicPartition
from ottla.client.sync import Admin, Consumer, Producer
from ottla.connect.api import RetriableError
from ottla.connect.connectors.mirror.connectors import MirrorSourceConfig, MirrorSourceTask
from tests.kit.connect_worker import alone
from tests.kit.waiting import wait_until

HOUR_MS = 3_600_000
EAGER = {"log.retention.check.interval.ms": "50", "log.initial.task.delay.ms": "0"}
LIMITED = {"retention.bytes": "100000", "segment.bytes": "1048576"}


class Cluster:
    def __init__(self, servers: str, admin: Admin) -> None:
        self.servers, self.admin = servers, admin

    def create(self, topic: str, configs: Mapping[str, str]) -> None:
        self.admin.topics.create([NewTopic(name=topic, partitions=1, configs=configs)])

    def write(self, topic: str, values: Sequence[bytes], codec: Any = "zstd", *, age_ms: int = 0) -> None:
        """Write batches that are much larger than those of the copy."""
        with Producer(self.servers, compression_type=codec, batch_size=8 << 20, linger_ms=60_000) as producer:
            for value in values:
                producer.send(topic, value, timestamp_ms=time.time_ns() // 1_000_000 - age_ms)

    def values(self, topic: str) -> list[bytes | None]:
        with Consumer(self.servers, auto_offset_reset="earliest", isolation_level="read_committed") as consumer:
            consumer.assign([TopicPartition(topic, 0)])
            return [record.value for batch in consumer.read_to_end() for record in batch]

    def offset(self, topic: str, which: int) -> int:
        if topic not in [view.name for view in self.admin.topics.list_topics()]:
            return 0
        return self.admin.offsets.list_offsets({(at := TopicPartition(topic, 0)): which})[at].offset

    def size(self, topic: str) -> int:
        (broker,) = self.admin.describe_cluster().brokers
        return self.admin.replicas.log_dirs(broker.node_id, [TopicPartition(topic, 0)])[0].size_bytes

    def retained(self, topic: str) -> list[bytes | None]:
        """Return the values after a whole pass of retention."""
        for _ in range(2):
            self.create(name := f"expired-{time.monotonic_ns()}", {"cleanup.policy": "delete", "retention.ms": "1"})
            self.write(name, [b"v"], age_ms=HOUR_MS)
            wait_until(lambda: self.offset(name, EARLIEST))
        return self.values(topic)


def cluster(settings: Mapping[str, str]) -> Iterator[Cluster]:
    with embedded(settings=settings) as broker, Admin(broker.bootstrap_servers) as admin:
        yield Cluster(broker.bootstrap_servers, admin)


@pytest.fixture(scope="module")
def old() -> Iterator[Cluster]:
    yield from cluster(EAGER)


@pytest.fixture(scope="module")
def new() -> Iterator[Cluster]:
    yield from cluster(EAGER)


def orders(count: int) -> list[bytes]:
    chance = random.Random(0)
    order = {"status": "shipped", "note": "leave the parcel at the front desk of the building, and ring twice" * 2}
    return [json.dumps(order | {"id": n, "customer": chance.randbytes(20).hex()}).encode() for n in range(count)]


def similar(count: int, start: int = 0) -> list[bytes]:
    """Return values of 50 kB that take little space only together, in a large batch of zstd."""
    return [b"%d" % number + random.Random(0).randbytes(50_000) for number in range(start, start + count)]


def recreate(servers: str, topic: str, count: int, *, partitions: int = 2) -> None:
    """Create a topic with `count` records in partition 0, in place of any earlier one."""
    with Admin(servers) as admin:
        if topic in [view.name for view in admin.topics.list_topics()]:
            admin.topics.delete(topic)
        admin.topics.create([NewTopic(name=topic, partitions=partitions)])
    with Producer(servers) as producer:
        for number in range(count):
            producer.send(topic, b"%d of %d" % (number, count), partition=0)


class Context:
    """The part of a source task's context that MirrorSource uses."""

    task, client_settings = 0, None

    def __init__(self, resources: AsyncExitStack, offsets: dict[int, Any]) -> None:
        self.resources, self._offsets = resources, offsets

    def offset(self, partition: Any) -> Any:
        return self._offsets.get(partition["partition"], {})


@pytest.mark.parametrize("count", [4, 25])
def test_mirror_source_copies_a_recreated_topic_from_its_beginning(old: Cluster, count: int) -> None:
    servers, offsets = old.servers, dict[int, Any]()

    async def copy(*counts: int) -> None:
        async with AsyncExitStack() as resources:
            config = MirrorSourceConfig(source_cluster_bootstrap_servers=servers, topics=("mirrored",))
            task = MirrorSourceTask(config, cast(Any, Context(resources, offsets)))
            for wanted in counts:
                await trio.to_thread.run_sync(recreate, servers, "mirrored", wanted)
                if wanted == counts[0]:
                    await task.start()
                values: list[Any] = []
                with trio.fail_after(120):
                    while len(values) < wanted:
                        with suppress(RetriableError):
                            for record in await task.poll():
                                values.append(record.value)
                                offsets[0] = record.source_offset
                assert values == [b"%d of %d" % (number, wanted) for number in range(wanted)]

    trio.run(copy, 10, count)  # the topic is recreated while the task runs
    trio.run(copy, 30)  # the topic is recreated while the task is stopped


@pytest.mark.slow
def test_mirror_source_retains_what_the_source_retains(old: Cluster, new: Cluster, tmp_path: Path) -> None:
    topics = {"mirror-larger": similar(50), "mirror-orders": orders(3000)}
    for topic, values in topics.items():
        old.create(topic, LIMITED if topic == "mirror-larger" else {})
        old.write(topic, values, age_ms=24 * HOUR_MS)
    config = {
        "name": "mirror",
        "connector.class": "MirrorSource",
        "source.cluster.bootstrap.servers": old.servers,
        "topics": "mirror-.*",
        "refresh.topics.interval.seconds": "1",
    }
    (file := tmp_path / "mirror.json").write_text(json.dumps(config))
    log = (tmp_path / "worker.log").read_text
    with alone(new.servers, tmp_path, file):
        for topic, values in topics.items():
            wait_until(lambda: new.offset(f"source.{topic}", LATEST) == len(values), log)  # noqa: B023
            assert new.retained(f"source.{topic}") == values
        assert new.size("source.mirror-orders") < 1.3 * old.size("mirror-orders")
        # The copy has no size limit, so the connector deletes what the source has deleted.
        old.admin.topics.delete_records({TopicPartition("mirror-larger", 0): 12})
        wait_until(lambda: new.offset("source.mirror-larger", EARLIEST), log)
        assert new.values("source.mirror-larger") == similar(38, 12)
