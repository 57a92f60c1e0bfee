"""Errors of broker connections."""

from __future__ import annotations

from ottla.errors import ErrorCode, KafkaError


class ConnectionLost(KafkaError):
    """The broker went away, or never was there. A request under way may or may not have been carried out."""

    def __init__(self, message: str) -> None:
        super().__init__(ErrorCode.NETWORK_EXCEPTION, message)

    def __reduce__(self) -> tuple[type[KafkaError], tuple[object, ...]]:
        return type(self), (self.message,)


class NotKafka(ConnectionLost):
    """What listens there speaks something else, and will go on to do so."""

    retriable = False
