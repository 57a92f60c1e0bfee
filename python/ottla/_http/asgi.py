"""What HTTP applications share."""

from __future__ import annotations

import socket
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from functools import cache
from ipaddress import ip_address
from urllib.parse import urlsplit

import trio
from starlette.datastructures import Headers
from starlette.responses import JSONResponse
from starlette.types import ASGIApp, Receive, Scope, Send


@contextmanager
def naming_the_address(bind: str) -> Iterator[None]:
    """Wrap the startup of a server. Raises: OSError with the address, which Hypercorn's own error lacks."""
    try:
        yield
    except* OSError as errors:
        error: BaseException = errors
        while isinstance(error, BaseExceptionGroup):
            error = error.exceptions[0]
        reason = getattr(error, "strerror", None) or error
        raise OSError(f"cannot listen on {bind}: {reason}. Choose another port (see --help).") from errors


class KeepEncodedPaths:
    """Routes by the path as it was sent, so that a name may have a slash (%2F); takes a slash at the end."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "http":
            path = scope.get("raw_path", scope["path"].encode()).split(b"?")[0].decode("ascii", "replace")
            scope = {**scope, "path": path.rstrip("/") or "/"}
        await self._app(scope, receive, send)


class RefuseWebSites:
    """Keeps web sites from using a server through a user's browser, on any address.

    `Host` must be an IP address or a known name, which stops DNS rebinding. `Origin` and `Sec-Fetch-Site`, which only
    browsers send, must not name another origin. On loopback, the `Origin` may be any of this machine.

    Args:
        app: The application to protect.
        hosts: DNS names to accept in addition to `localhost` and this machine's own.
        setting: Where an operator adds names, for the error message.
    """

    def __init__(self, app: ASGIApp, hosts: Collection[str] = (), *, setting: str) -> None:
        self._app, self._hosts, self._setting = app, [*hosts, socket.gethostname()], setting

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
    """Blocks on DNS."""
    return socket.getfqdn()


def is_known_host(host: str, names: Collection[str]) -> bool:
    """Whether a `Host` header is `localhost`, one of `names`, or an IP address, which DNS cannot rebind."""
    try:
        name = (urlsplit(f"//{host}").hostname or "").removesuffix(".")
        is_named = name == "localhost" or name in (known.lower() for known in names if known)
        return not any(sign in host for sign in "@/?#") and (is_named or bool(ip_address(name)))
    except ValueError:
        return False


def is_cross_origin(headers: Headers, *, allow_links: bool = False, allow_local: bool = False) -> bool:
    """Whether a browser sent the request for a page of another origin.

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
