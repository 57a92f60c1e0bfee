"""A producer's p99 latency while a user without ACLs floods a secured cluster: `python -m bench.floods`.

Three nodes run on loopback. Quiet and flooded phases alternate, and each flood is compared with the quiet phases just
before it. The goal is at most 3 times the quiet p99, with no broker fenced. The exit status is 1 if a flood misses it.
"""

from __future__ import annotations

import argparse
import contextlib
import multiprocessing
import os
import resource
import selectors
import socket
import sys
import tempfile
import time
from collections.abc import Callable
from multiprocessing.sharedctypes import Synchronized
from pathlib import Path
from statistics import median
from typing import Any, Final, NamedTuple

from bench import wire
from ottla._auth.jaas import PLAIN_MODULE
from ottla._protocol.header import decode_response_frame
from ottla._protocol.messages.create_topics import CreatableReplicaAssignment, CreatableTopic, CreateTopicsRequest
from ottla._protocol.messages.describe_groups import DescribeGroupsRequest
from ottla._protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from ottla._protocol.messages.sasl_authenticate import SaslAuthenticateRequest
from ottla._protocol.messages.sasl_handshake import SaslHandshakeRequest
from ottla._protocol.versions import ApiKey
from ottla.broker.config.endpoints import parse_endpoints
from ottla.broker.config.protection import AUTHORIZER, STANDARD_AUTHORIZER
from ottla.client.sync import Admin
from ottla.testing.cluster import LocalCluster, free_ports

TOPIC: Final = "measured"
REQUEST_CONNECTIONS: Final = 50
IDLE_CONNECTIONS: Final = 1000
CONNECTIONS_PER_S: Final = 500
CONNECTIONS_MAX: Final = 300
SETTINGS: Final = {
    "listener.security.protocol.map": "PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT",
    "inter.broker.listener.name": "PLAINTEXT",
    "sasl.enabled.mechanisms": "PLAIN",
    "sasl.mechanism.inter.broker.protocol": "PLAIN",
    "sasl.mechanism.controller.protocol": "PLAIN",
    "sasl.jaas.config": f"{PLAIN_MODULE} required username=node password=x user_node=x user_limited=x user_free=x;",
    AUTHORIZER: STANDARD_AUTHORIZER,
    "super.users": "User:node",
    "max.connections": str(CONNECTIONS_MAX),
}
"""The users `limited` and `free` have no ACLs, and `limited` has a request quota of 1 %."""


class Ports(NamedTuple):
    """The ports of the flooded node, which leads the measured partition."""

    broker: int
    controller: int
    metrics: int


class Client:
    """A connection that has logged in."""

    def __init__(self, port: int, user: str, timeout_s: float = 60) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout_s)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.call(ApiKey.SASL_HANDSHAKE, 1, SaslHandshakeRequest(mechanism="PLAIN"))
        self.call(ApiKey.SASL_AUTHENTICATE, 1, SaslAuthenticateRequest(auth_bytes=f"\0{user}\0x".encode()))

    def call(self, api: ApiKey, version: int, request: Any) -> Any:
        return decode_response_frame(api, version, self.exchange(wire.framed(api, version, request))).message

    def exchange(self, frame: bytes) -> bytes:
        self.socket.sendall(frame)
        return self._receive(int.from_bytes(self._receive(4)))

    def _receive(self, size: int) -> bytes:
        data = b""
        while len(data) < size:
            if not (more := self.socket.recv(size - len(data))):
                raise ConnectionError("the node closed the connection")
            data += more
        return data


def send_requests(port: int, user: str, frame: bytes, count: Synchronized[int]) -> None:
    """Keep one request in flight on each of `REQUEST_CONNECTIONS`."""
    selector = selectors.DefaultSelector()
    for client in [Client(port, user) for _ in range(REQUEST_CONNECTIONS)]:
        client.socket.sendall(frame)
        count.value += 1
        selector.register(client.socket, selectors.EVENT_READ, bytearray())
    os.nice(19)  # a real flood does not run on the cluster's processors
    while True:
        for key, _ in selector.select():
            sock: Any = key.fileobj
            key.data.extend(data := sock.recv(1 << 20))
            if not data:
                raise ConnectionError("the node closed the connection")
            if len(key.data) >= 4 + int.from_bytes(key.data[:4]):
                key.data.clear()
                sock.sendall(frame)
                count.value += 1


def hold_connections(connect: Callable[[], object], count: Synchronized[int]) -> None:
    """Open up to `IDLE_CONNECTIONS`, and leave them idle."""
    held = []
    os.nice(10)
    while count.value < IDLE_CONNECTIONS:
        with contextlib.suppress(OSError):
            held.append(connect())
        count.value += 1
        time.sleep(1 / CONNECTIONS_PER_S)
    time.sleep(wire.PATIENCE_S)


def flood(name: str, ports: Ports, count: Synchronized[int]) -> None:
    """Run one flood until this process is terminated."""
    if name.startswith("describe-groups"):
        frame = wire.framed(ApiKey.DESCRIBE_GROUPS, 5, DescribeGroupsRequest(groups=("",) * 60_000))
        send_requests(ports.broker, "free" if name.endswith("no-quota") else "limited", frame, count)
    elif name == "metadata":
        topics = tuple(MetadataRequestTopic(name=str(number)) for number in range(99_000))
        send_requests(ports.broker, "limited", wire.framed(ApiKey.METADATA, 9, MetadataRequest(topics=topics)), count)
    elif name == "controller-logins":
        hold_connections(lambda: Client(ports.controller, "free", 1), count)
    else:
        port = ports.metrics if name == "metrics-connections" else ports.broker
        hold_connections(lambda: socket.create_connection(("127.0.0.1", port), 1), count)


