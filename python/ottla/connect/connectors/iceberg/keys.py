"""The index from each key of an upsert table to its row. It is a cache for one snapshot, in a temporary file."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

_PARAMETERS_MAX: Final = 900


class Version(NamedTuple):
    """The last record of a key. `row` is None for a deletion."""

    row: int | None
    partition: int | None
    timestamp_us: int | None

    def supersedes(self, earlier: Version) -> bool:
        """Whether this record, which was read later, wins. Only timestamps order the records of two partitions."""
        return self.partition == earlier.partition or (self.timestamp_us or 0) >= (earlier.timestamp_us or 0)


class KeyIndex:
    """Versions by key. SQLite deletes the file when it is closed, or when the process dies."""

    def __init__(self) -> None:
        self._database = sqlite3.connect("", check_same_thread=False)
        self._database.executescript(
            "PRAGMA journal_mode = OFF; PRAGMA cache_size = -65536;"
            "CREATE TABLE keys (key BLOB PRIMARY KEY, row INTEGER, part INTEGER, time INTEGER) WITHOUT ROWID"
        )

    def find(self, keys: Sequence[bytes]) -> dict[bytes, Version]:
        found: dict[bytes, Version] = {}
        for start in range(0, len(keys), _PARAMETERS_MAX):
            some = keys[start : start + _PARAMETERS_MAX]
            rows = self._database.execute(f"SELECT * FROM keys WHERE key IN ({','.join('?' * len(some))})", some)
            found |= {key: Version(row, partition, time) for key, row, partition, time in rows}
        return found

    def update(self, rows: Iterable[tuple[bytes, int | None, int | None, int | None]]) -> None:
        """Set `(key, row, partition, timestamp in µs)` entries. A deletion stays, to supersede older records."""
        with self._database:
            self._database.executemany("INSERT OR REPLACE INTO keys VALUES (?, ?, ?, ?)", rows)

    def close(self) -> None:
        self._database.close()
