"""A connection is kept only if its address leads to the intended node (KIP-1242)."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

import pytest
import trio

import ottla
from ottla._protocol.header import encode_response_frame
from ottla._protocol.messages.api_versions import ApiVersion, ApiVersionsResponse
from ottla._protocol.messages.metadata import MetadataRequest
from ottla._protocol.versions import ApiKey
from ottla.broker.rpc.connection import ConnectionLost
from ottla.broker.rpc.dialer import Address, Identity, dial, explain_non_controller
from ottla.broker.rpc.frames import framed
from ottla.client import Admin
from ottla.client._network.errors import WrongBroker
from ottla.client.sync import Admin as SyncAdmin


@pytest.fixture(scope="module")
def broker() -> Iterator[tuple[Address, str]]:
    """The address and the cluster id of broker 1."""
    with ottla.embedded() as running, SyncAdmin(running.bootstrap_servers) as admin:
        yield ("127.0.0.1", running.port), admin.describe_cluster().cluster_id or ""


@pytest.fixture(autouse=True)
def patient(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("CONNECT_TIMEOUT_S", "IDENTITY_TIMEOUT_S", "LOGIN_TIMEOUT_S"):
        monkeypatch.setattr(f"ottla.broker.rpc.dialer.{name}", 60)


def test_a_broker_connects_only_to_the_intended_broker(broker: tuple[Address, str]) -> None:
    address, cluster_id = broker

    async def connect(intended: Identity) -> None:
        (await dial(address, None, intended))[0].socket.close()

    trio.run(connect, Identity(cluster_id, 1))
    for other in (Identity(cluster_id, 2), Identity("another", 1)):
        with pytest.raises(ConnectionLost, match=f"does not lead to broker {other.node_id} of cluster"):
            trio.run(connect, other)


def test_a_client_connects_only_to_the_intended_broker(broker: tuple[Address, str]) -> None:
    async def main() -> None:
        async with Admin("{}:{}".format(*broker[0])) as admin:
            await admin.network.refresh(())
            view, request = admin.network.view, MetadataRequest(topics=())
            view.brokers = {1: view.brokers[1], 2: view.brokers[1]}
            await admin.network.send(1, ApiKey.METADATA, request)
            with pytest.raises(WrongBroker, match="does not lead to broker 2 of cluster"):
                await admin.network.send(2, ApiKey.METADATA, request)

    trio.run(main)


def test_a_broker_is_recognized_at_a_controllers_address(broker: tuple[Address, str]) -> None:
    assert "is a broker's listener" in (trio.run(explain_non_controller, broker[0], None) or "")


def test_a_controller_of_kafka_is_recognized() -> None:
    async def respond(stream: trio.SocketStream) -> None:
        response = ApiVersionsResponse(api_keys=(ApiVersion(api_key=52, min_version=0, max_version=2),))
        await stream.receive_some()
        await stream.send_all(framed(encode_response_frame(ApiKey.API_VERSIONS, 0, response, correlation_id=0)))

    async def main() -> str | None:
        async with trio.open_nursery() as nursery:
            (listener,) = await nursery.start(partial(trio.serve_tcp, respond, 0, host="127.0.0.1"))
            explanation = await explain_non_controller(listener.socket.getsockname(), None)
            nursery.cancel_scope.cancel()
        return explanation

    assert "is a controller of Apache Kafka" in (trio.run(main) or "")
