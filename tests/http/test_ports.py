"""TLS, logins and limits of the HTTP server that all services share."""

from __future__ import annotations

import hashlib
import json
import socket
import ssl
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import httpx
import pytest
import trio
import trio.testing
from anyio.from_thread import start_blocking_portal
from joserfc import jwt
from joserfc.jwk import ECKey
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import JSONResponse, PlainTextResponse, Response
from starlette.routing import Route

from ottla._config.definition import InvalidConfig
from ottla._http import asgi, connections, security
from ottla._http.credentials import Credentials
from ottla._http.listener import listen
from ottla._http.origin import AllowedHosts
from ottla._http.security import BASIC_EXTENSION, PortSecurity
from ottla._http.server import serve
from tests.kit.certificates import Authority
from tests.kit.waiting import wait_until


async def _echo(request: Request) -> Response:
    body = await request.body()
    if request.url.path == "/token":
        return JSONResponse({"access_token": f"{request.user}-{body.decode()}", "expires_in": 3600})
    return PlainTextResponse("x" * (64 << 20) if request.url.path == "/large" else request.user)


@contextmanager
def served(settings: dict[str, Any]) -> Iterator[str]:
    app = Starlette(routes=[Route("/{path:path}", _echo, methods=["GET", "POST"])])
    options = {"allowed_hosts": AllowedHosts([], "hosts"), "max_body_bytes": 1000, "idle_timeout_s": 600}
    with start_blocking_portal("trio") as portal:
        listener = listen("127.0.0.1", 0, setting="port")
        running, url = portal.start_task(partial(serve, app, listener, security=PortSecurity(settings), **options))
        try:
            yield url
        finally:
            running.cancel()


def get(url: str, settings: dict[str, Any] | None = None, **options: Any) -> httpx.Response:
    return Credentials(settings).request("GET", url, timeout_s=60, direct=True, **options)


def is_free(url: str) -> bool:
    try:
        return get(url).status_code == 200
    except ConnectionError:
        return False


def connect(url: str) -> socket.socket:
    return socket.create_connection(("127.0.0.1", int(url.rpartition(":")[2])), timeout=60)


