"""Cost against the number of quiet partitions: `python -m bench.scale --sizes 2000 30000`.

One cluster of three brokers grows in steps, and each step is compared with the same cluster when it was empty. The
load is one producer that sends one record at a time to one partition. At the end, one broker is killed.
`bench.quiet` has the figures for consumers, groups and producers.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from confluent_kafka import Producer

from bench import pages
from bench.cluster import PATIENCE_S, Cluster, started
from bench.servers import Ottla, Server
from bench.wire import check, round_trip
from ottla._protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest
from ottla._protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from ottla._protocol.versions import ApiKey

PARTITIONS_PER_TOPIC = 500
ROUNDS = 5
ROUND_RECORDS = 2_000
IDLE_S = 60.0
"""Long enough to include the checkpoints, which are written once a minute."""
SETTLE_S = 3.0


def cpu_s(cluster: Cluster) -> float:
    return sum(node.cpu_seconds() for node in cluster)


def create(node: Server, topic: str, partitions: int) -> None:
    wanted = CreatableTopic(name=topic, num_partitions=partitions, replication_factor=3)
    request = CreateTopicsRequest(topics=(wanted,), timeout_ms=int(PATIENCE_S * 1000))
    check(round_trip(node.port, ApiKey.CREATE_TOPICS, 7, request).topics[0].error_code, f"creating {topic}")


def leaders(node: Server, topic: str) -> set[int]:
    """Return the leaders of a topic's partitions; empty if the node does not know the topic yet."""
    request = MetadataRequest(topics=(MetadataRequestTopic(name=topic),), allow_auto_topic_creation=False)
    return {
        partition.leader_id for partition in round_trip(node.port, ApiKey.METADATA, 9, request).topics[0].partitions
    }


def events(cluster: Cluster, *names: str) -> int:
    """Count the lines of the nodes' logs that report one of these events."""
    lines = (line for node in cluster for line in (node.directory / "broker.log").read_text().splitlines())
    return sum(any(name in line for name in names) for line in lines)


def round_trips(cluster: Cluster) -> dict[str, float]:
    settings = {"linger.ms": 0, "acks": "all", "socket.nagle.disable": True, "log_level": 0}
    producer: Any = Producer({"bootstrap.servers": cluster[0].bootstrap, **settings})
    took_ms, costs_ms = [], []
    for _ in range(1 + ROUNDS):  # the first round connects
        before_s = cpu_s(cluster)
        for _ in range(ROUND_RECORDS):
            began_s = time.perf_counter()
            producer.produce("load", b"v" * 100, partition=0)
            if producer.flush(PATIENCE_S):
                raise TimeoutError("a record was not acknowledged")
            took_ms.append((time.perf_counter() - began_s) * 1000)
        costs_ms.append((cpu_s(cluster) - before_s) / ROUND_RECORDS * 1000)
    return {pages.ROUND_TRIP: statistics.median(took_ms[ROUND_RECORDS:]), pages.RECORD: statistics.median(costs_ms[1:])}


def one_more_topic(cluster: Cluster, prefix: str) -> dict[str, float]:
    costs_ms = []
    for number in range(2 * ROUNDS):
        before_s = cpu_s(cluster)
        create(cluster[0], f"{prefix}-{number}", 3)
        time.sleep(0.2)  # the other brokers open their replicas
        costs_ms.append((cpu_s(cluster) - before_s) * 1000)
    return {pages.TOPIC: statistics.median(costs_ms)}


def idle(cluster: Cluster) -> dict[str, float]:
    time.sleep(SETTLE_S)
    before_s = [node.cpu_seconds() for node in cluster]
    time.sleep(IDLE_S)
    return {
        pages.IDLE: max(n.cpu_seconds() - was for n, was in zip(cluster, before_s, strict=True)) / IDLE_S * 100,
        pages.MEMORY: sum(node.resident_bytes() for node in cluster) / 2**20,
        pages.DESCRIPTORS: max(len(list(Path(f"/proc/{node.process.pid}/fd").iterdir())) for node in cluster),
    }


def failover(cluster: Cluster, topic: str) -> dict[str, float]:
    """Kill a broker, and wait until both others serve metadata in which they lead all partitions of the topic.

    The controller moves all leaderships in one batch, and a broker publishes it after it has applied every role.
    """
    *survivors, killed = cluster
    began_s, before_s = time.monotonic(), cpu_s(survivors)
    killed.kill()
    while any(leaders(node, topic) != {1, 2} for node in survivors):
        if time.monotonic() - began_s > PATIENCE_S:
            raise TimeoutError("the killed broker's partitions found no leader")
        time.sleep(0.1)
    return {pages.FAILOVER: time.monotonic() - began_s, pages.FAILOVER_CPU: cpu_s(survivors) - before_s}


@contextlib.contextmanager
def busy_cores(count: int) -> Iterator[None]:
    with contextlib.ExitStack() as running:
        for _ in range(count):
            process = running.enter_context(subprocess.Popen([sys.executable, "-c", "while True: pass"]))
            running.callback(process.kill)
        yield


def measure(cluster: Cluster, sizes: list[int], *, busy: int) -> pages.Scale:
    by_size: dict[str, dict[str, float]] = {}
    topics = ["load"]
    elections = events(cluster, "controller_active", "isr_changed")
    for size in (0, *sizes):
        with busy_cores(busy):
            while (len(topics) - 1) * PARTITIONS_PER_TOPIC < size:
                topics.append(f"quiet-{len(topics)}")
                create(cluster[0], topics[-1], PARTITIONS_PER_TOPIC)
            while not all(leaders(node, topics[-1]) for node in cluster):
                time.sleep(0.1)
        found = by_size[str(size)] = idle(cluster) | round_trips(cluster) | one_more_topic(cluster, f"more-{size}")
        print(size, found, f"load average {os.getloadavg()[0]:.1f}", file=sys.stderr, flush=True)
    disturbances = events(cluster, "controller_active", "isr_changed") - elections
    return pages.Scale(
        circumstances=f"{pages.circumstances()}, at a load average of {os.getloadavg()[2]:.0f}",
        by_size=by_size,
        largest={pages.DISTURBANCES: disturbances} | failover(cluster, topics[-1]),
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sizes", type=int, nargs="+", default=[2_000, 10_000, 30_000, 100_000])
    parser.add_argument("--busy", type=int, default=0, help="processes that keep a core busy while topics are created")
    parser.add_argument("--publish", action="store_true", help="also write docs/performance*")
    arguments = parser.parse_args()
    with started(Ottla) as cluster:  # report first, because deleting the directories takes minutes
        found = measure(cluster, sorted(arguments.sizes), busy=arguments.busy)
        print(pages.scale_tables(found), flush=True)
        if arguments.publish:
            pages.SCALE.write_text(json.dumps(found._asdict(), indent=1) + "\n")
            pages.write()


if __name__ == "__main__":
    main()
