"""Routing helpers and ASGI middleware: the body size limit and the guard against requests from web sites."""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable, Collection, Mapping
from functools import cache, partial
from ipaddress import ip_address
from typing import Final, NamedTuple
from urllib.parse import urlsplit

import trio
from starlette.datastructures import Headers
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route
from starlette.types import ASGIApp, Message, Receive, Scope, Send

DRAIN_TIMEOUT_S: Final = 5.0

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


class BodyLimit:
    """Middleware that makes reading a body of more than `max_bytes` raise `HTTPException` with status 413.

    The application's exception handler formats the response. The rest of the body is discarded first, because a client
    that is still sending would miss the response.
    """

    def __init__(self, app: ASGIApp, max_bytes: int) -> None:
        self._app, self._max_bytes = app, max_bytes

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        size = 0

        async def receive_within_limit() -> Message:
            nonlocal size
            message = await receive()
            size += len(message.get("body", b""))
            if size <= self._max_bytes:
                return message
            with trio.move_on_after(DRAIN_TIMEOUT_S):
                while message.get("more_body"):
                    message = await receive()
            raise HTTPException(413, f"the request body exceeds the limit of {self._max_bytes} bytes")

        await self._app(scope, receive_within_limit, send)


class KeepEncodedPaths:
    """Middleware that routes by the undecoded path, so that a name may contain `%2F`. It ignores trailing slashes."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "http":
            path = scope.get("raw_path", scope["path"].encode()).split(b"?")[0].decode("ascii", "replace")
            scope = {**scope, "path": path.rstrip("/") or "/"}
        await self._app(scope, receive, send)


class AllowedHosts(NamedTuple):
    """The DNS names that a server accepts in addition to `localhost` and this host's own names."""

    names: Collection[str]
    setting: str
    """The setting or option in which an operator configures the names, for the error message."""


class OriginGuard:
    """Middleware that prevents web sites from reaching a server through a user's browser.

    `Host` must be an IP address or an allowed name, which stops DNS rebinding. `Origin` and `Sec-Fetch-Site`, which
    only browsers send, must not name another origin. A server on loopback accepts any `Origin` on loopback.
    """

    def __init__(self, app: ASGIApp, allowed: AllowedHosts) -> None:
        self._app, self._hosts, self._setting = app, [*allowed.names, socket.gethostname()], allowed.setting

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        problem = await self._problem(scope) if scope["type"] == "http" else None
        app = self._app if problem is None else JSONResponse({"error_code": 403, "message": problem}, 403)
        await app(scope, receive, send)

    async def _problem(self, scope: Scope) -> str | None:
        headers = Headers(scope=scope)
        host = headers.get("host")  # a browser always sends one
        if host and not is_known_host(host, self._hosts):
            full_name = await trio.to_thread.run_sync(_full_host_name, abandon_on_cancel=True)
            if not is_known_host(host, [full_name]):
                return f"The Host header {host!r} is not a known name of this server: add it to {self._setting}."
        if is_cross_origin(headers, allow_local=_is_loopback((scope.get("server") or ("",))[0])):
            return "Requests from web sites are rejected: the Origin or Sec-Fetch-Site header names another origin."
        return None


@cache
def _full_host_name() -> str:
    """Return the fully qualified name of this host. Blocks on DNS."""
    return socket.getfqdn()


def is_known_host(host: str, names: Collection[str]) -> bool:
    """Return whether a `Host` header is `localhost`, one of `names`, or an IP address, which DNS cannot rebind."""
    try:
        name = (urlsplit(f"//{host}").hostname or "").removesuffix(".")
        is_named = name == "localhost" or name in (known.lower() for known in names if known)
        return not any(sign in host for sign in "@/?#") and (is_named or bool(ip_address(name)))
    except ValueError:
        return False


def is_cross_origin(headers: Headers, *, allow_links: bool = False, allow_local: bool = False) -> bool:
    """Return whether a browser sent the request on behalf of a page from another origin.

    `allow_links` ignores `Sec-Fetch-Site`, and `allow_local` accepts an `Origin` on loopback.
    """
    if not allow_links and headers.get("sec-fetch-site", "none") not in ("none", "same-origin"):
        return True
    host = headers.get("host", "").lower()
    return any(
        origin.lower() not in (f"http://{host}", f"https://{host}") and not (allow_local and _is_local_site(origin))
        for origin in headers.getlist("origin")
    )


def _is_loopback(host: str) -> bool:
    try:
        return host == "localhost" or ip_address(host.removeprefix("::ffff:")).is_loopback
    except ValueError:
        return False


def _is_local_site(origin: str) -> bool:
    try:
        return _is_loopback(urlsplit(origin).hostname or "")
    except ValueError:
        return False