@pytest.fixture(autouse=True)
def _frequent_refresh(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(security, "REFRESH_S", 0.05)
    monkeypatch.setattr(security, "FAILURE_DELAY_S", 0)


def test_basic_login_follows_the_password_file(tmp_path: Path) -> None:
    (file := tmp_path / "passwords").write_text("alice=a:b,c\nempty=\n")
    alice = {"basic.auth.user.info": "alice:a:b,c"}
    with served({"ottla.password.file": file, "authentication.skip.paths": "/health"}) as url:
        assert get(url, alice).text == "alice"
        assert get(url).headers["www-authenticate"] == 'Basic realm="ottla"'
        for wrong in ("alice:a", "bob:", "empty:", ":"):
            assert get(url, {"basic.auth.user.info": wrong}).status_code == 401
        for header in ("Basic", "Basic !", "Basic /w==", "Bearer ", "Bearer x"):
            assert get(url, headers={"Authorization": header.strip()}).status_code == 401
        assert [get(url + path).status_code for path in ("/health", "/health/x", "/%68ealth")] == [200, 401, 401]
        assert get(url, alice, headers={"Host": "evil.example"}).status_code == 403
        file.write_text("")  # in Kafka, an empty file admits everybody
        wait_until(lambda: get(url, alice).status_code == 401)


def accepts(port: PortSecurity, user_info: str) -> bool:
    header = Credentials({"basic.auth.user.info": user_info}).headers()["Authorization"]
    return trio.run(partial(port.authenticate, header, path="/", peer="")) is not None


def test_jaas_files_of_connect_and_of_the_registry(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "connect").write_text("alice=secret,admin\n")
    (tmp_path / "jetty").write_text(f"bob: MD5:{hashlib.md5(b'pw').hexdigest()},user,admin\ncarol: pw,user\n")
    (jaas := tmp_path / "jaas.conf").write_text(f"""
        // KafkaConnect {{ commented.Out required; }};
        KafkaConnect {{ /* the users */
            org.apache.kafka.connect.rest.basic.auth.extension.PropertyFileLoginModule required
            file="{tmp_path}//connect";
        }};
        SchemaRegistry-Props {{
            org.eclipse.jetty.jaas.spi.PropertyFileLoginModule required file="{tmp_path}/jetty" debug="false";
        }};
    """)
    monkeypatch.setenv("KAFKA_OPTS", f"-Xmx1g -Djava.security.auth.login.config={jaas}")
    worker = PortSecurity({"rest.extension.classes": BASIC_EXTENSION})
    assert [accepts(worker, text) for text in ("alice:secret,admin", "alice:secret")] == [True, False]
    realm = {"authentication.realm": "SchemaRegistry-Props", "authentication.roles": "admin"}
    registry = PortSecurity({"authentication.method": "BASIC", **realm})
    assert [accepts(registry, text) for text in ("bob:pw", "bob:other", "carol:pw")] == [True, False, False]
    for other in (
        {"ottla.bearer.token": "t"},
        {"oauthbearer.expected.issuer": "https://issuer"},
        {"ottla.password.file": str(tmp_path / "connect")},
        {"authentication.realm": "KafkaConnect"},
        {"authentication.method": "NONE"},
        {"authentication.method": "CLUSTER"},
    ):
        with pytest.raises(InvalidConfig, match=r"authentication\.roles would not be enforced"):
            PortSecurity({"authentication.method": "BASIC", **realm, **other}, cluster=Mock())


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"authentication.method": "BASIC"}, "there is no password file"),
        ({"authentication.method": "BEARER"}, "set oauthbearer.jwks.endpoint.url"),
        ({"oauthbearer.expected.audience": "kafka"}, "set oauthbearer.jwks.endpoint.url"),
        ({"ottla.oauthbearer.required.scopes": "admin"}, "set oauthbearer.jwks.endpoint.url"),
        ({"authentication.realm": "SR"}, "realm would not be enforced"),
        ({"authentication.realm": "SR", "ottla.password.file": "f"}, "realm would not be enforced"),
        ({"java.security.auth.login.config": "f"}, "config would not be enforced"),
        ({"oauthbearer.sub.claim.name": "email"}, "name would not be enforced"),
        ({"authentication.method": "DIGEST"}, "must be one of"),
        ({"rest.extension.classes": "com.example.Login"}, "rest.extension.classes"),
        ({"ottla.password.file": "/dev/null"}, "has no user"),
        ({"ssl.client.auth": "required"}, "needs HTTPS"),
        ({"ssl.keystore.location": "/no/such.pem"}, "Check ssl.keystore.location"),
        ({"ssl.keystore.location": "/no/such.pem", "ssl.client.authentication": "REQUIRED"}, "needs a trust store"),
        ({"ssl.keystore.location": "f", "ssl.client.auth": "true", "ssl.client.authentication": "NONE"}, "contradict"),
    ],
)
def test_an_incomplete_configuration_never_leaves_the_port_open(settings: dict[str, str], message: str) -> None:
    with pytest.raises(InvalidConfig, match=message):
        PortSecurity(settings)


def test_bearer_tokens_are_validated(tmp_path: Path) -> None:
    key, other = ECKey.generate_key("P-256"), ECKey.generate_key("P-256")
    (keys := tmp_path / "jwks.json").write_text(json.dumps({"keys": [key.as_dict(private=False)]}))

    def login(signer: ECKey = key, **changes: Any) -> dict[str, str]:
        claims = {"sub": "alice", "aud": "registry", "exp": int(time.time()) + 3600} | changes
        return {"bearer.auth.token": jwt.encode({"alg": "ES256"}, claims, signer)}

    with served({"oauthbearer.jwks.endpoint.url": keys.as_uri(), "oauthbearer.expected.audience": "registry"}) as url:
        assert get(url, login()).text == "alice"
        for wrong in (None, login(other), login(aud="other"), login(exp=1)):
            assert get(url, wrong).status_code == 401


