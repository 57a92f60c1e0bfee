"""Tiered and diskless topics on MinIO, each figure with its yardstick from the same run.

    python -m bench.object_storage [--mib 1024] [--kafka-jars DIRECTORY] [NAME...]

The jars for the comparison with Kafka must include the classifier `test` of kafka-storage and kafka-clients.
"""

from __future__ import annotations

import argparse
import os
import signal
import socket
import statistics
import tempfile
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from bench.servers import ApacheKafka, Ottla, Server, free_port
from ottla._objects.opening import open_store
from ottla.client import NewTopic, ResourceType, TopicPartition
from ottla.client.sync import Admin, Consumer, Producer
from ottla.testing.cluster import LocalCluster
from tests.kit.buckets import EARLIEST_LOCAL, LATEST_TIERED, listed
from tests.kit.waiting import wait_until
from tests.systems.object_stores import MinioBucket

MIB: Final = 1 << 20
VALUE: Final = os.urandom(64 << 10)
SEGMENTS: Final = {"segment.bytes": str(16 * MIB)}
OFFLOADED: Final = {"remote.storage.enable": "true", "local.retention.bytes": "1"}
TIERING: Final = "remote.log.storage.system.enable=true\nremote.log.manager.task.interval.ms=1000\n"
KAFKA_TIERING: Final = """\
remote.log.storage.manager.class.name=org.apache.kafka.server.log.remote.storage.LocalTieredStorage
remote.log.metadata.manager.listener.name=PLAINTEXT
rlmm.config.remote.log.metadata.topic.replication.factor=1
rlmm.config.remote.log.metadata.topic.min.isr=1
log.initial.task.delay.ms=100
"""


def timed(work: Callable[[], object]) -> float:
    began_s = time.monotonic()
    work()
    return time.monotonic() - began_s


def until(condition: Callable[[], object]) -> None:
    wait_until(condition, timeout_s=3600, pause_s=0.02)


