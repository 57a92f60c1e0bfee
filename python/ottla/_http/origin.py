"""The checks that prevent web sites from reaching a server through a user's browser. Imports no HTTP library."""

from __future__ import annotations

import socket
from collections.abc import Collection, Iterable, Mapping
from functools import cache
from ipaddress import ip_address
from typing import NamedTuple
from urllib.parse import urlsplit

import trio


class AllowedHosts(NamedTuple):
    """The DNS names that a server accepts in addition to `localhost` and this host's own names."""

    names: Collection[str]
    """`*` accepts every name."""
    setting: str
    """The setting or option in which an operator configures the names, for the error message."""


def header_table(headers: Iterable[tuple[bytes, bytes]]) -> dict[str, str]:
    """Index headers by their lowercase names. The values of a repeated header are joined, so no check misses one."""
    values: dict[str, list[str]] = {}
    for name, value in headers:
        values.setdefault(name.decode("latin-1").lower(), []).append(value.decode("latin-1"))
    return {name: ", ".join(found) for name, found in values.items()}


async def origin_problem(headers: Mapping[str, str], allowed: AllowedHosts) -> str | None:
    """Return why a request may come from a web site; None if it does not.

    `Host` must be an IP address or an allowed name, which stops DNS rebinding. `Origin` and `Sec-Fetch-Site`, which
    only browsers send, must not name another origin. Another port on loopback is another origin too.
    """
    host = headers.get("host")  # browsers always send a Host header
    if host and "*" not in allowed.names and not is_known_host(host, [*allowed.names, socket.gethostname()]):
        full_name = await trio.to_thread.run_sync(_full_host_name, abandon_on_cancel=True)
        if not is_known_host(host, [full_name]):
            return f"The Host header {host!r} is not a known name of this server: add it to {allowed.setting}."
    if is_cross_origin(headers):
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


def is_cross_origin(headers: Mapping[str, str], *, allow_links: bool = False, public: str | None = None) -> bool:
    """Return whether a browser sent the request on behalf of a page from another origin.

    `allow_links` ignores `Sec-Fetch-Site`. `public` is the server's origin behind a reverse proxy, which may change
    the `Host` header.
    """
    if not allow_links and headers.get("sec-fetch-site", "none") not in ("none", "same-origin"):
        return True
    host, origin = headers.get("host", "").lower(), headers.get("origin")
    return origin is not None and origin.lower() not in (f"http://{host}", f"https://{host}", public)


def is_loopback(host: str) -> bool:
    """Return whether a host is `localhost` or a loopback address."""
    try:
        return host == "localhost" or ip_address(host.removeprefix("::ffff:")).is_loopback
    except ValueError:
        return False
