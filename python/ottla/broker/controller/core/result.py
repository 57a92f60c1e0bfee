"""The result type of controller operations, and helpers that the operations share."""

from __future__ import annotations

import base64
import uuid
from collections.abc import Sequence
from typing import Final, Generic, Protocol, TypeVar

from msgspec import Struct

from ottla.broker.metadata.core.records import MetadataRecord
from ottla.errors import ErrorCode, KafkaError

R = TypeVar("R")

RECORDS_MAX: Final = 10_000
"""Maximum number of records that one request may generate (Kafka's MAX_RECORDS_PER_USER_OP)."""


class ControllerResult(Struct, Generic[R], frozen=True, kw_only=True):
    """A response and the records that it depends on.

    The records take effect atomically, and the response may be sent only after they are committed. A response without
    records waits until all earlier records are committed.
    """

    response: R
    records: Sequence[MetadataRecord] = ()


class Rejected(KafkaError):
    """The rejection of one item of a request, such as a topic or a resource. It always has an error message."""

    def __init__(self, code: ErrorCode, message: str) -> None:
        super().__init__(code, message)


class RandomSource(Protocol):
    """The controller's source of randomness, such as `random.Random`."""

    def getrandbits(self, k: int, /) -> int: ...


def random_topic_id(random: RandomSource) -> uuid.UUID:
    """Return a random (version 4) id. Its base64 form never starts with a dash, which tools would read as an option."""
    while True:
        topic_id = uuid.UUID(int=random.getrandbits(128), version=4)
        if base64.urlsafe_b64encode(topic_id.bytes[:3])[:1] != b"-":
            return topic_id


def shuffled(items: Sequence[R], random: RandomSource) -> list[R]:
    """Return the items in random order."""
    return [item for _, _, item in sorted((random.getrandbits(64), index, item) for index, item in enumerate(items))]
