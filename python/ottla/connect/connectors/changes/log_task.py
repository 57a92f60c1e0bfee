"""What the MySQL and PostgreSQL tasks share: chunked snapshots, signals, and the records of logged changes."""

from __future__ import annotations

import logging
import time
from collections.abc import Iterator, Sequence
from typing import Any, Final, Protocol, TypeVar

from ottla.connect.api import ConnectError, Json, SourceContext, SourceRecord
from ottla.connect.connectors.changes.chunks import Chunk, Scan, Snapshot
from ottla.connect.connectors.changes.config import LogConfig
from ottla.connect.connectors.changes.envelope import (
    Operation,
    Row,
    Table,
    TableId,
    mark,
    snapshot_records,
    with_offset,
)
from ottla.connect.connectors.changes.signals import lists_offset, on_signal, queue_added
from ottla.connect.connectors.changes.task import WAIT_S, Batches, TablesTask, now_ms
from ottla.connect.connectors.changes.transactions import Transactions

log = logging.getLogger("ottla.connect.changes")

L = TypeVar("L", bound=LogConfig)
_POLL_INTERVAL_S: Final = 0.005
"""Minimum time between polls that are not full. A poll costs as much as dozens of rows."""


class Queries(Protocol):
    """The queries of a chunked snapshot. Each may raise ConnectError."""

    def tables(self) -> Sequence[TableId]:
        """Return the captured tables that currently exist."""

    def describe(self, table: TableId) -> Table[Any] | None:
        """Return a table's current definition, or None if it does not exist."""

    def can_chunk(self, table: Table[Any]) -> bool:
        """Return whether the table can be read in the order of its primary key."""

    def read(self, table: Table[Any], after: list[Any] | None, condition: str | None, limit: int) -> list[Row]:
        """Return the rows after a key from `resume_key`, in key order."""

    def resume_key(self, table: Table[Any], row: Row) -> list[Any]:
        """Return a row's primary key as JSON values."""

    def read_all(self, table: Table[Any], condition: str | None) -> Iterator[list[Row]]:
        """Yield all rows from one consistent query."""

    def log_end(self) -> int:
        """Return the position at the current end of the log."""

    def query(self, sql: Any) -> Any: ...


