"""On-disk stores: one SQLite file per task.

A task's writes between two commits of the file form one SQLite transaction, which also records the changelog offsets.
After a crash, the stores are as of the last such commit, and only the rest of each changelog has to be restored.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import chain
from pathlib import Path
from typing import Any, Final, NoReturn, TypeAlias
from weakref import ref

from ottla._native import RowBuffer
from ottla.streams.errors import StorageError, TaskCorruptedError
from ottla.streams.runtime.disk_windows import (
    WRITE_ROWS,
    AlignedWindows,
    DiskSessions,
    DuplicateWindows,
    TimedTable,
    WindowsByKey,
)
from ottla.streams.runtime.scans import Pages, read_page
from ottla.streams.stores.engine import LATEST

FILE_NAME: Final = "state.db"
_BEFORE_TIME: Final = -1
_MAX: Final = (1 << 63) - 1
_BUFFERED_BYTES: Final = 200
"""Python's memory overhead for a buffered version."""
_INSERT_ROWS: Final = 200
_SELECT_KEYS: Final = 128
_PREFETCH_BYTES_MAX: Final = 2_048
"""Larger values are read only when they are needed, so that a prefetch cannot exceed the budget by much."""
_FIRST_NUMBER: Final = 1 << 20
"""Above the sequence numbers of files that have not recorded their latest one."""
_UNKNOWN: Final[Any] = object()
_blob: Final = bytearray
"""`sqlite3` binds a bytearray directly. For bytes it first searches for an adapter, which costs more than a copy."""

_Version: TypeAlias = tuple[int, bytes | None]
_NO_VERSION: Final[_Version] = (-_MAX, None)


