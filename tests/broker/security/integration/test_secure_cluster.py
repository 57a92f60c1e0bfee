"""TLS, SASL and CLUSTER_ACTION on the links between brokers and controllers."""

from __future__ import annotations

import contextlib
import datetime
import itertools
import re
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import trio

from ottla._auth.acl import CLUSTER_NAME, Operation, ResourceType
from ottla._auth.jaas import PLAIN_MODULE, SCRAM_MODULE
from ottla._protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest, CreateTopicsResponse
from ottla._protocol.messages.sasl_authenticate import SaslAuthenticateRequest
from ottla._protocol.messages.sasl_handshake import SaslHandshakeRequest
from ottla._protocol.versions import ApiKey
from ottla.broker.config.endpoints import parse_endpoints
from ottla.broker.controller import messages
from ottla.broker.controller.listener_api import APIS
from ottla.broker.network.forwarding import Requester
from ottla.broker.rpc.frames import request_frame
from ottla.broker.rpc.values import decode_value, encode_value
from ottla.broker.security.controller_listener import UNAUTHENTICATED_MAX
from ottla.client import Acl, Admin, Consumer, Producer
from ottla.client._admin.topics import NewTopic
from ottla.errors import ErrorCode
from ottla.testing.broker import BrokerProcess
from ottla.testing.cluster import LocalCluster, free_ports
from tests.golden.authorization.filled import filled, rejections
from tests.golden.wire import newest
from tests.kit.certificates import Authority
from tests.kit.secure_cluster import ACLS, PATIENCE_S, log_of, node_login, secure_cluster, use_every_link
from tests.kit.waiting import wait_until
from tests.kit.wire import ClosedByBroker, Connection

NODE_KEYS = [value for name, value in vars(messages).items() if name.isupper() and isinstance(value, int)]
PASSWORD = "secret-of-the-nodes"
node_ids = itertools.count(100)


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("authority"))


@pytest.fixture(scope="module")
def mutual(tmp_path_factory: pytest.TempPathFactory, authority: Authority) -> Iterator[LocalCluster]:
    """Mutual TLS everywhere. Node 1 is the only controller."""
    with secure_cluster(tmp_path_factory.mktemp("mutual"), authority, "SSL", {}, controllers=1) as cluster:
        yield cluster


def controller_address(cluster: LocalCluster) -> tuple[str, int]:
    return next(
        (e.host, e.port) for e in parse_endpoints(cluster.nodes[1].settings["listeners"]) if e.name == "CONTROLLER"
    )


@contextlib.contextmanager
def connect(address: tuple[str, int], authority: Authority, key_store: str | None = None) -> Iterator[Connection]:
    with Connection(address) as connection:
        connection.socket = authority.context(key_store).wrap_socket(connection.socket, server_hostname=address[0])
        yield connection


def call(connection: Connection, key: int, body: bytes = b"") -> bytes:
    connection.send_frame(request_frame(key, 1, body))
    return connection.receive_frame()[4:]


def rejection_of_hello(connection: Connection) -> str | None:
    hello = encode_value(messages.Hello(node_id=next(node_ids), expected_node_id=1))
    return decode_value(messages.Welcome, call(connection, messages.HELLO, hello)).rejection


def wait_logged(cluster: LocalCluster, pattern: str) -> None:
    wait_until(lambda: re.search(pattern, log_of(cluster)))


def test_all_links_work_over_mutual_tls(mutual: LocalCluster, authority: Authority) -> None:
    trio.run(use_every_link, mutual.bootstrap_servers, authority.client_settings("admin"), "all-links")


def test_a_controller_rejects_missing_foreign_and_expired_certificates(
    mutual: LocalCluster, authority: Authority, tmp_path: Path
) -> None:
    for key_store, reason in (
        (None, "no certificates"),
        (Authority(tmp_path).issue("node"), "UnknownIssuer"),
        (authority.issue("admin", not_after=datetime.datetime(2020, 1, 1)), "expired"),
    ):
        with (
            pytest.raises((OSError, ClosedByBroker)),
            connect(controller_address(mutual), authority, key_store) as peer,
        ):
            rejection_of_hello(peer)
        wait_logged(mutual, f"connection_closed .*{reason}")


