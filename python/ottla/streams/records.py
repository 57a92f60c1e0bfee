"""The values that flow through a topology: records, table changes and timestamped values."""

from __future__ import annotations

from typing import Any, Final, Generic, NamedTuple, TypeAlias, TypeVar

K = TypeVar("K")
V = TypeVar("V")
K2 = TypeVar("K2")
V2 = TypeVar("V2")

Headers: TypeAlias = tuple[tuple[str, bytes | None], ...]
NO_HEADERS: Headers = ()
NO_TIMESTAMP = -1

new_tuple: Final[Any] = tuple.__new__
"""`new_tuple(Change, (new, old, True))` creates a named tuple without running Python code, for hot paths."""


def checked_timestamp(timestamp: int) -> int:
    """Return the timestamp. Raises ValueError if it is negative."""
    if timestamp < 0:
        raise ValueError(f"a timestamp must not be negative, got {timestamp}")
    return timestamp


class Record(NamedTuple, Generic[K, V]):
    """An immutable record, as processors receive and forward it. Kafka's `Record`."""

    key: K
    value: V
    timestamp: int
    """Milliseconds since the Unix epoch."""
    headers: Headers = NO_HEADERS
    """`(name, value)` pairs. A value is bytes or `None`."""

    def with_key(self, key: K2) -> Record[K2, V]:
        """Return a copy with a different key."""
        return Record(key, self.value, self.timestamp, self.headers)

    def with_value(self, value: V2) -> Record[K, V2]:
        """Return a copy with a different value."""
        return Record(self.key, value, self.timestamp, self.headers)

    def with_timestamp(self, timestamp: int) -> Record[K, V]:
        """Return a copy with a different timestamp.

        Args:
            timestamp: Milliseconds since the Unix epoch.

        Raises:
            ValueError: The timestamp is negative.
        """
        return Record(self.key, self.value, checked_timestamp(timestamp), self.headers)

    def with_headers(self, headers: Headers) -> Record[K, V]:
        """Return a copy with different headers."""
        return Record(self.key, self.value, self.timestamp, headers)


class Change(NamedTuple):
    """An update of a table: the new value of a key, and the old value if a downstream node needs it."""

    new: Any
    old: Any = None
    is_latest: bool = True
    """False for an out-of-order update of a versioned table."""


class ValueAndTimestamp(NamedTuple, Generic[V]):
    """A stored value and its timestamp, in milliseconds since the Unix epoch. Kafka's `ValueAndTimestamp`."""

    value: V
    timestamp: int
    headers: Headers = NO_HEADERS
    """Empty unless the store keeps headers."""


class VersionedRecord(NamedTuple, Generic[V]):
    """One version of a key in a versioned store. Kafka's `VersionedRecord` (KIP-889)."""

    value: V
    timestamp: int
    """When the version became valid, in milliseconds since the Unix epoch."""
    valid_to: int | None = None
    """When the next version became valid, or `None` if this is the latest."""


class RecordMetadata(NamedTuple):
    """The origin of the current input record; `(None, -1, -1)` in a punctuation. Kafka's `RecordMetadata`."""

    topic: str | None
    partition: int
    offset: int


class InputRecord(NamedTuple):
    """A serialized record, without its topic and partition."""

    offset: int
    timestamp: int
    key: bytes | None
    value: bytes | None
    headers: Headers = NO_HEADERS


class SourceRecord:
    """A serialized input record and its origin. The native class of the same name has the same fields."""

    __slots__ = ("headers", "key", "offset", "partition", "timestamp", "topic", "value")

    def __init__(self, topic: str | None, partition: int, record: InputRecord) -> None:
        self.topic = topic
        self.partition = partition
        self.offset, self.timestamp, self.key, self.value, self.headers = record


NO_SOURCE: Final = SourceRecord(None, -1, InputRecord(-1, NO_TIMESTAMP, None, None))