class TaskDatabase:
    """The stores of one task. Implements `Engines`. Only one thread may use it at a time.

    After an error, SQLite may have rolled back its transaction. The first StorageError is therefore final: every later
    statement raises it again.
    """

    def __init__(self, directory: Path, *, node: str | None = None) -> None:
        """Open the file, or recreate it if it is corrupt. Errors name `node`. Raises sqlite3.Error, OSError."""
        directory.mkdir(parents=True, exist_ok=True)
        self.directory = directory
        self._node = node
        try:
            self._open()
        except sqlite3.DatabaseError as error:
            if isinstance(error, sqlite3.OperationalError):
                raise
            self.wipe()

    def _open(self) -> None:
        connection = sqlite3.connect(
            self.directory / FILE_NAME, isolation_level=None, check_same_thread=False, cached_statements=1_000
        )
        self._connection, self._cursor = connection, connection.cursor()
        self._failure: StorageError | None = None
        self._scans: set[ref[Pages]] = set()
        """The iterators that are in use and have an open cursor."""
        connection.execute("PRAGMA journal_mode=WAL")
        connection.execute("PRAGMA synchronous=NORMAL")
        connection.execute("BEGIN")
        connection.execute("CREATE TABLE IF NOT EXISTS changelogs (topic TEXT PRIMARY KEY, position INTEGER)")
        connection.execute("CREATE TABLE IF NOT EXISTS clocks (store TEXT PRIMARY KEY, latest INTEGER)")
        connection.execute("CREATE TABLE IF NOT EXISTS facts (name TEXT PRIMARY KEY, value)")
        self._timed: dict[str, TimedTable | DiskVersions] = {}
        self._buffered: list[DiskKeyValues | TimedTable | DiskVersions] = []
        self.stores: set[str] = set()
        """The names of the stores in this file."""
        self._row_bytes = self.free_bytes = 0
        self.resize(4 * 1024 * 1024)

    def execute(self, statement: str, values: Any = (), *, many: bool = False, one: bool = False) -> Any:
        """Returns all rows, or with `one` the first row or None. Raises StorageError.

        Rows are fetched eagerly, because reading any of them may hit a corrupt page.
        """
        if self._failure is not None:
            raise self._failure
        try:
            if self._scans and not statement.startswith("SELECT"):
                self._detach_scans()
            cursor = self._cursor.executemany(statement, values) if many else self._cursor.execute(statement, values)
            return cursor.fetchone() if one else cursor.fetchall()
        except (sqlite3.Error, OSError) as error:
            self._fail(error)

    def scan(self, query: str, values: Any = ()) -> Iterator[Any]:
        """Iterate over the rows that a query has now. Their last column must be bytes. Raises StorageError."""
        if self._failure is not None:
            raise self._failure
        try:
            rows, has_more = read_page(cursor := self._connection.execute(query, values))
        except sqlite3.Error as error:
            self._fail(error)
        if not has_more:
            return iter(rows)
        pages = Pages(cursor, self._fail)
        self._scans.add(ref(pages, self._scans.discard))
        return chain(rows, chain.from_iterable(pages))

    def _detach_scans(self) -> None:
        while self._scans:
            if (pages := self._scans.pop()()) is not None:
                pages.detach(self.directory)

    def _fail(self, error: Exception) -> NoReturn:
        text = f"{self._node}: the stores in {self.directory} ({', '.join(sorted(self.stores))}) failed: {error}"
        is_corrupt = getattr(error, "sqlite_errorcode", 0) & 0xFF in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)
        self._failure = self._failure or (TaskCorruptedError if is_corrupt else StorageError)(text, node=self._node)
        raise self._failure from error

    def insert(self, table: str, width: int, values: list[Any], blobs: tuple[int, ...] = ()) -> None:
        """Insert or replace rows of `width` values each. One statement takes many rows, which halves their cost.

        `blobs` are the columns that always hold bytes, and not yet bytearrays.
        """

        def part(first: int, size: int) -> list[Any]:
            found = values[first : first + size]
            for column in blobs:
                found[column::width] = map(_blob, found[column::width])
            return found

        row, step = f"({','.join('?' * width)})", width * _INSERT_ROWS
        whole = len(values) // step * step
        for text, first, last, size in (
            (",".join([row] * _INSERT_ROWS), 0, whole, step),
            (row, whole, len(values), width),
        ):
            if first < last:
                parts = (part(at, size) for at in range(first, last, size))
                self.execute(f"INSERT OR REPLACE INTO {table} VALUES {text}", parts, many=True)

    @property
    def is_corrupt(self) -> bool:
        return isinstance(self._failure, TaskCorruptedError)

    def resize(self, memory_bytes: int) -> None:
        """Set the memory budget: a quarter for SQLite's page cache, and the rest for buffered rows."""
        if grown := memory_bytes * 3 // 4 - self._row_bytes:
            self._row_bytes += grown
            self.free_bytes += grown
            self.execute(f"PRAGMA cache_size=-{max(memory_bytes // 4 // 1024, 1)}")
            if self.free_bytes < 0:
                self.evict_rows()

    def reserve(self, size_bytes: int) -> None:
        """Count memory that a store has taken for rows, and evict if that exceeds the budget."""
        self.free_bytes -= size_bytes
        if self.free_bytes < 0:
            self.evict_rows()

    def evict_rows(self) -> None:
        """Write the buffered rows, and drop rows from memory until a third of the budget is free.

        Key-value rows go first, because a missing window costs more to read.
        """
        for engine in self._buffered:
            engine.flush() if isinstance(engine, TimedTable) else engine.evict()
        while (kept := sum(engine.size_bytes for engine in self._buffered)) > self._row_bytes * 2 // 3:
            max(self._buffered, key=lambda engine: engine.size_bytes).evict()
        self.free_bytes = self._row_bytes - kept

    def flush(self, *, write: bool = True) -> None:
        """Write the buffered rows, if `write`. Raises StorageError, also an earlier one that a processor caught."""
        if self._failure is not None:
            raise self._failure
        for engine in self._buffered if write else ():
            engine.flush()

    def positions(self) -> dict[str, int]:
        """Changelog topic -> the offset after the last record that the store reflects."""
        return dict(self.execute("SELECT topic, position FROM changelogs"))

    def metadata(self) -> dict[str, Any]:
        """The entries that `put_metadata` stored."""
        return dict(self.execute("SELECT name, value FROM facts"))

    def put_metadata(self, entries: Mapping[str, str | int]) -> None:
        """Store metadata about the stores. It becomes durable with the next commit."""
        self.execute("INSERT OR REPLACE INTO facts VALUES (?, ?)", entries.items(), many=True)

    def commit(self, positions: Mapping[str, int]) -> None:
        """Commit all writes together with the changelog positions. Raises StorageError."""
        self.flush()
        execute = self.execute
        execute("INSERT OR REPLACE INTO changelogs VALUES (?, ?)", positions.items(), many=True)
        for name, engine in self._timed.items():
            execute("INSERT OR REPLACE INTO clocks VALUES (?, ?)", (name, engine.clock))
            if isinstance(engine, DuplicateWindows):
                execute("INSERT OR REPLACE INTO clocks VALUES (?, ?)", (f"{name} number", engine.number))
        execute("COMMIT")
        execute("BEGIN")

    def close(self) -> None:
        """Roll back uncommitted writes and close the file. A corrupt file is deleted."""
        with suppress(sqlite3.Error):
            self._connection.rollback()
        self._connection.close()
        self._buffered = []
        if self.is_corrupt:
            self._delete()

    def _delete(self) -> None:
        for path in self.directory.glob(f"{FILE_NAME}*"):
            path.unlink(missing_ok=True)

    def wipe(self) -> None:
        """Replace the file with an empty one."""
        self.close()
        self._delete()
        self._open()

    def _clock(self, name: str) -> int:
        row = self.execute("SELECT latest FROM clocks WHERE store = ?", (name,), one=True)
        return _BEFORE_TIME if row is None else int(row[0])

    # ---- engines ----

    def key_values(self, name: str) -> DiskKeyValues:
        self.stores.add(name)
        self._buffered.append(engine := DiskKeyValues(self, self._table(name)))
        return engine

    def windows(
        self,
        name: str,
        retention_ms: int,
        *,
        duplicates: bool = False,
        counts_deletes: bool = True,
        size_ms: int = 0,
        aligned: bool = False,
    ) -> AlignedWindows | DuplicateWindows | WindowsByKey:
        self.stores.add(name)
        engine: AlignedWindows | DuplicateWindows | WindowsByKey
        table, clock = self._table(name), self._clock(name)
        if duplicates:
            engine = DuplicateWindows(
                self, table, retention_ms, clock=clock, size_ms=size_ms, counts_deletes=counts_deletes
            )
            engine.number = max(self._clock(f"{name} number"), _FIRST_NUMBER)
        elif aligned:
            engine = AlignedWindows(self, table, retention_ms, clock=clock)
        else:
            engine = WindowsByKey(self, table, retention_ms, clock=clock)
        self._timed[name] = engine
        self._buffered.append(engine)
        return engine

    def sessions(
        self, name: str, retention_ms: int, *, ended_by_key: bool = False, segment_ms: int = 0
    ) -> DiskSessions:
        self.stores.add(name)
        engine = self._timed[name] = DiskSessions(self, self._table(name), retention_ms, clock=self._clock(name))
        self._buffered.append(engine)
        return engine

    def versions(self, name: str, retention_ms: int, *, loses_deletes: bool = False) -> DiskVersions:
        self.stores.add(name)
        engine = self._timed[name] = DiskVersions(self, self._table(name), retention_ms, clock=self._clock(name))
        self._buffered.append(engine)
        return engine

    def _table(self, name: str) -> str:
        """The quoted name of a store's table. SQLite ignores the case of names, so one may need a suffix."""
        table, query = f"store {name}", "SELECT name FROM sqlite_master WHERE name = ? COLLATE NOCASE"
        while (taken := self.execute(query, (table,))) and taken[0][0] != table:
            table += "+"
        return '"' + table.replace('"', '""') + '"'


