"""A user without ACLs floods a secured cluster on loopback. Records are still acknowledged, and no broker is fenced."""

from __future__ import annotations

import contextlib
import multiprocessing
import os
import resource
import selectors
import signal
import socket
import time
from collections.abc import Callable
from multiprocessing.sharedctypes import Synchronized
from pathlib import Path
from typing import Any, Final, NamedTuple

import pytest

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
from ottla.errors import ErrorCode
from ottla.testing.cluster import LocalCluster, free_ports
from tests.kit.waiting import wait_until

pytestmark = pytest.mark.soak

TOPIC: Final = "measured"
REQUEST_CONNECTIONS: Final = 50
IDLE_CONNECTIONS: Final = 1000
CONNECTIONS_PER_S: Final = 500
CONNECTIONS_MAX: Final = 300
FLOOD_S: Final = 4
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
    signal.pause()


def flood(name: str, ports: Ports, count: Synchronized[int]) -> None:
    """Run one flood until this process is terminated."""
    resource.setrlimit(resource.RLIMIT_NOFILE, (2 * IDLE_CONNECTIONS, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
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


def produce(producer: Client) -> ErrorCode:
    """Produce one record with acks=all."""
    response = producer.exchange(wire.produce_frame(TOPIC, 0, bytes(100)))
    (result,) = decode_response_frame(ApiKey.PRODUCE, wire.PRODUCE, response).message.responses
    return result.partition_responses[0].error_code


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
    wait_until(lambda: produce(producer) is ErrorCode.NONE)
    return producer


@pytest.mark.parametrize("name", FLOODS)
def test_a_flood_stops_no_producer_and_fences_no_broker(tmp_path: Path, name: str) -> None:
    cluster, (metrics_port,) = LocalCluster(tmp_path, settings=SETTINGS), free_ports(1)
    cluster.nodes[1].settings["ottla.http.listeners"] = f"HTTP://127.0.0.1:{metrics_port}"
    broker, controller = parse_endpoints(cluster.nodes[1].settings["listeners"])
    with cluster:
        producer, spawning = prepare(cluster, broker.port), multiprocessing.get_context("spawn")
        epochs, count = leader_epochs(producer), spawning.Value("i")
        ports = Ports(broker.port, controller.port, metrics_port)
        process = spawning.Process(target=flood, args=(name, ports, count), daemon=True)
        process.start()
        try:
            wait_until(lambda: count.value or not process.is_alive())
            until_s = time.monotonic() + FLOOD_S
            while time.monotonic() < until_s:
                assert produce(producer) is ErrorCode.NONE
                time.sleep(0.01)
            assert process.is_alive(), "the flood ended early"
            assert leader_epochs(producer) == epochs
        finally:
            process.terminate()
            process.join()
            producer.socket.close()