def test_the_requests_of_nodes_need_cluster_action(mutual: LocalCluster, authority: Authority) -> None:
    address, key_store = controller_address(mutual), authority.issue("eve")
    acl = Acl(
        resource=ResourceType.CLUSTER, name=CLUSTER_NAME, principal="User:eve", operation=Operation.CLUSTER_ACTION
    )

    async def change(allowed: bool) -> None:
        async with Admin(mutual.bootstrap_servers, **authority.client_settings("admin")) as admin:
            await (admin.access.create_acls if allowed else admin.access.delete_acls)([acl])

    with connect(address, authority, key_store) as connection:
        assert "User:eve lacks CLUSTER_ACTION" in str(rejection_of_hello(connection))
    trio.run(change, True)
    with contextlib.ExitStack() as stack:
        keys = [key for key in NODE_KEYS if key > messages.HELLO]
        connections = {key: stack.enter_context(connect(address, authority, key_store)) for key in keys}
        assert [rejection_of_hello(connection) for connection in connections.values()] == [None] * len(keys)
        assert messages.decode_outcome(call(connections[messages.COMMITTED], messages.COMMITTED))[0] > 0
        trio.run(change, False)
        for key, connection in connections.items():
            with pytest.raises(ClosedByBroker):
                call(connection, key, encode_value(messages.MetadataRequest(offset=-1, wait_max_ms=0)))
    wait_logged(mutual, "denied principal=User:eve .*CLUSTER_ACTION")


def test_the_controller_authorizes_the_client_of_a_forwarded_request(
    mutual: LocalCluster, authority: Authority
) -> None:
    topic = CreatableTopic(name="forwarded", num_partitions=1, replication_factor=1)
    request = CreateTopicsRequest(topics=(topic,), timeout_ms=60_000)
    with connect(controller_address(mutual), authority, mutual.nodes[1].settings["ssl.keystore.location"]) as broker:
        assert rejection_of_hello(broker) is None
        eve = Requester(principal="User:eve", host="127.0.0.1", api=ApiKey.CREATE_TOPICS, version=7)
        body = b"\n".join((b"CreateTopicsRequest", encode_value(request), encode_value(eve)))
        _, response = messages.decode_outcome(call(broker, messages.CONTROLLER, body))
        assert decode_value(CreateTopicsResponse, response).topics[0].error_code is ErrorCode.TOPIC_AUTHORIZATION_FAILED
    with connect(("127.0.0.1", mutual.nodes[3].port), authority, authority.issue("admin")) as client:
        assert client.call(ApiKey.CREATE_TOPICS, 7, request).topics[0].error_code is ErrorCode.NONE
    wait_logged(mutual, "administered principal=User:admin .*names=forwarded forwarded_by=User:node")


def test_kafkas_apis_on_a_controller_are_authorized(mutual: LocalCluster, authority: Authority) -> None:
    for user in ("mallory", "admin"):
        with connect(controller_address(mutual), authority, authority.issue(user)) as connection:
            for api in set(APIS) - {ApiKey.API_VERSIONS}:
                response = connection.call(api, newest(api), filled(api, group="none", topic="none"))
                assert bool(rejections(response)) == (user == "mallory"), (user, response)


def test_idle_connections_do_not_keep_a_node_out(mutual: LocalCluster, authority: Authority) -> None:
    address = controller_address(mutual)
    with contextlib.ExitStack() as stack:
        idle = [stack.enter_context(socket.create_connection(address, 20)) for _ in range(UNAUTHENTICATED_MAX + 20)]
        assert idle[0].recv(1) == b""
        with connect(address, authority, authority.issue("admin")) as connection:
            assert rejection_of_hello(connection) is None


@pytest.mark.parametrize("session_ms", [0, pytest.param(3000, marks=pytest.mark.soak)])
@pytest.mark.slow
def test_nodes_log_in_by_scram_and_again_before_their_sessions_end(
    tmp_path: Path, authority: Authority, session_ms: int
) -> None:
    settings = node_login("SCRAM-SHA-512", f'{SCRAM_MODULE} required username="node" password="{PASSWORD}";')
    settings |= {"connections.max.reauth.ms": str(session_ms), "ottla.log.level": "debug"}
    with secure_cluster(tmp_path, authority, "SASL_SSL", settings) as cluster:
        trio.run(use_every_link, cluster.bootstrap_servers, authority.client_settings("admin"), "before")

        def logins(listener: str) -> int:
            return log_of(cluster).count(f"authenticated listener={listener} principal=User:node")

        if session_ms:
            wait_until(lambda: logins("CONTROLLER") >= 12 and logins("INSIDE") >= 20)
            trio.run(use_every_link, cluster.bootstrap_servers, authority.client_settings("admin"), "after")
        with connect(controller_address(cluster), authority) as connection, pytest.raises(ClosedByBroker):
            rejection_of_hello(connection)
        with connect(controller_address(cluster), authority) as connection:
            connection.call(ApiKey.SASL_HANDSHAKE, 1, SaslHandshakeRequest(mechanism="SCRAM-SHA-512"))
            response = connection.call(ApiKey.SASL_AUTHENTICATE, 2, SaslAuthenticateRequest(auth_bytes=b"wrong"))
            assert response.error_code is ErrorCode.SASL_AUTHENTICATION_FAILED
            with pytest.raises((OSError, ClosedByBroker)):
                rejection_of_hello(connection)
    assert PASSWORD not in log_of(cluster)


