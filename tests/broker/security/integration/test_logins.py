"""Authenticating listeners: all SASL mechanisms, TLS, and the requests allowed before authentication."""

from __future__ import annotations

import json
import random
import socket
import ssl
import struct
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import trio
from joserfc import jwt
from joserfc.jwk import KeySet, RSAKey

from ottla._auth.identity_provider import IdentityProvider
from ottla._auth.jaas import parse_login
from ottla._auth.scram import MECHANISMS, salted_password
from ottla._config.properties import parse_properties
from ottla._protocol.messages.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    ScramCredentialUpsertion,
)
from ottla._protocol.messages.api_versions import ApiVersionsRequest
from ottla._protocol.messages.create_delegation_token import CreatableRenewers, CreateDelegationTokenRequest
from ottla._protocol.messages.describe_delegation_token import (
    DescribeDelegationTokenOwner,
    DescribeDelegationTokenRequest,
)
from ottla._protocol.messages.metadata import MetadataRequest
from ottla._protocol.messages.sasl_authenticate import SaslAuthenticateRequest
from ottla._protocol.messages.sasl_handshake import SaslHandshakeRequest
from ottla._protocol.versions import ApiKey
from ottla.broker.security.core.tokens import password_of
from ottla.broker.security.secured import ADMIN, secure
from ottla.client import Producer
from ottla.errors import AuthenticationError, ErrorCode
from ottla.testing.broker import EmbeddedBroker
from tests.kit.scram import ScramClient
from tests.kit.waiting import wait_until
from tests.kit.wire import ClosedByBroker, Connection

ISSUER, AUDIENCE = "https://issuer.example", "kafka"
PROVIDER = RSAKey.generate_key(2048, {"kid": "one"}, private=True)
PLAIN_LOGIN = "org.apache.kafka.common.security.plain.PlainLoginModule required user_alice=secret user_bob=x;"


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EmbeddedBroker]:
    directory: Path = tmp_path_factory.mktemp("logins")
    keys = directory / "keys.json"
    keys.write_text(json.dumps(KeySet([PROVIDER]).as_dict(private=False)))
    settings = {
        "listeners": "PLAINTEXT://127.0.0.1:0,LOGIN://127.0.0.1:0,SHORT://127.0.0.1:0",
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,LOGIN:SASL_PLAINTEXT,SHORT:SASL_PLAINTEXT",
        "sasl.enabled.mechanisms": "PLAIN",
        "listener.name.login.sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER",
        "listener.name.login.plain.sasl.jaas.config": PLAIN_LOGIN,
        "listener.name.short.plain.sasl.jaas.config": PLAIN_LOGIN,
        "listener.name.short.plain.connections.max.reauth.ms": "3000",
        "listener.name.login.oauthbearer.sasl.jaas.config": (
            "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required;"
        ),
        "sasl.oauthbearer.jwks.endpoint.url": keys.as_uri(),
        "sasl.oauthbearer.expected.issuer": ISSUER,
        "sasl.oauthbearer.expected.audience": AUDIENCE,
        "delegation.token.secret.key": "secret of the tests",
        "connection.failed.authentication.delay.ms": "10",
    }
    with EmbeddedBroker(directory / "data", settings=settings) as broker:
        with Connection(("127.0.0.1", broker.port)) as admin:
            for mechanism, number in MECHANISMS.items():
                salted = salted_password(mechanism, "wörd", b"salt of twelve", 4096)
                new = ScramCredentialUpsertion(
                    name="carol", mechanism=number, iterations=4096, salt=b"salt of twelve", salted_password=salted
                )
                request = AlterUserScramCredentialsRequest(upsertions=(new,))
                response = admin.call(ApiKey.ALTER_USER_SCRAM_CREDENTIALS, 0, request)
                assert response.results[0].error_code is ErrorCode.NONE, response
        yield broker


def connect(broker: EmbeddedBroker, listener: str = "LOGIN") -> Connection:
    return Connection(("127.0.0.1", broker.ready.listeners[listener].port))


def shake_hands(connection: Connection, mechanism: str, version: int = 1) -> Any:
    return connection.call(ApiKey.SASL_HANDSHAKE, version, SaslHandshakeRequest(mechanism=mechanism))


def send(connection: Connection, token: bytes) -> Any:
    return connection.call(ApiKey.SASL_AUTHENTICATE, 2, SaslAuthenticateRequest(auth_bytes=token))


def is_served(connection: Connection) -> bool:
    response = connection.call(ApiKey.METADATA, 9, MetadataRequest(topics=()))
    return len(response.brokers) == 1


