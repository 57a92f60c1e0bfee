"""Listening sockets. This module imports no HTTP library, so a command can bind its port before it loads them."""

from __future__ import annotations

import socket
from contextlib import suppress
from ipaddress import ip_address
from urllib.parse import urlsplit

from ottla._config.definition import ConfigError, InvalidConfig


def listen(host: str, port: int, *, setting: str) -> socket.socket:
    """Create a listening TCP socket for `ottla._http.server.serve`.

    Args:
        host: A host name or an IP address. An IPv6 address may be in brackets.
        port: The port; 0 selects a free one.
        setting: The setting or option that holds the address, for the error message.

    Raises:
        OSError: The address cannot be bound. `errno` is the operating system's.
    """
    host, listener = host.strip("[]"), None
    try:
        listener = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind((host, port))
        listener.listen()
    except OSError as error:
        if listener is not None:
            listener.close()
        address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        failure = OSError(f"cannot listen on {address}: {error.strerror}. Choose another address with {setting}.")
        failure.errno = error.errno
        raise failure from error
    return listener


def parse_listener(text: str) -> tuple[bool, str, int]:
    """Return whether an entry of `listeners` has HTTPS, its host and its port, or raise `InvalidConfig`."""
    with suppress(ValueError):
        parts = urlsplit(text.strip())
        if parts.scheme in ("http", "https") and parts.port is not None:
            return parts.scheme == "https", parts.hostname or "0.0.0.0", parts.port
    message = f"listeners has {text!r}: it must be http://HOST:PORT or https://HOST:PORT"
    raise InvalidConfig([ConfigError("listeners", message)])


def is_exposed(host: str) -> bool:
    """Return whether other hosts may reach a port on this address. Blocks on DNS."""
    address = host.strip("[]")
    try:
        return not ip_address(address if ":" in address else socket.gethostbyname(address)).is_loopback
    except (OSError, ValueError):
        return True