class LogTask(TablesTask[L]):
    """A task that reads snapshots in chunks while it follows the database log.

    In the offset, `snapshot_queue` lists the remaining incremental snapshots, and `snapshot_key` is the key after which
    the current table continues. `lists` has the include and exclude lists, to detect tables that are added later.
    """

    database: Queries

    def __init__(self, config: L, context: SourceContext) -> None:
        super().__init__(config, context)
        self.chunks = Snapshot()
        self.transactions = Transactions(config) if config.provide_transaction_metadata else None
        self.is_replaying = False
        """Whether the current change was delivered before a restart, and is only counted."""
        self._lists = lists_offset(config)
        self.now_ms, self._next_poll_s = now_ms(), 0.0
        self._described: dict[TableId, Table[Any] | None] = {}
        self._first_table: TableId | None = None
        signals = config.signal_data_collection
        self._signals = TableId(*signals.partition(".")[::2]) if signals else None
        self._has_plain_inserts = not self.transactions and "c" not in config.skipped_operations

    def read_log(self, records: list[SourceRecord]) -> bool:
        """Append the records of the next changes, up to `max.batch.size`. Return False if the log is idle."""
        raise NotImplementedError

    def log_position(self) -> int:
        """Return the position up to which the log has been read."""
        raise NotImplementedError

    def log_offset(self) -> Json:
        """Return the entries of the source offset that resume the log."""
        raise NotImplementedError

    def source(self, table: TableId, ts_ms: int) -> dict[str, Any]:
        """Return `source` for the current position."""
        raise NotImplementedError

    def transaction_id(self) -> str:
        raise NotImplementedError

    def plan(self, offset: Json, initial: Sequence[TableId], added: Sequence[TableId] = ()) -> Json:
        """Set up the chunked snapshots at startup, and return the entries that they add to the offset.

        `initial` has the tables of an initial snapshot that is read in chunks. `queue_added` describes the rest.
        """
        self.chunks = Snapshot(initial, offset)
        if initial and not offset:
            self._first_table = self.chunks.scans[0].table
        queue_added(self.config, self.chunks, offset, self.database.tables(), added)
        return {**self.chunks.offset, **self._lists}

    def describe(self, table: TableId) -> Table[Any] | None:
        """Return a table's definition, which is cached until `on_altered`."""
        if table not in self._described:
            self._described[table] = self.database.describe(table) if self.config.wants(table) else None
        return self._described[table]

    def on_altered(self, table: TableId) -> None:
        self._described.pop(table, None)
        self.chunks.on_altered(table)

    def on_migrated(self, table: TableId, names: Sequence[str], obstacle: str = "") -> None:
        """Read a table again, since these columns have values that no record has. The log must be past the cause."""
        if self.config.has_signals(table):
            return
        if not self.config.snapshot_on_column_change:
            obstacle = "snapshot.on.column.change is false"
        elif not self.config.takes_snapshot:
            obstacle = f"snapshot.mode is {self.config.snapshot_mode}"
        elif not obstacle and (described := self.describe(table)) and not described.key:
            obstacle = "it has no key"
        problem = f"{table} has new or changed columns ({', '.join(names)})"
        if obstacle:
            text = (
                "%s, which its earlier records lack. It is not read again, since %s. An incremental snapshot does that"
            )
            log.warning(text, problem, obstacle)
        else:
            log.info("%s: reading its rows again", problem)
            self.chunks.read_again(table)

    def heartbeat(self) -> SourceRecord:
        if self.config.heartbeat_action_query and not self.context.is_preview:
            self.database.query(self.config.heartbeat_action_query)
        return super().heartbeat()

    def follow(self) -> Batches:
        """Yield snapshot chunks and logged changes. Unless the task `follows` the log, end after the snapshot."""
        while self.follows or self.chunks.scans:
            if scan := self.chunks.next_scan():
                yield from self._read_chunk(scan)
            records: list[SourceRecord] = []
            try:
                self._fill(records)
            except ConnectError:
                if records:  # deliver the changes before the one that cannot be read
                    yield from self.completed(records)
                raise
            yield from self.completed(records)

    def completed(self, records: list[SourceRecord]) -> Batches:
        """Yield the records of a poll with their offset. A subclass may yield empty polls until they are complete."""
        yield self._finished(records)

    def _fill(self, records: list[SourceRecord]) -> None:
        until, is_busy = time.monotonic() + WAIT_S, True  # a deadline is needed, because a busy log is never idle
        while len(records) < self.config.max_batch_size:
            if self.chunks.pending is not None:
                scan, is_first = self.chunks.scans[0], self.chunks.after is None
                if chunk := self.chunks.take(self.log_position()):
                    records += self._chunk_records(scan, chunk.table, chunk.rows, is_first, chunk.is_last)
                    return
            if not is_busy or time.monotonic() >= until:
                return
            self.now_ms = now_ms()
            is_busy = self.read_log(records)
            if not is_busy and records and (left_s := self._next_poll_s - time.monotonic()) > 0:
                time.sleep(left_s)
                is_busy = True
            is_busy &= self.chunks.next_scan() is None

    def _finished(self, records: list[SourceRecord]) -> list[SourceRecord]:
        self.offset = {**self.log_offset(), **self.chunks.offset, **self._lists}
        if records:
            self._next_poll_s = time.monotonic() + _POLL_INTERVAL_S
        return with_offset(records, self.offset)

    # Snapshots

    def _read_chunk(self, scan: Scan) -> Batches:
        database, table = self.database, self.describe(scan.table)
        try:
            if table is not None and not database.can_chunk(table):
                yield from self._read_whole(scan, table)
                return
            limit, after = self.config.incremental_snapshot_chunk_size, self.chunks.after
            if table is not None and after is not None and len(after) != len(table.identity):
                after = None
            rows = [] if table is None else database.read(table, after, scan.condition, limit + 1)
        except ConnectError as error:
            del self._described[scan.table]
            # The table was altered, and the log reader has not reached the DDL statement yet. Retry the chunk later.
            if _shape(self.describe(scan.table)) != _shape(table):
                return
            if scan.condition is None:
                raise
            log.error("the incremental snapshot of %s is abandoned: check its filter: %s", scan.table, error)
            self.chunks.finish_table()
            return
        # A missing table also gets a pending (empty) chunk, because the change log will show whether it was renamed.
        last_key = database.resume_key(table, rows[:limit][-1]) if table is not None and rows else after
        self.chunks.pending = Chunk(
            table=table, rows=rows[:limit], until=database.log_end(), last_key=last_key, is_last=len(rows) <= limit
        )

    def _read_whole(self, scan: Scan, table: Table[Any]) -> Batches:
        held: Sequence[Row] = ()
        is_first = True
        for rows in self.database.read_all(table, scan.condition):
            if held:
                yield self._finished(self._chunk_records(scan, table, held, is_first, False))
                is_first = False
            held = rows
        self.chunks.finish_table()
        yield self._finished(self._chunk_records(scan, table, held, is_first, True))

    def _chunk_records(
        self, scan: Scan, table: Table[Any] | None, rows: Sequence[Row], is_first: bool, is_last: bool
    ) -> list[SourceRecord]:
        is_end = not self.chunks.scans or not self.chunks.scans[0].is_initial
        if scan.is_initial:
            self.rows_expected *= not is_end
            self.count_rows(len(rows))
        if table is None or not rows:
            return []
        source = self.source(table.id, now_ms()) | {"snapshot": "true" if scan.is_initial else "incremental"}
        records = snapshot_records(table, rows, source, self.offset)
        if scan.is_initial:
            mark_table(records, is_first=is_first, is_last=is_last, is_first_table=table.id == self._first_table)
            if is_end:
                mark(records[-1], "last")
        return records

    # Changes

    def emit(
        self,
        records: list[SourceRecord],
        table: Table[Any],
        operation: Operation,
        before: Any,
        after: Any,
        source: Json,
    ) -> None:
        """Append the records for a change. The rows are the values of the table's columns, or None."""
        config = self.config
        if self._signals and operation == "c" and table.id == self._signals and not self.is_replaying:
            try:
                for queued in on_signal(self.chunks, after, self.database.tables, _condition_of):
                    self._described.pop(queued, None)
            except ConnectError:
                records.clear()  # their offset would point after the signal
                raise
        if operation == "u" and config.skip_messages_without_change and before == after:
            return
        made = self.records_of(table, operation, before, after, source, self.now_ms)
        records += self.transactions.numbered(made, table.id, self.transaction_id()) if self.transactions else made

    def has_plain_inserts(self, table: Table[Any]) -> bool:
        """Return whether an insert only needs `Table.record`, instead of `note_change` and `emit`."""
        return self._has_plain_inserts and not self.chunks.scans and table.id != self._signals

    def note_change(self, table: Table[Any], operation: Operation, *rows: Row | None) -> None:
        """Keep rows that changed in the log out of a running snapshot. Call this before `emit`."""
        if table.identity and operation not in self.config.skipped_operations:
            for row in filter(None, rows):
                self.chunks.on_change(table, row)


def _condition_of(filters: list[Any]) -> str:
    return " AND ".join(f"({text})" for text in filters)


def mark_table(records: Sequence[SourceRecord], *, is_first: bool, is_last: bool, is_first_table: bool) -> None:
    """Mark the first and last record of a table in `source.snapshot`, with Debezium's precedence."""
    if is_first:
        mark(records[0], "first_in_data_collection")
    if is_last:
        mark(records[-1], "last_in_data_collection")
    if is_first and is_first_table:
        mark(records[0], "first")


def _shape(table: Table[Any] | None) -> Any:
    return table and (table.value_schema, table.identity)