def by_scram(connection: Connection, mechanism: str, name: str, password: str, *, more: bytes = b"") -> Any:
    client = ScramClient(mechanism, name, password, nonce="of-the-client")
    shake_hands(connection, mechanism)
    client._bare += more.decode()
    first = send(connection, client.begin())
    assert first.error_code is ErrorCode.NONE, "for any user, the first response is the same"
    last = send(connection, client.prove(first.auth_bytes))
    if last.error_code is ErrorCode.NONE:
        client.check(last.auth_bytes)
    return last


def token(**claims: Any) -> bytes:
    now = int(time.time())
    all_claims = {"iss": ISSUER, "aud": AUDIENCE, "sub": "dave", "exp": now + 60} | claims
    text = jwt.encode({"alg": "RS256", "kid": "one"}, all_claims, PROVIDER)
    return f"n,,\x01auth=Bearer {text}\x01\x01".encode()


def test_plain_accepts_the_correct_password(broker: EmbeddedBroker) -> None:
    with connect(broker) as connection:
        versions = connection.call(
            ApiKey.API_VERSIONS, 3, ApiVersionsRequest(client_software_name="t", client_software_version="1")
        )
        assert versions.error_code is ErrorCode.NONE
        assert "SCRAM-SHA-512" in shake_hands(connection, "PLAIN").mechanisms
        assert send(connection, b"\0alice\0secret").error_code is ErrorCode.NONE
        assert is_served(connection)


@pytest.mark.parametrize("wrong", [b"\0alice\0wrong", b"\0nobody\0secret", b"", b"\0alice"])
def test_a_wrong_password_gets_only_a_generic_error(broker: EmbeddedBroker, wrong: bytes) -> None:
    with connect(broker) as connection:
        shake_hands(connection, "PLAIN")
        response = send(connection, wrong)
        assert response.error_code is ErrorCode.SASL_AUTHENTICATION_FAILED
        assert response.error_message == "Authentication failed: invalid credentials for SASL mechanism PLAIN"
        with pytest.raises(ClosedByBroker):
            is_served(connection)


@pytest.mark.parametrize("mechanism", MECHANISMS)
def test_scram_accepts_users_from_the_metadata(broker: EmbeddedBroker, mechanism: str) -> None:
    with connect(broker) as connection:
        assert by_scram(connection, mechanism, "carol", "wörd").error_code is ErrorCode.NONE
        assert is_served(connection)
    for name in ("carol", "nobody"):
        with connect(broker) as connection:
            response = by_scram(connection, mechanism, name, "wrong")
            assert response.error_code is ErrorCode.SASL_AUTHENTICATION_FAILED


def test_a_provider_token_is_accepted_until_it_expires(broker: EmbeddedBroker) -> None:
    with connect(broker) as connection:
        shake_hands(connection, "OAUTHBEARER")
        response = send(connection, token())
        assert response.error_code is ErrorCode.NONE
        assert 0 < response.session_lifetime_ms <= 60_000
        assert is_served(connection)


@pytest.mark.parametrize("claims", [{"iss": "https://other"}, {"aud": "other"}, {"exp": 1}, {"sub": ""}])
def test_other_tokens_are_rejected(
    broker: EmbeddedBroker, claims: dict[str, Any], caplog: pytest.LogCaptureFixture
) -> None:
    with connect(broker) as connection:
        shake_hands(connection, "OAUTHBEARER")
        assert json.loads(send(connection, token(**claims)).auth_bytes) == {"status": "invalid_token"}
        assert caplog.messages.count("authentication_failed") == 1, "some clients leave at this point"
        assert send(connection, b"\x01").error_code is ErrorCode.SASL_AUTHENTICATION_FAILED
        assert caplog.messages.count("authentication_failed") == 1


def test_a_token_without_expiry_gets_a_lifetime_that_clients_can_represent(broker: EmbeddedBroker) -> None:
    with connect(broker) as connection:
        shake_hands(connection, "OAUTHBEARER")
        assert 0 < send(connection, token(exp=2**63 - 1)).session_lifetime_ms * 1_000_000 < 2**63


def test_an_unsigned_token_is_rejected(broker: EmbeddedBroker) -> None:
    unsigned = b"eyJhbGciOiJub25lIn0.eyJzdWIiOiJkYXZlIiwiZXhwIjo5OTk5OTk5OTk5fQ."
    with connect(broker) as connection:
        shake_hands(connection, "OAUTHBEARER")
        assert send(connection, b"n,,\x01auth=Bearer " + unsigned + b"\x01\x01").auth_bytes != b""


