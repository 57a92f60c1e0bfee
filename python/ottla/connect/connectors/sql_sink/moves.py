"""Changes to a row's key, which PostgreSQL's source sends as a deletion, a tombstone and a creation.

Applying these one by one loses data in two ways. The creation lacks large values that did not change, so they have to
come from the old row. And under a deferrable key, `SET id = id + 1` moves row 1 onto row 2 before it moves row 2 away,
so the deletion of key 2 refers to a row that the sink has already overwritten.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final

from ottla.connect.api import DataError
from ottla.connect.connectors.sql_sink.rows import Cell, Write
from ottla.connect.connectors.sql_sink.target import Target

_DELETED_MAX: Final = 10_000
_OVERWRITTEN_MAX: Final = 1_000_000


def _place(table: str, key: dict[str, Cell]) -> tuple[str, ...]:
    return table, *(str(cell.value) for cell in key.values())


@dataclass
class Moves:
    """What the task remembers between the halves of key changes."""

    deleted: dict[tuple[str, ...], dict[str, Any]] = field(default_factory=dict)
    """Recently deleted rows, whose creation under the new key is still to come."""
    overwritten: dict[tuple[str, ...], Any] = field(default_factory=dict)
    """The keys that a moved row took from another row, with the source's transaction."""
    kept: set[tuple[str, ...]] = field(default_factory=set)
    """The keys whose deletion was skipped, and whose tombstone has to be skipped too."""

    def copy(self) -> Moves:
        """Return the state to restore after a rollback."""
        return Moves(self.deleted.copy(), self.overwritten.copy(), self.kept.copy())

    def resolved(self, target: Target, write: Write, columns: Sequence[str]) -> list[Write]:
        """Return the write to execute for one that has a `move`, if any. Earlier writes must have been executed."""
        assert write.move is not None
        place, key = _place(write.table, write.key), {name: cell.value for name, cell in write.key.items()}
        if write.action == "DELETE":
            if write.move.is_tombstone and place in self.kept:
                self.kept.remove(place)
                return []
            transaction = self.overwritten.pop(place, None)
            if transaction is not None and transaction == write.move.transaction:
                self.kept.add(place)
                return []
            if row := target.row(write.table, key, columns):
                _remember(self.deleted, place, row, _DELETED_MAX)
            return [write]
        exists = target.row(write.table, key, ()) is not None
        if exists:
            _remember(self.overwritten, place, write.move.transaction, _OVERWRITTEN_MAX)
        old_key = write.move.old_key
        old = self.deleted.pop(_place(write.table, old_key), None) if old_key else None
        omitted = [name for name in write.omitted if target.folded(name) in columns]
        if not omitted or (old is None and exists):  # if the row already exists, the insert is a redelivery
            return [write]
        if old is None and old_key:  # the old key's delete is in another partition and has not arrived yet
            old = target.row(write.table, {name: cell.value for name, cell in old_key.items()}, columns)
        if old is None:
            raise DataError(
                f"a row of {write.table} changed its key, and its unchanged {omitted[0]!r} is neither in the record "
                "nor in the table. Set REPLICA IDENTITY FULL on the source table, and update the row there"
            )
        return [replace(write, values=write.values | {name: Cell("", old[target.folded(name)]) for name in omitted})]


def _remember(known: dict[tuple[str, ...], Any], place: tuple[str, ...], value: Any, size_max: int) -> None:
    known[place] = value
    if len(known) > size_max:
        del known[next(iter(known))]
