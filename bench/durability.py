"""What syncing costs: against peers that sync too, against Ottla without it, and beside Kafka's default."""

from __future__ import annotations

import os
import select
import socket
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Final, NamedTuple

import redis

from bench import cluster, failover, records, wire
from bench.broker import KAFKA, PROMPT_DELETION
from bench.harness import JARS, PATIENCE_S, WARM_UP_S, Bench, Case, Figures, Metric, Sides, expect
from bench.records import fresh
from bench.servers import ApacheKafka, Ottla, Redis, Server, SyncedOttla
from ottla.client.sync import Admin

ROUND_S: Final = 1.0
UNSYNCED: Final = "Ottla, unsynced"
LARGE_BYTES: Final = 128 * 1024


class Load(NamedTuple):
    """Clients that each have one request in flight, with one record."""

    clients: int
    partitions: int
    value_bytes: int = 200

    def figure(self, what: str, requests_per_s: float) -> Figures:
        clients = "1 client" if self.clients == 1 else f"{self.clients} clients"
        partitions = "1 partition" if self.partitions == 1 else f"{self.partitions} partitions"
        if self.value_bytes == LARGE_BYTES:
            return {Metric(f"{what}: {clients}, {partitions}, 128 KiB", "MB/s"): requests_per_s * LARGE_BYTES / 1e6}
        return {Metric(f"{what}: {clients}, {partitions}, {self.value_bytes} B", "writes/s"): requests_per_s}


ONE_CLIENT: Final = Load(1, 1)
ONE_PARTITION: Final = Load(64, 1)
MANY_PARTITIONS: Final = Load(64, 64)
LARGE: Final = Load(30, 6, LARGE_BYTES)


class Client(NamedTuple):
    port: int
    frame: bytes
    group: str = ""
    """The name under which its responses are counted."""


class Driven(NamedTuple):
    responses: Counter[str]
    seconds: float


def _drive(clients: Sequence[Client], seconds: float) -> Driven:
    """Repeat each client's request for `seconds`. A response is so small that it arrives in one piece."""
    with ExitStack() as stack:
        poller, connections = stack.enter_context(select.epoll()), {}
        for client in clients:
            connection = stack.enter_context(socket.create_connection(("127.0.0.1", client.port)))
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            poller.register(connection, select.EPOLLIN)
            connections[connection.fileno()] = connection, client
        responses, waiting, began_s = Counter[str](), len(clients), time.monotonic()
        for connection, client in connections.values():
            connection.sendall(client.frame)
        while waiting:
            if not (events := poller.poll(PATIENCE_S)):
                raise TimeoutError(f"waited {PATIENCE_S:.0f} s for a response")
            is_over = time.monotonic() - began_s > seconds
            for descriptor, _ in events:
                connection, client = connections[descriptor]
                if not connection.recv(4096):
                    raise ConnectionError("the server closed a connection")
                responses[client.group] += 1
                if is_over:
                    waiting -= 1
                else:
                    connection.sendall(client.frame)
        return Driven(responses, time.monotonic() - began_s)


def _producers(load: Load, topic: str, port_of: Callable[[int], int]) -> list[Client]:
    partitions = [number % load.partitions for number in range(load.clients)]
    value = os.urandom(load.value_bytes)
    return [Client(port_of(index), wire.produce_frame(topic, index, value), topic) for index in partitions]


@contextmanager
def _topic(node: Server, load: Load, settings: dict[str, str] | None = None) -> Iterator[tuple[Admin, str]]:
    with Admin(node.bootstrap) as admin:
        wire.create_topic(node.port, topic := fresh("durable"), partitions=load.partitions, settings=settings)
        yield admin, topic
        admin.topics.delete(topic)
    time.sleep(0.3)  # the deletion must not run in the next round


def _produce(bench: Bench, node: Server, load: Load, settings: dict[str, str] | None = None) -> float:
    """Return the acknowledged writes per second."""
    with _topic(node, load, settings) as (admin, topic):
        driven = _drive(_producers(load, topic, lambda _: node.port), ROUND_S * bench.scale)
        count = driven.responses[topic]
        expect(records.record_count(admin, topic, load.partitions), load.partitions + count, "records")
    return count / driven.seconds


def _add_to_streams(bench: Bench, node: Server, load: Load) -> float:
    """Like `_produce`, with a stream of Redis for each partition."""
    names = [fresh("stream") for _ in range(load.partitions)]

    def command(name: str) -> bytes:
        words = (b"XADD", name.encode(), b"*", b"value", os.urandom(load.value_bytes))
        return b"*5\r\n" + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)

    clients = [Client(node.port, command(names[number % len(names)])) for number in range(load.clients)]
    driven = _drive(clients, ROUND_S * bench.scale)
    with redis.Redis(port=node.port) as client:
        expect(sum(client.xlen(name) for name in names), driven.responses.total(), "entries")
        client.delete(*names)
    return driven.responses.total() / driven.seconds


def _side(what: str, loads: Sequence[Load], run: Callable[[Load], float]) -> Callable[[], Figures]:
    return lambda: {metric: value for load in loads for metric, value in load.figure(what, run(load)).items()}


def _started(bench: Bench, node: Server) -> Server:
    node.settings += PROMPT_DELETION
    return bench.enter_context(node)


def _synced(bench: Bench) -> Server:
    return _started(bench, SyncedOttla(bench.directory / "synced"))