def test_no_other_request_is_served_before_authentication(broker: EmbeddedBroker) -> None:
    for api in (ApiKey.METADATA, ApiKey.PRODUCE, ApiKey.FETCH, ApiKey.SASL_AUTHENTICATE):
        with connect(broker) as connection:
            connection.send_body(api, 5 if api is not ApiKey.SASL_AUTHENTICATE else 0, bytes(40))
            with pytest.raises(ClosedByBroker):
                connection.receive_frame()
    with connect(broker) as connection:
        shake_hands(connection, "PLAIN")
        with pytest.raises(ClosedByBroker):
            is_served(connection)


def test_a_disabled_mechanism_is_rejected_with_the_enabled_ones(broker: EmbeddedBroker) -> None:
    with connect(broker) as connection:
        response = shake_hands(connection, "GSSAPI")
        assert response.error_code is ErrorCode.UNSUPPORTED_SASL_MECHANISM
        assert "PLAIN" in response.mechanisms
        with pytest.raises(ClosedByBroker):
            connection.receive_frame()


def test_old_clients_send_tokens_without_headers(broker: EmbeddedBroker) -> None:
    with connect(broker) as connection:
        shake_hands(connection, "PLAIN", version=0)
        connection.send_frame(b"\0alice\0secret")
        assert connection.receive_frame() == b""
        assert is_served(connection)
    with connect(broker) as connection:
        shake_hands(connection, "PLAIN", version=0)
        connection.send_frame(b"\0alice\0wrong")
        with pytest.raises(ClosedByBroker):
            connection.receive_frame()


def test_a_session_ends_unless_its_client_reauthenticates(broker: EmbeddedBroker) -> None:
    with connect(broker, "SHORT") as faithful, connect(broker, "SHORT") as expiring, connect(broker, "SHORT") as other:
        for connection in (faithful, expiring, other):
            shake_hands(connection, "PLAIN")
            assert send(connection, b"\0alice\0secret").session_lifetime_ms == 3000
        shake_hands(other, "PLAIN")
        assert send(other, b"\0bob\0x").error_code is ErrorCode.SASL_AUTHENTICATION_FAILED, "it is another user"
        with pytest.raises(ClosedByBroker):
            wait_until(lambda: not is_served(expiring))
        shake_hands(faithful, "PLAIN")
        assert send(faithful, b"\0alice\0secret").error_code is ErrorCode.NONE
        assert is_served(faithful)


def test_a_delegation_token_authenticates_as_its_owner(broker: EmbeddedBroker) -> None:
    with connect(broker) as connection:
        shake_hands(connection, "PLAIN")
        send(connection, b"\0alice\0secret")
        made = connection.call(ApiKey.CREATE_DELEGATION_TOKEN, 3, CreateDelegationTokenRequest(max_lifetime_ms=-1))
        assert made.error_code is ErrorCode.NONE
        assert made.principal_name == "alice"
    with connect(broker) as connection:
        response = by_scram(connection, "SCRAM-SHA-256", made.token_id, password_of(made.hmac), more=b",tokenauth=true")
        assert response.error_code is ErrorCode.NONE
        assert response.session_lifetime_ms > 0
        another = connection.call(ApiKey.CREATE_DELEGATION_TOKEN, 3, CreateDelegationTokenRequest(max_lifetime_ms=-1))
        assert another.error_code is ErrorCode.DELEGATION_TOKEN_REQUEST_NOT_ALLOWED, "by a token there is no other"


def test_a_renewer_finds_its_tokens_by_its_own_name_as_in_kafka(broker: EmbeddedBroker) -> None:
    bob = {"principal_type": "User", "principal_name": "bob"}
    with connect(broker) as owner, connect(broker) as renewer:
        for connection, login in ((owner, b"\0alice\0secret"), (renewer, b"\0bob\0x")):
            shake_hands(connection, "PLAIN")
            send(connection, login)
        request = CreateDelegationTokenRequest(renewers=(CreatableRenewers(**bob),))
        made = owner.call(ApiKey.CREATE_DELEGATION_TOKEN, 3, request)
        wanted = DescribeDelegationTokenRequest(owners=(DescribeDelegationTokenOwner(**bob),))
        assert [t.token_id for t in renewer.call(ApiKey.DESCRIBE_DELEGATION_TOKEN, 3, wanted).tokens] == [made.token_id]


