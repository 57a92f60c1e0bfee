"""What each client does in each case. Every function returns seconds for one record."""

from __future__ import annotations

import statistics
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import anyio
import confluent_kafka

from ottla.client import Consumer, Producer, TopicPartition, sync

PARTITIONS = 6
VALUE = b"x" * 100
BATCH = 10_000
ROUND_TRIPS = 1_000
cpu_s = time.process_time
"""User and system time of all threads."""

Case = Callable[[str, str, int], float]


def confluent_produce(servers: str, topic: str, count: int, *, polls_each: bool = True) -> float:
    """`poll(0)` after each `produce` is what its documentation shows."""
    settings = {"linger.ms": 5, "queue.buffering.max.messages": count, "enable.idempotence": True}
    producer = confluent_kafka.Producer({"bootstrap.servers": servers, **settings})
    producer.produce(topic, VALUE)
    producer.flush()
    started = cpu_s()
    for _ in range(count // BATCH):
        for _ in range(BATCH):
            producer.produce(topic, VALUE)
            if polls_each:
                producer.poll(0)
        producer.poll(0)
    producer.flush()
    return (cpu_s() - started) / count


async def produce(servers: str, topic: str, count: int, *, many: bool = False) -> float:
    async with Producer(servers) as producer:
        await producer.send_and_wait(topic, VALUE)
        started = cpu_s()
        if many:
            await producer.send_many((VALUE for _ in range(count)), topic=topic)
        else:
            for _ in range(count):
                await producer.send(topic, VALUE)
        await producer.flush()
        return (cpu_s() - started) / count


def blocking_produce(servers: str, topic: str, count: int, *, many: bool = False) -> float:
    with sync.Producer(servers) as producer:
        producer.send_and_wait(topic, VALUE)
        started = cpu_s()
        if many:
            producer.send_many((VALUE for _ in range(count)), topic=topic)
        else:
            for _ in range(count):
                producer.send(topic, VALUE)
        producer.flush()
        return (cpu_s() - started) / count


def confluent_consume(servers: str, topic: str, count: int) -> float:
    settings = {"group.id": "g", "enable.auto.commit": False, "fetch.queue.backoff.ms": 10}
    consumer = confluent_kafka.Consumer({"bootstrap.servers": servers, **settings})
    consumer.list_topics(topic)
    started, size_bytes = cpu_s(), 0
    consumer.assign([confluent_kafka.TopicPartition(topic, i, 0) for i in range(PARTITIONS)])
    while size_bytes < count * len(VALUE):
        for message in consumer.consume(BATCH, 1):
            size_bytes += len(message.value())
    spent = cpu_s() - started
    consumer.close()
    return spent / count


def _load_arrow() -> None:
    """Imports are not measured."""
    from ottla.client import RecordSlice
    from ottla.client._consumer.arrow import record_batch

    record_batch(RecordSlice([]))


async def consume(servers: str, topic: str, count: int, *, arrow: bool = False) -> float:
    if arrow:
        _load_arrow()
    async with Consumer(servers, auto_offset_reset="earliest") as consumer:
        await consumer.assign([TopicPartition(topic, i) for i in range(PARTITIONS)])
        batches = consumer.arrow(max_records=BATCH) if arrow else consumer.batches(max_records=BATCH)
        started, size_bytes = cpu_s(), 0
        while size_bytes < count * len(VALUE):
            size_bytes += _size(await anext(batches))
        return (cpu_s() - started) / count


def blocking_consume(servers: str, topic: str, count: int, *, arrow: bool = False) -> float:
    if arrow:
        _load_arrow()
    with sync.Consumer(servers, auto_offset_reset="earliest") as consumer:
        consumer.assign([TopicPartition(topic, i) for i in range(PARTITIONS)])
        batches = consumer.arrow(max_records=BATCH) if arrow else consumer.batches(max_records=BATCH)
        started, size_bytes = cpu_s(), 0
        while size_bytes < count * len(VALUE):
            size_bytes += _size(next(batches))
        return (cpu_s() - started) / count


def _size(batch: Any) -> int:
    if not isinstance(batch, list):
        return batch.column("value").total_values_length
    size_bytes = 0
    for record in batch:
        size_bytes += len(record.value)
    return size_bytes


def _median_s(round_trip: Callable[[], object]) -> float:
    times = []
    for _ in range(ROUND_TRIPS):
        started = time.perf_counter()
        round_trip()
        times.append(time.perf_counter() - started)
    return statistics.median(times)


def confluent_latency(servers: str, topic: str, _: int) -> float:
    settings = {"linger.ms": 0, "enable.idempotence": True, "socket.nagle.disable": True}
    producer = confluent_kafka.Producer({"bootstrap.servers": servers, **settings})
    return _median_s(lambda: (producer.produce(topic, VALUE, partition=0), producer.flush()))


def blocking_latency(servers: str, topic: str, _: int) -> float:
    with sync.Producer(servers, linger_ms=0) as producer:
        return _median_s(lambda: producer.send_and_wait(topic, VALUE, partition=0))


async def latency(servers: str, topic: str, _: int) -> float:
    async with Producer(servers, linger_ms=0) as producer:
        times = []
        for _ in range(ROUND_TRIPS):
            started = time.perf_counter()
            await producer.send_and_wait(topic, VALUE, partition=0)
            times.append(time.perf_counter() - started)
        return statistics.median(times)


def _faces(theirs: Case, awaited: Callable[..., Awaitable[float]], blocking: Case, **how: bool) -> dict[str, Case]:
    loops = {name: partial(anyio.run, partial(awaited, **how), backend=name) for name in ("asyncio", "trio")}
    return {"confluent": theirs, **loops, "blocking": partial(blocking, **how)}


CASES: dict[str, dict[str, Case]] = {
    "produce": _faces(confluent_produce, produce, blocking_produce),
    "send_many": _faces(partial(confluent_produce, polls_each=False), produce, blocking_produce, many=True),
    "consume": _faces(confluent_consume, consume, blocking_consume),
    "arrow": _faces(confluent_consume, consume, blocking_consume, arrow=True),
    "latency": _faces(confluent_latency, latency, blocking_latency),
}

if __name__ == "__main__":
    import sys

    case, client, servers, topic, count = sys.argv[1:]
    print(CASES[case][client](servers, topic, int(count)))
