"""X.509 version 1 certificates, as in Apache Kafka's Docker examples. Ottla presents them, but cannot verify them."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from ottla.broker.config import BrokerConfig, InvalidConfig
from ottla.broker.security.listener_security import ListenerSecurity
from ottla.broker.security.tls import ClientTls, ListenerTls
from ottla.client.sync import Producer
from ottla.testing.broker import BrokerProcess
from ottla.testing.cluster import free_ports
from tests.kit.certificates import Authority
from tests.kit.waiting import wait_until
from tests.kit.wire import ClosedByBroker, Connection

NODE = {
    "listeners": "INTERNAL://:1,CLIENT://:2,CONTROLLER://:3",
    "listener.security.protocol.map": "INTERNAL:SSL,CLIENT:SSL,CONTROLLER:SSL",
    "inter.broker.listener.name": "INTERNAL",
    "controller.listener.names": "CONTROLLER",
}
ALONE = {"process.roles": "broker,controller", "controller.quorum.voters": "1@a:3"}
THREE = {"process.roles": "broker,controller", "controller.quorum.voters": "1@a:3,2@b:3,3@c:3"}
ONLY_BROKER = {"process.roles": "broker", "controller.quorum.voters": "9@a:3"}
PEER_MESSAGE = "the peer's certificate is X.509 version 1, which Ottla cannot verify: issue it again as version 3"


def listener(name: str) -> ListenerSecurity:
    return ListenerSecurity(name=name, protocol="SSL")


def test_a_single_broker_serves_it_and_names_the_client_that_has_one(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    authority.downgrade()
    port, controller = free_ports(2)
    settings = {
        "node.id": "1",
        "controller.quorum.voters": f"1@127.0.0.1:{controller}",
        "listeners": f"SSL://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}",
        "advertised.listeners": f"SSL://localhost:{port}",
        "listener.security.protocol.map": "SSL:SSL,CONTROLLER:SSL",
        "ssl.keystore.location": authority.issue("localhost", version=1),
        "ssl.truststore.location": authority.trust_store,
        "ssl.client.auth": "required",
    }
    with BrokerProcess(tmp_path / "data", port=port, settings=settings) as broker:
        log = broker.output_path.read_text
        # The second transaction needs the markers of the first, which other brokers would receive over this listener.
        with Producer(f"localhost:{port}", transactional_id="t", **authority.client_settings("alice")) as producer:
            for _ in range(2):
                with producer.transaction():
                    producer.send("greetings", b"hello")
        assert re.search(r"client_certificates_need_version_3 listener=SSL .*localhost\.pem", log())
        assert "link_failed" not in log()

        context = authority.context(authority.issue("bob", version=1))
        with Connection(("127.0.0.1", port)) as connection, pytest.raises((OSError, ClosedByBroker)):  # noqa: PT012
            connection.socket = context.wrap_socket(connection.socket, server_hostname="localhost")
            connection.receive_frame()
        wait_until(lambda: re.search(rf"127\.0\.0\.1.*{PEER_MESSAGE}", log()), log)


@pytest.mark.parametrize(
    ("cluster", "name", "is_rejected"),
    [
        (ALONE, "INTERNAL", False),
        (ALONE, "CONTROLLER", False),
        (ALONE | {"node.id": "2"}, "CONTROLLER", True),
        (THREE, "CLIENT", False),
        (THREE, "INTERNAL", True),
        (ONLY_BROKER, "INTERNAL", True),
    ],
)
def test_it_is_rejected_at_startup_and_on_renewal_where_nodes_would_verify_it(
    tmp_path: Path, cluster: dict[str, str], name: str, is_rejected: bool
) -> None:
    authority = Authority(tmp_path)
    config = BrokerConfig.load(NODE | cluster | authority.node_settings())
    running = ListenerTls(listener(name), config)
    store = authority.issue("node", version=1)
    assert running.refresh(config) is not is_rejected
    if is_rejected:
        with pytest.raises(InvalidConfig, match=rf"{store} has an X.509 version 1 .*: issue it again as version 3"):
            ListenerTls(listener(name), config)


def test_a_broker_does_not_start_if_the_controllers_would_request_it(tmp_path: Path) -> None:
    settings = NODE | ONLY_BROKER | Authority(tmp_path).node_settings(version=1)
    ClientTls(listener("CONTROLLER"), BrokerConfig.load(settings))
    with pytest.raises(InvalidConfig, match=r"node\.pem has an X.509 version 1"):
        ClientTls(listener("CONTROLLER"), BrokerConfig.load(settings | {"ssl.client.auth": "required"}))


@pytest.mark.parametrize("algorithm", ["https", ""])
def test_a_node_explains_why_it_rejects_a_peer_that_has_one(tmp_path: Path, algorithm: str) -> None:
    settings = Authority(tmp_path).node_settings(version=1) | {"ssl.endpoint.identification.algorithm": algorithm}
    config = BrokerConfig.load(settings)
    server = ListenerTls(listener("SSL"), config).settings.accept()
    client = ClientTls(listener("SSL"), config).current(config).connect("localhost")
    server.decrypt(client.encrypt(b""))
    with pytest.raises(OSError, match=PEER_MESSAGE):
        client.decrypt(server.encrypt(b""))


@pytest.mark.parametrize("version", [1, 3])
@pytest.mark.parametrize("kind", [ListenerTls, ClientTls])
def test_the_key_must_belong_to_the_certificate(
    tmp_path: Path, kind: type[ListenerTls | ClientTls], version: int
) -> None:
    authority, start = Authority(tmp_path), "-----BEGIN CERTIFICATE"
    one, other = (Path(authority.issue(name, version=version)).read_text().partition(start) for name in "ab")
    config = BrokerConfig.load({"ssl.keystore.key": one[0], "ssl.keystore.certificate.chain": start + other[2]})
    with pytest.raises(InvalidConfig, match="the private key does not belong to the first certificate"):
        kind(listener("SSL"), config)