def test_a_client_fetches_its_token_with_the_client_credentials_grant(tmp_path: Path) -> None:
    (file := tmp_path / "passwords").write_text("job=secret\n")
    with served({"ottla.password.file": file}) as url:
        grant = {"bearer.auth.issuer.endpoint.url": f"{url}/token", "bearer.auth.client.id": "job"}
        headers = Credentials(grant | {"bearer.auth.client.secret": "secret", "bearer.auth.scope": "s"}).headers()
        assert headers == {"Authorization": "Bearer job-grant_type=client_credentials&scope=s"}
        with pytest.raises(PermissionError, match="401"):
            Credentials(grant | {"bearer.auth.client.secret": "wrong"}).headers()
    with pytest.raises(InvalidConfig, match=r"needs bearer\.auth\.client\.secret"):
        Credentials(grant)


def test_a_port_without_the_providers_keys_is_unavailable(tmp_path: Path) -> None:
    with served({"oauthbearer.jwks.endpoint.url": (tmp_path / "missing").as_uri()}) as url:
        assert get(url, {"bearer.auth.token": "any"}).status_code == 503


@pytest.mark.parametrize(("new", "status"), [("valid", 200), ("wrong", 401)])
def test_a_client_replaces_a_rejected_token_once(monkeypatch: pytest.MonkeyPatch, new: str, status: int) -> None:
    responses = [{"access_token": text, "expires_in": 3600} for text in ("stale", new)]
    monkeypatch.setattr("ottla._http.oauth.request_token", lambda *_, **__: responses.pop(0))
    monkeypatch.setattr("ottla._http.oauth.REPLACEMENT_PAUSE_S", 3600)
    grant = {"issuer.endpoint.url": "https://issuer.example", "client.id": "job", "client.secret": "secret"}
    credentials = Credentials({f"bearer.auth.{name}": value for name, value in grant.items()})
    with served({"ottla.bearer.token": "valid"}) as url:
        for _ in range(2):
            assert credentials.request("GET", url, timeout_s=60, direct=True).status_code == status
    assert not responses


@pytest.mark.parametrize(("days", "warnings"), [(-1, ["has expired"]), (3, ["expires soon"]), (60, [])])
def test_a_port_warns_once_of_an_expiring_certificate(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, days: int, warnings: list[str]
) -> None:
    store = Authority(tmp_path).issue("node", not_after=datetime.now(UTC) + timedelta(days=days))
    tls = PortSecurity({"ssl.keystore.location": store}).tls
    assert tls is not None
    tls.refresh()
    logged = [text.partition(f"{store} ")[2] for text in caplog.messages if text.startswith("certificate_expires")]
    assert logged == [f"{text}. Renew it." for text in warnings]


def test_mutual_tls_and_renewed_certificates(tmp_path: Path) -> None:
    ours, theirs = Authority(tmp_path / "ours"), Authority(tmp_path / "theirs")
    trust = {"ssl.truststore.location": ours.trust_store}
    stores = {f"listeners.https.{name}": value for name, value in ours.node_settings().items()}
    alice = trust | {"ssl.keystore.location": ours.issue("alice")}

    def certificate() -> bytes | None:
        context = ours.context(alice["ssl.keystore.location"])
        with context.wrap_socket(connect(url), server_hostname="localhost") as secured:
            return secured.getpeercert(binary_form=True)

    with served(stores | {"ssl.client.auth": "required"}) as url:
        assert url.startswith("https://")
        unknown_member = trust | {"ssl.keystore.location": theirs.issue("alice")}
        for wrong in (trust, unknown_member, alice | {"ssl.truststore.location": theirs.trust_store}):
            with pytest.raises(ConnectionError):
                get(url, wrong)
        assert get(url, alice).status_code == 200
        before = certificate()
        ours.issue("node")
        wait_until(lambda: certificate() != before)


