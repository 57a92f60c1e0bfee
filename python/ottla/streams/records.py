"""What flows through a topology: records, changes of tables, and values with their time."""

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
"""`new_tuple(Change, (new, old, True))` makes a named tuple without calling Python code, for hot paths."""


def checked_timestamp(timestamp: int) -> int:
    """Raises ValueError for a negative timestamp, which no topic takes."""
    if timestamp < 0:
        raise ValueError(f"a timestamp must not be negative, got {timestamp}")
    return timestamp


class Record(NamedTuple, Generic[K, V]):
    """One record, as processors get and forward it. Never changes: the `with_` methods make others."""

    key: K
    value: V
    timestamp: int
    """Milliseconds since the epoch."""
    headers: Headers = NO_HEADERS

    def with_key(self, key: K2) -> Record[K2, V]:
        return Record(key, self.value, self.timestamp, self.headers)

    def with_value(self, value: V2) -> Record[K, V2]:
        return Record(self.key, value, self.timestamp, self.headers)

    def with_timestamp(self, timestamp: int) -> Record[K, V]:
        return Record(self.key, self.value, checked_timestamp(timestamp), self.headers)

    def with_headers(self, headers: Headers) -> Record[K, V]:
        return Record(self.key, self.value, self.timestamp, headers)


class Change(NamedTuple):
    """What a table tells those behind it: the new value of a key, and the old one where somebody needs it."""

    new: Any
    old: Any = None
    is_latest: bool = True
    """False for a record of a versioned table that came after a newer one of its key."""


class ValueAndTimestamp(NamedTuple, Generic[V]):
    """A value in a timestamped store."""

    value: V
    timestamp: int
    headers: Headers = NO_HEADERS
    """Empty unless the store keeps headers."""


class VersionedRecord(NamedTuple, Generic[V]):
    """A value in a versioned store, valid from `timestamp` until before `valid_to` (None: still the latest)."""

    value: V
    timestamp: int
    valid_to: int | None = None


class RecordMetadata(NamedTuple):
    """Where the record that is being processed came from: (None, -1, -1) while time has a callback run."""

    topic: str | None
    partition: int
    offset: int


class InputRecord(NamedTuple):
    """A record as it was read from a topic."""

    offset: int
    timestamp: int
    key: bytes | None
    value: bytes | None
    headers: Headers = NO_HEADERS


class SourceRecord:
    """The record that is being processed, as far as others may ask for it. The native SourceRecord has its fields."""

    __slots__ = ("headers", "key", "offset", "partition", "timestamp", "topic", "value")

    def __init__(self, topic: str | None, partition: int, record: InputRecord) -> None:
        self.topic = topic
        self.partition = partition
        self.offset, self.timestamp, self.key, self.value, self.headers = record


NO_SOURCE: Final = SourceRecord(None, -1, InputRecord(-1, NO_TIMESTAMP, None, None))
