"""Each mistake gets an error that names it."""

from __future__ import annotations

import gc
import json
import socket
import socketserver
import struct
import threading
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from types import MappingProxyType
from typing import Any

import pytest

import ottla
from ottla.client import Acl, AclOperation, AclPermission, AclResource, ClosedClient, TopicPartition
from ottla.client.sync import Admin, Consumer, Producer, ShareConsumer
from ottla.errors import AuthenticationError, AuthorizationError, KafkaError, UnsupportedVersionError
from ottla.testing.embedded import EmbeddedBroker
from tests.kit.waiting import wait_until

MODULES = "org.apache.kafka.common.security"
SETTINGS = {
    "listeners": "PLAINTEXT://127.0.0.1:0,LOGIN://127.0.0.1:0",
    "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,LOGIN:SASL_PLAINTEXT",
    "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256",
    "listener.name.login.plain.sasl.jaas.config": f"{MODULES}.plain.PlainLoginModule required user_ann=secret;",
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found": "true",
    "delegation.token.secret.key": "a key for tests",
}


@pytest.fixture(scope="module")
def broker() -> Iterator[EmbeddedBroker]:
    with ottla.embedded(settings=SETTINGS) as running:
        yield running


@contextmanager
def server(response: Callable[[bytes], bytes]) -> Iterator[str]:
    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with suppress(OSError):
                while data := self.request.recv(65_536):
                    self.request.sendall(response(data))

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as listening:
        listening.daemon_threads = True
        threading.Thread(target=listening.serve_forever, args=(0.01,)).start()
        try:
            yield f"127.0.0.1:{listening.server_address[1]}"
        finally:
            listening.shutdown()


def use(kind: str, servers: str, topic: str = "t", **how: Any) -> None:
    """Make the first call that an application makes with this kind of client."""
    if kind == "producer":
        with Producer(servers, **how) as producer:
            producer.send_and_wait(topic, b"x")
    elif kind == "admin":
        with Admin(servers, **how) as admin:
            admin.topics.describe(topic)
    else:
        with (Consumer if kind == "consumer" else ShareConsumer)(servers, group_id=kind, **how) as consumer:
            consumer.subscribe(topic)
            consumer.poll(60_000)


each_client = pytest.mark.parametrize("kind", ["producer", "consumer", "share", "admin"])


@each_client
def test_a_web_server(kind: str) -> None:
    with server(lambda _: b"HTTP/1.1 400 Bad Request\r\n\r\n") as address:
        with pytest.raises(KafkaError, match=f"{address} is a web server"):
            use(kind, address)


@each_client
def test_nothing_listens(kind: str) -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{unused.getsockname()[1]}"
        with pytest.raises(KafkaError, match=address):
            use(kind, address, request_timeout_ms=200)


@each_client
def test_a_server_that_never_responds(kind: str) -> None:
    with server(lambda _: b"") as address, pytest.raises(KafkaError, match=address):
        use(kind, address, request_timeout_ms=200)


def test_a_silent_bootstrap_server_does_not_hide_the_next(broker: EmbeddedBroker) -> None:
    with server(lambda _: b"") as address:
        use("producer", f"{address},{broker.bootstrap_servers}")


def test_tls_on_a_plain_port(broker: EmbeddedBroker) -> None:
    with pytest.raises(KafkaError, match="is a plaintext listener"):
        use("producer", broker.bootstrap_servers, security_protocol="SSL")


@each_client
def test_a_broker_that_is_too_old(kind: str) -> None:
    def respond(request: bytes) -> bytes:
        """Respond to ApiVersions as Kafka 0.10 does, with Produce, Fetch and Metadata up to version 2."""
        error = 0 if request[6:8] == b"\0\0" else 35
        body = request[8:12] + struct.pack(">hi9h", error, 3, 0, 0, 2, 1, 0, 2, 3, 0, 2)
        return struct.pack(">i", len(body)) + body

    with server(respond) as address, pytest.raises(UnsupportedVersionError, match=f"{address} .* too old"):
        use(kind, address)


@each_client
def test_a_topic_without_permission(broker: EmbeddedBroker, kind: str) -> None:
    topic = broker.create_topic()
    acl = Acl(
        resource=AclResource.TOPIC,
        name=topic,
        principal="User:*",
        operation=AclOperation.ALL,
        permission=AclPermission.DENY,
    )
    broker.admin.access.create_acls([acl])
    with pytest.raises(AuthorizationError, match=f"(?s){topic}.*ottla acls add"):
        use(kind, broker.bootstrap_servers, topic)


