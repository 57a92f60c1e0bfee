"""Changes to a row's key, which PostgreSQL's source sends as a deletion, a tombstone and a creation.

Applying these one by one loses data in two ways. The creation lacks large values that did not change, so they have to
come from the old row. And under a deferrable key, `SET id = id + 1` moves row 1 onto row 2 before it moves row 2 away,
so the deletion of key 2 refers to a row that the sink has already overwritten.

Only the target's earlier state tells that deletion from a real one, and a redelivery finds another state. The sink
therefore keeps notes in a table, in the same transaction as the rows. They are keyed by the change's LSN.
"""

from __future__ import annotations

import json
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from hashlib import sha256
from itertools import islice, takewhile
from typing import Any, Final, NamedTuple

from ottla.connect.api import ConfigError, DataError, RetriableError
from ottla.connect.connectors.sql_sink.rows import Cell, Move, Write
from ottla.connect.connectors.sql_sink.target import Target

NOTES_TABLE: Final = "ottla_key_changes"
_RETENTION_MS: Final = 7 * 86_400_000
_EXPIRY_INTERVAL_S: Final = 3600
_IN_MEMORY_MAX: Final = 100_000
_LATEST: Final = 2**63 - 1


class Note(NamedTuple):
    lsn: int
    content: Any


def _notes_table(table: str) -> str:
    schema, dot, _ = table.rpartition(".")
    return schema + dot + NOTES_TABLE


def _name(subject: str, table: str, key: dict[str, Cell]) -> str:
    return sha256(ascii((subject, table, *(str(cell.value) for cell in key.values()))).encode()).hexdigest()


