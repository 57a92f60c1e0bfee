"""HTTP clients limit the size of a response after decompression."""

from __future__ import annotations

import gzip
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
import trio

from ottla._http.client import ResponseTooLarge, async_client, request

LIMIT = 100_000
TWICE = gzip.compress(gzip.compress(bytes(2 * LIMIT)))
BODIES = {
    "/plain": ("identity", bytes(LIMIT)),
    "/gzip": ("gzip", gzip.compress(bytes(LIMIT))),
    "/twice": ("gzip, gzip", TWICE),
    "/large-plain": ("identity", bytes(LIMIT + 1)),
    "/large-gzip": ("GZIP", gzip.compress(bytes(LIMIT + 1))),
    "/large-trailer": ("gzip", gzip.compress(b"") + bytes(LIMIT)),
}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        encoding, body = BODIES[self.path]
        self.send_response(200)
        self.send_header("Content-Encoding", encoding)
        self.end_headers()
        with suppress(ConnectionError):
            self.wfile.write(body)


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def get_blocking(url: str) -> bytes:
    return request("GET", url, timeout_s=60, direct=True, max_response_bytes=LIMIT).content


def get_async(url: str) -> bytes:
    async def get() -> bytes:
        async with async_client(max_response_bytes=LIMIT, trust_env=False, timeout=60) as client:
            return (await client.get(url)).content

    return trio.run(get)


@pytest.mark.parametrize("get", [get_blocking, get_async])
def test_a_body_is_read_up_to_the_limit(url: str, get: Callable[[str], bytes]) -> None:
    assert get(f"{url}/plain") == get(f"{url}/gzip") == bytes(LIMIT)
    assert get(f"{url}/twice") == TWICE
    for path in ("/large-plain", "/large-gzip", "/large-trailer"):
        with pytest.raises((ConnectionError, ResponseTooLarge), match="exceeds the limit of 100000 bytes"):
            get(url + path)
