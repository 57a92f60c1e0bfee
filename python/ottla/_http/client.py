"""HTTP clients: httpx, with the certificate checks of `ottla._auth.tls`."""

from __future__ import annotations

import ssl
from typing import Any
from urllib.request import getproxies, proxy_bypass

import httpx

from ottla._auth.tls import client_context


def blocking_client(context: ssl.SSLContext | None = None, **options: Any) -> httpx.Client:
    """Create a connection pool with httpx's `options`. Without a `context`, it trusts the system's CAs."""
    return httpx.Client(verify=context or client_context(), **options)


def async_client(context: ssl.SSLContext | None = None, **options: Any) -> httpx.AsyncClient:
    """Create a connection pool like `blocking_client`, for Trio and asyncio."""
    return httpx.AsyncClient(verify=context or client_context(), **options)


def request(
    method: str,
    url: str,
    *,
    timeout_s: float,
    context: ssl.SSLContext | None = None,
    direct: bool = False,
    **options: Any,
) -> httpx.Response:
    """Send one request on a new connection, and return the response, whatever its status. Blocking.

    Args:
        method: The HTTP method.
        url: An `http:` or `https:` URL.
        timeout_s: The limit for connecting and for each read and write.
        context: The TLS context; by default, one that trusts the system's CAs.
        direct: Use no proxy and follow no redirect. By default, `http_proxy`, `https_proxy` and `no_proxy` apply.
        **options: Passed to `httpx.Client.request`, such as `content` and `headers`.

    Raises:
        ConnectionError: No response arrived, or the URL is invalid.
    """
    if direct and url.startswith("http:"):
        # Plain HTTP never uses the TLS context. An empty context avoids loading the system's CA certificates.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    try:
        proxy = None if direct else _proxy_for(httpx.URL(url))
        with blocking_client(context, proxy=proxy, trust_env=False, timeout=timeout_s) as client:
            return client.request(method, url, follow_redirects=not direct, **options)
    except (httpx.HTTPError, httpx.InvalidURL, ValueError) as error:
        raise ConnectionError(str(error) or type(error).__name__) from error


def _proxy_for(url: httpx.URL) -> str | None:
    """Select a proxy by urllib's rules. httpx would also read `all_proxy`, and fail if that names a SOCKS proxy."""
    proxy = getproxies().get(url.scheme)
    if not proxy or proxy_bypass(url.netloc.decode()):
        return None
    return proxy if "://" in proxy else f"http://{proxy}"
