"""The offsets and times that a scan selects in one partition."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from itertools import compress

from ottla._columns.records import load_pyarrow
from ottla._native import RecordSlice

Bound = int | datetime | Mapping[int, int] | None
"""An offset, a point in time, or offsets by partition."""


def offset_of(bound: Bound, partition: int) -> int | None:
    """Return the offset that a bound gives a partition, if any."""
    if isinstance(bound, Mapping):
        return bound.get(partition)
    return bound if isinstance(bound, int) else None


@dataclass(frozen=True, slots=True)
class TimeRange:
    """An inclusive start and an exclusive end in Unix milliseconds. `None` is no limit.

    Timestamps need not increase within a partition, and a transaction marker has the broker's time. So a reader may
    skip what is entirely older than the start, but the end never tells it where to stop.
    """

    from_ms: int | None
    to_ms: int | None

    @classmethod
    def of(cls, from_: Bound, to: Bound) -> TimeRange:
        """Return the range of those bounds that are points in time."""
        return cls(_ms(from_), _ms(to))

    def starts_after(self, timestamp_ms: int) -> bool:
        """Return whether this timestamp, and so each lower one, is before the range."""
        return self.from_ms is not None and timestamp_ms < self.from_ms

    def select(self, records: RecordSlice) -> RecordSlice:
        """Return the records whose timestamps are in the range."""
        if not records or (self.from_ms is None and self.to_ms is None):
            return records
        pa = load_pyarrow()
        import pyarrow.compute as pc

        timestamps = pa.record_batch(records)["timestamp"].cast(pa.int64())
        is_selected = pa.repeat(True, len(records))
        if self.from_ms is not None:
            is_selected = pc.and_(is_selected, pc.greater_equal(timestamps, self.from_ms))
        if self.to_ms is not None:
            is_selected = pc.and_(is_selected, pc.less(timestamps, self.to_ms))
        # Only a slice with both kinds of records needs a Python object for each.
        if not is_selected.false_count:
            return records
        if not is_selected.true_count:
            return RecordSlice([])
        return RecordSlice(list(compress(records.records(), is_selected.to_pylist())))


def _ms(bound: Bound) -> int | None:
    return round(bound.timestamp() * 1000) if isinstance(bound, datetime) else None
