"""HTTPS, the login and the limits of the port that serves metrics."""

from __future__ import annotations

import itertools
import socket
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import httpx
import pytest
import trio
import trio.testing

from ottla._http.origin import AllowedHosts
from ottla._http.security import PortSecurity
from ottla.broker.observability.http import PacedPage, Page, serve_pages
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


def test_waiting_scrapes_share_a_rendering_that_is_newer_than_their_requests() -> None:
    renderings, texts = itertools.count(1), list[str]()

    async def render() -> tuple[int, str]:
        await trio.testing.wait_all_tasks_blocked()
        return 200, str(next(renderings))

    async def main() -> None:
        page = PacedPage(render)

        async def scrape() -> None:
            texts.append((await page())[1])

        async with trio.open_nursery() as nursery:
            for _ in range(50):
                nursery.start_soon(scrape)
        await scrape()

    trio.run(main)
    assert set(texts[:-1]) <= {"1", "2"}
    assert texts[-1] > texts[-2]


def test_scrapes_without_a_login_do_not_lock_out_a_probe() -> None:
    async def main(listener: socket.socket) -> None:
        scraped, port = trio.Event(), listener.getsockname()[1]

        async def metrics() -> Any:
            scraped.set()
            await trio.sleep_forever()

        pages: dict[str, Page] = {"/metrics": metrics, "/livez": lambda: (200, "ok")}
        security = PortSecurity({"ottla.max.connections": 1})
        async with trio.open_nursery() as nursery, await trio.open_tcp_stream("127.0.0.1", port) as scrape:
            nursery.start_soon(serve_pages, listener, pages, security, AllowedHosts([], "hosts"))
            await scrape.send_all(b"GET /metrics HTTP/1.0\r\n\r\n")
            await scraped.wait()
            await trio.sleep(0.2)  # at least the time after which a connection is evictable
            async with await trio.open_tcp_stream("127.0.0.1", port) as probe:
                await probe.send_all(b"GET /livez HTTP/1.0\r\n\r\n")
                assert (await probe.receive_some()).startswith(b"HTTP/1.1 200")
            nursery.cancel_scope.cancel()

    trio.run(main, socket.create_server(("127.0.0.1", 0)))
