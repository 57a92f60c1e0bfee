"""`ottla.client` reads what Java, librdkafka and franz-go write, and they read what it writes.

Each side writes the same records: for each codec an aborted and a committed transaction, with keys of many lengths,
timestamps, a null value and repeated headers. All three views must be equal, the partitions included.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Any

import confluent_kafka
import pytest

from ottla.client.sync import Producer
from ottla.testing.inspector import Inspector
from tests.compat.batteries import GO, HERE, JAVA, run
from tests.kit.waiting import wait_until

CODECS: Any = ("none", "gzip", "snappy", "lz4", "zstd")
PARTITIONS = 7


def records(codec: str, commits: bool) -> Iterator[tuple[bytes, bytes | None, int, Any]]:
    for i in range(20):
        value = (b"v" * 20 * i or None) if commits else b"aborted"
        yield (codec + "é" * i).encode(), value, 1_700_000_000_000 + i, [("h", codec.encode()), ("h", None)]


def line(partition: int, timestamp_ms: int, value: bytes | None, headers: Any) -> str:
    def text(data: bytes | None) -> str:
        return "null" if data is None else data.decode()

    return " ".join([str(partition), str(timestamp_ms), text(value), *(f"{k}={text(v)}" for k, v in headers)])


def librdkafka(servers: str, write: str, read: str) -> dict[str, str]:
    for codec in CODECS:
        settings = {"compression.type": codec, "transactional.id": write + codec, "partitioner": "murmur2_random"}
        producer = confluent_kafka.Producer({"bootstrap.servers": servers, **settings})
        producer.list_topics(write, timeout=60)
        producer.init_transactions(60)
        for commits in (False, True):
            producer.begin_transaction()
            for key, value, timestamp_ms, headers in records(codec, commits):
                producer.produce(write, value, key, timestamp=timestamp_ms, headers=headers)
            assert producer.flush(60) == 0
            (producer.commit_transaction if commits else producer.abort_transaction)(60)
    consumer = confluent_kafka.Consumer({"bootstrap.servers": servers, "group.id": read, "check.crcs": True})
    consumer.assign([confluent_kafka.TopicPartition(read, index, 0) for index in range(PARTITIONS)])
    found = consumer.consume(100, 60)
    consumer.close()
    return {m.key().hex(): line(m.partition(), m.timestamp()[1], m.value(), m.headers()) for m in found}


OTHERS = {
    "Java": partial(run, *JAVA, "-XX:TieredStopAtLevel=1", HERE / "interop/Interop.java"),
    "franz-go": partial(run, GO / "interop"),
    "librdkafka": librdkafka,
}


@pytest.mark.parametrize("other", OTHERS)
def test_both_sides_write_and_read_the_same(bootstrap: str, other: str, request: pytest.FixtureRequest) -> None:
    inspector = Inspector(bootstrap)
    request.addfinalizer(inspector.close_clients)
    ours, theirs = (inspector.create_topic(partitions=PARTITIONS, configs={"retention.ms": "-1"}) for _ in range(2))
    written = {}
    for codec in CODECS:
        with Producer(bootstrap, compression_type=codec, transactional_id=ours, linger_ms=0) as producer:
            for commits in (False, True):
                producer.begin_transaction()
                for key, value, timestamp_ms, headers in records(codec, commits):
                    delivery = producer.send(ours, value, key=key, timestamp_ms=timestamp_ms, headers=headers)
                    written[key.hex()] = line(delivery.partition, timestamp_ms, value, headers)
                producer.flush()
                (producer.commit_transaction if commits else producer.abort_transaction)()

    assert OTHERS[other](bootstrap, theirs, ours) == written

    wait_until(lambda: len(inspector.records(theirs, read_committed=True)) >= len(written))
    read = inspector.records(theirs, read_committed=True)
    assert sorted((r.key.hex(), line(r.partition, r.timestamp_ms, r.value, r.headers)) for r in read) == sorted(
        written.items()
    )
    assert len(inspector.records(theirs)) == 2 * len(written)
