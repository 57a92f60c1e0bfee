"""The client on whose behalf a broker asks the controller (Kafka: the Envelope of KIP-590).

The broker authorizes a request first. The active controller authorizes it again, by ACLs that may be newer, and names
the client in its own audit log.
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
    """The request that a task is answering."""

    requester: Requester
    request_class: type


SERVED: Final = ContextVar[Served | None]("served", default=None)


def requester_of(request: Any) -> Requester | None:
    """The client whose request this is; None: the broker asks in its own name, as for an internal topic."""
    served = SERVED.get()
    return served.requester if served is not None and served.request_class is type(request) else None
