"""One broker, against Apache Kafka."""

from __future__ import annotations

import itertools
import shutil
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, Final

import confluent_kafka
import msgspec

from bench import records, wire
from bench.harness import JARS, PATIENCE_S, WARM_UP_S, Bench, Case, Figures, Metric, Sides, expect, percentile, wait
from bench.records import PARTITIONS, client_config, fresh
from bench.servers import ApacheKafka, Ottla, Server
from ottla._protocol.header import decode_response_frame
from ottla._protocol.messages.consumer_group_heartbeat import (
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatRequestTopicPartitions,
)
from ottla._protocol.messages.find_coordinator import FindCoordinatorRequest
from ottla._protocol.messages.heartbeat import HeartbeatRequest
from ottla._protocol.messages.metadata import MetadataRequest
from ottla._protocol.versions import ApiKey
from ottla.client.sync import Admin
from ottla.errors import ErrorCode
from ottla.testing.cluster import free_ports
from tests.kit.certificates import Authority

KAFKA: Final = ApacheKafka.name
KINDS: Final[tuple[Callable[[Path], Server], ...]] = (Ottla, partial(ApacheKafka, jars=JARS))
ROUND_S: Final = 1.0
VALUE: Final = b"x" * 100
PROMPT_DELETION: Final = "log.segment.delete.delay.ms=200\nlog.initial.task.delay.ms=1000\n"
"""Bulk rounds delete their topics. Files that lingered would be written back to disk during later rounds."""
LONG_SESSIONS: Final = "group.consumer.session.timeout.ms=600000\ngroup.consumer.max.session.timeout.ms=600000\n"
"""The members of `heartbeats` are silent while the other broker is prepared or measured."""


def brokers(bench: Bench) -> Sequence[Sequence[Server]]:
    """Start one broker of each kind, with a plaintext and a TLS listener."""
    nodes, authority = (
        [kind(bench.directory / str(side)) for side, kind in enumerate(KINDS)],
        Authority(bench.directory),
    )
    for node, tls_port in zip(nodes, free_ports(2), strict=True):
        listeners = f"PLAINTEXT://{node.bootstrap},SSL://127.0.0.1:{tls_port}"
        node.settings = PROMPT_DELETION + LONG_SESSIONS
        node.settings += f"ssl.keystore.type=PEM\nssl.keystore.location={authority.issue('node')}\n"
        if isinstance(node, ApacheKafka):
            node.settings += f"advertised.listeners={listeners}\n"
            listeners += f",CONTROLLER://127.0.0.1:{node.controller_port}"
            node.settings += "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SSL:SSL\n"
        node.settings += f"listeners={listeners}\n"
        node.tls_config = {
            "bootstrap.servers": f"127.0.0.1:{tls_port}",
            "security.protocol": "SSL",
            "ssl.ca.location": authority.trust_store,
        }
        bench.callback(node.kill)
        node.start()
        wait(partial(_has_coordinators, node), "the group coordinators", interval_s=0.2)
    return [[node] for node in nodes]


def _has_coordinators(node: Server) -> bool:
    """Return whether all partitions of the offsets topic are loaded. The first call creates it."""
    wire.request(node.port, ApiKey.FIND_COORDINATOR, 2, FindCoordinatorRequest(key="any", key_type=0))
    beats = (HeartbeatRequest(group_id=f"group-{number}", generation_id=1, member_id="x") for number in range(200))
    responses = (wire.request(node.port, ApiKey.HEARTBEAT, 2, beat) for beat in beats)
    return all(response.error_code is ErrorCode.UNKNOWN_MEMBER_ID for response in responses)


def _on_each(bench: Bench, run: Callable[[Server], Figures]) -> Sides:
    return [partial(run, node) for (node,) in bench.servers]


def _on_new(bench: Bench, run: Callable[[Server], Figures]) -> Sides:
    """Give each round a new broker without data."""

    def on_new(kind: Callable[[Path], Server]) -> Figures:
        node = kind(bench.directory / fresh("broker"))
        try:
            node.start()
            return run(node)
        finally:
            node.kill()
            shutil.rmtree(node.directory)

    return [partial(on_new, kind) for kind in KINDS]


