"""In-memory engines, for tests, global stores and stores that are configured to be in memory."""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable, Iterator
from typing import Final

from ottla.streams.stores.engine import LATEST, expired_until

_BEFORE_TIME: Final = -1


class MemoryKeyValues:
    """A dictionary. Its keys are kept sorted only after the first range scan."""

    __slots__ = ("_ordered", "_values", "get")

    def __init__(self) -> None:
        self._values: dict[bytes, bytes] = {}
        self._ordered: list[bytes] | None = None
        self.get = self._values.get

    def put(self, key: bytes, value: bytes | None) -> None:
        values = self._values
        if self._ordered is not None and (value is None) == (key in values):
            if value is None:
                del self._ordered[bisect_left(self._ordered, key)]
            else:
                insort(self._ordered, key)
        if value is None:
            values.pop(key, None)
        else:
            values[key] = value

    def put_all(self, keys: list[bytes], values: list[bytes | None]) -> None:
        for key, value in zip(keys, values, strict=True):
            self.put(key, value)

    def prefetch(self, keys: Iterable[bytes | None]) -> None:
        pass

    def range(self, first: bytes | None, last: bytes | None, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        if self._ordered is None:
            self._ordered = sorted(self._values)
        begin = 0 if first is None else bisect_left(self._ordered, first)
        end = len(self._ordered) if last is None else bisect_right(self._ordered, last)
        keys = self._ordered[begin:end]
        if reverse:
            keys.reverse()
        return iter([(key, self._values[key]) for key in keys])

    def first_key(self) -> bytes | None:
        if self._ordered is None:
            self._ordered = sorted(self._values)
        return self._ordered[0] if self._ordered else None

    def __len__(self) -> int:
        return len(self._values)


class _Expiring:
    """Rows that expire `retention_ms` before the highest time seen."""

    __slots__ = ("_expired", "_kept", "_latest", "_retention_ms")

    def __init__(self, retention_ms: int) -> None:
        self._retention_ms, self._kept = retention_ms, (0, 0)
        self._latest, self._expired = _BEFORE_TIME, _BEFORE_TIME - retention_ms

    def expired_until(self) -> int | None:
        return None if self._latest < 0 else self._expired

    def keep_from(self, first: int, limit_ms: int) -> None:
        self._kept = first, limit_ms
        self._advance(self._latest)

    def _advance(self, time: int) -> None:
        self._latest, self._expired = time, expired_until(time, self._retention_ms, self._kept)
        self._remove_expired()

    def _remove_expired(self) -> None:
        raise NotImplementedError


class MemoryWindows(_Expiring):
    """Windows by start, with an index of each key's window starts.

    Args:
        duplicates: Keep all values of a (key, start) in arrival order, as joins need.
        counts_deletes: Whether a delete advances the store's clock. In Kafka this depends on the kind of store.
    """

    __slots__ = ("_by_start", "_counts_deletes", "_duplicates", "_starts", "_starts_of")

    def __init__(self, retention_ms: int, *, duplicates: bool = False, counts_deletes: bool = True) -> None:
        super().__init__(retention_ms)
        self._duplicates = duplicates
        self._counts_deletes = counts_deletes
        self._starts: list[int] = []
        self._by_start: dict[int, dict[bytes, list[bytes]]] = {}
        self._starts_of: dict[bytes, list[int]] = {}

    def put(self, key: bytes, start: int, value: bytes | None) -> None:
        if value is None and self._duplicates and not self._counts_deletes:
            return
        if start > self._latest:
            self._advance(start)
        if start <= self._expired:
            return
        windows = self._by_start.get(start)
        if value is None:
            if not self._duplicates and windows is not None and windows.pop(key, None) is not None:
                self._drop_start(key, start)
        elif windows is None:
            self._by_start[start] = {key: [value]}
            insort(self._starts, start)
            insort(self._starts_of.setdefault(key, []), start)
        elif key not in windows:
            windows[key] = [value]
            insort(self._starts_of.setdefault(key, []), start)
        elif self._duplicates:
            windows[key].append(value)
        else:
            windows[key][0] = value

    def put_all(self, keys: list[bytes], starts: list[int], values: list[bytes | None]) -> None:
        for row in zip(keys, starts, values, strict=True):
            self.put(*row)

    def get(self, key: bytes, start: int) -> bytes | None:
        windows = self._by_start.get(start)
        values = windows and windows.get(key)
        return values[0] if values else None

    def fetch(self, key: bytes, first: int, last: int, *, reverse: bool = False) -> Iterator[tuple[int, bytes]]:
        starts = self._starts_of.get(key)
        if starts is None:
            return iter(())
        by_start = self._by_start
        found = [
            (start, value)
            for start in starts[bisect_left(starts, first) : bisect_right(starts, last)]
            for value in by_start[start][key]
        ]
        if reverse:
            found.reverse()
        return iter(found)

    def fetch_all(self, first: int, last: int) -> Iterator[tuple[int, bytes, bytes]]:
        starts = self._starts[bisect_left(self._starts, first) : bisect_right(self._starts, last)]
        return iter(
            [
                (start, key, value)
                for start in starts
                for key, values in sorted(self._by_start[start].items())
                for value in values
            ]
        )

    def _remove_expired(self) -> None:
        keep = bisect_right(self._starts, self._expired)
        if keep:
            for start in self._starts[:keep]:
                for key in self._by_start.pop(start):
                    self._drop_start(key, start)
            del self._starts[:keep]

    def _drop_start(self, key: bytes, start: int) -> None:
        starts = self._starts_of[key]
        del starts[bisect_left(starts, start)]
        if not starts:
            del self._starts_of[key]


class MemorySessions(_Expiring):
    """Sessions by end, with an index of each key's (end, start) pairs.

    Args:
        ended_by_key: Order sessions with equal ends by key instead of by start. In Kafka this depends on the kind of
            store.
        segment_ms: Remove expired sessions in segments of this length. Until then, `find_ended` still returns them.
    """

    __slots__ = ("_by_end", "_ended_by_key", "_ends", "_of_key", "_segment_ms")

    def __init__(self, retention_ms: int, *, ended_by_key: bool = False, segment_ms: int = 0) -> None:
        super().__init__(retention_ms)
        self._segment_ms = segment_ms
        self._ended_by_key = ended_by_key
        self._ends: list[int] = []
        self._by_end: dict[int, dict[tuple[int, bytes], bytes]] = {}
        self._of_key: dict[bytes, list[tuple[int, int]]] = {}

    def put(self, key: bytes, start: int, end: int, value: bytes | None) -> None:
        if end > self._latest:
            self._advance(end)
        if end < self._first_kept():
            return
        sessions = self._by_end.get(end)
        if value is None:
            if sessions is not None and sessions.pop((start, key), None) is not None:
                self._drop(key, start, end)
            return
        if sessions is None:
            sessions = self._by_end[end] = {}
            insort(self._ends, end)
        if (start, key) not in sessions:
            insort(self._of_key.setdefault(key, []), (end, start))
        sessions[start, key] = value

    def get(self, key: bytes, start: int, end: int) -> bytes | None:
        return self._by_end.get(end, {}).get((start, key)) if end > self._expired else None

    def find(self, key: bytes, earliest_end: int, latest_start: int) -> list[tuple[int, int, bytes]]:
        of_key = self._of_key.get(key, [])
        earliest_end = max(earliest_end, self._expired + 1)
        return [
            (end, start, self._by_end[end][start, key])
            for end, start in of_key[bisect_left(of_key, (earliest_end, _BEFORE_TIME)) :]
            if start <= latest_start
        ]

    def find_ended(self, first: int, last: int) -> Iterator[tuple[bytes, int, int, bytes]]:
        found: list[tuple[bytes, int, int, bytes]] = []
        for end in self._ends[bisect_left(self._ends, first) : bisect_right(self._ends, last)]:
            sessions = [(key, start, end, value) for (start, key), value in sorted(self._by_end[end].items())]
            if self._ended_by_key:
                sessions.sort(key=lambda session: session[0])
            found += sessions
        return iter(found)

    def _first_kept(self) -> int:
        segment_ms = self._segment_ms
        return max(0, self._expired) // segment_ms * segment_ms if segment_ms else self._expired + 1

    def _remove_expired(self) -> None:
        keep = bisect_left(self._ends, self._first_kept())
        if keep:
            for end in self._ends[:keep]:
                for start, key in self._by_end.pop(end):
                    self._drop(key, start, end)
            del self._ends[:keep]

    def _drop(self, key: bytes, start: int, end: int) -> None:
        of_key = self._of_key[key]
        del of_key[bisect_left(of_key, (end, start))]
        if not of_key:
            del self._of_key[key]


class MemoryVersions:
    """The versions of each key by time. Deletes are kept, because they affect out-of-order writes.

    Args:
        loses_deletes: As in Kafka, a delete with the timestamp of a key's only value leaves no tombstone.
    """

    __slots__ = ("_latest", "_loses_deletes", "_retention_ms", "_versions")

    def __init__(self, retention_ms: int, *, loses_deletes: bool = False) -> None:
        self._loses_deletes = loses_deletes
        self._retention_ms = retention_ms
        self._latest = _BEFORE_TIME
        self._versions: dict[bytes, tuple[list[int], list[bytes | None]]] = {}

    def get(self, key: bytes) -> tuple[int, bytes] | None:
        times, values = self._versions.get(key, ([], []))
        latest = values[-1] if values else None
        return None if latest is None else (times[-1], latest)

    def newest(self, key: bytes) -> tuple[int, bytes | None]:
        times, values = self._versions[key]
        return times[-1], values[-1]

    def get_as_of(self, key: bytes, timestamp: int) -> tuple[int, bytes, int | None] | None:
        times, values = self._versions.get(key, ([], []))
        found = bisect_right(times, timestamp) - 1
        if found < 0:
            return None
        value = values[found]
        is_latest = found == len(times) - 1
        if value is None or (not is_latest and timestamp < self._latest - self._retention_ms):
            return None
        return times[found], value, None if is_latest else times[found + 1]

    def put(self, key: bytes, value: bytes | None, timestamp: int) -> int | None:
        if timestamp < self._latest - self._retention_ms:
            return None
        self._latest = max(self._latest, timestamp)
        times, values = self._versions.setdefault(key, ([], []))
        position = bisect_left(times, timestamp)
        if position < len(times) and times[position] == timestamp:
            is_only = (
                position == len(times) - 1 and values[position] is not None and (not position or values[-2] is None)
            )
            if self._loses_deletes and value is None and is_only:
                del times[position], values[position]
                return LATEST
            values[position] = value
        else:
            times.insert(position, timestamp)
            values.insert(position, value)
        valid_to = times[position + 1] if position + 1 < len(times) else LATEST
        # The index of the version that is valid at the start of the history retention period.
        oldest = bisect_right(times, self._latest - self._retention_ms) - 1
        if oldest > 0:
            del times[:oldest], values[:oldest]
        return valid_to

    def history(self, key: bytes) -> list[tuple[int, bytes | None]]:
        times, values = self._versions.get(key, ([], []))
        return list(zip(times, values, strict=True))[::-1]

    def latest(self) -> Iterator[tuple[bytes, int, bytes]]:
        return iter(
            [
                (key, times[-1], value)
                for key, (times, values) in sorted(self._versions.items())
                if values and (value := values[-1]) is not None
            ]
        )


class MemoryEngines:
    """Creates in-memory engines."""

    def key_values(self, name: str) -> MemoryKeyValues:
        return MemoryKeyValues()

    def windows(
        self,
        name: str,
        retention_ms: int,
        *,
        duplicates: bool = False,
        counts_deletes: bool = True,
        size_ms: int = 0,
        aligned: bool = False,
    ) -> MemoryWindows:
        return MemoryWindows(retention_ms, duplicates=duplicates, counts_deletes=counts_deletes)

    def sessions(
        self, name: str, retention_ms: int, *, ended_by_key: bool = False, segment_ms: int = 0
    ) -> MemorySessions:
        return MemorySessions(retention_ms, ended_by_key=ended_by_key, segment_ms=segment_ms)

    def versions(self, name: str, retention_ms: int, *, loses_deletes: bool = False) -> MemoryVersions:
        return MemoryVersions(retention_ms, loses_deletes=loses_deletes)
