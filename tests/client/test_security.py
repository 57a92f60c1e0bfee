"""A client's TLS and SASL settings, and their validation."""

from __future__ import annotations

import asyncio
import json
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any
from unittest.mock import Mock

import pytest

from ottla._http.oauth import ClientCredentials
from ottla._protocol.messages.list_groups import ListGroupsRequest
from ottla._protocol.messages.sasl_handshake import SaslHandshakeRequest
from ottla._protocol.versions import ApiKey
from ottla.client import Admin, Producer
from ottla.client._configuration import PRODUCER, translate
from ottla.client._network.connection import Connection
from ottla.client._network.core.wire import Wire
from ottla.client._network.errors import ConnectionLost
from ottla.errors import KafkaError


def test_names_of_java_clients_and_of_librdkafka_mean_the_same() -> None:
    login = 'org.apache.kafka.common.security.plain.PlainLoginModule required username="ann" password="a \\"b\\"";'
    java = {"security.protocol": "SASL_SSL", "sasl.mechanism": "PLAIN", "sasl.jaas.config": login}
    librdkafka = {
        "security.protocol": "sasl_ssl",
        "sasl.mechanisms": "PLAIN",
        "sasl.username": "ann",
        "sasl.password": 'a "b"',
    }
    assert translate(java, PRODUCER) == translate(librdkafka, PRODUCER)
    assert translate({"sasl.oauthbearer.extensions": "a=b,c=d=e"}, PRODUCER) == {
        "sasl_extensions": {"a": "b", "c": "d=e"}
    }


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"sasl_username": "ann"}, "sasl_username has no effect with security_protocol='PLAINTEXT'"),
        ({"security_protocol": "SASL_PLAINTEXT", "ssl_ca_pem": "x"}, "do you mean SSL or SASL_SSL"),
        ({"security_protocol": "SASL_SSL"}, "sasl_mechanism=None: it is one of PLAIN"),
        ({"security_protocol": "SASL_SSL", "sasl_mechanism": "NTLM"}, "one of 'PLAIN'"),
        ({"security_protocol": "SASL_SSL", "sasl_mechanism": "PLAIN"}, "needs sasl_username"),
        ({"security_protocol": "SASL_SSL", "sasl_mechanism": "OAUTHBEARER"}, "needs sasl_token"),
        ({"security_protocol": "SSL", "ssl_ca_pem": "no certificate"}, "ssl_ca_pem has no certificate"),
        ({"security_protocol": "SSL", "ssl_key_pem": "x"}, "a TLS key is set without a certificate"),
        ({"security_protocol": "SSL", "ssl_certificate_pem": "x"}, "cannot be read: are they PEM"),
        ({"security_protocol": "SSL", "ssl_ca_location": "/nowhere"}, "ssl_ca_location does not exist"),
        ({"sasl_mechanisms": "PLAIN"}, "no argument 'sasl_mechanisms': did you mean 'sasl_mechanism'"),
    ],
)
def test_inconsistent_settings_are_reported_immediately(settings: Any, message: str) -> None:
    with pytest.raises((ValueError, TypeError, FileNotFoundError), match=message):
        Admin("localhost:9092", **settings)


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"ssl.endpoint.identification.algorithm": "htps"}, "one of: https, none"),
        ({"ssl.keystore.type": "PKCS11"}, "PEM, PKCS12, JKS"),
        ({"sasl.jaas.config": "username=ann"}, "must have the form"),
    ],
)
def test_an_unusable_value_is_reported(settings: dict[str, str], message: str) -> None:
    with pytest.raises(ValueError, match=message):
        Producer({"bootstrap.servers": "localhost:9092", "security.protocol": "SSL", **settings})


class Tokens(BaseHTTPRequestHandler):
    """An OAuth 2 server that knows one client."""

    requested = 0

    def do_POST(self) -> None:
        type(self).requested += 1
        form = self.rfile.read(int(self.headers["Content-Length"]))
        is_known = self.headers["Authorization"] == "Basic YW5uOnNlY3JldA=="  # ann:secret
        assert form == b"grant_type=client_credentials&scope=kafka"
        self.send_response(200 if is_known else 401)
        self.end_headers()
        response = (
            {"access_token": f"token-{self.requested}", "expires_in": 3600} if is_known else {"error": "invalid_client"}
        )
        self.wfile.write(json.dumps(response).encode())

    def log_message(self, *_: object) -> None:
        """Suppress request logging."""


def test_tokens_are_fetched_once_for_their_lifetime_or_after_a_rejection(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ottla._http.oauth.REPLACEMENT_PAUSE_S", 3600)
    with HTTPServer(("127.0.0.1", 0), Tokens) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}/token"
        get_token = ClientCredentials(url, "ann", "secret", scope="kafka")
        assert [get_token(), get_token()] == ["token-1", "token-1"]
        assert [get_token.discard("token-1"), get_token()] == [True, "token-2"]
        assert get_token.discard("token-1"), "a concurrent login with the old token is retried too"
        assert [get_token.discard("token-2"), get_token()] == [False, "token-2"]
        with pytest.raises(KafkaError, match=r"returned no token: 401 Unauthorized .*invalid_client"):
            ClientCredentials(url, "ben", "secret", scope="kafka")()
        server.shutdown()
    with pytest.raises(KafkaError, match=r"cannot request a token from .*refused"):
        ClientCredentials(url, "ann", "secret")()


@pytest.mark.parametrize("has_login", [False, True])
def test_a_closed_connection_suggests_sasl_only_to_a_client_without_it(has_login: bool) -> None:
    async def main() -> None:
        connection = Connection(Wire(client_id="test"), ("broker", 9092))
        connection.connection_made(Mock(is_closing=lambda: False))
        connection.versions = dict.fromkeys((ApiKey.SASL_HANDSHAKE, ApiKey.LIST_GROUPS), (0, 1))
        asyncio.get_running_loop().call_soon(connection.connection_lost, None)
        first_request = (
            connection.authenticate(Mock(authenticate=handshake), 1000)
            if has_login
            else connection._request(ApiKey.LIST_GROUPS, ListGroupsRequest(), timeout_ms=1000)
        )
        with pytest.raises(ConnectionLost, match="closed the connection") as lost:
            await first_request
        assert ("may require SASL" in str(lost.value)) != has_login

    async def handshake(_name: str, request: Any) -> None:
        await request(ApiKey.SASL_HANDSHAKE, SaslHandshakeRequest(mechanism="PLAIN"))

    asyncio.run(main())
