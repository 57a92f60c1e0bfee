"""On-disk window and session stores, which keep their recent rows in memory.

Tables are ordered by time, so a commit appends a sorted batch, and expiry deletes a prefix. All rows from a certain
time on are also in memory: by key, or in segments of time that are dropped whole. Only reads of older rows reach
SQLite.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterator
from itertools import chain, islice
from operator import itemgetter
from typing import Any, Final, Protocol, TypeAlias

from ottla._native import RowBuffer
from ottla.streams.stores.engine import expired_until

WRITE_ROWS: Final = 1_000
"""A flush creates Python objects for this many rows of a `RowBuffer` at a time."""
_MAX: Final = (1 << 63) - 1
_ROW_BYTES: Final = 400
"""Python's memory overhead for a row, including its key's list and its pending write."""
_TRIM_BYTES_MIN: Final = 1 << 20
_SCANS_MAX: Final = 2.0
"""The index by key is created once reads by key have scanned the table this many times over."""
_SCAN_MIN: Final = 1 / 256
_SAMPLE: Final = 17
"""An eviction estimates the median time from one row in this many."""
_SEGMENT_MS_MIN: Final = 1_000
_WINDOW_COLUMNS: Final = ("start", "key", "number")
_NOTHING: Final[Iterator[Any]] = iter(())
_first: Final = itemgetter(0)
_value: Final = itemgetter(2)

_Row: TypeAlias = tuple[int, int, bytes]
"""A window's start, sequence number and value, or a session's end, start and value."""


class Database(Protocol):
    """The part of `TaskDatabase` that these engines use."""

    free_bytes: int

    def execute(self, statement: str, values: Any = (), *, many: bool = False, one: bool = False) -> Any: ...

    def scan(self, query: str, values: Any = ()) -> Iterator[Any]: ...

    def insert(self, table: str, width: int, values: list[Any], blobs: tuple[int, ...] = ()) -> None: ...

    def reserve(self, size_bytes: int) -> None: ...

    def evict_rows(self) -> None: ...


class TimedTable:
    """Rows that expire `retention_ms` before the highest time seen. `columns` is the primary key, time first."""

    __slots__ = (
        "_appended",
        "_columns",
        "_database",
        "_delete_at",
        "_dirty",
        "_dirty_from",
        "_execute",
        "_expired",
        "_kept",
        "_recent_from",
        "_retention_ms",
        "_scans",
        "_table",
        "_trim_at_bytes",
        "_written_until",
        "clock",
        "size_bytes",
    )

    def __init__(self, database: Database, table: str, retention_ms: int, clock: int, columns: tuple[str, ...]) -> None:
        self._database, self._table, self._retention_ms, self._columns = database, table, retention_ms, columns
        self._execute: Callable[..., Any] = database.execute
        self.clock = self._delete_at = self._written_until = clock
        self._expired = clock - retention_ms
        """Rows at or before this time have expired."""
        self._kept = (0, 0)
        self._dirty: dict[tuple[Any, Any, Any], bytes | None] = {}
        """The pending writes, by primary key."""
        self._appended: list[Any] = []
        """The columns of further pending rows, one row after the other. They are almost sorted."""
        self._dirty_from, self._scans = _MAX, 0.0
        self._recent_from = -_MAX
        """All rows from this time on are in memory."""
        self.size_bytes = self._trim_at_bytes = 0
        typed = ", ".join(f"{name} {'BLOB' if name == 'key' else 'INTEGER'}" for name in columns)
        primary = ", ".join(columns)
        self._execute(
            f"CREATE TABLE IF NOT EXISTS {table} ({typed}, value BLOB, PRIMARY KEY ({primary})) WITHOUT ROWID"
        )
        self._load()

    def _load(self) -> None:
        """Read the newest rows, up to a quarter of the free memory."""
        time, second = (name for name in self._columns if name != "key")
        free = max(0, self._database.free_bytes // 4)
        sizes = (
            f"SELECT {time}, length(key) + length(value) FROM {self._table} WHERE {time} > ? ORDER BY 1 DESC LIMIT ?"
        )
        for row_time, size in self._execute(sizes, (self._expired, free // _ROW_BYTES + 1)):
            if (free := free - size - _ROW_BYTES) < 0:
                self._recent_from = row_time + 1
                break
        query = f"SELECT key, {time}, {second}, value FROM {self._table} WHERE {time} >= ? ORDER BY 2, 3"
        for key, row_time, row_second, value in self._execute(query, (max(self._recent_from, self._expired + 1),)):
            self.size_bytes += self._keep(key, row_time, row_second, value)
        self._database.free_bytes -= self.size_bytes

    def expired_until(self) -> int | None:
        return None if self.clock < 0 else self._expired

    def keep_from(self, first: int, limit_ms: int) -> None:
        self._kept = first, limit_ms
        if (expired := expired_until(self.clock, self._retention_ms, self._kept)) < self._expired:
            self._recent_from = max(self._recent_from, self._expired + 1)  # `_load` has skipped the earlier rows
        self._expired = expired

    def _advance(self, time: int) -> None:
        self.clock, self._expired = time, time - self._retention_ms
        if self._kept[1]:
            self._expired = expired_until(time, self._retention_ms, self._kept)
        if time >= self._delete_at:
            self._delete_expired()

    def _delete_expired(self) -> None:
        """Reads filter out expired rows, so they can be deleted in batches."""
        self._delete_at, expired = self.clock + max(self._retention_ms // 8, 1_000), self._expired
        self._execute(f"DELETE FROM {self._table} WHERE {self._columns[0]} <= ?", (expired,))
        if self.size_bytes > self._trim_at_bytes and self._recent_from <= expired:
            self._dirty = {primary: value for primary, value in self._dirty.items() if primary[0] > expired}
            appended = self._appended
            del appended[: next((at for at in range(0, len(appended), 4) if appended[at] > expired), len(appended))]
            self._trim(expired + 1)

    def flush(self) -> None:
        """Write the pending rows in the order of the table."""
        if self._dirty or self._appended:
            values, deleted, expired = self._appended, [], self._expired
            for primary, value in sorted(self._dirty.items(), key=_first):
                if primary[0] <= expired:
                    continue
                if value is None:
                    deleted.append(primary)
                else:
                    values += primary
                    values.append(value)
            table = f"{self._table} ({', '.join(self._columns)}, value)"
            self._database.insert(table, 4, values, (self._columns.index("key"), 3))
            where = " AND ".join(f"{name} = ?" for name in self._columns)
            self._execute(f"DELETE FROM {self._table} WHERE {where}", deleted, many=True)
            self._dirty, self._appended, self._written_until = {}, [], self.clock
        self._dirty_from = _MAX

    def _keep(self, key: bytes, time: int, second: int, value: bytes) -> int:
        """Add a row that `_load` has read to memory, and return its size there. Rows arrive in order."""
        raise NotImplementedError

    def _trim(self, first: int) -> None:
        """Drop the rows before this time from memory."""
        raise NotImplementedError

    def evict(self) -> None:
        """Write the pending rows, and drop some old ones from memory."""
        raise NotImplementedError

    def _read_by_key(self, query: str, values: tuple[Any, ...], first: int, last: int) -> Iterator[Any]:
        """Run a query for one key's rows in a time range. Writing an index costs more than scanning now and then."""
        if self._scans < _SCANS_MAX:
            self._scans += max(_SCAN_MIN, (min(last, self.clock) - first) / max(self._retention_ms, 1))
            if self._scans >= _SCANS_MAX:
                index = f'{self._table[:-1]} by key"'
                self._execute(f"CREATE INDEX IF NOT EXISTS {index} ON {self._table} (key, {self._columns[0]})")
        return self._read(query, values, last)

    def _read(self, query: str, values: tuple[Any, ...], last: int) -> Iterator[Any]:
        """Run a query for rows up to the time `last`."""
        if self._dirty_from <= last:
            self.flush()
        return self._database.scan(query, values)

    def _get_old(self, primary: tuple[Any, Any, Any]) -> bytes | None:
        """Read a row before `_recent_from`."""
        if primary in self._dirty:
            return self._dirty[primary]
        where = " AND ".join(f"{name} = ?" for name in self._columns)
        found = self._execute(f"SELECT value FROM {self._table} WHERE {where}", primary, one=True)
        return None if found is None else found[0]