def test_a_secure_broker_uses_tls_and_admits_only_its_administrator(tmp_path: Path) -> None:
    settings, file = secure({"log.dirs": str(tmp_path / "data"), "listeners": "PLAINTEXT://127.0.0.1:0"})
    assert file.stat().st_mode & 0o777 == 0o600
    again, _ = secure({"log.dirs": str(tmp_path / "data"), "listeners": "PLAINTEXT://127.0.0.1:0"})
    assert again == settings, "the password and the authority stay"
    client = parse_properties(file.read_text())
    password = parse_login(client["sasl.jaas.config"]).options["password"]
    with EmbeddedBroker(tmp_path / "data", settings=settings) as broker:
        context = ssl.create_default_context(cafile=client["ssl.truststore.location"])
        context.verify_flags |= ssl.VERIFY_X509_STRICT  # the default from Python 3.13 on
        with connect(broker, "SASL_SSL") as connection:
            connection.socket = context.wrap_socket(connection.socket, server_hostname="127.0.0.1")
            shake_hands(connection, "PLAIN")
            assert send(connection, f"\0{ADMIN}\0{password}".encode()).error_code is ErrorCode.NONE
            assert is_served(connection)
        with connect(broker, "SASL_SSL") as connection, pytest.raises(ClosedByBroker):
            shake_hands(connection, "PLAIN")  # without TLS


def test_garbage_before_authentication_closes_only_that_connection(broker: EmbeddedBroker) -> None:
    chance = random.Random(30)
    address = ("127.0.0.1", broker.ready.listeners["LOGIN"].port)
    for _ in range(300):
        body = chance.randbytes(chance.choice((0, 3, 8, 14, 60, 2000)))
        if chance.random() < 0.7:
            # A valid header, so that the body is parsed.
            api = chance.choice((0, 1, 3, 17, 18, 36, chance.randrange(-2, 100)))
            body = struct.pack(">hhih", api, chance.randrange(4), 7, -1) + body
        with socket.create_connection(address) as peer:
            peer.sendall(struct.pack(">i", len(body)) + body)
            peer.shutdown(socket.SHUT_WR)
    with connect(broker) as connection:
        assert shake_hands(connection, "PLAIN").error_code is ErrorCode.NONE


@pytest.mark.parametrize("is_async", [False, True])
def test_our_client_retries_a_failed_token_provider(broker: EmbeddedBroker, is_async: bool) -> None:
    calls = []

    def provide() -> str:
        calls.append(1)
        if len(calls) == 1:
            raise RuntimeError("the identity provider is away")
        return token().decode().partition("Bearer ")[2].rstrip("\x01")

    async def provide_on_trio() -> str:
        await trio.lowlevel.checkpoint()
        return provide()

    async def main() -> None:
        async with Producer(
            f"127.0.0.1:{broker.ready.listeners['LOGIN'].port}",
            security_protocol="SASL_PLAINTEXT",
            sasl_mechanism="OAUTHBEARER",
            sasl_token=provide_on_trio if is_async else provide,
        ) as producer:
            await producer.send_and_wait("tokens", b"x")

    trio.run(main)
    assert len(calls) >= 2


@pytest.mark.parametrize("audience", [AUDIENCE, "other"])
def test_our_client_replaces_a_rejected_token_once(
    broker: EmbeddedBroker, monkeypatch: pytest.MonkeyPatch, audience: str
) -> None:
    new = token(aud=audience, exp=int(time.time()) + 3600).decode().partition("Bearer ")[2].rstrip("\x01")
    responses = [{"access_token": text, "expires_in": 3600} for text in ("stale", new)]
    monkeypatch.setattr("ottla._http.oauth.request_token", lambda *_, **__: responses.pop(0))
    monkeypatch.setattr("ottla._http.oauth.REPLACEMENT_PAUSE_S", 3600)

    async def main() -> None:
        async with Producer(
            f"127.0.0.1:{broker.ready.listeners['LOGIN'].port}",
            security_protocol="SASL_PLAINTEXT",
            sasl_mechanism="OAUTHBEARER",
            sasl_token_endpoint_url="https://issuer.example/token",
            sasl_client_id="dave",
            sasl_client_secret="secret",
        ) as producer:
            await producer.send_and_wait("tokens", b"x")

    if audience == AUDIENCE:
        trio.run(main)
    else:
        with pytest.raises(AuthenticationError, match="invalid credentials"):
            trio.run(main)
    assert not responses


def test_without_the_providers_keys_a_login_fails_in_a_retriable_way(
    broker: EmbeddedBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(IdentityProvider, "_keys", property(lambda _: None, lambda *_: None), raising=False)
    with connect(broker) as connection:
        shake_hands(connection, "OAUTHBEARER")
        with pytest.raises(ClosedByBroker):
            send(connection, token())
