"""Large values that an update did not change. The slot omits them, so they are selected from the table.

The table may have a newer value. A later change then has that value too, so the last record of each key is right.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from ottla.connect.api import SourceRecord
from ottla.connect.connectors.changes.envelope import PlainColumn, Row, Table, TableId
from ottla.connect.connectors.changes.types import JSON, unavailable_json
from ottla.connect.connectors.postgresql.database import Database
from ottla.connect.connectors.postgresql.pgoutput import Relation

log = logging.getLogger("ottla.connect.postgresql")

_LOST: Final = (
    "an update of %(table)s has a placeholder for a large value that it did not change, since %(reason)s. Upserting "
    "sinks keep the old value, but other readers get the placeholder: ALTER TABLE %(table)s REPLICA IDENTITY FULL"
)
Key = tuple[Any, ...]


class Update(NamedTuple):
    """An update whose `record` has placeholders in the columns `names`. Its keys differ if it moves the row."""

    record: SourceRecord
    table: Table[PlainColumn]
    names: list[str]
    old_key: Key
    key: Key


class Omissions:
    """The updates of the current poll that lack values, and the ids of their transactions."""

    def __init__(self, database: Database, placeholder: str) -> None:
        self._database, self._json = database, unavailable_json(placeholder)
        self._updates: defaultdict[int, list[tuple[Relation, Update]]] = defaultdict(list)
        self._warned: set[TableId] = set()
        self.transactions: set[int] = set()

    def add(self, relation: Relation, update: Update, transaction: int) -> None:
        self._updates[id(relation)].append((relation, update))
        self.transactions.add(transaction)

    def warn(self, table: TableId, reason: str) -> None:
        if table not in self._warned:
            self._warned.add(table)
            log.warning(_LOST, {"table": table, "reason": reason})

    def fill(self, records: Sequence[SourceRecord], *, is_visible: bool) -> None:
        """Put the values into the poll's records. Unless its commits are visible, the table may have older ones."""
        left: dict[int, Update] = {}
        for pairs in self._updates.values():
            relation, updates = pairs[0][0], [update for _, update in pairs]
            names, keys = {name for each in updates for name in each.names}, list({each.key for each in updates})
            rows = self._database.reselect(relation, updates[0].table, names, keys) if is_visible else {}
            for update in reversed(updates):
                row = rows.pop(update.key, {})
                rows[update.old_key] = row
                if missing := _filled(update, row):
                    left[id(update.record)] = update._replace(names=missing)
        self._updates.clear()
        self.transactions.clear()
        if left:
            reason = "the row or the column is gone" if is_visible else "its commit waits for a synchronous standby"
            self._fill_from_poll(records, left, reason)

    def _fill_from_poll(self, records: Sequence[SourceRecord], left: dict[int, Update], reason: str) -> None:
        """Take the values from the previous record of the row, as for a job that is inserted, updated and deleted."""
        previous: dict[tuple[int, str], Row | None] = {}
        for record in (record for record in records if record.value):
            place, after = (id(record.value_schema), repr(record.key)), record.value.get("after")
            if update := left.get(id(record)):
                table = update.table
                if (earlier := previous.get(place)) and table.key == table.identity:
                    after |= {name: earlier[name] for name in update.names}
                else:
                    self.warn(table.id, reason)
                    after |= {name: self._json for name in update.names if table.by_name[name].schema.name == JSON.name}
            previous[place] = after


def _filled(update: Update, row: Row) -> list[str]:
    """Put the values of a row into the update's record, and return the columns that the row lacks."""
    for name in row.keys() & update.names:
        convert = update.table.by_name[name].convert
        update.record.value["after"][name] = convert(row[name]) if convert else row[name]
    return [name for name in update.names if name not in row]