def startup(bench: Bench) -> Sides:
    def run(node: Server) -> Figures:
        wire.create_topic(node.port, "first", partitions=1)
        took_s = time.monotonic() - node.started_s
        time.sleep(0.5 * bench.scale)
        return {
            Metric("Broker: startup to the first acknowledged record", "s", True): took_s,
            Metric("Broker: memory after startup", "MiB", True): node.resident_mib(),
        }

    return _on_new(bench, run)


def partitions(bench: Bench) -> Sides:
    count = bench.scaled(1000)

    def run(node: Server) -> Figures:
        wire.create_topic(node.port, "first", partitions=1)
        began_s = time.monotonic()
        wire.create_topic(node.port, "many", partitions=count)
        created_s, memory_mib = time.monotonic() - began_s, node.resident_mib()
        began_s = time.monotonic()
        wire.create_topics(node.port, ["more"], partitions=5 * count)
        return {
            Metric("1000 partitions: create them and write to each", "s"): created_s,
            Metric("1000 partitions: broker memory", "MiB"): memory_mib,
            Metric("5000 partitions: response to CreateTopics", "s"): time.monotonic() - began_s,
        }

    return _on_new(bench, run)


def _bulk(bench: Bench, node: Server, size: int, config: dict[str, Any]) -> tuple[records.Produced, float]:
    wire.create_topic(node.port, topic := fresh("bulk"), partitions=PARTITIONS)
    config = client_config([node]) | config
    produced = records.produce([node], config, topic, size, ROUND_S * bench.scale)
    consumed = records.consume([node], config, topic, size, produced.records)
    with Admin(node.bootstrap) as admin:
        admin.topics.delete(topic)
    time.sleep(0.3)  # the deletion must not run in the other broker's round
    return produced, consumed


def large_records(bench: Bench) -> Sides:
    def run(node: Server) -> Figures:
        produced, consumed = _bulk(bench, node, 1000, {})
        return {
            Metric("Produce 1000 B records: throughput of one producer", "MiB/s", True): produced.mib_per_s,
            Metric("Produce 1000 B records: broker CPU", "s per GB", True): produced.cpu_s_per_gb,
            Metric("Consume 1000 B records: broker CPU", "s per GB"): consumed,
            Metric("Broker: memory under that load", "MiB"): node.resident_mib(),
        }

    return _on_each(bench, run)


def small_records(bench: Bench) -> Sides:
    def run(node: Server) -> Figures:
        produced, consumed = _bulk(bench, node, 100, {})
        return {
            Metric("Produce 100 B records: broker CPU", "s per GB"): produced.cpu_s_per_gb,
            Metric("Consume 100 B records: broker CPU", "s per GB"): consumed,
        }

    return _on_each(bench, run)


def tls(bench: Bench) -> Sides:
    def run(node: Server) -> Figures:
        produced, consumed = _bulk(bench, node, 1000, node.tls_config)
        return {
            Metric("Produce 1000 B records over TLS: broker CPU", "s per GB"): produced.cpu_s_per_gb,
            Metric("Consume 1000 B records over TLS: broker CPU", "s per GB"): consumed,
        }

    return _on_each(bench, run)


def latency(bench: Bench) -> Sides:
    def side(node: Server) -> Callable[[], Figures]:
        wire.create_topic(node.port, topic := fresh("latency"), partitions=1)
        producer = records.connected_producer(client_config([node]) | {"linger.ms": 0}, topic, 1)
        consumer = confluent_kafka.Consumer(client_config([node]) | {"group.id": topic, "enable.auto.commit": False})
        bench.callback(consumer.close)
        consumer.assign([confluent_kafka.TopicPartition(topic, 0, 2)])

        def run() -> Figures:
            times_ms: list[float] = []
            until_s = time.monotonic() + ROUND_S * bench.scale
            while (began_s := time.monotonic()) < until_s:
                producer.produce(topic, value := b"%0100d" % len(times_ms), partition=0)
                message = consumer.poll(PATIENCE_S)
                times_ms.append((time.monotonic() - began_s) * 1e3)
                expect(message and message.value(), value, "the consumed value")
                producer.poll(0)
            return {
                Metric("One record from producer to consumer: p50", "ms"): percentile(times_ms, 0.5),
                Metric("One record from producer to consumer: p99", "ms"): percentile(times_ms, 0.99),
            }

        return run

    return [side(node) for (node,) in bench.servers]


