"""The records that a task has produced. Source: Kafka's RecordCollectorImpl."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Sequence
from itertools import repeat
from typing import Final, NamedTuple, TypeAlias

from ottla.streams.errors import SerializationError
from ottla.streams.records import Headers

RECORD_OVERHEAD_BYTES: Final = 92
"""Upper bound for the size of a batch of one record, excluding key, value and headers."""
_HEADER_OVERHEAD_BYTES: Final = 10


class ChangelogTooLarge(SerializationError):
    """A store has rejected a write whose changelog record is too large. The production handler decides about it."""


class OutputRecord(NamedTuple):
    """A serialized record for an output, repartition or changelog topic."""

    topic: str
    partition: int | None
    """`None` selects the partition by the hash of the key."""
    key: bytes | None
    value: bytes | None
    timestamp: int
    headers: Headers


OutputRow: TypeAlias = tuple[str, int | None, bytes | None, bytes | None, int, Headers]
"""An `OutputRecord` as a plain tuple, which is much cheaper to create."""


class RecordCollector:
    """Buffers a task's output until the runtime takes it."""

    __slots__ = ("partition_count", "record_bytes_max", "rows")

    def __init__(self, partition_count: Callable[[str], int]) -> None:
        self.partition_count = partition_count
        """Returns the number of partitions of a topic."""
        self.record_bytes_max = sys.maxsize
        """A record whose key, value and headers exceed this size goes to the production exception handler."""
        self.rows: list[OutputRow] = []

    def extend(
        self,
        topic: str,
        partitions: Iterable[int | None],
        keys: Sequence[bytes | None],
        values: Sequence[bytes | None],
        timestamps: list[int],
        headers: list[Headers],
    ) -> bool:
        """Append the rows of these columns. Appends none and returns False if one may be too large."""
        size = sum(max(map(len, filter(None, column)), default=0) for column in (keys, values))
        if size + max(map(header_bytes, filter(None, headers)), default=0) > self.record_bytes_max:
            return False
        self.rows += zip(repeat(topic), partitions, keys, values, timestamps, headers)
        return True

    def take_rows(self) -> list[OutputRow]:
        rows, self.rows = self.rows, []
        return rows

    def take_records(self) -> list[OutputRecord]:
        return [OutputRecord(*row) for row in self.take_rows()]


def header_bytes(headers: Headers) -> int:
    """An upper bound for the encoded size of these headers."""
    return sum(_HEADER_OVERHEAD_BYTES + len(name.encode()) + len(value or b"") for name, value in headers)


def too_large(what: str, size_bytes: int) -> SerializationError:
    return SerializationError(
        f"{what} needs {size_bytes + RECORD_OVERHEAD_BYTES} bytes, above producer.max.request.size"
    )