def synced_redis(bench: Bench) -> Sides:
    what, loads = "Synced writes", (ONE_CLIENT, ONE_PARTITION, MANY_PARTITIONS)
    peer = bench.enter_context(Redis(bench.directory / "redis"))
    return (
        _side(what, loads, partial(_produce, bench, _synced(bench))),
        _side(what, loads, partial(_add_to_streams, bench, peer)),
    )


def synced_unsynced(bench: Bench) -> Sides:
    what, loads = "The cost of syncing", (ONE_CLIENT, ONE_PARTITION, MANY_PARTITIONS, LARGE)
    nodes = _synced(bench), _started(bench, Ottla(bench.directory / "unsynced"))
    return [_side(what, loads, partial(_produce, bench, node)) for node in nodes]


def synced_files(bench: Bench) -> Sides:
    """The peer has a thread for each partition, which writes one record of each of its clients and then syncs."""

    def write_file(number: int, load: Load, until_s: float) -> int:
        path, count = bench.directory / f"plain-{number}", 0
        values = [os.urandom(load.value_bytes)] * (load.clients // load.partitions)
        with path.open("wb", buffering=0) as file:
            while not count or time.monotonic() < until_s:
                os.writev(file.fileno(), values)
                os.fdatasync(file.fileno())
                count += len(values)
        expect(path.stat().st_size, count * load.value_bytes, "bytes")
        return count

    def write_files(load: Load) -> float:
        began_s = time.monotonic()
        with ThreadPoolExecutor(load.partitions) as threads:
            write = partial(write_file, load=load, until_s=began_s + ROUND_S * bench.scale)
            count = sum(threads.map(write, range(load.partitions)))
        took_s = time.monotonic() - began_s
        for path in bench.directory.glob("plain-*"):
            path.unlink()
        time.sleep(0.3)
        return count / took_s

    what = "Synced writes"
    return _side(what, [LARGE], partial(_produce, bench, _synced(bench))), _side(what, [LARGE], write_files)


def beside_synced(bench: Bench) -> Sides:
    """Measure an unsynced topic beside a busy one, which is synced on the first side only."""
    measured, off = Load(8, 1), {"ottla.sync.enable": "false"}

    def run(node: Server, busy: Load) -> float:
        with _topic(node, measured, off) as (admin, topic), _topic(node, busy) as (_, neighbor):
            clients = _producers(measured, topic, lambda _: node.port) + _producers(busy, neighbor, lambda _: node.port)
            driven = _drive(clients, ROUND_S * bench.scale)
            expect(records.record_count(admin, topic, 1), 1 + driven.responses[topic], "records")
        return driven.responses[topic] / driven.seconds

    def side(node: Server) -> Figures:
        what = "An unsynced topic of 8 clients, beside a synced one (peer: an unsynced one) with"
        return {
            Metric(f"{what} 64 clients and partitions", "writes/s"): run(node, MANY_PARTITIONS),
            Metric(f"{what} 30 clients of 128 KiB", "writes/s"): run(node, LARGE),
        }

    return [partial(side, node) for node in (_synced(bench), _started(bench, Ottla(bench.directory / "unsynced")))]


def synced_cluster(bench: Bench) -> Sides:
    def run(nodes: Sequence[Server], load: Load) -> float:
        with Admin(",".join(node.bootstrap for node in nodes)) as admin:
            partitions = admin.topics.describe(failover.TOPIC)[0].partitions
            clients = _producers(load, failover.TOPIC, lambda index: nodes[partitions[index].leader_id - 1].port)
            before = records.record_count(admin, failover.TOPIC, failover.PARTITIONS)
            driven = _drive(clients, ROUND_S * bench.scale)
            after = records.record_count(admin, failover.TOPIC, failover.PARTITIONS)
        expect(after - before, driven.responses.total(), "records")
        return driven.responses.total() / driven.seconds

    loads = ONE_CLIENT, Load(64, failover.PARTITIONS), Load(30, failover.PARTITIONS, LARGE_BYTES)
    clusters = [bench.enter_context(cluster.started(kind)) for kind in (SyncedOttla, Ottla)]
    return [_side("Three brokers, the cost of syncing", loads, partial(run, nodes)) for nodes in clusters]


def default_and_kafka(bench: Bench) -> Sequence[Sequence[Server]]:
    return [[_synced(bench)], [_started(bench, ApacheKafka(bench.directory / "kafka", JARS))]]


def synced_kafka(bench: Bench) -> Sides:
    (ours,), (theirs,) = bench.servers
    what, loads = "Synced writes (peer: `flush.messages=1`)", (ONE_CLIENT, MANY_PARTITIONS)
    return (
        _side(what, loads, partial(_produce, bench, ours)),
        _side(what, loads, partial(_produce, bench, theirs, settings={"flush.messages": "1"})),
    )


def defaults(bench: Bench) -> Sides:
    what, loads = "Both defaults, so only Ottla syncs", (ONE_CLIENT, MANY_PARTITIONS, LARGE)
    return [_side(what, loads, partial(_produce, bench, node)) for (node,) in bench.servers]


CASES: Final = (
    Case(defaults, KAFKA, default_and_kafka, warm_up_s=WARM_UP_S),
    Case(synced_kafka, KAFKA, default_and_kafka, warm_up_s=WARM_UP_S / 2),
    Case(synced_redis, "Redis Streams"),
    Case(synced_files, "A program that writes and syncs"),
    Case(synced_unsynced, UNSYNCED),
    Case(beside_synced, UNSYNCED),
    Case(synced_cluster, UNSYNCED),
)
