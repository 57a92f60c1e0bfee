"""HTTP requests to Connect workers, the registry and Streams applications. No response is cached."""

from __future__ import annotations

import ssl
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import trio

if TYPE_CHECKING:
    import httpx

    from ottla._http.credentials import Credentials


class Services:
    """Connection pools that all sessions share.

    Args:
        credentials: The console's own logins, by the base URL of their service. No other address receives them.
    """

    def __init__(self, credentials: Mapping[str, Credentials] | None = None) -> None:
        self._credentials = credentials or {}
        self._pools: dict[tuple[str | None, int | None], tuple[ssl.SSLContext | None, httpx.AsyncClient]] = {}  # noqa: TID251

    async def request(
        self, base: str, method: str, path: str, body: Any, max_bytes: int | None = None
    ) -> httpx.Response:
        """Send a request with a JSON body. Raises httpx's errors, or `OSError` if no token can be fetched.

        `max_bytes` replaces the default limit for the size of the response.
        """
        import httpx  # deferred: the import takes 0.1 s, and the first page does not need it

        from ottla._http.client import RESPONSE_BYTES_MAX, async_client

        service, context, headers = None, None, {}
        if (credentials := self._credentials.get(base)) is not None:
            service = base
            context = await trio.to_thread.run_sync(credentials.context, abandon_on_cancel=True)
            headers = await trio.to_thread.run_sync(credentials.headers, abandon_on_cancel=True)
        key = service, max_bytes
        if key not in self._pools or self._pools[key][0] is not context:  # a certificate was renewed
            # Servers close idle connections after as little as 5 s, and a request that races with the close fails.
            limits = httpx.Limits(max_connections=100, keepalive_expiry=1)
            pool = async_client(
                context, timeout=None, limits=limits, max_response_bytes=max_bytes or RESPONSE_BYTES_MAX
            )
            self._pools[key] = context, pool
        pool, url = self._pools[key][1], base.rstrip("/") + path
        response = await pool.request(method, url, json=body, headers=headers)
        if response.status_code == 401 and credentials is not None and credentials.discard_token(headers):
            headers = await trio.to_thread.run_sync(credentials.headers, abandon_on_cancel=True)
            response = await pool.request(method, url, json=body, headers=headers)
        return response