class DiskKeyValues:
    """Buffers rows in memory and writes them in bulk, because SQLite calls dominate the cost per record."""

    __slots__ = ("_database", "_execute", "_get", "_is_complete", "_rows", "_table")

    size_bytes: Final = 0
    """The memory that an eviction keeps."""

    def __init__(self, database: TaskDatabase, table: str) -> None:
        self._rows = RowBuffer()
        self._database = database
        self._execute = database.execute
        self._table = table
        self._get = f"SELECT value FROM {table} WHERE key = ?"
        self._execute(f"CREATE TABLE IF NOT EXISTS {table} (key BLOB PRIMARY KEY, value BLOB) WITHOUT ROWID")
        self._is_complete = not self._execute(f"SELECT 1 FROM {table} LIMIT 1")
        """Whether all rows are in memory."""

    def get(self, key: bytes) -> bytes | None:
        if self._is_complete:
            return self._rows.get(key)
        if (value := self._rows.get(key, _UNKNOWN)) is _UNKNOWN:
            row = self._execute(self._get, (_blob(key),), one=True)
            value = None if row is None else row[0]
            self._database.reserve(self._rows.put(key, value, False))
        return value

    def prefetch(self, keys: Iterable[bytes | None]) -> None:
        """Read many rows with each statement."""
        if self._is_complete or len(missing := self._rows.missing(list(keys))) < 16:
            return
        value = f"CASE WHEN length(value) <= {_PREFETCH_BYTES_MAX} THEN value END"
        wanted = ",".join(["(?)"] * _SELECT_KEYS)
        query = f"SELECT key, {value} FROM (VALUES {wanted}) CROSS JOIN {self._table} ON key = column1"
        rows: dict[bytes, bytes | None] = dict.fromkeys(missing)
        for first in range(0, len(missing), _SELECT_KEYS):
            part = list(map(_blob, missing[first : first + _SELECT_KEYS]))
            for key, found in self._execute(query, [*part, *[None] * (_SELECT_KEYS - len(part))]):
                if found is None:
                    rows.pop(key, None)
                else:
                    rows[key] = found
        self._database.reserve(self._rows.put_all(list(rows), list(rows.values()), False))

    def put(self, key: bytes, value: bytes | None) -> None:
        if grown := self._rows.put(key, value):
            self._database.reserve(grown)

    def put_all(self, keys: list[bytes], values: list[bytes | None]) -> None:
        self._database.reserve(self._rows.put_all(keys, values))

    def flush(self) -> None:
        before = self._rows.size_bytes
        while rows := self._rows.take_dirty(WRITE_ROWS):
            keys, values, deleted = rows
            if deleted:
                self._execute(f"DELETE FROM {self._table} WHERE key = ?", zip(deleted), many=True)
            fields = keys * 2
            fields[::2], fields[1::2] = keys, values
            self._database.insert(self._table, 2, fields)
        self._database.free_bytes += before - self._rows.size_bytes

    def evict(self) -> None:
        """Write the buffered rows, and drop them from memory."""
        self.flush()
        self._is_complete &= not self._rows
        self._rows = RowBuffer()

    def first_key(self) -> bytes | None:
        self.flush()
        rows = self._execute(f"SELECT key FROM {self._table} ORDER BY key LIMIT 1")
        return rows[0][0] if rows else None

    def range(self, first: bytes | None, last: bytes | None, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        self.flush()
        given = {test: bound for test, bound in (("key >= ?", first), ("key <= ?", last)) if bound is not None}
        where, order = " AND ".join(given) or "1", "DESC" if reverse else "ASC"
        query = f"SELECT key, value FROM {self._table} WHERE {where} ORDER BY key {order}"
        return self._database.scan(query, list(given.values()))

    def __len__(self) -> int:
        self.flush()
        return int(self._execute(f"SELECT COUNT(*) FROM {self._table}", one=True)[0])


class DiskVersions:
    """The on-disk equivalent of `MemoryVersions`.

    The latest version of each key in use is in memory, and newer versions are written in batches. Only reads and writes
    of older versions reach SQLite.
    """

    __slots__ = (
        "_around",
        "_database",
        "_execute",
        "_latest",
        "_pending",
        "_prune",
        "_retention_ms",
        "_table",
        "clock",
    )

    size_bytes: Final = 0
    """The memory that an eviction keeps."""

    def __init__(self, database: TaskDatabase, table: str, retention_ms: int, *, clock: int) -> None:
        self._execute, self._table, self._retention_ms, self.clock = database.execute, table, retention_ms, clock
        self._database = database
        self._execute(
            f"CREATE TABLE IF NOT EXISTS {table} (key BLOB, time INTEGER, value BLOB, PRIMARY KEY (key, time))"
            " WITHOUT ROWID"
        )
        self._around = f"SELECT time, value FROM {table} WHERE key = ? AND time "
        self._latest: dict[bytes, _Version] = {}
        self._pending: dict[tuple[bytes, int], bytes | None] = {}
        self._prune: dict[bytes, int] = {}
        """For each key with pending writes, the start of the history at its last write."""

    def newest(self, key: bytes) -> _Version:
        if (version := self._latest.get(key)) is None:
            version = self._latest[key] = self._before(key, _MAX) or _NO_VERSION
            self._database.reserve(_BUFFERED_BYTES + len(key) + len(version[1] or b""))
        return version

    def _before(self, key: bytes, timestamp: int) -> _Version | None:
        """The version that was valid at that time."""
        row: _Version | None = self._read("<= ? ORDER BY time DESC LIMIT 1", key, timestamp)
        return row

    def _after(self, key: bytes, timestamp: int) -> int | None:
        row = self._read("> ? ORDER BY time LIMIT 1", key, timestamp)
        return None if row is None else int(row[0])

    def _read(self, condition: str, key: bytes, timestamp: int, *, one: bool = True) -> Any:
        if key in self._prune:
            self.flush()
        return self._execute(self._around + condition, (key, timestamp), one=one)

    def get(self, key: bytes) -> tuple[int, bytes] | None:
        time, value = self.newest(key)
        return None if value is None else (time, value)

    def get_as_of(self, key: bytes, timestamp: int) -> tuple[int, bytes, int | None] | None:
        time, value = self.newest(key)
        if time <= timestamp:
            return None if value is None else (time, value, None)
        if timestamp < self.clock - self._retention_ms:
            return None
        time, value = self._before(key, timestamp) or _NO_VERSION
        return None if value is None else (time, value, self._after(key, time))

    def put(self, key: bytes, value: bytes | None, timestamp: int) -> int | None:
        if timestamp < self.clock - self._retention_ms:
            return None
        self.clock = max(self.clock, timestamp)
        valid_to = None if self.newest(key)[0] <= timestamp else self._after(key, timestamp)
        if valid_to is None:
            self._latest[key] = (timestamp, value)
        self._pending[key, timestamp], self._prune[key] = value, self.clock - self._retention_ms
        self._database.reserve(2 * _BUFFERED_BYTES + len(key) + len(value or b""))
        return LATEST if valid_to is None else valid_to

    def flush(self) -> None:
        """Write the pending versions, and delete those before the one that is valid at the start of the history."""
        if self._pending:
            rows = [(*primary, self._pending[primary]) for primary in sorted(self._pending)]
            self._database.insert(self._table, 3, list(chain.from_iterable(rows)), (0,))
            oldest = f"SELECT MAX(time) FROM {self._table} WHERE key = :key AND time <= :start"
            prune = f"DELETE FROM {self._table} WHERE key = :key AND time < ({oldest})"
            starts = ({"key": key, "start": start} for key, start in sorted(self._prune.items()))
            self._execute(prune, starts, many=True)
            self._pending, self._prune = {}, {}

    def evict(self) -> None:
        """Write the pending versions, and drop all from memory."""
        self.flush()
        self._latest.clear()

    def history(self, key: bytes) -> list[tuple[int, bytes | None]]:
        return list(self._read("<= ? ORDER BY time DESC", key, _MAX, one=False))

    def latest(self) -> Iterator[tuple[bytes, int, bytes]]:
        self.flush()
        query = f"SELECT key, MAX(time), value FROM {self._table} GROUP BY key"
        return self._database.scan(f"{query} HAVING value IS NOT NULL ORDER BY key")
