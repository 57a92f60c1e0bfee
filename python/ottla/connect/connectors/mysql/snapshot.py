"""PURE. A snapshot without locks, while the binary log goes on.

The position of the log comes first; then tables are read in chunks, by key. What the log says of a row is newer than
what a chunk says of it, or will be followed by what is: so a chunk waits until the log was read up to a position that
was taken behind the chunk, and loses all rows that the log has told of. Nobody who reads the topics sees a row go back
in time.

A row that the log told of long before a chunk may still be missing in it: servers write their log before a change
becomes visible. So the keys of changes are remembered for a while.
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
    """A place in the binary log. Files are numbered: `mysql-bin.000012`."""

    number: int
    offset: int
    file: str = field(compare=False, default="")

    @staticmethod
    def of(file: str, offset: int) -> Position:
        return Position(int(file.rpartition(".")[2]), offset, file)


@dataclass(frozen=True, slots=True)
class Chunk:
    """Rows to read next: those of a table behind a key (None: from the start)."""

    table: TableId
    after: Key | None


@dataclass(frozen=True, slots=True)
class Progress:
    """Where a snapshot goes on: behind this key of a table, then with the tables that follow by name."""

    table: TableId
    after: Key | None


class Snapshot:
    """The tables that are still to be read, in the order of their names, and the chunk that waits."""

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
        self._told: OrderedDict[tuple[TableId, Key], None] = OrderedDict()

    @property
    def is_done(self) -> bool:
        return not self._tables and self._until is None

    @property
    def next_table(self) -> TableId | None:
        """The table that is being read."""
        return self._tables[0] if self._tables else None

    @property
    def progress(self) -> Progress | None:
        """Where to go on behind what `take` has returned; None: the snapshot is complete."""
        return Progress(self._tables[0], self._after) if self._tables else None

    def next_chunk(self) -> Chunk | None:
        """What to read now; None: a chunk waits for the log, or all is read."""
        if self._until is not None or not self._tables:
            return None
        return Chunk(self._tables[0], self._after)

    def on_chunk(self, table: Table, rows: Sequence[Row], until: Position, *, is_last: bool) -> None:
        """Take the rows of `next_chunk`. `until` is a position that was asked for after they had been read."""
        self._until, self._is_last = until, is_last
        self._last = table.key_of(rows[-1]) if rows else self._after
        self._table, self._waiting = table, list(rows)

    def on_change(self, table: TableId, keys: Sequence[Key]) -> None:
        """The log has told of these rows."""
        if not self._tables:
            return
        for key in keys:
            self._told[table, key] = None
            self._told.move_to_end((table, key))
        if len(self._told) > 2 * _REMEMBERED:
            self._drop_told()
            while len(self._told) > _REMEMBERED:
                self._told.popitem(last=False)

    def _drop_told(self) -> None:
        if self._told:
            self._waiting = [r for r in self._waiting if (self._table.id, self._table.key_of(r)) not in self._told]

    def on_truncated(self, table: TableId) -> None:
        """The log has told that a table was emptied, or that it is gone or has other columns: its chunk is read again,
        behind the last one.
        """
        if self._until is not None and self._tables[0] == table:
            self._waiting, self._until = [], None

    def skip_table(self) -> None:
        """The table of `next_chunk` is gone, or was read as a whole."""
        self._tables.pop(0)
        self._after = None

    def take(self, reached: Position) -> tuple[Table, list[Row]] | None:
        """The rows of the waiting chunk, once the log was read up to its position. `progress` is then behind them."""
        if self._until is None or reached < self._until:
            return None
        self._drop_told()
        rows, self._waiting, self._until, self._after = self._waiting, [], None, self._last
        if self._is_last:
            self.skip_table()
        return self._table, rows
