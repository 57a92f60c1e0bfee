"""The client of a request to the group coordinator."""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct


class Caller(Struct, frozen=True):
    """Identifies the client of a request, and the reply that it waits for."""

    token: int
    """Identifies the reply; unique among the shard's requests."""
    api_version: int
    client_id: str
    client_host: str
    """In Kafka's format: a slash followed by the address."""
    unique_id: str
    """A fresh UUID string, from which the id of a new member is built."""
    may_describe: Callable[[str], bool] = lambda _: True
    """Whether the client is authorized to describe a topic. Regular expressions match only such topics."""
    may_create: Callable[[str], bool] = lambda _: True
    """Whether the client is authorized to create a topic. Its heartbeats create only such internal topics."""
