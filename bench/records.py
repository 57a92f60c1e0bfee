"""Topics, and bulk loads from confluent-kafka, which is the same client for every broker."""

from __future__ import annotations

import itertools
import mmap
import os
import time
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

import confluent_kafka

from bench.harness import PATIENCE_S, expect
from bench.servers import Server
from ottla.client import LATEST, NewTopic, TopicPartition
from ottla.client.sync import Admin

PARTITIONS: Final = 6
_NUMBERS: Final = itertools.count()


def fresh(prefix: str) -> str:
    """Return a name that this run has not used."""
    return f"{prefix}-{next(_NUMBERS)}"


def new_topic(admin: Admin, prefix: str, partitions: int = 1) -> str:
    admin.topics.create([NewTopic(name=(name := fresh(prefix)), partitions=partitions)])
    return name


def end_offsets(admin: Admin, topic: str, partitions: int) -> dict[TopicPartition, int]:
    found = admin.offsets.list_offsets({TopicPartition(topic, index): LATEST for index in range(partitions)})
    return {partition: each.offset for partition, each in found.items()}


def record_count(admin: Admin, topic: str, partitions: int = 1) -> int:
    return sum(end_offsets(admin, topic, partitions).values())


def client_config(nodes: Sequence[Server]) -> dict[str, Any]:
    servers = ",".join(node.bootstrap for node in nodes)
    return {"bootstrap.servers": servers, "log_level": 0, "socket.nagle.disable": True}


def total_cpu_seconds(nodes: Sequence[Server]) -> float:
    return sum(node.cpu_seconds() for node in nodes)


def flush(producer: confluent_kafka.Producer) -> None:
    expect(producer.flush(PATIENCE_S), 0, "unacknowledged records")


def connected_producer(config: Mapping[str, Any], topic: str, partitions: int) -> confluent_kafka.Producer:
    """Return an idempotent producer with acks=all that has written one record to each partition."""
    producer = confluent_kafka.Producer({**config, "enable.idempotence": True, "retry.backoff.ms": 20})
    producer.list_topics(topic, PATIENCE_S)
    for index in range(partitions):
        producer.produce(topic, b"first", partition=index)
    flush(producer)
    return producer


class Produced(NamedTuple):
    records: int
    mib_per_s: float
    cpu_s_per_gb: float


def produce(nodes: Sequence[Server], config: Mapping[str, Any], topic: str, size: int, seconds: float) -> Produced:
    """Produce values of `size` bytes at full speed, after one unmeasured record for each partition."""
    # A hypervisor maps a page when the guest first touches it, which would count as the broker's CPU time.
    mmap.mmap(-1, int(seconds * 2**29), flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS | mmap.MAP_POPULATE).close()
    tuning = {"linger.ms": 5, "batch.size": 131_072, "queue.buffering.max.kbytes": 16_384}
    producer = connected_producer({**config, **tuning}, topic, PARTITIONS)
    value, records, run = os.urandom(size), 0, 120_000 // size
    before_s, began_s = total_cpu_seconds(nodes), time.monotonic()
    while not records or time.monotonic() < began_s + seconds:
        try:
            for _ in range(run):
                producer.produce(topic, value, partition=records // run % PARTITIONS)
                records += 1
            producer.poll(0)
        except BufferError:
            producer.poll(0.002)
    flush(producer)
    mib_per_s = records * size / 2**20 / (time.monotonic() - began_s)
    return Produced(records, mib_per_s, (total_cpu_seconds(nodes) - before_s) / (records * size / 1e9))


def consume(nodes: Sequence[Server], config: Mapping[str, Any], topic: str, size: int, records: int) -> float:
    """Read a topic that holds `records` values of `size` bytes. Return the brokers' CPU seconds per GB."""
    settings = {"group.id": "bulk", "enable.auto.commit": False, "fetch.queue.backoff.ms": 10}
    consumer = confluent_kafka.Consumer({**config, **settings})
    try:
        consumer.list_topics(topic, PATIENCE_S)
        before_s, deadline_s, found = total_cpu_seconds(nodes), time.monotonic() + PATIENCE_S, 0
        consumer.assign([confluent_kafka.TopicPartition(topic, index, 0) for index in range(PARTITIONS)])
        while found < records and time.monotonic() < deadline_s:
            found += sum(len(message) == size for message in consumer.consume(10_000, 0.02))
        cpu_s = total_cpu_seconds(nodes) - before_s
    finally:
        consumer.close()
    expect(found, records, "consumed records")
    return cpu_s / (records * size / 1e9)