def small_producers(bench: Bench) -> Sides:
    def run(node: Server) -> Figures:
        wire.create_topic(node.port, topic := fresh("small"), partitions=PARTITIONS)
        frames = [wire.produce_frame(topic, number % PARTITIONS, VALUE) for number in range(bench.scaled(500))]
        found = wire.paced(node, frames, interval_s=0.25, repeats=4)
        with Admin(node.bootstrap) as admin:
            expect(records.record_count(admin, topic, PARTITIONS), PARTITIONS + 5 * len(frames), "records")
        what = "500 producers that each send 4 records/s"
        return {
            Metric(f"{what}: broker CPU", "µs per request"): found.cpu_us,
            Metric(f"{what}: p99", "ms"): percentile(found.latencies_ms, 0.99),
        }

    return _on_each(bench, run)


def _commit_loop(config: dict[str, Any], consumer: Any, topic: str) -> Iterator[int]:
    del config
    for offset in itertools.count(1):
        offsets = [confluent_kafka.TopicPartition(topic, index, offset) for index in range(PARTITIONS)]
        consumer.commit(offsets=offsets, asynchronous=False)
        yield offset


def _transaction_loop(config: dict[str, Any], consumer: Any, topic: str) -> Iterator[int]:
    producer = confluent_kafka.Producer(config | {"transactional.id": fresh("transactions"), "linger.ms": 0})
    producer.init_transactions(PATIENCE_S)
    producer.list_topics(topic, PATIENCE_S)
    for offset in itertools.count(1):
        producer.begin_transaction()
        for index in range(2):
            producer.produce(topic, VALUE, partition=index)
        offsets = [confluent_kafka.TopicPartition(topic, index, offset) for index in range(2)]
        producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), PATIENCE_S)
        producer.commit_transaction(PATIENCE_S)
        yield offset


def _coordinated(bench: Bench, loop: Callable[..., Iterator[int]], clients: int, what: str, unit: str) -> Sides:
    """Run a loop in each of several clients. It yields the offset that it has committed, which counts from 1."""

    def side(node: Server) -> Callable[[], Figures]:
        wire.create_topic(node.port, topic := fresh("coordinated"), partitions=PARTITIONS)
        config, threads = client_config([node]), bench.enter_context(ThreadPoolExecutor(clients))
        consumers = [confluent_kafka.Consumer(config | {"group.id": fresh("group")}) for _ in range(clients)]
        for consumer in consumers:
            bench.callback(consumer.close)
        loops = [loop(config, consumer, topic) for consumer in consumers]
        offsets = list(threads.map(next, loops))

        def run() -> Figures:
            before, before_s, began_s = sum(offsets), node.cpu_seconds(), time.monotonic()
            until_s = began_s + ROUND_S * bench.scale
            offsets[:] = threads.map(lambda each: next(n for n in each if time.monotonic() > until_s), loops)
            took_s, cpu_s, count = time.monotonic() - began_s, node.cpu_seconds() - before_s, sum(offsets) - before
            first = [confluent_kafka.TopicPartition(topic, 0)]
            stored = threads.map(lambda each: each.committed(first, PATIENCE_S)[0].offset, consumers)
            expect(list(stored), offsets, "committed offsets")
            return {
                Metric(f"{what}: broker CPU", f"µs per {unit}"): cpu_s / count * 1e6,
                Metric(f"{what}: throughput", f"{unit}s/s"): count / took_s,
            }

        return run

    return [side(node) for (node,) in bench.servers]


def commits(bench: Bench) -> Sides:
    return _coordinated(bench, _commit_loop, 16, "Offset commits of 16 consumers", "commit")


def lone_commits(bench: Bench) -> Sides:
    return _coordinated(bench, _commit_loop, 1, "Offset commits of one consumer", "commit")


def transactions(bench: Bench) -> Sides:
    return _coordinated(bench, _transaction_loop, 16, "Transactions of 16 producers, with offsets", "transaction")


