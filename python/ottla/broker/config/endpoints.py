"""Listener addresses in Kafka's notation: a comma-separated list of `NAME://host:port`."""

from __future__ import annotations

import re
from typing import Final

from msgspec import Struct

_ENDPOINT: Final = re.compile(
    r"(?P<name>[A-Za-z0-9_.-]+)://(?:\[(?P<v6>[0-9A-Fa-f:.%]+)\]|(?P<host>[^:/\[\]\s]*)):(?P<port>-?\d+)/?"
)


class InvalidEndpoint(ValueError):
    """A malformed or duplicate listener."""


class Endpoint(Struct, frozen=True, kw_only=True):
    """A listener: its name, the host ("" for all interfaces) and the port (0 for any free port)."""

    name: str
    host: str
    port: int

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{self.name}://{host}:{self.port}"


def parse_endpoints(text: str, *, ports_shared: bool = False) -> tuple[Endpoint, ...]:
    """Parse a comma-separated list of listeners.

    Args:
        ports_shared: Whether listeners may share an address, as advertised listeners may.

    Raises:
        InvalidEndpoint: A listener is malformed, or a name or an address appears twice.
    """
    found: list[Endpoint] = []
    for part in filter(None, (part.strip() for part in text.split(","))):
        match = _ENDPOINT.fullmatch(part)
        if match is None or not 0 <= int(match["port"]) <= 65_535:
            raise InvalidEndpoint(f"{part!r} is not a valid listener: expected NAME://host:port")
        endpoint = Endpoint(name=match["name"].upper(), host=match["v6"] or match["host"], port=int(match["port"]))
        if any(other.name == endpoint.name for other in found):
            raise InvalidEndpoint(f"two listeners are named {endpoint.name}")
        address = (endpoint.host, endpoint.port)
        if endpoint.port and not ports_shared and any((other.host, other.port) == address for other in found):
            raise InvalidEndpoint(f"two listeners have port {endpoint.port}")
        found.append(endpoint)
    return tuple(found)
