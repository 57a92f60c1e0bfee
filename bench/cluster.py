"""Three brokers with three replicas and acks=all, against Apache Kafka."""

from __future__ import annotations

import contextlib
import random
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, Final

from bench import records
from bench.broker import KAFKA, KINDS
from bench.failover import PARTITIONS, PRODUCER, TOPIC, Load, wait_whole
from bench.harness import WARM_UP_S, Bench, Case, Figures, Metric, Sides, expect, percentile, wait
from bench.records import client_config
from bench.servers import Server
from ottla.client import NewTopic
from ottla.client.sync import Admin
from ottla.testing.cluster import free_ports

ROUND_S: Final = 1.5
RECORDS_PER_SECOND: Final = 1000

Cluster = Sequence[Server]


@contextlib.contextmanager
def started(create: Callable[[Path], Server]) -> Iterator[Cluster]:
    """Start three nodes, each a broker and a controller, and create the topic `load`."""
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as running:
        nodes, ports = [create(Path(directory) / name) for name in "123"], free_ports(6)
        voters = ",".join(f"{number}@127.0.0.1:{port}" for number, port in enumerate(ports[3:], 1))
        for number, node in enumerate(nodes):
            node.port = ports[number]
            node.settings = (
                f"node.id={number + 1}\ncontroller.quorum.voters={voters}\nmin.insync.replicas=2\n"
                f"listeners=PLAINTEXT://{node.bootstrap},CONTROLLER://127.0.0.1:{ports[number + 3]}\n"
            )
            running.callback(node.kill)
        with ThreadPoolExecutor(3) as threads:
            list(threads.map(lambda node: node.start(), nodes))
        with Admin(_servers(nodes)) as admin:
            wait(lambda: len(admin.describe_cluster().brokers) == 3, "three brokers")
            admin.topics.create([NewTopic(name=TOPIC, partitions=PARTITIONS, replication_factor=3)])
        wait_whole(_servers(nodes))
        yield nodes


def _servers(nodes: Cluster) -> str:
    return ",".join(node.bootstrap for node in nodes)


def clusters(bench: Bench) -> Sequence[Cluster]:
    return [bench.enter_context(started(kind)) for kind in KINDS]


def cluster_latency(bench: Bench) -> Sides:
    def run(nodes: Cluster) -> Figures:
        times_ms, count = [], bench.scaled(int(RECORDS_PER_SECOND * ROUND_S))

        def on_delivery(error: object, message: Any) -> None:
            expect(error, None, "the delivery's error")
            times_ms.append(message.latency() * 1e3)

        producer = records.connected_producer(client_config(nodes) | {"linger.ms": 0}, TOPIC, PARTITIONS)
        began_s = time.monotonic()
        for number in range(count):
            while time.monotonic() < began_s + number / RECORDS_PER_SECOND:
                producer.poll(0.001)  # a latency ends when its callback runs
            producer.produce(TOPIC, bytes(1000), partition=number % PARTITIONS, on_delivery=on_delivery)
            producer.poll(0)
        records.flush(producer)
        expect(len(times_ms), count, "acknowledged records")
        what = f"Three brokers: acknowledgement at {RECORDS_PER_SECOND} records/s"
        return {
            Metric(f"{what}, p50", "ms"): percentile(times_ms, 0.5),
            Metric(f"{what}, p99", "ms"): percentile(times_ms, 0.99),
        }

    return [partial(run, nodes) for nodes in bench.servers]


def cluster_throughput(bench: Bench) -> Sides:
    def run(nodes: Cluster) -> Figures:
        with Admin(_servers(nodes)) as admin:
            before = records.record_count(admin, TOPIC, PARTITIONS)
            produced = records.produce(nodes, client_config(nodes), TOPIC, 1000, ROUND_S * bench.scale)
            expect(records.record_count(admin, TOPIC, PARTITIONS) - before, produced.records + PARTITIONS, "records")
        return {
            Metric("Three brokers: throughput of 1000 B records", "MiB/s"): produced.mib_per_s,
            Metric("Three brokers: CPU of all three", "s per GB"): produced.cpu_s_per_gb,
            Metric("Three brokers: memory of all three", "MiB"): sum(node.resident_mib() for node in nodes),
        }

    return [partial(run, nodes) for nodes in bench.servers]


def idle_clusters(bench: Bench) -> Sequence[Cluster]:
    """Start new clusters, so that a killed node has no gigabytes to recover."""
    return clusters(bench)


def failover(bench: Bench) -> Sides:
    def run(nodes: Cluster) -> Figures:
        with Admin(_servers(nodes)) as admin:
            controller_id = admin.cluster.describe_quorum().leader_id
            leaders = {partition.leader_id for partition in admin.topics.describe(TOPIC)[0].partitions.values()}
        victim = nodes[random.choice(sorted(leaders - {controller_id})) - 1]
        load = Load({"bootstrap.servers": _servers(nodes), **PRODUCER})
        with load.running():
            time.sleep(random.random())  # librdkafka's timers tick once a second from its start
            victim.kill()
            load.wait_served()
        victim.start()
        wait_whole(_servers(nodes))
        return {Metric("Three brokers: pause in writes after `kill -9` of a leader", "s", True): load.longest_gap_s}

    return [partial(run, nodes) for nodes in bench.servers]


CASES: Final = (
    # On a small host, the compilers of three JVMs take the CPU from the load for minutes.
    Case(cluster_latency, KAFKA, clusters, warm_up_s=3 * WARM_UP_S),
    Case(cluster_throughput, KAFKA, clusters, warm_up_s=WARM_UP_S),
    Case(failover, KAFKA, idle_clusters, rounds=3, is_cold=True),
)