def _join(port: int, topic: str, count: int) -> list[ConsumerGroupHeartbeatRequest]:
    """Join members to a new group (KIP-848), and return their heartbeats once the assignment is stable."""
    group = fresh("group")
    joining = {"group_id": group, "rebalance_timeout_ms": 60_000, "subscribed_topic_names": (topic,)}
    beats = [ConsumerGroupHeartbeatRequest(member_id=f"{group}-{number}", **joining) for number in range(count)]

    def is_stable() -> bool:
        before = list(beats)
        for number, beat in enumerate(before):
            found = wire.request(port, ApiKey.CONSUMER_GROUP_HEARTBEAT, 1, beat)
            wire.check(found.error_code, "ConsumerGroupHeartbeat")
            owned = found.assignment and tuple(
                ConsumerGroupHeartbeatRequestTopicPartitions(**msgspec.structs.asdict(each))
                for each in found.assignment.topic_partitions
            )
            beats[number] = ConsumerGroupHeartbeatRequest(
                group_id=group, member_id=beat.member_id, member_epoch=found.member_epoch, topic_partitions=owned
            )
        return beats == before and len({beat.member_epoch for beat in beats}) == 1

    wait(is_stable, "a stable group", interval_s=0.001)
    return beats


def heartbeats(bench: Bench) -> Sides:
    def side(node: Server) -> Callable[[], Figures]:
        wire.create_topic(node.port, topic := fresh("subscribed"), partitions=10)
        threads = bench.enter_context(ThreadPoolExecutor(25))
        groups = threads.map(lambda _: _join(node.port, topic, 10), range(bench.scaled(100)))
        beats = [beat for group in groups for beat in group]
        send = partial(wire.request, node.port, ApiKey.CONSUMER_GROUP_HEARTBEAT, 1)
        bench.callback(lambda: list(threads.map(send, [msgspec.structs.replace(b, member_epoch=-1) for b in beats])))
        frames = [wire.framed(ApiKey.CONSUMER_GROUP_HEARTBEAT, 1, beat) for beat in beats]

        def run() -> Figures:
            found = wire.paced(node, frames, interval_s=1, repeats=1)
            for response in found.responses:
                decoded = decode_response_frame(ApiKey.CONSUMER_GROUP_HEARTBEAT, 1, response).message
                wire.check(decoded.error_code, "ConsumerGroupHeartbeat")
            what = "Heartbeats of 1000 members (KIP-848)"
            return {
                Metric(f"{what}: broker CPU", "µs per heartbeat"): found.cpu_us,
                Metric(f"{what}: p99", "ms"): percentile(found.latencies_ms, 0.99),
            }

        return run

    return [side(node) for (node,) in bench.servers]


def metadata(bench: Bench) -> Sides:
    count = bench.scaled(2000)
    frame = wire.framed(ApiKey.METADATA, 12, MetadataRequest(topics=None))

    def side(node: Server) -> Callable[[], Figures]:
        wire.create_topics(node.port, [fresh("listed") for _ in range(count - 1)], partitions=1)
        wire.create_topic(node.port, fresh("listed"), partitions=1)  # waits for the logs of the earlier topics too

        def run() -> Figures:
            found = wire.paced(node, [frame], interval_s=0, repeats=bench.scaled(40))
            topics = decode_response_frame(ApiKey.METADATA, 12, found.responses[-1]).message.topics
            expect(sum(topic.name.startswith("listed") for topic in topics), count, "listed topics")
            return {Metric("Metadata of 2000 topics: p50", "ms"): percentile(found.latencies_ms, 0.5)}

        return run

    return [side(node) for (node,) in bench.servers]


CASES: Final = (
    Case(startup, KAFKA, is_cold=True),
    Case(large_records, KAFKA, brokers, warm_up_s=WARM_UP_S),
    Case(small_records, KAFKA, brokers, warm_up_s=WARM_UP_S),
    Case(tls, KAFKA, brokers, warm_up_s=WARM_UP_S),
    Case(latency, KAFKA, brokers, warm_up_s=WARM_UP_S),
    Case(small_producers, KAFKA, brokers, warm_up_s=WARM_UP_S),
    Case(commits, KAFKA, brokers, warm_up_s=WARM_UP_S),
    Case(lone_commits, KAFKA, brokers, warm_up_s=WARM_UP_S),
    Case(transactions, KAFKA, brokers, warm_up_s=WARM_UP_S),
    Case(heartbeats, KAFKA, brokers, warm_up_s=WARM_UP_S),
    Case(metadata, KAFKA, brokers, warm_up_s=WARM_UP_S),
    Case(partitions, KAFKA, rounds=3, is_cold=True),
)
