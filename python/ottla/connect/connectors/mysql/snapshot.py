"""A lock-free snapshot that runs concurrently with reading the binary log.

The log position is recorded first; then tables are read in chunks, by key. A logged change to a row is either newer
than the row in a chunk, or is followed by one that is. A chunk is therefore held until the log has been read up to a
position taken after the chunk, and rows that appeared in the log are dropped from it. Consumers never see a row go back
in time.

A chunk may lack a change that was logged long before it, since servers write the log before a change becomes visible.
The keys of changed rows are therefore retained for a while.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from ottla.connect.connectors.changes.envelope import Row, TableId
from ottla.connect.connectors.mysql.columns import Table

_REMEMBERED: Final = 100_000
Key = tuple[Any, ...]


@dataclass(frozen=True, order=True)
class Position:
    """A position in the binary log. Files are numbered: `mysql-bin.000012`."""

    number: int
    offset: int
    file: str = field(compare=False, default="")

    @staticmethod
    def of(file: str, offset: int) -> Position:
        return Position(int(file.rpartition(".")[2]), offset, file)


@dataclass(frozen=True, slots=True)
class Chunk:
    """The next rows to read: those of a table after a key (None for the start)."""

    table: TableId
    after: Key | None


@dataclass(frozen=True, slots=True)
class Progress:
    """Where a snapshot resumes: after this key of a table, then with the following tables by name."""

    table: TableId
    after: Key | None


class Snapshot:
    """The state of a snapshot: the remaining tables in name order, and the pending chunk."""

    def __init__(self, tables: Sequence[TableId], progress: Progress | None = None) -> None:
        self._tables = sorted(tables, key=str)
        if progress is not None:
            self._tables = [table for table in self._tables if str(table) >= str(progress.table)]
        starts = bool(self._tables) and progress is not None and progress.table == self._tables[0]
        self._after: Key | None = progress.after if starts and progress is not None else None
        self._waiting: list[Row] = []
        self._until: Position | None = None
        self._last: Key | None = None
        self._is_last = False
        self._changed: OrderedDict[tuple[TableId, Key], None] = OrderedDict()

    @property
    def is_done(self) -> bool:
        return not self._tables and self._until is None

    @property
    def progress(self) -> Progress | None:
        """Where to resume after the rows that `take` has returned. None if the snapshot is complete."""
        return Progress(self._tables[0], self._after) if self._tables else None

    def next_chunk(self) -> Chunk | None:
        """Return the next chunk to read, or None if a chunk is pending or the snapshot is complete."""
        if self._until is not None or not self._tables:
            return None
        return Chunk(self._tables[0], self._after)

    def on_chunk(self, table: Table, rows: Sequence[Row], until: Position, *, is_last: bool) -> None:
        """Hold the rows of `next_chunk`. `until` is a log position queried after they were read."""
        self._until, self._is_last = until, is_last
        self._last = table.key_of(rows[-1]) if rows else self._after
        self._table, self._waiting = table, list(rows)

    def on_change(self, table: TableId, keys: Sequence[Key]) -> None:
        """Record that these rows appeared in the log."""
        if not self._tables:
            return
        for key in keys:
            self._changed[table, key] = None
            self._changed.move_to_end((table, key))
        if len(self._changed) > 2 * _REMEMBERED:
            self._drop_changed()
            while len(self._changed) > _REMEMBERED:
                self._changed.popitem(last=False)

    def _drop_changed(self) -> None:
        if self._changed:
            self._waiting = [r for r in self._waiting if (self._table.id, self._table.key_of(r)) not in self._changed]

    def on_truncated(self, table: TableId) -> None:
        """Discard the pending chunk of a truncated, dropped or altered table, so that the chunk is read again."""
        if self._until is not None and self._tables[0] == table:
            self._waiting, self._until = [], None

    def skip_table(self) -> None:
        """Move past the table of `next_chunk`, which was dropped or has been read completely."""
        self._tables.pop(0)
        self._after = None

    def take(self, reached: Position) -> tuple[Table, list[Row]] | None:
        """Return the pending chunk once the log has been read up to its position, and advance `progress` past it."""
        if self._until is None or reached < self._until:
            return None
        self._drop_changed()
        rows, self._waiting, self._until, self._after = self._waiting, [], None, self._last
        if self._is_last:
            self.skip_table()
        return self._table, rows
