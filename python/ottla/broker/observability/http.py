"""The read-only pages `/metrics`, `/livez` and `/readyz`, served with one HTTP/1.1 request per connection.

This uses h11 instead of `ottla._http.server`, whose libraries would lengthen the broker's startup.
"""

from __future__ import annotations

import math
import socket
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import ExitStack, nullcontext, suppress
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from ottla.broker.observability.event_log import EventLog

if TYPE_CHECKING:
    from ottla._http.connections import Connection
    from ottla._http.origin import AllowedHosts
    from ottla._http.security import PortSecurity

log = EventLog("http")

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"
HEAD_BYTES_MAX: Final = 8192
REQUEST_TIMEOUT_S: Final = 10.0
PAUSE_FACTOR: Final = 4
PAUSE_MAX_S: Final = 5.0

Page = Callable[[], tuple[int, str] | Awaitable[tuple[int, str]]]
"""A function that returns the status and the text of a response."""


class PacedPage:
    """An expensive page that visitors cannot use to occupy the event loop. Its text is never older than the request.

    Requests that wait share one rendering, and each rendering is followed by `PAUSE_FACTOR` times its CPU time.
    """

    def __init__(self, render: Callable[[], Awaitable[tuple[int, str]]]) -> None:
        self._render, self._lock = render, trio.Lock()
        self._started = self._finished = 0
        self._next_s, self._result = -math.inf, (503, "")

    async def __call__(self) -> tuple[int, str]:
        earlier = self._started
        async with self._lock:
            if self._finished <= earlier:
                await trio.sleep_until(self._next_s)
                self._started, began_s = self._started + 1, time.thread_time()
                self._result, self._finished = await self._render(), self._started
                self._next_s = trio.current_time() + min(PAUSE_FACTOR * (time.thread_time() - began_s), PAUSE_MAX_S)
            return self._result


async def serve_pages(
    listening: socket.socket, pages: Mapping[str, Page], security: PortSecurity, hosts: AllowedHosts
) -> None:
    """Serve `pages`, keyed by path, until cancelled. Then close the socket."""
    from ottla._http.connections import Port

    await Port(listening, security, partial(_serve, pages, security, hosts), idle_timeout_s=REQUEST_TIMEOUT_S).run()


async def _serve(pages: Mapping[str, Page], security: PortSecurity, hosts: AllowedHosts, peer: Connection) -> None:
    from http import HTTPStatus

    import h11

    from ottla._auth.scram import AuthenticationUnavailable
    from ottla._http.origin import header_table, origin_problem

    connection = h11.Connection(h11.SERVER, max_incomplete_event_size=HEAD_BYTES_MAX)
    method, status, text = b"GET", 400, "bad request\n"
    with ExitStack() as stack:
        with suppress(h11.RemoteProtocolError):
            while (request := connection.next_event()) is h11.NEED_DATA:
                connection.receive_data(bytes(await peer.stream.receive_some(4096)))
            if not isinstance(request, h11.Request):
                return  # the peer closed the connection without a request
            method, given = request.method, header_table(request.headers)
            path = request.target.decode("latin-1").partition("?")[0]
            try:
                if problem := await origin_problem(given, hosts):
                    status, text = 403, problem + "\n"
                elif await security.authenticate(given.get("authorization", ""), path=path, peer=peer.peer) is None:
                    status, text = 401, "the credentials are missing or wrong\n"
                else:
                    stack.enter_context(peer.serving())
                    with nullcontext() if security.has_login else peer.evictable():  # keep capacity for the probes
                        status, text = await _render(method, path, pages)
            except AuthenticationUnavailable as error:
                status, text = 503, f"{error}\n"
        body = text.encode()
        headers = [("Content-Type", CONTENT_TYPE), ("Content-Length", str(len(body))), ("Connection", "close")]
        headers += [("WWW-Authenticate", challenge) for challenge in security.challenges if status == 401]
        head = connection.send(h11.Response(status_code=status, reason=HTTPStatus(status).phrase, headers=headers))
        await peer.stream.send_all(head if method == b"HEAD" else head + body)
    await peer.stream.aclose()


async def _render(method: bytes, path: str, pages: Mapping[str, Page]) -> tuple[int, str]:
    if method not in (b"GET", b"HEAD"):
        return 405, "method not allowed\n"
    if (page := pages.get(path)) is None:
        return 404, "not found\n"
    try:
        result = page()
        return result if isinstance(result, tuple) else await result
    except Exception as error:
        log.error("page_failed", path=path, error=error)
        return 500, "internal error\n"
