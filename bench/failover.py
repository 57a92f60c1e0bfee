"""The longest gap between acknowledgements while a node fails: `python -m bench.failover`.

An idempotent producer with acks=all writes to six partitions with three replicas: librdkafka, or the Java client with
`--jars`. The gap is that of the partition that waited longest. Each fault is repeated in one cluster, which recovers in
between.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import random
import signal
import statistics
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final

from confluent_kafka import Producer

from ottla.client import NewTopic
from ottla.client.sync import Admin
from ottla.testing.broker import BrokerProcess
from ottla.testing.cluster import LocalCluster

TOPIC: Final = "load"
PARTITIONS: Final = 6
PATIENCE_S: Final = 90.0
PAUSE_S: Final = 0.01
PRODUCER: Final = {"enable.idempotence": True, "retry.backoff.ms": 50, "reconnect.backoff.max.ms": 200, "log_level": 0}
SHORT_TIMEOUTS: Final = {"request.timeout.ms": 2000, "socket.timeout.ms": 3000}
"""For a frozen broker: by default the client waits a minute before it tries another one."""
LIBRDKAFKA_ONLY: Final = ("log_level", "socket.timeout.ms")


def _wait(condition: Callable[[], object]) -> None:
    deadline_s = time.monotonic() + PATIENCE_S
    while not condition():
        if time.monotonic() > deadline_s:
            raise TimeoutError("the cluster did not get there")
        time.sleep(0.05)


class Load:
    """About 100 records per second. A failed record ends the run.

    A light load is the harder case: a request in flight makes librdkafka refresh metadata more often.
    """

    def __init__(self, settings: dict[str, Any]) -> None:
        self.longest_gap_s = 0.0
        self._settings = settings
        self._acknowledged_s: dict[int, float] = {}
        self._sent_s: dict[int, float] = {}
        """When the last acknowledged record of each partition was sent."""
        self._stopping = threading.Event()

    def _on_delivery(self, error: object, message: Any) -> None:
        if error is not None:
            raise RuntimeError(error)
        self._on_acknowledged(message.partition(), message.latency())

    def _on_acknowledged(self, index: int, latency_s: float) -> None:
        now_s = time.monotonic()
        self.longest_gap_s = max(self.longest_gap_s, now_s - self._acknowledged_s.get(index, now_s))
        self._acknowledged_s[index], self._sent_s[index] = now_s, now_s - latency_s

    def _send(self) -> None:
        producer = Producer({**self._settings, "on_delivery": self._on_delivery})
        for number in itertools.takewhile(lambda _: not self._stopping.wait(PAUSE_S), itertools.count()):
            producer.produce(TOPIC, bytes(100), partition=number % PARTITIONS)
            producer.poll(0)
        producer.flush(PATIENCE_S)

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        with ThreadPoolExecutor(1) as threads:
            self._sender = threads.submit(self._send)
            try:
                self.wait_served()
                self.longest_gap_s = 0.0
                yield
            finally:
                self._stopping.set()
                self._sender.result()

    def wait_served(self) -> None:
        """Return when each partition has acknowledged a record that was sent after this call."""
        now_s = time.monotonic()
        _wait(lambda: self._sender.done() or all(self._sent_s.get(i, 0) > now_s for i in range(PARTITIONS)))


class JavaLoad(Load):
    """The same load from Apache Kafka's producer, in a JVM that prints a line for each acknowledgement."""

    def __init__(self, settings: dict[str, Any], jars: Path) -> None:
        super().__init__({key: value for key, value in settings.items() if key not in LIBRDKAFKA_ONLY})
        self._jars = jars

    def _send(self) -> None:
        java = ["java", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error", "-cp", f"{self._jars}/*"]
        load = [str(Path(__file__).with_name("FailoverLoad.java")), TOPIC, str(PARTITIONS), str(round(PAUSE_S * 1000))]
        settings = [f"{key}={value}" for key, value in self._settings.items()]
        with subprocess.Popen([*java, *load, *settings], stdout=subprocess.PIPE, text=True) as process:
            try:
                for line in process.stdout or ():
                    index, latency_ns = map(int, line.split())
                    self._on_acknowledged(index, latency_ns / 1e9)
                    if self._stopping.is_set():
                        return
            finally:
                process.kill()
        raise RuntimeError("the Java producer has failed: see its output")


class _Cluster:
    """Three brokers, which are also the controllers unless there are three dedicated ones."""

    def __init__(self, directory: Path, *, is_separate: bool) -> None:
        self.local = LocalCluster(
            directory, brokers=6 if is_separate else 3, controllers=3, settings={"min.insync.replicas": "2"}
        )
        nodes = list(self.local.nodes.values())
        self.brokers = nodes[-3:]
        self.servers = ",".join(node.bootstrap_servers for node in self.brokers)
        for node in nodes[:-3]:
            node.settings |= {"process.roles": "controller", "listeners": node.settings["listeners"].split(",")[1]}

    def controller(self) -> BrokerProcess:
        with Admin(self.servers) as admin:
            return self.local.nodes[admin.cluster.describe_quorum().leader_id]


def wait_whole(servers: str, *, balanced: bool = True) -> None:
    """Return when all replicas are in sync, and each broker leads its share."""
    with Admin(servers) as admin:

        def is_whole() -> bool:
            partitions = admin.topics.describe(TOPIC)[0].partitions.values()
            if any(len(partition.isr) < 3 for partition in partitions):
                return False
            return not (balanced and admin.replicas.elect_leaders())

        _wait(is_whole)


def _kill(node: BrokerProcess, load: Load) -> None:
    node.kill()
    load.wait_served()
    node.start()


def _freeze(node: BrokerProcess, load: Load) -> None:
    node.send_signal(signal.SIGSTOP)
    load.wait_served()
    node.send_signal(signal.SIGCONT)


def _gap_s(cluster: _Cluster, fault: str, jars: Path | None) -> float:
    wait_whole(cluster.servers)
    action, _, role = fault.partition("-")
    settings = {"bootstrap.servers": cluster.servers, **PRODUCER, **(SHORT_TIMEOUTS if action == "freeze" else {})}
    load = Load(settings) if jars is None else JavaLoad(settings, jars)
    victim = cluster.controller()
    if role == "leader":
        victim = random.choice([node for node in cluster.brokers if node is not victim])
    with load.running():
        time.sleep(1 + random.random())  # librdkafka's timers tick once a second from its start
        if action == "restart":
            for node in cluster.local.nodes.values():
                node.terminate()
                node.start()
                wait_whole(cluster.servers, balanced=False)
        else:
            {"kill": _kill, "freeze": _freeze}[action](victim, load)
        wait_whole(cluster.servers)
        load.wait_served()
    return load.longest_gap_s


GOALS_S: Final = {"kill-leader": 1, "kill-controller": 1, "freeze-leader": 5, "freeze-controller": 5, "restart-all": 1}
"""A leader is a broker that is not the active controller. Without `--separate` the controller leads partitions too."""


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", nargs="+", choices=GOALS_S, default=list(GOALS_S))
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--separate", action="store_true", help="three brokers, and three nodes that are controllers")
    parser.add_argument("--jars", type=Path, help="produce with the Java client in this directory: .tools/java/lib")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        cluster = _Cluster(Path(directory), is_separate=arguments.separate)
        with cluster.local, Admin(cluster.servers) as admin:
            _wait(lambda: len(admin.describe_cluster().brokers) == 3)
            admin.topics.create([NewTopic(name=TOPIC, partitions=PARTITIONS, replication_factor=3)])
            for fault in arguments.only:
                gaps_s = [_gap_s(cluster, fault, arguments.jars) for _ in range(arguments.rounds)]
                each = " ".join(f"{gap_s:.2f}" for gap_s in gaps_s)
                summary = f"median {statistics.median(gaps_s):.2f} s, longest {max(gaps_s):.2f} s"
                print(f"{fault}: {summary}, goal {GOALS_S[fault]} s ({each})", flush=True)


if __name__ == "__main__":
    main()
