"""HTTPS, the login and the limits of the port that serves metrics."""

from __future__ import annotations

import socket
from contextlib import ExitStack
from pathlib import Path

import httpx
import pytest

from ottla.testing.broker import EmbeddedBroker
from ottla.testing.embedded_broker import BrokerFailed
from tests.kit.certificates import Authority


def test_a_secured_metrics_port(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    (users := tmp_path / "users").write_text("prometheus=secret\n")
    settings = {
        "ottla.http.listeners": "HTTPS://127.0.0.1:0",
        "listener.name.https.ssl.keystore.location": authority.issue("node"),
        "ottla.http.password.file": str(users),
        "ottla.http.allowed.hosts": "broker.test",
        "ottla.http.max.connections": "4",
    }
    with EmbeddedBroker(tmp_path / "data", settings=settings) as broker, ExitStack() as stack:
        assert broker.ready.http is not None
        port, login = broker.ready.http.port, ("prometheus", "secret")
        idle = [stack.enter_context(socket.create_connection(("127.0.0.1", port), 60)) for _ in range(10)]
        assert [connection.recv(1) for connection in idle[:6]] == [b""] * 6
        client = httpx.Client(base_url=f"https://127.0.0.1:{port}", verify=authority.context(), timeout=60)
        stack.enter_context(client)
        assert "ottla_requests_total" in client.get("/metrics", auth=login).text
        assert client.get("/metrics").headers["www-authenticate"] == 'Basic realm="ottla"'
        assert client.get("/metrics", auth=("prometheus", "wrong")).status_code == 401
        assert client.get("/livez", headers={"Host": "broker.test"}).status_code == 200
        assert client.get("/metrics", auth=login, headers={"Host": "evil.example"}).status_code == 403


def test_https_without_a_key_store_fails_the_startup(tmp_path: Path) -> None:
    with pytest.raises(BrokerFailed, match=r"ssl\.keystore\.location"):
        EmbeddedBroker(tmp_path / "data", settings={"ottla.http.listeners": "HTTPS://127.0.0.1:0"}).start()
