"""What HTTP applications share."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from ipaddress import ip_address
from urllib.parse import urlsplit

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
    """Keeps web sites from changing a server on loopback through the user's browser, also by DNS rebinding.

    A browser names the site in `Origin` with every request that may change something. Other clients send no `Origin`.
    """

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        origin = Headers(scope=scope).get("origin") if scope["type"] == "http" else None
        if origin is not None and _is_loopback((scope.get("server") or ("",))[0]) and not _is_local_site(origin):
            refusal = {"error_code": 403, "message": "Requests of web sites are refused on loopback."}
            await JSONResponse(refusal, 403)(scope, receive, send)
        else:
            await self._app(scope, receive, send)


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
