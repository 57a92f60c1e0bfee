"""`ottla.client` against confluent-kafka, on one Ottla broker. The CPU time is that of all threads of this process."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from typing import Final

import confluent_kafka

from bench import records
from bench.harness import PATIENCE_S, Bench, Case, Figures, Metric, Sides, expect, percentile
from bench.records import PARTITIONS, new_topic
from bench.servers import Ottla, Server
from ottla.client import Consumer, Producer, TopicPartition, sync

CONFLUENT: Final = "confluent-kafka"
VALUE: Final = b"x" * 100
BATCH: Final = 10_000


def ottla_broker(bench: Bench) -> Sequence[Sequence[Server]]:
    """Start one Ottla broker, which both sides use."""
    node = Ottla(bench.directory)
    bench.callback(node.kill)
    node.start()
    return [[node]]


def connect(bench: Bench) -> tuple[str, sync.Admin]:
    """Return the address of the broker of `ottla_broker`, and a client for it."""
    servers = bench.servers[0][0].bootstrap
    return servers, bench.enter_context(sync.Admin(servers))


def _confluent_producer(servers: str, topic: str, **settings: object) -> confluent_kafka.Producer:
    return records.connected_producer({"bootstrap.servers": servers, "log_level": 0, **settings}, topic, 1)


def client_bulk(bench: Bench) -> Sides:
    (servers, admin), count = connect(bench), bench.scaled(300_000)

    async def ottla(topic: str) -> tuple[float, float]:
        async with Producer(servers) as producer:
            await producer.send_and_wait(topic, b"first")
            began_s = time.process_time()
            for _ in range(count):
                await producer.send(topic, VALUE)
            await producer.flush()
            send_s = time.process_time() - began_s
        async with Consumer(servers) as consumer:
            began_s, found = time.process_time(), 0
            await consumer.assign([TopicPartition(topic, index) for index in range(PARTITIONS)])
            batches = consumer.batches(max_records=BATCH)
            while found < count:
                found += sum(record.value == VALUE for record in await anext(batches))
            return send_s, time.process_time() - began_s

    def confluent(topic: str) -> tuple[float, float]:
        producer = _confluent_producer(servers, topic, **{"queue.buffering.max.messages": count + 1})
        began_s = time.process_time()
        for _ in range(count):
            producer.produce(topic, VALUE)
            producer.poll(0)  # as its documentation shows
        records.flush(producer)
        send_s = time.process_time() - began_s
        settings = {"group.id": topic, "enable.auto.commit": False, "fetch.queue.backoff.ms": 10}
        with closing(confluent_kafka.Consumer({"bootstrap.servers": servers, **settings})) as consumer:
            consumer.list_topics(topic, PATIENCE_S)
            began_s, found = time.process_time(), 0
            consumer.assign([confluent_kafka.TopicPartition(topic, index, 0) for index in range(PARTITIONS)])
            while found < count:
                found += sum(message.value() == VALUE for message in consumer.consume(BATCH, 0.05))
            return send_s, time.process_time() - began_s

    def run(load: Callable[[str], tuple[float, float]]) -> Figures:
        send_s, read_s = load(topic := new_topic(admin, "client", PARTITIONS))
        expect(records.record_count(admin, topic, PARTITIONS), count + 1, "records")
        admin.topics.delete(topic)
        return {
            Metric("Python client: CPU to send 100 B records in a loop", "µs per record"): send_s / count * 1e6,
            Metric("Python client: CPU to read them in batches", "µs per record"): read_s / count * 1e6,
        }

    return partial(run, lambda topic: asyncio.run(ottla(topic))), partial(run, confluent)


class _Events:
    """Times single events. Each is sent, acknowledged and read before the next; the first is not measured."""

    def __init__(self, count: int) -> None:
        self.values = [b"%0100d" % number for number in range(count + 1)]
        self._acknowledged_s: list[float] = []
        self._cpu_s: list[float] = []

    def on_acknowledged(self, sent_s: float) -> None:
        self._acknowledged_s.append(time.perf_counter() - sent_s)

    def on_read(self, value: object) -> None:
        expect(value, self.values[len(self._cpu_s)], "the consumed value")
        self._cpu_s.append(time.process_time())

    def figures(self, client: str) -> Figures:
        cpu_us = (self._cpu_s[-1] - self._cpu_s[0]) / (len(self._cpu_s) - 1) * 1e6
        what = f"Python client, {client}, one event at a time"
        return {
            Metric(f"{what}: CPU to send and read", "µs per event", client == "asyncio"): cpu_us,
            Metric(f"{what}: p50 to the acknowledgement", "µs"): percentile(self._acknowledged_s[1:], 0.5) * 1e6,
        }


def _confluent_events(servers: str, topic: str, events: _Events) -> None:
    config = {"bootstrap.servers": servers, "socket.nagle.disable": True}
    producer = confluent_kafka.Producer(config | {"enable.idempotence": True, "linger.ms": 0})
    producer.list_topics(topic, PATIENCE_S)
    with closing(confluent_kafka.Consumer(config | {"group.id": topic, "auto.offset.reset": "earliest"})) as consumer:
        consumer.subscribe([topic])
        for value in events.values:
            sent_s = time.perf_counter()
            producer.produce(topic, value)
            producer.flush(PATIENCE_S)
            events.on_acknowledged(sent_s)
            events.on_read((message := consumer.poll(PATIENCE_S)) and message.value())


def _blocking_events(servers: str, topic: str, events: _Events) -> None:
    with sync.Producer(servers) as producer, sync.Consumer(servers, group_id=topic) as consumer:
        consumer.subscribe(topic)
        consumed = iter(consumer)
        for value in events.values:
            sent_s = time.perf_counter()
            producer.send_and_wait(topic, value)
            events.on_acknowledged(sent_s)
            events.on_read(next(consumed).value)


async def _asyncio_events(servers: str, topic: str, events: _Events) -> None:
    async with Producer(servers) as producer, Consumer(servers, group_id=topic) as consumer:
        await consumer.subscribe(topic)
        for value in events.values:
            sent_s = time.perf_counter()
            await producer.send_and_wait(topic, value)
            events.on_acknowledged(sent_s)
            events.on_read((await anext(consumer)).value)


def _single_events(bench: Bench, client: str, ours: Callable[[str, str, _Events], None]) -> Sides:
    servers, admin = connect(bench)

    def run(load: Callable[[str, str, _Events], None]) -> Figures:
        load(servers, new_topic(admin, "events"), events := _Events(bench.scaled(1000)))
        return events.figures(client)

    return partial(run, ours), partial(run, _confluent_events)


def asyncio_events(bench: Bench) -> Sides:
    return _single_events(bench, "asyncio", lambda *arguments: asyncio.run(_asyncio_events(*arguments)))


def blocking_events(bench: Bench) -> Sides:
    return _single_events(bench, "blocking", _blocking_events)


CASES: Final = tuple(Case(each, CONFLUENT, ottla_broker) for each in (client_bulk, asyncio_events, blocking_events))