def test_a_client_reads_a_renewed_certificate_and_survives_a_broken_one(tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    credentials = Credentials({"ssl.keystore.location": (store := authority.issue("alice"))})
    first = credentials.context()
    assert isinstance(first, ssl.SSLContext)
    Path(store).write_text("half written")
    assert credentials.context() is first
    authority.issue("alice")
    assert credentials.context() is not first


@pytest.mark.parametrize("host", ["0.0.0.0", "", "[::]", "192.0.2.1", "0"])
def test_other_hosts_need_a_login(host: str, tmp_path: Path) -> None:
    check = partial(PortSecurity.check_exposure, service="The service", remedy="pass --insecure")
    optional = Authority(tmp_path).node_settings() | {"ssl.client.auth": "requested"}
    for settings in ({}, optional):
        with pytest.raises(InvalidConfig, match="without a login: pass --insecure"):
            check(PortSecurity(settings), host)
    for settings in ({"ottla.insecure": "true"}, {"ottla.bearer.token": "t"}, optional | {"ssl.client.auth": "true"}):
        check(PortSecurity(settings), host)
    for local in ("localhost", "127.0.0.2", "[::1]"):
        check(PortSecurity(), local)


def test_idle_connections_do_not_lock_out_a_request() -> None:
    with served({"ottla.max.connections": 4}) as url, ExitStack() as stack:
        busy = stack.enter_context(connect(url))
        busy.sendall(b"POST / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\n")
        assert get(url).status_code == 200
        idle = [stack.enter_context(connect(url)) for _ in range(10)]
        assert get(url).status_code == 200
        assert [connection.recv(1) for connection in idle[:6]] == [b""] * 6
        busy.sendall(b"x")
        assert busy.recv(100).startswith(b"HTTP/1.1 200")


def test_a_slow_body_and_a_peer_that_does_not_read_time_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(asgi, "BODY_TIMEOUT_S", 0.05)
    with served({}) as url, connect(url) as slow:
        slow.sendall(b"POST / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\n")
        assert slow.recv(100).startswith(b"HTTP/1.1 408")
    monkeypatch.setattr(asgi, "BODY_TIMEOUT_S", 60)
    monkeypatch.setattr(connections, "WRITE_TIMEOUT_S", 0.5)
    with served({"ottla.max.connections": 1}) as url, connect(url) as stalled:
        stalled.sendall(b"GET /large HTTP/1.1\r\nHost: localhost\r\n\r\n")
        stalled.recv(1)
        wait_until(lambda: is_free(url))


def test_a_peer_that_does_not_read_is_evicted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connections, "WRITE_TIMEOUT_S", 3600)
    with served({"ottla.max.connections": 1}) as url, connect(url) as stalled:
        stalled.sendall(b"GET /large HTTP/1.1\r\nHost: localhost\r\n\r\n")
        stalled.recv(1)
        wait_until(lambda: is_free(url))


def test_the_bodies_in_flight_share_a_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(asgi, "BODIES_BYTES_MAX", 500)
    monkeypatch.setattr(asgi, "SMALL_BODY_BYTES", 10)
    app = asgi.BodyLimit(Starlette(routes=[Route("/", _echo, methods=["POST"])]), 1000)
    statuses: list[int] = []

    async def post(size: int, complete: trio.Event | None = None) -> None:
        parts = [{"type": "http.request", "body": bytes(size), "more_body": True}]

        async def receive() -> Any:
            if not parts and complete is not None:
                await complete.wait()
            return parts.pop() if parts else {"type": "http.request"}

        async def send(message: Any) -> None:
            statuses.extend([message["status"]] if "status" in message else [])

        await app({"type": "http", "method": "POST", "path": "/", "headers": [], "user": ""}, receive, send)

    async def main() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(post, 600, complete := trio.Event())
            await trio.testing.wait_all_tasks_blocked()
            await post(11)
            await post(10)
            complete.set()
        await post(1000)

    trio.run(main)
    assert statuses == [503, 200, 200, 200]


def test_a_response_before_the_end_of_the_body_announces_the_close() -> None:
    with served({}) as url, httpx.Client(base_url=url, trust_env=False, timeout=60) as client:
        assert "connection" not in client.post("/", content=b"read").headers
        assert client.put("/", content=b"unread").headers["connection"] == "close"


def test_a_client_that_leaves_during_its_body_causes_no_traceback(capfd: pytest.CaptureFixture[str]) -> None:
    with served({}) as url:
        with connect(url) as leaving:
            leaving.sendall(b"POST / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 10\r\n\r\nhalf")
            assert get(url).status_code == 200
        assert [get(url).status_code for _ in range(2)] == [200, 200]
    assert "Traceback" not in capfd.readouterr().err
