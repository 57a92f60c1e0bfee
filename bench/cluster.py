"""Compare three-broker clusters of Ottla and Apache Kafka: `python -m bench.cluster --jars .tools/java/lib`.

The clusters alternate and are recreated for each round; medians are reported. The load shares the host with the
brokers.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import socket
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

from bench.report import Figures, median, rows, table
from bench.scenarios.model import GB, ClusterScenario, Goal
from bench.servers import ApacheKafka, Ottla, Server
from ottla._protocol.header import encode_request_frame
from ottla._protocol.messages.describe_configs import DescribeConfigsRequest, DescribeConfigsResource
from ottla._protocol.versions import ApiKey
from ottla.broker.rpc.frames import framed
from ottla.testing.cluster import free_ports

VALUE = os.urandom(1000)
RECORDS_PER_SECOND = 3000
PARTITIONS = 10_000
PATIENCE_S = 300.0

Cluster = Sequence[Server]


@contextlib.contextmanager
def started(make: Callable[[Path], Server]) -> Iterator[Cluster]:
    """Three nodes, each a broker and a controller."""
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as running:
        nodes, ports = [make(Path(directory) / name) for name in "123"], free_ports(6)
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
        admin = _admin(nodes[0])
        _wait(lambda: len(admin.list_topics(timeout=PATIENCE_S).brokers) == 3)
        _create(nodes, ["load"], 6)
        yield nodes


def _admin(node: Server) -> Any:
    return AdminClient({"bootstrap.servers": node.bootstrap, "log_level": 0})


def _wait(condition: Callable[[], bool]) -> None:
    deadline_s = time.monotonic() + PATIENCE_S
    while not condition():
        if time.monotonic() > deadline_s:
            raise TimeoutError("the cluster did not get there")
        time.sleep(0.05)


def _create(cluster: Cluster, topics: Sequence[str], partitions: int) -> None:
    """Create the topics, and wait until all three replicas of the last partitions have a record."""
    admin = _admin(cluster[0])
    for topic in topics:
        admin.create_topics([NewTopic(topic, partitions, 3)], request_timeout=PATIENCE_S)[topic].result()
    _touch(_Load(cluster), topics[-1], partitions)


def _touch(load: _Load, topic: str, partitions: int) -> None:
    for index in range(partitions - 6, partitions):
        load.send(topic, index)
    load.finish()


class _Load:
    """An idempotent librdkafka producer with acks=all. A record that fails ends the run."""

    def __init__(self, cluster: Cluster, **settings: object) -> None:
        self.latencies_s: list[float] = []
        settings = {"enable_idempotence": True, "retry_backoff_ms": 50, "retry_backoff_max_ms": 200} | settings
        settings["topic_metadata_propagation_max_ms"] = int(PATIENCE_S * 1000)
        dotted: dict[str, Any] = {key.replace("_", "."): value for key, value in settings.items()}
        servers = ",".join(node.bootstrap for node in cluster)
        self.producer = Producer(
            {"bootstrap.servers": servers, "log_level": 0, "on_delivery": self._on_delivery, **dotted}
        )

    def _on_delivery(self, error: object, message: Any) -> None:
        if error is not None:
            raise RuntimeError(error)
        self.latencies_s.append(message.latency())

    def send(self, topic: str, partition: int) -> None:
        while True:
            try:
                self.producer.produce(topic, VALUE, partition=partition)
                return
            except BufferError:
                self.producer.poll(0.005)

    def finish(self) -> None:
        if self.producer.flush(PATIENCE_S):
            raise TimeoutError("records were not acknowledged")


def _cpu_s(cluster: Cluster) -> float:
    return sum(node.cpu_seconds() for node in cluster)


def _resident_mib(cluster: Cluster) -> float:
    return sum(node.resident_bytes() for node in cluster) / 2**20


def _idle(cluster: Cluster, seconds: float) -> dict[str, float]:
    time.sleep(seconds / 4)
    before = [node.cpu_seconds() for node in cluster]
    time.sleep(seconds)
    shares = [(node.cpu_seconds() - was) / seconds * 100 for node, was in zip(cluster, before, strict=True)]
    return {
        "CPU % of a core, busiest node": max(shares),
        "CPU % of a core, mean": statistics.mean(shares),
        "resident MiB": _resident_mib(cluster),
    }


def _throughput(cluster: Cluster, seconds: float) -> dict[str, float]:
    load = _Load(
        cluster, linger_ms=5, batch_size=131_072, queue_buffering_max_kbytes=32_768, delivery_report_only_error=True
    )
    for count in (int(20_000 * seconds), int(50_000 * seconds)):  # the first pass warms Kafka's JIT
        began_s, before_s = time.monotonic(), _cpu_s(cluster)
        for number in range(count):
            load.send("load", number // 128 % 6)
        load.finish()
    return {
        "MiB/s": count * len(VALUE) / 2**20 / (time.monotonic() - began_s),
        "CPU s/GB": (_cpu_s(cluster) - before_s) / (count * len(VALUE) / GB),
        "resident MiB": _resident_mib(cluster),
    }


def _latency(cluster: Cluster, seconds: float, topic: str = "load") -> dict[str, float]:
    load, count = _Load(cluster, linger_ms=0, socket_nagle_disable=True), int(RECORDS_PER_SECOND * seconds)
    _touch(load, topic, 6)
    for _ in ("warming", "measured"):
        load.latencies_s.clear()
        began_s, before_s = time.monotonic(), _cpu_s(cluster)
        for number in range(count):
            while time.monotonic() < began_s + number / RECORDS_PER_SECOND:
                load.producer.poll(0.001)
            load.send(topic, number // 16 % 6)
            load.producer.poll(0)
        load.finish()
    centiles = statistics.quantiles(load.latencies_s, n=100)
    cpu_us = (_cpu_s(cluster) - before_s) / count * 1e6
    return {"p50 ms": centiles[49] * 1000, "p99 ms": centiles[98] * 1000, "CPU µs a record": cpu_us}


def _busy_follower(cluster: Cluster, seconds: float) -> dict[str, float]:
    """Node 3 is only a follower. It describes thousands of configurations, with half-second pauses."""
    admin = _admin(cluster[0])
    admin.create_topics([NewTopic("led-by-1", 6, replica_assignment=[[1, 2, 3]] * 6)])["led-by-1"].result()
    resources = (DescribeConfigsResource(resource_type=2, resource_name="load", configuration_keys=None),) * 10_000
    frame = framed(
        encode_request_frame(ApiKey.DESCRIBE_CONFIGS, 4, DescribeConfigsRequest(resources=resources), correlation_id=1)
    )
    quiet, busy_ms = _latency(cluster, seconds / 2, "led-by-1"), []
    with ThreadPoolExecutor(1) as threads, socket.create_connection(("127.0.0.1", cluster[2].port)) as requesting:
        disturbed = threads.submit(_latency, cluster, seconds / 2, "led-by-1")
        while not disturbed.done():
            began_s = time.monotonic()
            requesting.sendall(frame)
            requesting.recv(int.from_bytes(requesting.recv(4, socket.MSG_WAITALL)), socket.MSG_WAITALL)
            busy_ms.append((time.monotonic() - began_s) * 1000)
            time.sleep(0.5)
    return {"busy ms": statistics.median(busy_ms), "added p99 ms": disturbed.result()["p99 ms"] - quiet["p99 ms"]}


def _partitions(cluster: Cluster, seconds: float) -> dict[str, float]:
    topics, (*survivors, killed) = [f"many-{number}" for number in range(10)], cluster
    began_s, before_s = time.monotonic(), _cpu_s(cluster)
    _create(cluster, topics, PARTITIONS // len(topics))
    figures = {"made s": time.monotonic() - began_s, "made, CPU s": _cpu_s(cluster) - before_s}
    figures |= {f"idle, {name}": value for name, value in _idle(cluster, seconds).items()}
    load = _Load(survivors)
    _touch(load, topics[-1], PARTITIONS // len(topics))
    began_s, before_s = time.monotonic(), _cpu_s(survivors)
    killed.kill()
    _touch(load, topics[-1], PARTITIONS // len(topics))
    figures |= {"led by others s": time.monotonic() - began_s, "failover, CPU s": _cpu_s(survivors) - before_s}
    listed = load.producer.list_topics(timeout=PATIENCE_S).topics.values()
    if {partition.leader for topic in listed for partition in topic.partitions.values()} != {1, 2}:
        raise RuntimeError("some partitions have no live leader")
    return figures


SCENARIOS = (
    ClusterScenario("idle", _idle, (Goal("CPU % of a core, busiest node", absolute_max=1),)),
    ClusterScenario(
        "throughput",
        _throughput,
        (Goal("MiB/s", ratio_min=2), Goal("CPU s/GB", ratio_max=0.25), Goal("resident MiB", absolute_max=300)),
    ),
    ClusterScenario("busy-follower", _busy_follower, (Goal("added p99 ms", absolute_max=5),)),
    ClusterScenario("latency", _latency, (Goal("p50 ms", ratio_max=0.4), Goal("p99 ms", ratio_max=0.4))),
    ClusterScenario(
        "partitions", _partitions, (Goal("made s", absolute_max=15), Goal("led by others s", absolute_max=3))
    ),
)


def main() -> None:
    names = [scenario.name for scenario in SCENARIOS]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--jars", type=Path, help="Kafka's jars; without them only Ottla runs")
    parser.add_argument("--only", nargs="+", choices=names, default=names)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=20, help="about how long each load lasts")
    arguments = parser.parse_args()
    scenarios = [scenario for scenario in SCENARIOS if scenario.name in arguments.only]
    sides: dict[str, Callable[[Path], Server]] = {Ottla.name: Ottla}
    if arguments.jars:
        sides[ApacheKafka.name] = partial(ApacheKafka, jars=arguments.jars)
    rounds: dict[str, list[Figures]] = {side: [] for side in sides}
    for _ in range(arguments.rounds):
        for side, make in sides.items():
            with started(make) as cluster:
                rounds[side].append({each.name: each.run(cluster, arguments.seconds) for each in scenarios})
            print(side, rounds[side][-1], f"load average {os.getloadavg()[0]:.1f}", file=sys.stderr)
    medians = {side: {name: median([r[name] for r in found]) for name in found[0]} for side, found in rounds.items()}
    print(table(rows(scenarios, medians.get(ApacheKafka.name, {}), medians[Ottla.name])))


if __name__ == "__main__":
    main()
