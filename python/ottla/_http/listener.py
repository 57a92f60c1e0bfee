"""Listening sockets. This module imports no HTTP library, so a command can bind its port before it loads them."""

from __future__ import annotations

import socket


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
