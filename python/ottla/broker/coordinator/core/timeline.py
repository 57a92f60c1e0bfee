"""Dictionaries with a committed view, a latest view and rollback.

A coordinator applies a record as soon as it has an offset, so that the next write sees it. But reads may only see state
below the high watermark, and a lost write must be rolled back. `Timeline` is the undo log that makes both cheap: it has
one entry per change above the high watermark and none below, so loading a log costs nothing extra. It does the work of
Kafka's `SnapshotRegistry` without taking snapshots.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection, Iterator, Mapping
from typing import Any, Generic, TypeVar

K = TypeVar("K")
V = TypeVar("V")


class Timeline:
    """The undo log shared by all `TimelineDict`s of one partition."""

    __slots__ = ("_changes", "_high_watermark")

    def __init__(self) -> None:
        self._high_watermark = 0
        self._changes: deque[tuple[int, TimelineDict[Any, Any], Collection[Any]]] = deque()
        """The offset of each change, and the dictionary and the keys that it changed."""

    @property
    def high_watermark(self) -> int:
        """Changes made by records below this offset are committed."""
        return self._high_watermark

    def commit(self, high_watermark: int) -> None:
        """Discard the undo entries below `high_watermark`. A lower value than before is ignored."""
        if high_watermark <= self._high_watermark:
            return
        self._high_watermark = high_watermark
        changes = self._changes
        if changes and changes[-1][0] < high_watermark:  # the usual case needs no work per key
            while changes:
                changes.pop()[1]._before.clear()
        while changes and changes[0][0] < high_watermark:
            _, owner, keys = changes.popleft()
            owner._commit_oldest(keys)

    def rollback(self, end_offset: int) -> None:
        """Undo every change made by a record at or above `end_offset`, newest first."""
        assert end_offset >= self._high_watermark, "what is committed cannot be taken back"
        changes = self._changes
        while changes and changes[-1][0] >= end_offset:
            _, owner, keys = changes.pop()
            for key in keys:
                owner._undo_newest(key)

    def _record(self, offset: int, owner: TimelineDict[Any, Any], keys: Collection[Any]) -> bool:
        """Log a change. Returns False if it is already committed and needs no undo entry."""
        if offset < self._high_watermark:
            return False
        assert not self._changes or self._changes[-1][0] <= offset, "records are replayed in order"
        self._changes.append((offset, owner, keys))
        return True


class TimelineDict(Generic[K, V]):
    """A dictionary with a latest and a committed view. Values must not be None and must not be mutated."""

    __slots__ = ("_before", "_latest", "_timeline")

    def __init__(self, timeline: Timeline) -> None:
        self._timeline = timeline
        self._latest: dict[K, V] = {}
        self._before: dict[K, list[V | None]] = {}  # values overwritten by uncommitted records, oldest first

    def __len__(self) -> int:
        return len(self._latest)

    def __contains__(self, key: K) -> bool:
        return key in self._latest

    def get(self, key: K) -> V | None:
        return self._latest.get(key)

    def items(self) -> Iterator[tuple[K, V]]:
        return iter(self._latest.items())

    def put(self, key: K, value: V, *, offset: int) -> None:
        """Set `key` on behalf of the record at `offset`."""
        if self._timeline._record(offset, self, (key,)):
            self._before.setdefault(key, []).append(self._latest.get(key))
        self._latest[key] = value

    def put_all(self, values: Mapping[K, V], *, offset: int) -> None:
        """Set many keys on behalf of an atomic write that starts at `offset`. `values` must not change afterwards."""
        if self._timeline._record(offset, self, values):
            before, latest = self._before, self._latest
            for key in values:
                before.setdefault(key, []).append(latest.get(key))
        self._latest.update(values)

    def remove(self, key: K, *, offset: int) -> None:
        """Remove `key`, if present, on behalf of the record at `offset`."""
        if key in self._latest:
            if self._timeline._record(offset, self, (key,)):
                self._before.setdefault(key, []).append(self._latest[key])
            del self._latest[key]

    def put_or_remove(self, key: K, value: V | None, *, offset: int) -> None:
        """Apply a record that may be a tombstone."""
        if value is None:
            self.remove(key, offset=offset)
        else:
            self.put(key, value, offset=offset)

    def get_committed(self, key: K) -> V | None:
        before = self._before.get(key)
        if before is None:
            return self._latest.get(key)
        return before[0]

    def committed_items(self) -> Iterator[tuple[K, V]]:
        if not self._before:
            yield from self._latest.items()
            return
        for key, value in self._latest.items():
            before = self._before.get(key)
            if before is None:
                yield key, value
        for key, before in self._before.items():
            if before[0] is not None:
                yield key, before[0]

    @property
    def is_blank(self) -> bool:
        """Whether both views are empty, and no rollback can restore a value."""
        return not self._latest and not self._before

    @property
    def has_committed(self) -> bool:
        """Whether the committed view holds anything."""
        return next(self.committed_items(), None) is not None

    def _commit_oldest(self, keys: Collection[K]) -> None:
        for key in keys:
            if len(before := self._before[key]) == 1:
                del self._before[key]
            else:
                del before[0]

    def _undo_newest(self, key: K) -> None:
        before = self._before[key]
        value = before.pop()
        if value is None:
            self._latest.pop(key, None)
        else:
            self._latest[key] = value
        if not before:
            del self._before[key]