@pytest.mark.soak
def test_a_node_reports_a_wrong_password_and_joins_with_the_right_one(tmp_path: Path, authority: Authority) -> None:
    def login(password: str) -> dict[str, str]:
        return node_login("PLAIN", f"{PLAIN_MODULE} required username=node password={password} user_node={PASSWORD};")

    with secure_cluster(tmp_path, authority, "SASL_PLAINTEXT", login(PASSWORD)) as cluster:
        node = cluster.nodes[3]
        node.terminate()
        node.settings |= login("wrong")
        node.launch()
        wait_logged(cluster, "link_failed listener=CONTROLLER .*invalid credentials")
        node.kill()
        node.settings |= login(PASSWORD)
        node.start()
        trio.run(use_every_link, cluster.bootstrap_servers, authority.client_settings("admin"), "joined")


@pytest.mark.soak
def test_a_cluster_moves_from_plaintext_to_mutual_tls_under_load(tmp_path: Path, authority: Authority) -> None:
    """The steps of docs/operations.md. Each is one rolling restart."""
    tls, acknowledged = authority.client_settings("admin"), list[bytes]()
    numbers = itertools.count()

    async def produce(servers: str, client: dict[str, Any]) -> None:
        async with Producer(servers, linger_ms=0, **client) as producer:
            for number in numbers:
                await producer.send_and_wait("kept", b"%d" % number, partition=number % 3)
                acknowledged.append(b"%d" % number)

    async def roll(cluster: LocalCluster, servers: str, client: dict[str, Any], *steps: Any) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(produce, servers, client)
            for step, (node_id, node) in itertools.product(steps, cluster.nodes.items()):
                assert await trio.to_thread.run_sync(node.terminate) == 0
                node.settings |= step(node_id, node)
                node.port = parse_endpoints(node.settings["listeners"])[0].port
                await trio.to_thread.run_sync(node.start)
                wanted = len(acknowledged) + 200
                async with Admin(servers, **client) as admin:
                    with trio.fail_after(PATIENCE_S):
                        while True:
                            await trio.sleep(0.2)
                            (topic,) = await admin.topics.describe("kept")
                            if len(acknowledged) > wanted and all(len(p.isr) == 3 for p in topic.partitions.values()):
                                break
            nursery.cancel_scope.cancel()

    async def main(cluster: LocalCluster) -> None:
        ports, stores = free_ports(6), authority.node_settings()
        new = {i: f"SSL://127.0.0.1:{ports[i - 1]},CONTROLLER_SSL://127.0.0.1:{ports[i + 2]}" for i in cluster.nodes}

        def add(node_id: int, node: BrokerProcess) -> dict[str, str]:
            return stores | {
                "listeners": f"{node.settings['listeners']},{new[node_id]}",
                "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SSL:SSL,CONTROLLER_SSL:SSL",
                "controller.listener.names": "CONTROLLER,CONTROLLER_SSL",
                "ssl.client.auth": "required",
            }

        def switch(*_: object) -> dict[str, str]:
            return {
                "inter.broker.listener.name": "SSL",
                "controller.listener.names": "CONTROLLER_SSL,CONTROLLER",
                "controller.quorum.voters": ",".join(f"{i}@127.0.0.1:{ports[i + 2]}" for i in cluster.nodes),
            }

        def remove(node_id: int, _: object) -> dict[str, str]:
            return ACLS | {"listeners": new[node_id], "controller.listener.names": "CONTROLLER_SSL"}

        async with Admin(cluster.bootstrap_servers) as admin:
            await admin.topics.create(
                [NewTopic(name="kept", partitions=3, replication_factor=3, configs={"min.insync.replicas": "2"})]
            )
        await roll(cluster, cluster.bootstrap_servers, {}, add, switch)
        await roll(cluster, ",".join(f"127.0.0.1:{port}" for port in ports[:3]), tls, remove)
        found: list[bytes | None] = []
        async with Consumer(cluster.bootstrap_servers, auto_offset_reset="earliest", **tls) as consumer:
            await consumer.assign([("kept", partition) for partition in range(3)])
            with trio.fail_after(PATIENCE_S):
                while not set(acknowledged) <= set(found):
                    found += [record.value for record in await consumer.poll(1_000)]
        assert len(found) == len(set(found))
        print(f"all {len(acknowledged)} acknowledged records are there once")

    with LocalCluster(tmp_path) as running:
        trio.run(main, running)
