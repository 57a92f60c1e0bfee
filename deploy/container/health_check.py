#!/usr/bin/python3 -IS
"""The image's health check: succeeds if `/readyz` does. It imports little, because it runs every few seconds."""

import os
import socket
import sys

WILDCARDS = {"": "127.0.0.1", "0.0.0.0": "127.0.0.1", "::": "::1"}


def main() -> str | None:
    """Return the reason why the node is not ready, or None."""
    listeners = os.environ.get("OTTLA_HTTP_LISTENERS", "").split(",")
    plain = [text.strip() for text in listeners if "://" in text and not text.strip().upper().startswith("HTTPS")]
    if not plain:
        return "OTTLA_HTTP_LISTENERS has no listener without TLS: add HTTP://127.0.0.1:9404"
    host, _, port = plain[0].partition("://")[2].rpartition(":")
    host = host.strip("[]")
    try:
        with socket.create_connection((WILDCARDS.get(host, host), int(port)), timeout=4) as connection:
            connection.sendall(b"GET /readyz HTTP/1.0\r\n\r\n")
            head, _, body = connection.makefile("rb").read().decode().partition("\r\n\r\n")
    except (OSError, ValueError) as error:
        return f"{plain[0]}: {error}"
    return None if head.split()[1:2] == ["200"] else body.strip() or "no response"


if __name__ == "__main__":
    sys.exit(main())