def fill(servers: str, topic: str, mib: int, partitions: int = 1) -> None:
    with Producer(servers, batch_size=MIB - len(VALUE), linger_ms=20) as producer:
        for number in range(mib * MIB // len(VALUE)):
            producer.send(topic, VALUE, partition=number // 14 % partitions)


def wait_uploaded(admin: Admin, topic: str, mib: int, which: int = LATEST_TIERED) -> None:
    until(lambda: listed(admin, topic, which) >= (mib - 17) * MIB // len(VALUE))


def read(servers: str, topic: str, mib: int) -> tuple[float, float]:
    """Return the seconds until the first record of a connected consumer, and until the last."""
    at, times_s, count = TopicPartition(topic, 0), [], 0
    with Consumer(servers, max_partition_fetch_bytes=4 * MIB, fetch_max_wait_ms=10) as consumer:
        consumer.assign([at])
        consumer.poll(500)
        consumer.seek(at, 0)
        began_s = time.monotonic()
        while count < mib * MIB // len(VALUE):
            if records := consumer.poll(100):
                count += len(records)
                times_s.append(time.monotonic() - began_s)
    return times_s[0], times_s[-1]


def latencies_ms(servers: str, topic: str, count: int) -> tuple[float, float]:
    """Return the median and the 99th percentile of one record at a time."""
    with Producer(servers, linger_ms=0) as producer:
        taken = [timed(lambda: (producer.send(topic, b"x"), producer.flush())) for _ in range(count + 1)][1:]
    return round(1000 * statistics.median(taken), 1), round(1000 * sorted(taken)[len(taken) * 99 // 100], 1)


@contextmanager
def slow_puts(port: int, delay_s: float) -> Iterator[None]:
    """Route new clients through a proxy that delays each PUT."""

    def pump(source: socket.socket, target: socket.socket) -> None:
        with suppress(OSError), source:
            while data := source.recv(MIB):
                time.sleep(delay_s if data.startswith(b"PUT ") else 0)
                target.sendall(data)
            target.shutdown(socket.SHUT_WR)

    def accept() -> None:
        with suppress(OSError):
            while True:
                ends = listener.accept()[0], socket.create_connection(("127.0.0.1", port))
                for pair in (ends, ends[::-1]):
                    pair[1].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    threading.Thread(target=pump, args=pair, daemon=True).start()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=accept, daemon=True).start()
        os.environ["AWS_ENDPOINT_URL"] = f"http://127.0.0.1:{listener.getsockname()[1]}"
        try:
            yield
        finally:
            os.environ["AWS_ENDPOINT_URL"] = f"http://127.0.0.1:{port}"


class Bench:
    def __init__(self, directory: Path, minio: MinioBucket, mib: int, kafka_jars: Path | None) -> None:
        self.directory, self.minio, self.mib, self.kafka_jars = directory, minio, mib, kafka_jars

    def _fresh(self) -> Path:
        return self.directory / uuid.uuid4().hex

    @contextmanager
    def _broker(self, url: str | None = None) -> Iterator[tuple[Server, Admin]]:
        server, self._http_port = Ottla(self._fresh()), free_port()
        server.settings = f"{TIERING}ottla.remote.storage.url={url or f's3://lake/{server.directory.name}'}\n"
        server.settings += f"ottla.http.listeners=HTTP://127.0.0.1:{self._http_port}"
        with server, Admin(server.bootstrap) as admin:
            yield server, admin

    def _requests(self, operation: str = "") -> int:
        with socket.create_connection(("127.0.0.1", self._http_port)) as connection:
            connection.sendall(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
            lines = connection.makefile().read().splitlines()
        prefix = f'ottla_remote_requests_total{{operation="{operation}'
        return sum(int(line.split()[-1]) for line in lines if line.startswith(prefix))

    def _obstore(self) -> dict[str, float]:
        store, content = open_store(f"s3://lake/{self._fresh().name}"), os.urandom(8 * MIB)
        keys = [str(number) for number in range(self.mib // 8)]
        with ThreadPoolExecutor(4) as pool:
            put_s = timed(lambda: list(pool.map(lambda key: store.put(key, content), keys)))
            get_s = timed(lambda: list(pool.map(lambda key: len(store.get(key).content), keys)))
        one_s = statistics.median(timed(lambda: store.get("0", (0, 2 * MIB))) for _ in range(9))
        return {
            "obstore PUT MiB/s": self.mib / put_s,
            "obstore GET MiB/s": self.mib / get_s,
            "one GET ms": one_s * 1000,
        }

    def tiered(self) -> dict[str, Any]:
        found: dict[str, Any] = self._obstore()
        with self._broker() as (server, admin):
            servers = server.bootstrap
            admin.topics.create([NewTopic(name=name, configs=SEGMENTS) for name in ("cold", "hot")])
            fill(servers, "cold", self.mib)
            admin.configs.alter(ResourceType.TOPIC, "cold", OFFLOADED)
            found["upload MiB/s"] = (self.mib - 16) / timed(lambda: wait_uploaded(admin, "cold", self.mib))
            wait_uploaded(admin, "cold", self.mib, EARLIEST_LOCAL)
            admin.configs.alter(ResourceType.TOPIC, "hot", OFFLOADED | {"segment.ms": "100"})
            found["quiet producer (p50, p99) ms"] = latencies_ms(servers, "hot", 1000)
            first_s, last_s = read(servers, "cold", self.mib)
            found |= {"first cold record ms": first_s * 1000, "cold read MiB/s": self.mib / last_s}
            server.kill(signal.SIGTERM)  # empties the cache
            server.start()
            with ThreadPoolExecutor(1) as pool:
                pool.submit(read, servers, "cold", self.mib)
                found["beside a cold reader"] = latencies_ms(servers, "hot", 1000)
            with self.minio.frozen():
                found["while the store hangs"] = latencies_ms(servers, "hot", 1000)
        return found

    def cpu(self) -> dict[str, Any]:
        def seconds_per_gib(server: Server, admin: Admin) -> float:
            for name in ("warm", "measured"):
                admin.topics.create([NewTopic(name=name, configs=SEGMENTS)])
                fill(server.bootstrap, name, self.mib)
                before_s = server.cpu_seconds()
                admin.configs.alter(ResourceType.TOPIC, name, {"remote.storage.enable": "true"})
                wait_uploaded(admin, name, self.mib)
            return (server.cpu_seconds() - before_s) * 1024 / (self.mib - 16)

        with self._broker(f"file://{self._fresh()}") as (server, admin):
            found = {"Ottla CPU s per tiered GiB": seconds_per_gib(server, admin)}
        if self.kafka_jars is not None:
            settings = f"{TIERING}{KAFKA_TIERING}rsm.config.dir={self._fresh()}\n"
            with (
                ApacheKafka(self._fresh(), self.kafka_jars, settings=settings) as kafka,
                Admin(kafka.bootstrap) as admin,
            ):
                found["Kafka CPU s per tiered GiB"] = seconds_per_gib(kafka, admin)
        return found

    def diskless(self) -> dict[str, Any]:
        found: dict[str, Any] = self._obstore()
        with self._broker() as (server, admin):
            admin.topics.create([NewTopic(name="t", partitions=100, configs={"diskless.enable": "true"})])
            fill(server.bootstrap, "t", 88, 100)  # every partition serves after this
            before = self._requests("put")
            found["diskless MiB/s"] = self.mib / timed(lambda: fill(server.bootstrap, "t", self.mib, 100))
            time.sleep(5)
            found["PUTs per GiB (trimming begins at 1 GiB)"] = (self._requests("put") - before) * 1024 / self.mib
            before = self._requests()
            time.sleep(5)
            found["requests in 5 idle seconds"] = self._requests() - before
        with slow_puts(self.minio.port, 0.1), self._broker() as (server, admin):
            admin.topics.create([NewTopic(name="t", configs={"diskless.enable": "true"})])
            found["acknowledgement with slow PUTs (p50, p99) ms"] = latencies_ms(server.bootstrap, "t", 100)
        return found

    def moves(self) -> dict[str, Any]:
        settings = dict(line.split("=") for line in TIERING.splitlines())
        settings["ottla.remote.storage.url"] = f"s3://lake/{self._fresh().name}"
        found = {}
        with LocalCluster(self.directory, brokers=2, controllers=1, settings=settings) as cluster:
            servers = cluster.bootstrap_servers
            with Admin(servers) as admin, Producer(servers, linger_ms=0) as producer:

                def leader(topic: str) -> int:
                    return admin.topics.describe(topic)[0].partitions[0].leader_id

                def write(topic: str) -> None:
                    producer.send(topic, b"x")
                    producer.flush()

                def move(topic: str) -> None:
                    target = 3 - leader(topic)
                    admin.replicas.reassign({TopicPartition(topic, 0): [target]})
                    until(lambda: leader(topic) == target)
                    write(topic)

                for name, configs in (("local", {}), ("tiered", OFFLOADED), ("diskless", {"diskless.enable": "true"})):
                    admin.topics.create([NewTopic(name=name, replication_factor=1, configs=SEGMENTS | configs)])
                    fill(servers, name, self.mib)
                    if configs:
                        wait_uploaded(admin, name, self.mib)
                    found[f"move of a {name} partition s"] = timed(lambda: move(name))  # noqa: B023
                if leader("diskless") == 1:
                    move("diskless")
                cluster.nodes[2].kill()
                found["takeover after kill -9 s"] = timed(lambda: write("diskless"))
        return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", default=["tiered", "cpu", "diskless", "moves"])
    parser.add_argument("--mib", type=int, default=1024)
    parser.add_argument("--kafka-jars", type=Path)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as temporary, MinioBucket(Path(temporary, "minio")) as minio:
        os.environ.update(minio.environment)
        bench = Bench(Path(temporary), minio, options.mib, options.kafka_jars)
        for name in options.names:
            for figure, value in getattr(bench, name)().items():
                print(f"{name}: {figure}: {round(value, 2) if isinstance(value, float) else value}", flush=True)


if __name__ == "__main__":
    main()