FLOODS: Final = (
    "describe-groups",
    "metadata",
    "controller-logins",
    "metrics-connections",
    "broker-connections",
    "describe-groups-no-quota",
)


def p99_ms(producer: Client, seconds: float) -> float:
    """Produce with acks=all, with 1 ms between requests."""
    frame, waits_ms = wire.produce_frame(TOPIC, 0, bytes(100)), []
    ends_s = time.monotonic() + seconds
    while (began_s := time.monotonic()) < ends_s:
        response = producer.exchange(frame)
        waits_ms.append((time.monotonic() - began_s) * 1000)
        result = decode_response_frame(ApiKey.PRODUCE, wire.PRODUCE, response).message.responses[0]
        if result.partition_responses[0].error_code:
            return float("inf")
        time.sleep(0.001)
    return wire.percentile(waits_ms, 0.99)


def leader_epochs(client: Client) -> list[int]:
    """Return the epochs of the topic's partitions. Each broker leads one, so fencing any of them raises one."""
    request = MetadataRequest(topics=(MetadataRequestTopic(name=TOPIC),))
    return [partition.leader_epoch for partition in client.call(ApiKey.METADATA, 9, request).topics[0].partitions]


def prepare(cluster: LocalCluster, port: int) -> Client:
    """Set the quota, create the topic, and return the producer's connection."""
    login: Any = {"security_protocol": "SASL_PLAINTEXT", "sasl_mechanism": "PLAIN"}
    with Admin(cluster.bootstrap_servers, sasl_username="node", sasl_password="x", **login) as admin:
        admin.access.set_quotas({"user": "limited"}, {"request_percentage": 1})
    producer = Client(port, "node")
    replicas = tuple(
        CreatableReplicaAssignment(partition_index=index, broker_ids=tuple((index + k) % 3 + 1 for k in range(3)))
        for index in range(3)
    )
    topic = CreatableTopic(name=TOPIC, num_partitions=-1, replication_factor=-1, assignments=replicas)
    created = producer.call(ApiKey.CREATE_TOPICS, 7, CreateTopicsRequest(topics=(topic,), timeout_ms=60_000))
    wire.check(created.topics[0].error_code, "CreateTopics")
    p99_ms(producer, 0.5)
    return producer


class Round(NamedTuple):
    """A quiet phase and the flooded phase after it."""

    quiet_ms: float
    flooded_ms: float
    sent: int
    is_fenced: bool


def run_round(name: str, seconds: float) -> Round:
    """Use a new cluster, because a node still works on a flood's requests after their sender has gone."""
    with tempfile.TemporaryDirectory(prefix="ottla-bench-") as directory:
        cluster, (metrics_port,) = LocalCluster(Path(directory), settings=SETTINGS), free_ports(1)
        cluster.nodes[1].settings["ottla.http.listeners"] = f"HTTP://127.0.0.1:{metrics_port}"
        broker, controller = parse_endpoints(cluster.nodes[1].settings["listeners"])
        with cluster:
            producer, spawning = prepare(cluster, broker.port), multiprocessing.get_context("spawn")
            quiet_ms, epochs, count = p99_ms(producer, seconds), leader_epochs(producer), spawning.Value("i")
            ports = Ports(broker.port, controller.port, metrics_port)
            process = spawning.Process(target=flood, args=(name, ports, count), daemon=True)
            process.start()
            while not count.value and process.is_alive():
                time.sleep(0.01)
            flooded_ms, is_fenced = p99_ms(producer, seconds), leader_epochs(producer) != epochs
            if not process.is_alive():
                raise RuntimeError(f"the flood {name} ended early")
            sent = count.value
            process.terminate()
            process.join()
            return Round(quiet_ms, flooded_ms, sent, is_fenced)


def measure(name: str, *, rounds: int, seconds: float) -> bool:
    """Print one line for a flood, and return whether it met the goal."""
    quiet, flooded, sent, fenced = zip(*(run_round(name, seconds) for _ in range(rounds)), strict=True)
    ratio = median(flooded) / median(quiet)
    print(
        f"{name}: {median(sent):.0f} sent, p99 {median(flooded):.2f} ms, quiet {median(quiet):.2f} ms, "
        f"{ratio:.1f} times (goal 3), {'a broker was' if any(fenced) else 'no broker'} fenced",
        flush=True,
    )
    return bool(ratio <= 3 and not any(fenced))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("floods", nargs="*", metavar="FLOOD", help=f"default: all of {', '.join(FLOODS)}")
    parser.add_argument("--rounds", type=int, default=3, help="phases of each kind, of which the median counts")
    parser.add_argument("--seconds", type=float, default=4, help="the length of a phase")
    options = parser.parse_args()
    if unknown := set(options.floods) - set(FLOODS):
        parser.error(f"there is no flood {min(unknown)}")
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    are_met = [measure(name, rounds=options.rounds, seconds=options.seconds) for name in options.floods or FLOODS]
    print(f"load average {os.getloadavg()[0]:.1f}")
    return 0 if all(are_met) else 1


if __name__ == "__main__":
    sys.exit(main())
