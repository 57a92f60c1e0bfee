"""Routing helpers and ASGI middleware: the limits on request bodies, and routing by the undecoded path."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Final

import trio
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route
from starlette.types import ASGIApp, Message, Receive, Scope, Send

DRAIN_TIMEOUT_S: Final = 5.0
BODY_TIMEOUT_S: Final = 60.0
BODIES_BYTES_MAX: Final = 128 << 20
"""The limit for the bodies of all requests in flight on a port. The oldest may exceed it, so that one always ends."""
SMALL_BODY_BYTES: Final = 16 << 10
"""A body up to this size is not counted, so large ones do not block it."""

Handler = Callable[[Request], Awaitable[Response]]


def routes(
    table: Mapping[str, Mapping[str, Handler]], intercept: Callable[[Request], Awaitable[Response | None]] | None = None
) -> list[Route]:
    """Create routes from handlers by path and method. If `intercept` returns a response, the handler is skipped."""

    async def dispatch(methods: Mapping[str, Handler], request: Request) -> Response:
        response = await intercept(request) if intercept else None
        return response or await methods["GET" if request.method == "HEAD" else request.method](request)

    return [Route(path, partial(dispatch, methods), methods=list(methods)) for path, methods in table.items()]


def flag(request: Request, name: str) -> bool:
    """Return whether a query parameter is `true`."""
    return request.query_params.get(name, "").lower() == "true"


async def discard_body(receive: Receive) -> None:
    """Discard the rest of a request's body, because a client that is still sending would miss the response."""
    with trio.move_on_after(DRAIN_TIMEOUT_S):
        while (await receive()).get("more_body"):
            continue


class BodyLimit:
    """Middleware that makes reading a body of more than `max_bytes` raise `HTTPException` with status 413.

    A body that takes more than `BODY_TIMEOUT_S` to arrive raises one with status 408, and one that exceeds
    `BODIES_BYTES_MAX` together with the others, 503. The application's exception handler formats the response.
    """

    def __init__(self, app: ASGIApp, max_bytes: int) -> None:
        self._app, self._max_bytes = app, max_bytes
        self._held: dict[object, int] = {}
        """The bytes that each request in flight has received, oldest first."""
        self._held_bytes = 0

    def _hold(self, request: object, size_bytes: int) -> bool:
        """Count a request's body so far, or return False if it exceeds the remaining capacity."""
        total = self._held_bytes - self._held.get(request, 0) + size_bytes
        if total > BODIES_BYTES_MAX and next(iter(self._held), request) is not request:
            return False
        self._held[request], self._held_bytes = size_bytes, total
        return True

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        size, remaining_s, is_complete = 0, BODY_TIMEOUT_S, False

        async def receive_within_limit() -> Message:
            nonlocal size, remaining_s, is_complete
            if is_complete:
                return await receive()  # waits for the disconnect
            with trio.move_on_after(max(remaining_s, 0)) as timeout:
                message = await receive()
            if timeout.cancelled_caught:
                raise HTTPException(408, f"the request body did not arrive within {BODY_TIMEOUT_S:g} seconds")
            remaining_s = timeout.deadline - trio.current_time()
            size, is_complete = size + len(message.get("body", b"")), not message.get("more_body")
            if size <= self._max_bytes and (size <= SMALL_BODY_BYTES or self._hold(receive_within_limit, size)):
                return message
            if not is_complete:
                await discard_body(receive)
            if size <= self._max_bytes:
                raise HTTPException(503, "too many large requests are in flight: retry later")
            raise HTTPException(413, f"the request body exceeds the limit of {self._max_bytes} bytes")

        try:
            await self._app(scope, receive_within_limit, send)
        finally:
            self._held_bytes -= self._held.pop(receive_within_limit, 0)


class KeepEncodedPaths:
    """Middleware that routes by the undecoded path, so that a name may contain `%2F`. It ignores trailing slashes."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "http":
            path = scope.get("raw_path", scope["path"].encode()).split(b"?")[0].decode("ascii", "replace")
            scope = {**scope, "path": path.rstrip("/") or "/"}
        await self._app(scope, receive, send)
