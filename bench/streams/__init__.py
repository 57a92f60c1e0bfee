"""Ottla Streams against Kafka Streams and Quix Streams, on one Ottla broker.

In each round an application is paused, its input is written, and it resumes until it has committed all input.
It is then paused again, so that deferred work counts towards its next round.
"""

from __future__ import annotations

import random
import signal
import subprocess
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from bench import records
from bench.clients import connect, ottla_broker
from bench.harness import JARS, ROOT, WARM_UP_S, Bench, Case, Figures, Metric, Sides, expect, wait
from bench.servers import JAVA
from bench.streams.orders import LargeOrder, Order
from bench.tables import start_registry
from ottla.client import NewTopic, serializers
from ottla.client.sync import Consumer, Producer

HERE: Final = Path(__file__).parent
QUIX_PYTHON: Final = ROOT / ".tools/bench-quix/bin/python"
KEYS: Final = 20_000
PARTITIONS: Final = 2
COUNTRIES: Final = ("Czech Republic", "United Kingdom", "Liechtenstein", "United States")


def _input(load: str, count: int, registry: str) -> tuple[list[tuple[bytes, bytes]], int]:
    """Return the keys and values of one round, and what they add to the total of the results."""
    encode: Callable[[Order], bytes] = lambda order: order.model_dump_json().encode()  # noqa: E731
    if registry:  # Application.java reads its schemas from the subjects `Order` and `LargeOrder`
        serializers.avro(registry, LargeOrder, subject="LargeOrder").serialize(LargeOrder(id=0, item="", price=0))
        encode = serializers.avro(registry, Order, subject="Order").serialize
    chance, pairs, total = random.Random(0), [], 0
    for number in range(count):
        amount, item, price = chance.randrange(1000), f"item-{number % 9973:04}", number % 97 + 0.25
        order = Order(id=number, item=item, amount=amount, price=price, country=COUNTRIES[number % 4])
        pairs.append((b"user-%d" % chance.randrange(KEYS), encode(order)))
        total += {"count": 1, "avro-sum": amount}.get(load, amount >= 500)
    return pairs, total


def _compare(bench: Bench, load: str, peer: Sequence[object], count: int, cpu: Metric, memory: Metric | None) -> Sides:
    servers, admin = connect(bench)
    registry = start_registry(bench) if load.startswith("avro") else ""
    pairs, total = _input(load, bench.scaled(count), registry)

    def side(*command: object) -> Callable[[], Figures]:
        name = records.fresh(load)
        admin.topics.create([NewTopic(name=f"{name}-{end}", partitions=PARTITIONS) for end in ("in", "out")])
        program = bench.spawn(*command, load, servers, name, bench.directory / name, BENCH_REGISTRY=registry)
        rounds, latest = 0, {}
        reader = bench.enter_context(Consumer(servers, max_poll_records=10_000))
        reader.assign(records.end_offsets(admin, f"{name}-out", PARTITIONS))

        def result_total() -> int:
            """Return the number of results of a filter, or the sum of each key's last aggregate."""
            if load.endswith("filter"):
                return records.record_count(admin, f"{name}-out", PARTITIONS)
            latest.update((record.key, record.value) for batch in reader.read_to_end() for record in batch)
            return sum(map(int.from_bytes, latest.values()))

        def run() -> Figures:
            nonlocal rounds
            with Producer(servers) as producer:
                producer.send_many(pairs, topic=f"{name}-in")
            ends, before_s = records.end_offsets(admin, f"{name}-in", PARTITIONS), program.cpu_seconds()
            program.signal(signal.SIGCONT)
            program.wait_for(
                lambda: {key: found.offset for key, found in admin.offsets.committed(name, list(ends)).items()} == ends,
                "the commit of all input",
            )
            program.signal(signal.SIGSTOP)
            rounds += 1
            figures = {cpu: (program.cpu_seconds() - before_s) / len(pairs) * 1e6}
            wait(lambda: result_total() >= rounds * total, "the markers of the last transaction")
            expect(result_total(), rounds * total, "the total of the results")
            return figures | ({memory: program.resident_mib()} if memory else {})

        return run

    return side(sys.executable, HERE / "applications.py", "ottla"), side(*peer)


def _against_kafka_streams(bench: Bench, load: str, what: str, *, is_headline: bool = False) -> Sides:
    compiler = ["javac", "-proc:none", "-cp", f"{JARS}/*", "-d", bench.directory, HERE / "Application.java"]
    subprocess.run(compiler, check=True)
    java = [*JAVA, "-Xmx1G", f"-Djava.io.tmpdir={bench.directory}", "-cp", f"{bench.directory}:{JARS}/*", "Application"]
    cpu, memory = (
        Metric(f"Streams, {what}: CPU", "µs per record", is_headline),
        Metric(f"Streams, {what}: memory", "MiB"),
    )
    return _compare(bench, load, java, 300_000, cpu, memory if load == "avro-sum" else None)


def streams_filter(bench: Bench) -> Sides:
    return _against_kafka_streams(bench, "avro-filter", "filter and map typed Avro events", is_headline=True)


def streams_sum(bench: Bench) -> Sides:
    return _against_kafka_streams(bench, "avro-sum", "sum typed Avro events by key", is_headline=True)


def streams_count(bench: Bench) -> Sides:
    return _against_kafka_streams(bench, "count", "count strings by key")


def streams_quix(bench: Bench) -> Sides:
    cpu = Metric("Streams, filter and map JSON: CPU", "µs per record")
    return _compare(bench, "json-filter", [QUIX_PYTHON, HERE / "applications.py", "quix"], 50_000, cpu, None)


CASES: Final = (
    Case(streams_filter, "Kafka Streams", ottla_broker, warm_up_s=WARM_UP_S, extra="avro"),
    Case(streams_sum, "Kafka Streams", ottla_broker, warm_up_s=WARM_UP_S, extra="avro"),
    Case(streams_count, "Kafka Streams", ottla_broker, warm_up_s=WARM_UP_S),
    Case(streams_quix, "Quix Streams", ottla_broker, rounds=3),
)