def _row(table: str, name: str, note: Note) -> Write:
    key = {"name": Cell("string", name), "lsn": Cell("int64", note.lsn)}
    values = {"content": Cell("string", json.dumps(note.content)), "written_ms": Cell("int64", time.time_ns() // 10**6)}
    return Write(_notes_table(table), "UPSERT", key, values)


class Moves:
    """The resolution of key changes. Without a table for the notes, `memory` has the last note of each name."""

    def __init__(self, target: Target, *, may_create: bool, may_use_memory: bool) -> None:
        self._target, self._may_create, self._may_use_memory = target, may_create, may_use_memory
        self.memory: dict[str, Note] = {}
        """The caller restores this after a rollback."""
        self._transactions: dict[str, Any] = {}
        """By table, the source's transaction of its last key change."""
        self._exists: dict[str, bool] = {}
        self._tried: set[str] = set()
        self._expiry_s: dict[str, float] = {}

    def prepare(self, write: Write, move: Move) -> None:
        """Create the table of notes, and delete expired ones. Call this outside a transaction."""
        target, row = self._target, _row(write.table, "", Note(0, None))
        if row.table not in self._exists:
            self._exists[row.table] = target.columns(row.table) is not None
        if move.lsn and not self._exists[row.table] and row.table not in self._tried:
            try:
                if self._may_create:
                    with suppress(ConfigError):  # the user may not create tables
                        target.execute(target.dialect.create(row))
                        self._exists[row.table] = True
            except DataError as error:  # PostgreSQL fails this way if another task creates the table concurrently
                raise RetriableError(str(error)) from error
            if not (self._exists[row.table] or self._may_use_memory):
                raise ConfigError(
                    "key.change.notes",
                    f"a row of {write.table} changes its key, and a restart inside such a change would lose rows. "
                    f"Run {target.dialect.create(row)}, or accept that risk with key.change.notes=memory",
                )
            self._tried.add(row.table)
        if self._exists[row.table] and time.monotonic() >= self._expiry_s.get(row.table, 0):
            sql = f"DELETE FROM {target.dialect.table(row.table)} WHERE written_ms < %s"
            target.execute(sql, row.values["written_ms"].value - _RETENTION_MS)
            self._expiry_s[row.table] = time.monotonic() + _EXPIRY_INTERVAL_S

    def _read(self, table: str, name: str, lsn: int) -> Note | None:
        """Return the last note of this name up to an LSN."""
        if not self._exists[notes := _notes_table(table)]:
            return found if (found := self.memory.get(name)) and found.lsn <= lsn else None
        sql = f"SELECT lsn, content FROM {self._target.dialect.table(notes)} WHERE name = %s AND lsn <= %s"
        rows = self._target.execute(sql + " ORDER BY lsn DESC LIMIT 1", name, lsn)
        return Note(rows[0][0], json.loads(rows[0][1])) if rows else None

    def _store(self, table: str, name: str, note: Note) -> None:
        """Write a note, or delete it if it has no content."""
        if self._exists[_notes_table(table)]:
            row = _row(table, name, note)
            row = row if note.content else Write(row.table, "DELETE", row.key, {})
            self._target.execute(self._target.dialect.statement(row), *row.parameters)
        elif not note.content:
            self.memory.pop(name, None)
        else:
            self.memory[name] = note

    def _evict(self) -> None:
        """Delete the oldest notes in memory, but no count of a transaction that may continue: a row would be lost."""

        def is_over(name: str) -> bool:
            content = self.memory[name].content
            return not (isinstance(content, list) and content[0] in self._transactions.values())

        # One pass: each new iterator of a dict steps over all entries that were deleted from its front.
        for name in list(takewhile(is_over, islice(self.memory, max(0, len(self.memory) - _IN_MEMORY_MAX)))):
            del self.memory[name]

    def resolved(self, write: Write, move: Move, columns: Sequence[str]) -> list[Write]:
        """Return the write to execute for half of a key change, if any. Earlier writes must have been executed."""
        # The note "rows" has the source's transaction, and how many rows have the key before and after the change.
        table, name = write.table, _name("rows", write.table, write.key)
        if move.lsn:
            self._transactions[table] = move.transaction
            self._evict()
        note = self._read(table, name, _LATEST if move.is_tombstone else move.lsn)
        if move.is_tombstone and note and note.content[1] > 1:  # the deletion before this tombstone was skipped
            return []
        if not move.lsn or (note and note.content[0] != move.transaction):
            note = None
        is_repeated, count = bool(note and note.lsn == move.lsn), note.content[2] if note else 0
        if write.action == "DELETE":
            if count > 1 and not is_repeated:
                self._store(table, name, Note(move.lsn, [move.transaction, count, count - 1]))
            return [] if is_repeated or count > 1 else self._deletion(write, move, columns)
        exists = self._target.row(table, _values(write.key), ()) is not None
        if move.lsn and not is_repeated:
            count = max(count, 1) if exists else 0
            self._store(table, name, Note(move.lsn, [move.transaction, count, count + 1]))
        return [self._creation(write, move, columns, exists=exists)]

    def _deletion(self, write: Write, move: Move, columns: Sequence[str]) -> list[Write]:
        name = _name("values", write.table, write.key)
        # In a redelivery, another row may have the key.
        is_saved = move.lsn and (saved := self._read(write.table, name, move.lsn)) and saved.lsn == move.lsn
        if not is_saved and (row := self._target.row(write.table, _values(write.key), columns)):
            self._store(write.table, name, Note(move.lsn, _large_values(row)))
        return [write]

    def _creation(self, write: Write, move: Move, columns: Sequence[str], *, exists: bool) -> Write:
        target, table = self._target, write.table
        old: dict[str, Any] | None = None
        omitted = [name for name in write.omitted if target.folded(name) in columns]
        if move.old_key:
            name = _name("values", table, move.old_key)
            if (saved := self._read(table, name, move.lsn)) and saved.lsn == move.lsn:
                old = saved.content
            elif omitted and (row := target.row(table, _values(move.old_key), columns)):
                old = _large_values(row)  # the old key's deletion is in another partition, and has not arrived yet
            is_kept = move.lsn and self._exists[_notes_table(table)]  # for a redelivery
            kept = {column: old.get(column) for column in map(target.folded, omitted)} if old and is_kept else None
            self._store(table, name, Note(move.lsn, kept))
        if not omitted or (old is None and exists):  # if the row already exists, the insert is a redelivery
            return write
        if old is None:
            raise DataError(
                f"a row of {table} changed its key, and its unchanged {omitted[0]!r} is neither in the record "
                "nor in the table. Set REPLICA IDENTITY FULL on the source table, and update the row there"
            )
        found = {name: old.get(target.folded(name)) for name in omitted}
        cells = {name: Cell("", bytes.fromhex(v[0]) if isinstance(v, list) else v) for name, v in found.items()}
        return replace(write, values=write.values | cells)


def _values(key: dict[str, Cell]) -> dict[str, Any]:
    return {name: cell.value for name, cell in key.items()}


def _large_values(row: dict[str, Any]) -> dict[str, Any]:
    """Return the values that can be large, as JSON. Bytes are a list of their hexadecimal text."""
    return {name: [v.hex()] if isinstance(v, bytes) else v if isinstance(v, str) else None for name, v in row.items()}
