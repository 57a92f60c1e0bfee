"""The read-only pages `/metrics`, `/livez` and `/readyz`, served with one HTTP/1.1 request per connection.

This uses h11 instead of `ottla._http`, whose libraries would lengthen the broker's startup.
"""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Final

import trio

from ottla.broker.observability.event_log import EventLog

log = EventLog("http")

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"
HEAD_BYTES_MAX: Final = 8192
REQUEST_TIMEOUT_S: Final = 10.0

Page = Callable[[], tuple[int, str] | Awaitable[tuple[int, str]]]
"""A function that returns the status and the text of a response."""


async def serve_pages(listening: socket.socket, pages: Mapping[str, Page]) -> None:
    """Serve `pages`, keyed by path, until cancelled. Then close the socket."""
    listener = trio.SocketListener(trio.socket.from_stdlib_socket(listening))
    await trio.serve_listeners(partial(_serve, pages), [listener])


async def _serve(pages: Mapping[str, Page], stream: trio.SocketStream) -> None:
    from http import HTTPStatus

    import h11

    connection = h11.Connection(h11.SERVER, max_incomplete_event_size=HEAD_BYTES_MAX)
    with trio.move_on_after(REQUEST_TIMEOUT_S):
        try:
            method, status, text = b"GET", 400, "bad request\n"
            with suppress(h11.RemoteProtocolError):
                while (request := connection.next_event()) is h11.NEED_DATA:
                    connection.receive_data(await stream.receive_some(4096))
                if not isinstance(request, h11.Request):
                    return  # the peer closed the connection without a request
                method = request.method
                status, text = await _render(method, request.target.decode("latin-1"), pages)
            body = text.encode()
            headers = [("Content-Type", CONTENT_TYPE), ("Content-Length", str(len(body))), ("Connection", "close")]
            head = connection.send(h11.Response(status_code=status, reason=HTTPStatus(status).phrase, headers=headers))
            await stream.send_all(head if method == b"HEAD" else head + body)
            await stream.send_eof()
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            log.debug("peer_disconnected")


async def _render(method: bytes, target: str, pages: Mapping[str, Page]) -> tuple[int, str]:
    if method not in (b"GET", b"HEAD"):
        return 405, "method not allowed\n"
    if (page := pages.get(target.partition("?")[0])) is None:
        return 404, "not found\n"
    try:
        result = page()
        return result if isinstance(result, tuple) else await result
    except Exception as error:
        log.error("page_failed", path=target, error=error)
        return 500, "internal error\n"