class RecentRows(TimedTable):
    """Keeps the recent rows by key, for windows that may start at any time."""

    __slots__ = ("_rows",)

    def __init__(self, database: Database, table: str, retention_ms: int, clock: int, columns: tuple[str, ...]) -> None:
        self._rows: dict[bytes, list[_Row]] = {}
        """For each key, its sorted rows."""
        super().__init__(database, table, retention_ms, clock, columns)

    def _keep(self, key: bytes, time: int, second: int, value: bytes) -> int:
        self._rows.setdefault(key, []).append((time, second, value))
        return _ROW_BYTES + len(key) + len(value)

    def _set(self, key: bytes, time: int, second: int, value: bytes | None) -> None:
        """Update a row in memory. The caller has added its pending write."""
        if time < self._dirty_from:  # noqa: PLR1730  # calling min() is several times slower
            self._dirty_from = time
        grown = 0 if value is None else _ROW_BYTES + len(key) + len(value)
        if time < self._recent_from:
            self._database.free_bytes -= grown or _ROW_BYTES  # count the pending write until the next eviction
            grown = 0
        elif (rows := self._rows.get(key)) is None:
            if value is not None:
                self._rows[key] = [(time, second, value)]
        elif (last := rows[-1])[0] < time:
            if value is not None:
                rows.append((time, second, value))
        else:
            at = len(rows) - 1 if last[0] == time and last[1] == second else bisect_left(rows, (time, second))
            if at < len(rows) and (old := rows[at])[0] == time and old[1] == second:
                grown -= _ROW_BYTES + len(key) + len(rows.pop(at)[2])
            if value is not None:
                rows.insert(at, (time, second, value))
            elif not rows:
                del self._rows[key]
        self.size_bytes += grown
        database = self._database
        database.free_bytes -= grown
        if database.free_bytes < 0:
            database.evict_rows()
        elif value is None and len(self._dirty) * _ROW_BYTES > 2 * self.size_bytes + _TRIM_BYTES_MIN:
            self.flush()  # the memory budget does not count pending deletes, so limit them here

    def evict(self) -> None:
        """Write the pending rows, and drop about the older half from memory."""
        self.flush()
        if times := sorted(map(_first, islice(chain.from_iterable(self._rows.values()), 0, None, _SAMPLE))):
            self._trim(max(times[len(times) // 2], self._expired) + 1)

    def _trim(self, first: int) -> None:
        bound = (first,)
        self._rows = {key: rows[bisect_left(rows, bound) :] for key, rows in self._rows.items() if rows[-1][0] >= first}
        size = sum([(_ROW_BYTES + len(key)) * len(rows) for key, rows in self._rows.items()])
        size += sum(map(len, map(_value, chain.from_iterable(self._rows.values()))))
        self._database.free_bytes += self.size_bytes - size
        self._recent_from, self.size_bytes = max(first, self._recent_from), size
        self._trim_at_bytes = max(2 * size, _TRIM_BYTES_MIN)

    def _get(self, key: bytes, time: int, second: int, primary: tuple[Any, Any, Any]) -> bytes | None:
        if time <= self._expired:
            return None
        if time >= self._recent_from:
            if (rows := self._rows.get(key)) is None or (row := rows[-1])[0] < time:
                return None
            if row[0] > time or row[1] > second:
                row = rows[bisect_left(rows, (time, second))]
            return row[2] if row[0] == time and row[1] == second else None
        return self._get_old(primary)


class DiskWindows(TimedTable):
    """The on-disk equivalent of `MemoryWindows`. Its subclasses share one table format."""

    __slots__ = ()

    def put(self, key: bytes, start: int, value: bytes | None) -> None:
        raise NotImplementedError

    def put_all(self, keys: list[bytes], starts: list[int], values: list[bytes | None]) -> None:
        for row in zip(keys, starts, values, strict=True):
            self.put(*row)

    def fetch_all(self, first: int, last: int) -> Iterator[tuple[int, bytes, bytes]]:
        query = f"SELECT start, key, value FROM {self._table} WHERE start BETWEEN ? AND ? ORDER BY start, key, number"
        return self._read(query, (max(first, self._expired + 1), min(last, _MAX)), last)

    def _fetch_old(self, key: bytes, first: int, last: int, reverse: bool) -> Iterator[tuple[int, bytes]]:
        order = "start DESC, number DESC" if reverse else "start, number"
        query = f"SELECT start, value FROM {self._table} WHERE key = ? AND start BETWEEN ? AND ? ORDER BY {order}"
        return self._read_by_key(query, (key, first, min(last, _MAX)), first, min(last, _MAX))


class WindowsByKey(RecentRows, DiskWindows):
    """For sliding windows, and for the window stores of processors."""

    __slots__ = ()

    def __init__(self, database: Database, table: str, retention_ms: int, *, clock: int) -> None:
        super().__init__(database, table, retention_ms, clock, _WINDOW_COLUMNS)

    def put(self, key: bytes, start: int, value: bytes | None) -> None:
        if start > self.clock:
            self._advance(start)
        if start > self._expired:
            self._dirty[start, key, 0] = value
            self._set(key, start, 0, value)

    def get(self, key: bytes, start: int) -> bytes | None:
        return self._get(key, start, 0, (start, key, 0))

    def fetch(self, key: bytes, first: int, last: int, *, reverse: bool = False) -> Iterator[tuple[int, bytes]]:
        if first <= self._expired:
            first = self._expired + 1
        if first < self._recent_from:
            return self._fetch_old(key, first, last, reverse)
        if (rows := self._rows.get(key)) is None or rows[-1][0] < first:
            return _NOTHING
        found = [(row[0], row[2]) for row in rows[bisect_left(rows, (first,)) : bisect_left(rows, (last + 1,))]]
        return reversed(found) if reverse else iter(found)


class _Segments(DiskWindows):
    """Keeps the recent rows in a map for each `segment_ms` of time."""

    __slots__ = ("_segment_ms", "_segments")

    def __init__(self, database: Database, table: str, retention_ms: int, *, clock: int, segment_ms: int) -> None:
        self._segment_ms = segment_ms
        self._segments: dict[int, Any] = {}
        """By the first time that they cover."""
        super().__init__(database, table, retention_ms, clock, _WINDOW_COLUMNS)

    def _size(self, segment: Any) -> int:
        raise NotImplementedError

    def evict(self) -> None:
        self.flush()
        if firsts := sorted(self._segments):
            self._trim(firsts[len(firsts) // 3] + self._segment_ms)

    def _trim(self, first: int) -> None:
        for time in [time for time in self._segments if time + self._segment_ms <= first]:
            size = self._size(self._segments.pop(time))
            self.size_bytes -= size
            self._database.free_bytes += size
        self._recent_from = max(first, self._recent_from)


class AlignedWindows(_Segments):
    """For tumbling and hopping windows, which all keys share. Each window is a segment."""

    __slots__ = ("_changed",)

    _segments: dict[int, RowBuffer]

    def __init__(self, database: Database, table: str, retention_ms: int, *, clock: int) -> None:
        self._changed: set[int] = set()
        """The segments with pending writes."""
        super().__init__(database, table, retention_ms, clock=clock, segment_ms=1)

    def _keep(self, key: bytes, time: int, second: int, value: bytes) -> int:
        if is_new := time not in self._segments:
            self._segments[time] = RowBuffer()
        return is_new * _ROW_BYTES + self._segments[time].put(key, value, False)

    def _size(self, segment: RowBuffer) -> int:
        return _ROW_BYTES + segment.size_bytes

    def _trim(self, first: int) -> None:
        self._changed = {start for start in self._changed if start >= first}
        super()._trim(first)

    def put(self, key: bytes, start: int, value: bytes | None) -> None:
        if (window := self._for_writing(start)) is not None:
            self._grow(window.put(key, value))
        elif start > self._expired:
            self._dirty[start, key, 0] = value
            self._database.reserve(_ROW_BYTES + len(key) + len(value or b""))

    def put_all(self, keys: list[bytes], starts: list[int], values: list[bytes | None]) -> None:
        if len(set(starts)) != 1 or (window := self._for_writing(starts[0])) is None:
            super().put_all(keys, starts, values)
        else:
            self._grow(window.put_all(keys, values))

    def _for_writing(self, start: int) -> RowBuffer | None:
        """Prepare a write. Returns the window's segment, or None if it has expired or is not in memory."""
        if start > self.clock:
            self._advance(start)
        if start <= self._expired:
            return None
        if start < self._dirty_from:  # noqa: PLR1730  # calling min() is several times slower
            self._dirty_from = start
        if start < self._recent_from:
            return None
        self._changed.add(start)
        if start not in self._segments:
            self._segments[start] = RowBuffer()
            self._count(_ROW_BYTES)
        return self._segments[start]

    def _count(self, size_bytes: int) -> None:
        self.size_bytes += size_bytes
        self._database.free_bytes -= size_bytes

    def _grow(self, size_bytes: int) -> None:
        self.size_bytes += size_bytes
        self._database.reserve(size_bytes)

    def flush(self) -> None:
        for start in sorted(start for start in self._changed if start > self._expired):
            before = (window := self._segments[start]).size_bytes
            while rows := window.take_dirty(WRITE_ROWS):
                keys, values, deleted = rows
                fields: list[Any] = [start, None, 0, None] * len(keys)
                fields[1::4], fields[3::4] = keys, values
                self._database.insert(f"{self._table} (start, key, number, value)", 4, fields)
                self._dirty.update(((start, bytes(key), 0), None) for key in deleted)
            self._count(window.size_bytes - before)
        self._changed = set()
        super().flush()

    def get(self, key: bytes, start: int) -> bytes | None:
        if start <= self._expired:
            return None
        if (window := self._segments.get(start)) is not None:
            return window.get(key)
        return None if start >= self._recent_from else self._get_old((start, key, 0))

    def fetch(self, key: bytes, first: int, last: int, *, reverse: bool = False) -> Iterator[tuple[int, bytes]]:
        if (first := max(first, self._expired + 1)) < self._recent_from:
            return self._fetch_old(key, first, last, reverse)
        windows = [(start, window.get(key)) for start, window in self._segments.items() if first <= start <= last]
        found: list[Any] = sorted(row for row in windows if row[1] is not None)
        return reversed(found) if reverse else iter(found)


class DuplicateWindows(_Segments):
    """For joins. A segment has each key's sorted (time, value) pairs. `number` is that of the latest duplicate."""

    __slots__ = ("_counts_deletes", "number")

    def __init__(
        self, database: Database, table: str, retention_ms: int, *, clock: int, size_ms: int, counts_deletes: bool
    ) -> None:
        super().__init__(database, table, retention_ms, clock=clock, segment_ms=max(size_ms // 2, _SEGMENT_MS_MIN))
        self._counts_deletes, self.number = counts_deletes, 0

    def _keep(self, key: bytes, time: int, second: int, value: bytes) -> int:
        self._segments.setdefault(time - time % self._segment_ms, {}).setdefault(key, []).append((time, value))
        return _ROW_BYTES + len(key) + len(value)

    def _size(self, segment: dict[bytes, Any]) -> int:
        values = map(itemgetter(1), chain.from_iterable(segment.values()))
        return sum([(_ROW_BYTES + len(key)) * len(rows) for key, rows in segment.items()]) + sum(map(len, values))

    def put(self, key: bytes, start: int, value: bytes | None) -> None:
        if start > self.clock and (value is not None or self._counts_deletes):
            self.clock, self._expired = start, start - self._retention_ms  # `_advance`, inlined for speed
            if start >= self._delete_at:
                self._delete_expired()
        if value is None or start <= self._expired:
            return
        self.number = number = self.number + 1
        self._appended += (start, key, number, value)
        if start < self._dirty_from:  # noqa: PLR1730  # calling min() is several times slower
            self._dirty_from = start
        size, database = _ROW_BYTES + len(key) + len(value), self._database
        if start >= self._recent_from:
            if (segment := self._segments.get(first := start - start % self._segment_ms)) is None:
                segment = self._segments[first] = {}
            if key in segment:
                insort(segment[key], (start, value), key=_first)
            else:
                segment[key] = [(start, value)]
            self.size_bytes += size
        database.free_bytes -= size
        if database.free_bytes < 0:
            database.evict_rows()

    def get(self, key: bytes, start: int) -> bytes | None:
        return next((value for _, value in self.fetch(key, start, start)), None)

    def fetch(self, key: bytes, first: int, last: int, *, reverse: bool = False) -> Iterator[tuple[int, bytes]]:
        if first <= self._expired:
            first = self._expired + 1
        if first < self._recent_from:
            return self._fetch_old(key, first, last, reverse)
        found: list[tuple[int, bytes]]
        found, segments, step = [], self._segments, self._segment_ms
        time, end = first - first % step, last if last < self.clock else self.clock
        while time <= end:
            segment = segments.get(time)
            time += step
            if segment is None:
                if end - time > 8 * step:  # skip a long gap
                    time = min(filter(time.__le__, segments), default=end + 1)
                continue
            if (rows := segment.get(key)) is None:
                continue
            if len(rows) > 1:
                found += rows[bisect_left(rows, first, key=_first) : bisect_right(rows, last, key=_first)]
            elif first <= rows[0][0] <= last:
                found += rows
        if not found:
            return _NOTHING
        return reversed(found) if reverse else iter(found)


class DiskSessions(RecentRows):
    """The on-disk equivalent of `MemorySessions`."""

    __slots__ = ()

    def __init__(self, database: Database, table: str, retention_ms: int, *, clock: int) -> None:
        super().__init__(database, table, retention_ms, clock, ("ended", "started", "key"))

    def put(self, key: bytes, start: int, end: int, value: bytes | None) -> None:
        if end > self.clock:
            self._advance(end)
        elif end <= self._expired:
            return
        if value is None and end > self._written_until:  # the table cannot have this row
            self._dirty.pop((end, start, key), None)
        else:
            self._dirty[end, start, key] = value
        self._set(key, end, start, value)

    def get(self, key: bytes, start: int, end: int) -> bytes | None:
        return self._get(key, end, start, (end, start, key))

    def find(self, key: bytes, earliest_end: int, latest_start: int) -> list[_Row]:
        if earliest_end <= self._expired:
            earliest_end = self._expired + 1
        if earliest_end < self._recent_from:
            query = f"SELECT ended, started, value FROM {self._table} WHERE key = ? AND ended >= ? AND started <= ?"
            values = (key, earliest_end, min(latest_start, _MAX))
            return list(self._read_by_key(query + " ORDER BY ended, started", values, earliest_end, _MAX))
        if (rows := self._rows.get(key)) is None or (last := rows[-1])[0] < earliest_end:
            return []
        if len(rows) == 1 or rows[-2][0] < earliest_end:
            return [last] if last[1] <= latest_start else []
        return [row for row in rows[bisect_left(rows, (earliest_end,)) :] if row[1] <= latest_start]

    def find_ended(self, first: int, last: int) -> Iterator[tuple[bytes, int, int, bytes]]:
        query = f"SELECT key, started, ended, value FROM {self._table} WHERE ended BETWEEN ? AND ?"
        bounds = (max(first, self._expired + 1), min(last, _MAX))
        return self._read(query + " ORDER BY ended, started, key", bounds, last)
