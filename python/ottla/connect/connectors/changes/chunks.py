"""A lock-free snapshot that runs concurrently with reading the database log.

Tables are read in chunks, by key. A logged change to a row is either newer than the row in a chunk, or is followed by
one that is. A chunk is therefore held until the log has been read up to a position taken after the chunk, and rows that
appeared in the log are dropped from it. Consumers never see a row go back in time.

A chunk may lack a change that was logged long before it, since servers write the log before a change becomes visible.
The keys of changed rows are therefore retained for a while.
"""

from __future__ import annotations

import json
from collections import OrderedDict
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

import msgspec

from ottla.connect.api import Json
from ottla.connect.connectors.changes.envelope import Row, Table, TableId

_REMEMBERED: Final = 100_000


class Scan(msgspec.Struct, frozen=True, kw_only=True):
    """A table to read, for the initial snapshot or for an incremental one. `condition` is an SQL filter."""

    table: TableId
    is_initial: bool = False
    condition: str | None = None


class Chunk(msgspec.Struct, frozen=True, kw_only=True):
    """Rows that wait until the log reaches the position `until`. The next chunk starts after `last_key`."""

    table: Table[Any] | None
    """None if the table does not exist, or if the rows are exactly those at `until`."""
    rows: Sequence[Row]
    until: int
    last_key: list[Any] | None
    is_last: bool


class Snapshot:
    """The tables that remain to be read, and the pending chunk of the first one."""

    def __init__(self, initial: Iterable[TableId] = (), offset: Json | None = None) -> None:
        """Read the `initial` tables in name order, or those of them that the `offset` of an earlier run leaves."""
        offset, tables = offset or {}, set(initial)
        if offset.get("snapshot"):
            # The table that was being read may have been renamed or dropped since. The database's change log shows
            # that, and is read before the table's next chunk.
            reached = TableId(*json.loads(offset["snapshot"]))
            tables = {reached, *(table for table in tables if str(table) > str(reached))}
        self.scans = [Scan(table=table, is_initial=True) for table in sorted(tables, key=str)]
        for database, name, condition in json.loads(offset.get("snapshot_queue", "[]")):
            self.scans.append(Scan(table=TableId(database, name), condition=condition))
        self.after: list[Any] | None = json.loads(offset.get("snapshot_key", "null"))
        """The key after which the first of `scans` continues."""
        self.is_paused = bool(offset.get("snapshot_paused"))
        self.pending: Chunk | None = None
        self._changed: OrderedDict[tuple[TableId, tuple[Any, ...]], int] = OrderedDict()
        """The number of each row's last change. Those up to `_since` were logged before the first scan was queued."""
        self._count = self._since = 0
        self._queued_at: dict[Scan, int] = {}

    @property
    def offset(self) -> Json:
        """The entries of a source offset that resume after the rows that `take` has returned."""
        found: dict[str, Any] = {}
        if self.scans and self.scans[0].is_initial:
            found["snapshot"] = json.dumps(self.scans[0].table)
        if queue := [(*scan.table, scan.condition) for scan in self.scans if not scan.is_initial]:
            found["snapshot_queue"] = json.dumps(queue)
        if self.after is not None:
            found["snapshot_key"] = json.dumps(self.after)
        return found | {"snapshot_paused": True} if self.is_paused and queue else found

    def next_scan(self) -> Scan | None:
        """Return the table to read a chunk of, or None if a chunk is pending or there is nothing to read."""
        if self.pending is not None or not self.scans or (self.is_paused and not self.scans[0].is_initial):
            return None
        return self.scans[0]

    def add(self, table: TableId, condition: str | None = None) -> None:
        """Queue an incremental snapshot, unless an equal one has yet to start."""
        scan = Scan(table=table, condition=condition)
        self._queued_at[scan] = self._count
        if scan not in self.scans[1:]:
            self._continue_with([*self.scans, scan], is_same_scan=bool(self.scans))

    def read_again(self, table: TableId) -> bool:
        """Have all rows of a table read from now on. Return whether that needs another snapshot of it."""
        self.on_altered(table)
        self._evict(table)  # an earlier change no longer stands in for its row
        waiting = self.scans if self.after is None else self.scans[1:]
        if any(scan.table == table and scan.condition is None for scan in waiting):
            return False
        self.add(table)
        return True

    def cancel(self, is_meant: Callable[[TableId], bool]) -> None:
        """Remove incremental snapshots."""
        left = [scan for scan in self.scans if scan.is_initial or not is_meant(scan.table)]
        self._continue_with(left, is_same_scan=left[:1] == self.scans[:1])

    def finish_table(self) -> None:
        """Move past the first of `scans`."""
        self._continue_with(self.scans[1:], is_same_scan=False)

    def _continue_with(self, scans: list[Scan], *, is_same_scan: bool) -> None:
        self.scans = scans
        if not is_same_scan:
            self.pending = self.after = None
            self._since = self._queued_at.pop(scans[0], 0) if scans else 0
        if not scans:
            self._changed.clear()
            self._queued_at.clear()

    def on_change(self, table: Table[Any], row: Row) -> None:
        """Record that a row appeared in the log."""
        key = table.id, table.identity_of(row)
        self._changed[key] = self._count = self._count + 1
        self._changed.move_to_end(key)
        if len(self._changed) > 2 * _REMEMBERED:
            if self.pending is not None:
                self.pending = self._unchanged(self.pending)
            while len(self._changed) > _REMEMBERED:
                self._changed.popitem(last=False)

    def on_partial_change(self, table: Table[Any], known: Row) -> None:
        """Apply an update that omits large values to the pending chunk, since consumers still need the whole row."""
        chunk = self.pending
        if chunk is not None and chunk.table is not None and chunk.table.id == table.id:
            key = table.identity_of(known)
            rows = [{**row, **known} if table.identity_of(row) == key else row for row in chunk.rows]
            self.pending = msgspec.structs.replace(chunk, rows=rows)

    def on_altered(self, table: TableId) -> None:
        """Discard the pending chunk of a truncated, dropped or altered table, so that the chunk is read again."""
        if self.scans and self.scans[0].table == table:
            self.pending = None

    def on_renamed(self, old: TableId, new: TableId | None) -> None:
        """Read an unfinished table under its new name. `new` is None if that name is not captured."""
        first = self.scans[0] if self.scans else None
        if first is None:
            return
        conditions = [scan.condition for scan in self.scans if scan.table == old]
        # The initial snapshot has not reached the old name yet. Read the table even if it has no scan, because it may
        # have been renamed before this run listed the tables.
        if first.is_initial and str(old) > str(first.table):
            conditions = [None]
        if first.table in (old, new):
            self.pending = self.after = None
        self._evict(old, new)
        if new is not None and not any(scan.table == new for scan in self.scans):
            for condition in conditions:
                self.add(new, condition)

    def _evict(self, *tables: TableId | None) -> None:
        self._changed = OrderedDict(item for item in self._changed.items() if item[0][0] not in tables)

    def take(self, reached: int) -> Chunk | None:
        """Return the pending chunk once the log has been read up to its position, and advance `offset` past it."""
        if self.pending is None or reached < self.pending.until:
            return None
        chunk = self._unchanged(self.pending)
        self.pending, self.after = None, chunk.last_key
        if chunk.is_last:
            self.finish_table()
        return chunk

    def _unchanged(self, chunk: Chunk) -> Chunk:
        if (table := chunk.table) is None or not self._changed:
            return chunk
        rows = [row for row in chunk.rows if self._changed.get((table.id, table.identity_of(row)), 0) <= self._since]
        return msgspec.structs.replace(chunk, rows=rows)
