"""A fetch session belongs to the principal that created it, on every I/O thread."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from ottla._protocol.messages.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic
from ottla._protocol.messages.sasl_authenticate import SaslAuthenticateRequest
from ottla._protocol.messages.sasl_handshake import SaslHandshakeRequest
from ottla._protocol.versions import ApiKey
from ottla.broker.config.protection import AUTHORIZER, STANDARD_AUTHORIZER
from ottla.errors import ErrorCode
from ottla.testing.broker import EmbeddedBroker
from tests.kit.waiting import wait_until
from tests.kit.wire import Connection, Wire

SLOTS = 4
THREADS = 4
USERS = "user_root=secret user_alice=secret user_eve=secret"


@pytest.fixture
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EmbeddedBroker]:
    settings = {
        AUTHORIZER: STANDARD_AUTHORIZER,
        "super.users": "User:root;User:ANONYMOUS",
        "allow.everyone.if.no.acl.found": "true",
        "listeners": "PLAINTEXT://127.0.0.1:0,LOGIN://127.0.0.1:0",
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,LOGIN:SASL_PLAINTEXT",
        "sasl.enabled.mechanisms": "PLAIN",
        "listener.name.login.plain.sasl.jaas.config": (
            f"org.apache.kafka.common.security.plain.PlainLoginModule required {USERS};"
        ),
        "connections.max.reauth.ms": "3600000",
        "max.incremental.fetch.session.cache.slots": str(SLOTS),
        "num.network.threads": str(THREADS),
    }
    with EmbeddedBroker(tmp_path_factory.mktemp("sessions") / "data", settings=settings) as broker:
        with Wire(broker.port) as wire:
            wire.create("t")
        yield broker


def log_in(connection: Connection, user: str) -> Connection:
    connection.call(ApiKey.SASL_HANDSHAKE, 1, SaslHandshakeRequest(mechanism="PLAIN"))
    request = SaslAuthenticateRequest(auth_bytes=f"\0{user}\0secret".encode())
    assert connection.call(ApiKey.SASL_AUTHENTICATE, 2, request).error_code is ErrorCode.NONE
    return connection


def connect(broker: EmbeddedBroker, user: str) -> Connection:
    return log_in(Connection(("127.0.0.1", broker.ready.listeners["LOGIN"].port)), user)


def fetch(connection: Connection, session_id: int = 0, epoch: int = 0) -> FetchResponse:
    topic = FetchTopic(topic="t", partitions=(FetchPartition(partition_max_bytes=1000),))
    request = FetchRequest(session_id=session_id, session_epoch=epoch, topics=(topic,))
    response: FetchResponse = connection.call(ApiKey.FETCH, 12, request)
    return response


@pytest.mark.parametrize("user", ["alice", "root"])
def test_another_principal_can_neither_continue_nor_close_a_session(broker: EmbeddedBroker, user: str) -> None:
    with connect(broker, user) as owner:
        session_id = fetch(owner).session_id
        for epoch in range(1, THREADS + 1):
            with connect(broker, "eve") as eve:
                assert fetch(eve, session_id, epoch).error_code is ErrorCode.FETCH_SESSION_ID_NOT_FOUND
                assert fetch(eve, session_id, -1).error_code is ErrorCode.NONE
            assert fetch(owner, session_id, epoch).session_id == session_id
        with connect(broker, user) as second:
            assert fetch(second, session_id, THREADS + 1).session_id == session_id


def test_a_session_survives_a_reauthentication(broker: EmbeddedBroker) -> None:
    with connect(broker, "alice") as alice:
        session_id = fetch(alice).session_id
        assert fetch(log_in(alice, "alice"), session_id, 1).session_id == session_id


def test_one_principal_cannot_keep_all_slots_and_frees_its_own_when_it_disconnects(broker: EmbeddedBroker) -> None:
    with connect(broker, "alice") as alice:
        with ExitStack() as stack:
            for _ in range(SLOTS):
                assert fetch(stack.enter_context(connect(broker, "eve"))).session_id
            assert [bool(fetch(alice).session_id) for _ in range(SLOTS)] == [True, True, False, False]
        wait_until(lambda: bool(fetch(alice).session_id))
