"""The coordinators' CPU under sixteen confluent-kafka clients: `python -m bench.coordinators --jars .tools/java/lib`.

Kafka runs each load for a while before it is measured, so that its JIT has compiled the hot paths. Ottla has no JIT.
"""

from __future__ import annotations

import argparse
import itertools
import statistics
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, Producer, TopicPartition

from bench.report import Figures, rows, table
from bench.scenarios.model import Goal, Scenario
from bench.servers import ApacheKafka, Ottla, Server
from bench.wire import create_topic, find_coordinator

CLIENTS = 16
ROUNDS = 5
OTTLA_WARM_S = 3.0
TOPIC = "coordinated"
FIGURE = "CPU µs"

Load = Callable[[str, str], Iterator[None]]
"""Takes the bootstrap servers and a unique name, and yields after each operation."""


def commits(bootstrap: str, name: str) -> Iterator[None]:
    consumer: Any = Consumer({"bootstrap.servers": bootstrap, "group.id": name, "log_level": 0})
    for offset in itertools.count():
        consumer.commit(offsets=[TopicPartition(TOPIC, index, offset) for index in range(8)], asynchronous=False)
        yield


def transactions(bootstrap: str, name: str) -> Iterator[None]:
    consumer: Any = Consumer({"bootstrap.servers": bootstrap, "group.id": name, "log_level": 0})
    producer: Any = Producer({"bootstrap.servers": bootstrap, "transactional.id": name, "linger.ms": 0, "log_level": 0})
    producer.init_transactions()
    for offset in itertools.count():
        producer.begin_transaction()
        for index in range(2):
            producer.produce(TOPIC, b"v" * 100, partition=index)
        offsets = [TopicPartition(TOPIC, index, offset) for index in range(2)]
        producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata())
        producer.commit_transaction()
        yield


LOADS: dict[str, tuple[Load, float]] = {
    "synchronous commit of 8 partitions": (commits, 0.5),
    "transaction with 2 partitions and offsets": (transactions, 0.35),
}
"""Each load with its goal, as a share of Kafka's CPU."""


def cpu_us(server: Server, load: Load, *, warm_s: float, seconds: float) -> float:
    """Return the broker's CPU time per operation: the median of several rounds."""
    counts, is_over, costs_us = [0] * CLIENTS, threading.Event(), []

    def run(number: int) -> None:
        for _ in load(server.bootstrap, f"{load.__name__}-{number}"):
            counts[number] += 1
            if is_over.is_set():
                return

    with ThreadPoolExecutor(CLIENTS) as threads:
        clients = [threads.submit(run, number) for number in range(CLIENTS)]
        try:
            while not all(counts) and not any(client.done() for client in clients):
                time.sleep(0.1)
            time.sleep(warm_s)
            for _ in range(ROUNDS):
                before_s, before = server.cpu_seconds(), sum(counts)
                time.sleep(seconds / ROUNDS)
                costs_us.append((server.cpu_seconds() - before_s) / max(sum(counts) - before, 1) * 1e6)
        finally:
            is_over.set()
        for client in clients:
            client.result()
    return statistics.median(costs_us)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jars", type=Path, help="Kafka's jars; without them only Ottla runs")
    parser.add_argument("--warm-seconds", type=float, default=40)
    parser.add_argument("--seconds", type=float, default=20)
    arguments = parser.parse_args()
    found: dict[str, Figures] = {Ottla.name: {}, ApacheKafka.name: {}}
    with tempfile.TemporaryDirectory() as directory:
        servers: list[Server] = [Ottla(Path(directory, "ottla"))]
        if arguments.jars:
            servers.append(ApacheKafka(Path(directory, "kafka"), arguments.jars))
        for server in servers:
            warm_s = arguments.warm_seconds if isinstance(server, ApacheKafka) else OTTLA_WARM_S
            with server:
                create_topic(server.port, TOPIC, partitions=8)
                for number in range(CLIENTS):
                    find_coordinator(server.port, f"{commits.__name__}-{number}")
                for name, (load, _) in LOADS.items():
                    cost_us = cpu_us(server, load, warm_s=warm_s, seconds=arguments.seconds)
                    found[server.name][name] = {FIGURE: cost_us}
    goals = [Scenario(name, lambda *_: {}, (Goal(FIGURE, ratio_max=goal),)) for name, (_, goal) in LOADS.items()]
    print(table(rows(goals, found[ApacheKafka.name], found[Ottla.name])))


if __name__ == "__main__":
    main()
