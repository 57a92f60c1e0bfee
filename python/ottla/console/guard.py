"""Middleware that rejects cross-site requests and DNS rebinding."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from starlette.datastructures import Headers, MutableHeaders
from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from ottla._http.origin import is_cross_origin, is_known_host

BODY_BYTES_MAX: Final = 4 << 20
_POLICY: Final = (
    b"default-src 'self'; img-src 'self' data:; base-uri 'none'; form-action 'self'; frame-ancestors 'none'"
)
_HEADERS: Final = (
    (b"content-security-policy", _POLICY),
    (b"x-content-type-options", b"nosniff"),
    (b"referrer-policy", b"same-origin"),
    (b"cross-origin-resource-policy", b"same-origin"),
)


class Guard:
    def __init__(self, app: ASGIApp, hosts: Collection[str], public_origin: str | None = None) -> None:
        """Wrap `app`. The Host header may be one of `hosts`, localhost, or an IP address, which DNS cannot rebind."""
        self._app, self._hosts, self._public_origin = app, hosts, public_origin

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                message["headers"] = [*message["headers"], *_HEADERS]
                # A download or a redirect must not outlive its session in a cache.
                MutableHeaders(scope=message).setdefault("cache-control", "no-store")
            await send(message)

        rejection = self._rejection(scope["method"], Headers(scope=scope)) if scope["type"] == "http" else None
        await (rejection or self._app)(scope, receive, send_with_headers)

    def _rejection(self, method: str, headers: Headers) -> PlainTextResponse | None:
        host, is_read = headers.get("host", "").lower(), method in ("GET", "HEAD")
        if not is_known_host(host, self._hosts):
            return PlainTextResponse("The console does not serve this host name. See --allow-host.\n", 403)
        is_link = is_read and headers.get("sec-fetch-dest") == "document"
        if is_cross_origin(headers, allow_links=is_link, public=self._public_origin):
            return PlainTextResponse("The console rejects requests from other origins.\n", 403)
        if is_read:
            return None
        if headers.get("hx-request") != "true":  # a form on another site cannot set a header
            return PlainTextResponse("Only the console's own forms may change something.\n", 403)
        length = headers.get("content-length", "")
        if not length.isdecimal() or int(length) > BODY_BYTES_MAX or "transfer-encoding" in headers:
            return PlainTextResponse(f"A form needs a Content-Length of at most {BODY_BYTES_MAX} bytes.\n", 413)
        return None
