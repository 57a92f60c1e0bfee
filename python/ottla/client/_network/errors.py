"""Errors of broker connections."""

from __future__ import annotations

from ottla.errors import ErrorCode, KafkaError


class ConnectionLost(KafkaError):
    """A broker is unreachable or did not respond. A request in flight may or may not have been applied."""

    __module__ = "ottla.client"

    def __init__(self, message: str) -> None:
        super().__init__(ErrorCode.NETWORK_EXCEPTION, message)


class NotKafka(ConnectionLost):
    """The peer speaks another protocol, so retrying cannot help."""

    retriable = False


class WrongBroker(ConnectionLost):
    """A broker's address leads to another broker or another cluster (KIP-1242)."""
