"""The client on whose behalf a broker forwards a request to the controller (Kafka: the Envelope of KIP-590).

The broker authorizes the request first. The active controller authorizes it again, with ACLs that may be newer, and
records the client in its own audit log.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import Any, Final, NamedTuple

from msgspec import Struct

from ottla._protocol.versions import ApiKey


class Requester(Struct, frozen=True, kw_only=True):
    """A client, and the API that it called."""

    principal: str
    host: str
    api: ApiKey
    version: int


class Served(NamedTuple):
    """The request that a task is handling."""

    requester: Requester
    request_class: type


SERVED: Final = ContextVar[Served | None]("served", default=None)


def requester_of(request: Any) -> Requester | None:
    """Return the client that sent this request, or None for the broker's own, such as creating an internal topic."""
    served = SERVED.get()
    return served.requester if served is not None and served.request_class is type(request) else None
