"""Grouping of LogMiner rows into committed transactions. A temporary SQLite database spills large ones to disk."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterable, Iterator
from typing import Final, NamedTuple

from ottla.connect.connectors.changes.envelope import TableId
from ottla.connect.connectors.oracle.redo import LogMissing

DDL: Final = 5
COMMIT: Final = 7
MISSING_SCN: Final = 34
ROLLBACK: Final = 36
_NO_ROW_ID: Final = "A" * 18


class Mined(NamedTuple):
    """A row of V$LOGMNR_CONTENTS. `continues` is CSF: the next row has more of `sql`."""

    scn: int
    xid: str
    operation: int
    owner: str
    table: str
    row_id: str | None
    is_undo: int
    continues: int
    status: int
    time_ms: int
    sql: str | None


class Place(NamedTuple):
    """The position of a change in commit order."""

    commit_scn: int
    xid: str
    change: int


class Transactions:
    def __init__(self, wants: Callable[[TableId], bool]) -> None:
        self._wants = wants
        self._first_scns: dict[str, int] = {}
        self._store = sqlite3.connect("", check_same_thread=False, isolation_level=None)
        columns = ", ".join(f'"{name}"' for name in Mined._fields)
        self._store.executescript(
            f"PRAGMA journal_mode=OFF; CREATE TABLE held ({columns}); CREATE INDEX i ON held (xid)"
        )

    def close(self) -> None:
        self._store.close()

    def restart_scn(self, mined_scn: int) -> int:
        """Return the SCN after which mining must restart to find all changes of the open transactions."""
        return min(self._first_scns.values(), default=mined_scn + 1) - 1

    def committed(self, rows: Iterable[Mined]) -> Iterator[tuple[Place, Mined]]:
        """Consume all rows of an SCN range, and yield the changes of the transactions that commit in it."""
        commits = []
        for row in _whole(rows):
            # An undo row lacks the sequence part of its transaction id if the transaction began before the range.
            if row.xid.endswith("FFFFFFFF"):
                row = row._replace(xid=next((x for x in reversed(self._first_scns) if x[:8] == row.xid[:8]), row.xid))
            if row.operation == MISSING_SCN:
                raise LogMissing(f"LogMiner misses redo at SCN {row.scn}: restore the archived log")
            if row.operation in (COMMIT, ROLLBACK):
                if self._first_scns.pop(row.xid, None) is None:
                    continue
                if row.operation == COMMIT:
                    commits.append((row.scn, row.xid))
                else:
                    self._store.execute("DELETE FROM held WHERE xid = ?", (row.xid,))
            elif row.table and self._wants(TableId(row.owner, row.table)):
                self._hold(row)
        for scn, xid in sorted(commits):
            for number, held in enumerate(
                self._store.execute("SELECT * FROM held WHERE xid = ? ORDER BY rowid", (xid,))
            ):
                yield Place(scn, xid, number), Mined(*held)
            self._store.execute("DELETE FROM held WHERE xid = ?", (xid,))

    def _hold(self, row: Mined) -> None:
        if row.is_undo:  # a rollback to a savepoint, or of a failed statement
            last = 'SELECT max(rowid) FROM held WHERE xid = ? AND "table" = ? AND row_id IN (?, ?)'
            self._store.execute(
                f"DELETE FROM held WHERE rowid = ({last})", (row.xid, row.table, row.row_id, _NO_ROW_ID)
            )
        else:
            self._first_scns.setdefault(row.xid, row.scn)
            self._store.execute(f"INSERT INTO held VALUES ({','.join('?' * len(row))})", row)


def _whole(rows: Iterable[Mined]) -> Iterator[Mined]:
    parts = []
    for row in rows:
        parts.append(row)
        if not row.continues:
            yield parts[0]._replace(xid=parts[0].xid or "", sql="".join(part.sql or "" for part in parts))
            parts = []
