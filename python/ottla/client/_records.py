"""Records as an application meets them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from typing import TYPE_CHECKING, Generic

if TYPE_CHECKING:
    from typing_extensions import TypeVar

    K = TypeVar("K", default=bytes)
    V = TypeVar("V", default=bytes)
else:  # type variables have defaults from Python 3.13 on
    from typing import TypeVar

    K, V = TypeVar("K"), TypeVar("V")

Header = tuple[str, bytes | None]
Headers = Sequence[Header] | Mapping[str, bytes | None]
"""Names may come more than once, which only pairs can say."""


def check_timestamp(timestamp_ms: int | None) -> None:
    """Raises ValueError for a negative one, as Java's producer does."""
    if timestamp_ms is not None and timestamp_ms < 0:
        raise ValueError(f"timestamp_ms={timestamp_ms}: it cannot be negative; None means now")


def known_timestamp(timestamp_ms: int | None) -> int | None:
    """The timestamp for a copy of a record. Kafka marks a record without one by -1."""
    return None if timestamp_ms is None or timestamp_ms < 0 else timestamp_ms


@dataclass(frozen=True, slots=True)
class ProducerRecord(Generic[K, V]):
    """A record for `Producer.send_many`. Without a `topic` it goes where the others go."""

    value: V | None
    _: KW_ONLY
    topic: str | None = None
    key: K | None = None
    partition: int | None = None
    headers: Headers = ()
    timestamp_ms: int | None = None

    def __post_init__(self) -> None:
        check_timestamp(self.timestamp_ms)


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordMetadata:
    """Where a record went. `offset` is -1 under acks=0."""

    topic: str
    partition: int
    offset: int
    timestamp_ms: int


@dataclass(frozen=True, slots=True)
class OffsetAndMetadata:
    """A committed position: the offset of the next record to read."""

    offset: int
    leader_epoch: int = -1
    metadata: str = ""
