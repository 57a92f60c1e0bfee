"""Record and offset types of the public API."""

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
"""Record headers. Use pairs to repeat a name."""


def check_timestamp(timestamp_ms: int | None) -> None:
    """Raise `ValueError` for a negative timestamp, as Java's producer does."""
    if timestamp_ms is not None and timestamp_ms < 0:
        raise ValueError(f"timestamp_ms={timestamp_ms}: it cannot be negative; None means now")


def known_timestamp(timestamp_ms: int | None) -> int | None:
    """Map Kafka's "no timestamp" (-1) to `None`, so that a consumed record can be sent again."""
    return None if timestamp_ms is None or timestamp_ms < 0 else timestamp_ms


@dataclass(frozen=True)
class ProducerRecord(Generic[K, V]):
    """A record for `Producer.send_many`. The fields are the arguments of `Producer.send`.

    Without a `topic`, it goes to the topic given to `send_many`. A negative `timestamp_ms` raises `ValueError`.
    """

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
    """Where a record was written. `offset` is -1 with `acks=0`; `timestamp_ms` is in Unix milliseconds."""

    topic: str
    partition: int
    offset: int
    timestamp_ms: int


@dataclass(frozen=True, slots=True)
class OffsetAndMetadata:
    """A committed position.

    Attributes:
        offset: The offset of the next record to read.
        leader_epoch: The leader epoch of the previous record, or -1 if unknown (KIP-320).
        metadata: Arbitrary text that is stored with the offset.
    """

    offset: int
    leader_epoch: int = -1
    metadata: str = ""