def test_a_partition_that_does_not_exist(broker: EmbeddedBroker) -> None:
    topic = broker.create_topic()
    with Consumer(broker.bootstrap_servers, request_timeout_ms=2_000) as consumer:
        with pytest.raises(KafkaError, match=f"{topic}-3 does not exist|no response within"):
            consumer.assign([TopicPartition(topic, 3)])
        assert consumer.assignment() == []


def test_closed_clients(broker: EmbeddedBroker) -> None:
    servers = broker.bootstrap_servers
    with (
        Producer(servers) as producer,
        Consumer(servers) as consumer,
        ShareConsumer(servers, group_id="g") as share,
        Admin(servers) as admin,
    ):
        producer.send_and_wait("t", b"x")
    for call in (
        lambda: producer.send("t", b"x"),
        producer.flush,
        consumer.poll,
        share.poll,
        admin.topics.list_topics,
        Consumer(servers).poll,
    ):
        with pytest.raises(ClosedClient):
            call()


def test_a_closed_producer_is_freed_also_after_an_error(broker: EmbeddedBroker) -> None:
    with Producer(broker.bootstrap_servers) as producer, suppress(KafkaError):
        producer.send_and_wait("t", bytes(2_000_000))
    core = weakref.ref(producer._core)
    del producer
    wait_until(lambda: gc.collect() >= 0 and core() is None)


def test_wrong_values_leave_clients_usable(broker: EmbeddedBroker) -> None:
    servers, topic = broker.bootstrap_servers, broker.create_topic()
    with pytest.raises(ValueError, match="linger_ms=-1: must not be negative"):
        Producer(servers, linger_ms=-1)
    with pytest.raises(TypeError, match="value_serializer"):
        Producer(servers, value_serializer="json")
    with Producer(servers, value_serializer=json.dumps) as producer:
        with pytest.raises(TypeError, match="a value must be bytes or None, not str"):
            producer.send(topic, {})
        with pytest.raises(KafkaError, match="no name"):
            producer.send("no name", None)
        assert producer.send_and_wait(topic, None, headers=MappingProxyType({"any": b"mapping"})).offset == 0
    with Consumer(servers, auto_offset_reset="earliest") as consumer:
        consumer.assign([at := TopicPartition(topic, 0)])
        with pytest.raises(TypeError, match="takes TopicPartition"):
            consumer.assign([topic])
        with pytest.raises(TypeError, match="an offset is an int"):
            consumer.seek(at, 0.5)
        with pytest.raises(ValueError, match="must be between"):
            consumer.seek(at, 2**63)
        assert consumer.end_offsets([(topic, 0)]) == {at: 1}
        with pytest.raises(ValueError, match="max_records=0"):
            consumer.poll(max_records=0)
        with pytest.raises(ValueError, match="no group_id"):
            consumer.commit()
        assert len(consumer.poll(60_000)) == 1


def test_an_out_of_range_position_is_logged(broker: EmbeddedBroker, caplog: pytest.LogCaptureFixture) -> None:
    topic = broker.create_topic()
    with Producer(broker.bootstrap_servers) as producer:
        producer.send_many([bytearray(b"a")], topic=topic)
    with Consumer(broker.bootstrap_servers, auto_offset_reset="earliest") as consumer:
        consumer.assign([at := TopicPartition(topic, 0)])
        consumer.seek(at, 9)
        assert consumer.poll(60_000)[0].value == b"a"
    assert f"{at} has no offset 9" in caplog.text


def test_a_delegation_token_logs_in_until_it_expires(broker: EmbeddedBroker) -> None:
    address = f"127.0.0.1:{broker.ready.listeners['LOGIN'].port}"
    how: Any = {
        "security_protocol": "SASL_PLAINTEXT",
        "sasl_mechanism": "PLAIN",
        "sasl_username": "ann",
        "sasl_password": "secret",
    }
    with Admin(address, **how) as admin:
        token = admin.tokens.create(renewers=["User:ben"])
        assert admin.tokens.describe("User:ann") == [token]
        assert admin.tokens.renew(token.hmac, period_ms=3_600_000) < token.expires_ms
        how |= {"sasl_mechanism": "SCRAM-SHA-256", "sasl_username": token.token_id, "sasl_password": token.password}
        use("producer", address, sasl_is_delegation_token=True, **how)
        admin.tokens.expire(token.hmac)
        with pytest.raises(AuthenticationError):
            use("producer", address, sasl_is_delegation_token=True, **how)
