"""The cost of security. `python -m bench.security tls|acls|floods`; each takes under two minutes.

tls: MiB per second of broker CPU over TLS with librdkafka, compared with Apache Kafka.
acls: broker CPU per Produce request for a user with ACLs, compared with a super user, who skips the check.
floods: an authenticated producer's p99 latency during bounded floods on loopback, compared with no flood.
"""

from __future__ import annotations

import argparse
import contextlib
import multiprocessing
import os
import socket
import ssl
import tempfile
import time
from collections import defaultdict, deque
from multiprocessing.sharedctypes import Synchronized
from pathlib import Path
from statistics import median
from typing import Final

import confluent_kafka
import trustme

from bench import wire
from bench.servers import ApacheKafka, Ottla, Server, free_port
from ottla._auth.acl import Operation, PatternType, Permission, ResourceType
from ottla._auth.jaas import PLAIN_MODULE
from ottla._protocol.header import decode_response_frame
from ottla._protocol.messages.create_acls import AclCreation, CreateAclsRequest
from ottla._protocol.messages.sasl_authenticate import SaslAuthenticateRequest
from ottla._protocol.messages.sasl_handshake import SaslHandshakeRequest
from ottla._protocol.versions import ApiKey
from ottla.broker.config.protection import AUTHORIZER, STANDARD_AUTHORIZER
from tests.kit.certificates import Authority

TOPIC: Final = "measured"
RECORDS, RECORD_BYTES = 300_000, 1000
WARMING_ROUNDS, ROUNDS = 4, 5
FLOOD_S, FLOOD_RATE, FLOOD_OPEN = 2.0, 2000, 400
"""A flood's duration, its maximum new connections per second, and the connections that it keeps open."""


class SecuredOttla(Ottla):
    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.more: dict[str, str] = {}

    def command(self) -> list[str]:
        return super().command() + [f"--set={key}={value}" for key, value in self.more.items()]


def stores(authority: Authority) -> dict[str, str]:
    """An RSA key, whose handshakes cost the most."""
    return {"ssl.keystore.type": "PEM", "ssl.keystore.location": authority.issue("node", key_type=trustme.KeyType.RSA)}


def tls(directory: Path, authority: Authority) -> None:
    ours, kafka = SecuredOttla(directory / "ottla"), ApacheKafka(directory / "kafka", Path(".tools/java/lib"))
    ports = {ours: free_port(), kafka: free_port()}
    listeners = {each: f"PLAINTEXT://{each.bootstrap},SSL://127.0.0.1:{port}" for each, port in ports.items()}
    ours.more = stores(authority) | {"listeners": listeners[ours]}
    theirs = ours.more | {
        "listeners": f"{listeners[kafka]},CONTROLLER://127.0.0.1:{kafka.controller_port}",
        "advertised.listeners": listeners[kafka],
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SSL:SSL",
    }
    kafka.settings = "".join(f"{key}={value}\n" for key, value in theirs.items())
    found = defaultdict(list)
    with ours, kafka:
        for number in range(WARMING_ROUNDS + ROUNDS):
            for server, port in ports.items():
                topic = f"{TOPIC}-{number}"
                wire.create_topic(server.port, topic, partitions=1)
                client = {
                    "bootstrap.servers": f"127.0.0.1:{port}",
                    "security.protocol": "SSL",
                    "ssl.ca.location": authority.trust_store,
                }
                for load in (produce, consume):
                    before_s = server.cpu_seconds()
                    load(client, topic)
                    found[load, server].append(RECORDS * RECORD_BYTES / 2**20 / (server.cpu_seconds() - before_s))
    for load in (produce, consume):
        a, b = (median(found[load, server][WARMING_ROUNDS:]) for server in ports)
        print(f"{load.__name__}: MiB a CPU second: Ottla {a:.0f}, Kafka {b:.0f}, ratio {a / b:.2f} (goal 2)")
        print("  rounds:", {server.name: [round(each) for each in found[load, server]] for server in ports})


def produce(client: dict[str, str], topic: str) -> None:
    producer = confluent_kafka.Producer(client | {"queue.buffering.max.messages": RECORDS})
    value = os.urandom(RECORD_BYTES)
    for _ in range(RECORDS):
        producer.produce(topic, value)
    if producer.flush(120):
        raise RuntimeError("not all records were delivered")


def consume(client: dict[str, str], topic: str) -> None:
    consumer = confluent_kafka.Consumer(
        client | {"group.id": "g", "enable.auto.commit": False, "fetch.queue.backoff.ms": 5}
    )
    consumer.assign([confluent_kafka.TopicPartition(topic, 0, 0)])
    for _ in range(RECORDS // 10_000):
        if len(consumer.consume(10_000, 60)) < 10_000:
            raise RuntimeError("not all records came")
    consumer.close()


class Client:
    """A connection that has sent a login by PLAIN."""

    def __init__(self, port: int, user: str, context: ssl.SSLContext | None = None) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), 60)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if context is not None:
            self.socket = context.wrap_socket(self.socket, server_hostname="localhost")
        self._reader = self.socket.makefile("rb")
        self.round_trip(wire.framed(ApiKey.SASL_HANDSHAKE, 1, SaslHandshakeRequest(mechanism="PLAIN")))
        self.round_trip(
            wire.framed(ApiKey.SASL_AUTHENTICATE, 1, SaslAuthenticateRequest(auth_bytes=f"\0{user}\0x".encode()))
        )
        response = decode_response_frame(
            ApiKey.PRODUCE, wire.PRODUCE, self.round_trip(wire.produce_frame(TOPIC, 0, b""))
        )
        wire.check(response.message.responses[0].partition_responses[0].error_code, "Produce")

    def round_trip(self, frame: bytes) -> bytes:
        self.socket.sendall(frame)
        return self._reader.read(int.from_bytes(self._reader.read(4)))


def guarded(stack: contextlib.ExitStack, directory: Path, authority: Authority, protocol: str) -> tuple[Server, int]:
    """Start a broker with 1000 ACLs, of which one lets alice write. Returns it and its port for logins."""
    server, port = SecuredOttla(directory), free_port()
    server.more = stores(authority) | {
        "listeners": f"PLAINTEXT://{server.bootstrap},{protocol}://127.0.0.1:{port}",
        "sasl.enabled.mechanisms": "PLAIN",
        "sasl.jaas.config": f"{PLAIN_MODULE} required user_admin=x user_alice=x;",
        AUTHORIZER: STANDARD_AUTHORIZER,
        "super.users": "User:ANONYMOUS;User:admin",
    }
    stack.enter_context(server)
    wire.create_topic(server.port, TOPIC, partitions=1)
    creations = tuple(
        AclCreation(
            resource_type=ResourceType.TOPIC,
            resource_name=name,
            resource_pattern_type=PatternType.PREFIXED,
            principal="User:alice",
            host="*",
            operation=Operation.WRITE,
            permission_type=Permission.ALLOW,
        )
        for name in (TOPIC, *map(str, range(999)))
    )
    wire.round_trip(server.port, ApiKey.CREATE_ACLS, 1, CreateAclsRequest(creations=creations))
    return server, port


def acls(directory: Path, authority: Authority) -> None:
    with contextlib.ExitStack() as stack:
        server, port = guarded(stack, directory, authority, "SASL_PLAINTEXT")
        cpu_clock = ~server.process.pid << 3 | 2  # clock_getcpuclockid(3), which Python lacks
        clients = {user: Client(port, user) for user in ("alice", "admin")}
        for size, count in ((100, 200), (16_000, 50)):
            frame, found = wire.produce_frame(TOPIC, 0, bytes(size)), defaultdict(list)
            for number in range(150):
                for user in sorted(clients, reverse=number % 2 == 0):
                    before_s = time.clock_gettime(cpu_clock)
                    for _ in range(count):
                        clients[user].round_trip(frame)
                    found[user].append((time.clock_gettime(cpu_clock) - before_s) / count * 1e6)
            more = median(a / b for a, b in zip(found["alice"], found["admin"], strict=True)) - 1
            print(
                f"{size} B a request: {median(found['alice']):.2f} µs with ACLs, {median(found['admin']):.2f} without;",
                end=" ",
            )
            print(f"median of the pairs {more:+.1%} (goal 2 %)")


def flood(port: int, first_bytes: bytes, count: Synchronized[int]) -> None:
    os.nice(19)  # a real flood does not run on the broker's processors
    held: deque[socket.socket] = deque()
    began_s = time.monotonic()
    while (passed_s := time.monotonic() - began_s) < FLOOD_S:
        time.sleep(max(count.value / FLOOD_RATE - passed_s, 0))
        with contextlib.suppress(OSError):
            held.append(socket.create_connection(("127.0.0.1", port), FLOOD_S))
            held[-1].sendall(first_bytes)
            count.value += 1
        if len(held) > FLOOD_OPEN:
            held.popleft().close()


def floods(directory: Path, authority: Authority) -> None:
    hello = ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        authority.context().wrap_bio(ssl.MemoryBIO(), hello, server_hostname="localhost").do_handshake()
    kinds = {"quiet": None, "connections": b"", "handshakes": hello.read()}
    p99s, rates = defaultdict(list), defaultdict(list)
    with contextlib.ExitStack() as stack:
        _, port = guarded(stack, directory, authority, "SASL_SSL")
        client, frame = Client(port, "alice", authority.context()), wire.produce_frame(TOPIC, 0, bytes(100))
        for kind, first_bytes in [*kinds.items()] * ROUNDS:
            count, waits_ms = multiprocessing.Value("i"), []
            target, arguments = (time.sleep, (FLOOD_S,)) if first_bytes is None else (flood, (port, first_bytes, count))
            other = multiprocessing.Process(target=target, args=arguments)
            other.start()
            while other.is_alive():
                began_s = time.perf_counter()
                client.round_trip(frame)
                waits_ms.append((time.perf_counter() - began_s) * 1000)
                time.sleep(0.001)
            p99s[kind].append(wire.percentile(waits_ms, 0.99))
            rates[kind].append(count.value / FLOOD_S)
            time.sleep(0.3)
    for kind in kinds:
        p99, quiet = median(p99s[kind]), median(p99s["quiet"])
        print(f"{kind}: {median(rates[kind]):.0f}/s, p99 {p99:.2f} ms, {p99 / quiet:.1f} times quiet (goal 3)")


if __name__ == "__main__":
    measurements = {each.__name__: each for each in (tls, acls, floods)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("measurement", choices=measurements)
    with tempfile.TemporaryDirectory(prefix="ottla-bench-") as temporary:
        measurements[parser.parse_args().measurement](Path(temporary), Authority(Path(temporary)))
    print(f"load average {os.getloadavg()[0]:.1f}")
