"""The task of the MySQL and MariaDB connectors: a snapshot interleaved with the binary log, then only the log."""

from __future__ import annotations

import json
import logging
import re
import time
from contextlib import AbstractContextManager, closing, nullcontext
from typing import Any, Final

from ottla.connect.api import INT64, STRING, ConnectError, Json, SourceRecord, array, optional, struct
from ottla.connect.connectors.changes.envelope import Change, Row, TableId, snapshot_records, source_of
from ottla.connect.connectors.changes.task import WAIT_S, Batches, TablesTask, now_ms
from ottla.connect.connectors.mysql.binary_log import (
    READ_AGAIN,
    BinaryLog,
    Committed,
    Event,
    RowsChanged,
    StatementLogged,
    TablesChanged,
)
from ottla.connect.connectors.mysql.columns import SOURCE, Table, key_text
from ottla.connect.connectors.mysql.config import MySqlConfig
from ottla.connect.connectors.mysql.database import Database
from ottla.connect.connectors.mysql.snapshot import Position, Progress, Snapshot

log = logging.getLogger("ottla.connect.mysql")

_SCHEMA_CHANGE: Final = struct(
    {"source": SOURCE, "ts_ms": INT64, "databaseName": optional(STRING), "ddl": STRING, "tableChanges": array(STRING)},
    name="io.debezium.connector.mysql.SchemaChangeValue",
)
_SCHEMA_CHANGE_KEY: Final = struct({"databaseName": STRING}, name="io.debezium.connector.mysql.SchemaChangeKey")
_TRUNCATE: Final = re.compile(r"TRUNCATE\s+(?:TABLE\s+)?(?:(`[^`]+`|[\w$]+)\s*\.\s*)?(`[^`]+`|[\w$]+)", re.IGNORECASE)


def _names(statement: str, table: TableId) -> bool:
    return re.search(rf"(?<!\w){re.escape(table.table)}(?!\w)", statement.replace("``", "`"), re.IGNORECASE) is not None


class MySqlTask(TablesTask[MySqlConfig]):
    """The task of the MySQL and MariaDB sources.

    In the offset, `file`, `pos` and `gtids` point after the last complete transaction, and `events` counts the events
    read of the next one. `snapshot` and `snapshot_key` are the table and key after which the snapshot resumes.
    """

    def explained(self) -> AbstractContextManager[None]:
        return nullcontext()  # `Database` and `BinaryLog` translate their errors

    def connect(self, offset: Json) -> Json:
        self._database = database = self.resources.enter_context(closing(Database(self.config)))
        database.check()
        self._server_id = int(database.query("SELECT @@server_id")[0][0])
        # A `snapshot` of True or "INITIAL" marks a snapshot that Debezium did not finish.
        is_known = "file" in offset and offset.get("snapshot") not in (True, "INITIAL")
        if is_known and self.config.snapshot_mode == "when_needed" and not database.has_log(offset["file"]):
            log.warning("the server no longer has %s: reading all rows again", offset["file"])
            is_known = False
        if is_known:
            self._committed, self._gtids = Position.of(offset["file"], int(offset["pos"])), offset.get("gtids")
        else:
            offset, (self._committed, self._gtids) = {}, database.committed()
        self._tables = {table: database.describe(table) for table in database.tables()}
        if not self._tables:
            log.warning("there is no table to read: check the include lists and the grants of database.user")
        progress = self._progress(offset)
        left = list(self._tables) if progress or (not is_known and self.config.takes_snapshot) else []
        self._snapshot = Snapshot(left, progress)
        self.rows_expected = database.estimate(left) if left else 0
        self._events, self._events_to_skip = 0, int(offset.get("events", 0))
        self._log = BinaryLog(self.config, self._committed, self._gtids, self._describe, is_mariadb=database.is_mariadb)
        self.resources.callback(self._log.close)
        return self._update_offset()

    def _progress(self, offset: Json) -> Progress | None:
        if not offset.get("snapshot"):
            return None
        table_id = TableId(*json.loads(offset["snapshot"]))
        table, key = self._describe(table_id), json.loads(offset.get("snapshot_key", "[]"))
        if table is None or not key or len(key) != len(table.key):
            return Progress(table_id, None)
        return Progress(table_id, tuple(table.by_name[n].key_value(v) for n, v in zip(table.key, key, strict=True)))

    def _describe(self, table: TableId) -> Table | None:
        if table not in self._tables:
            self._tables[table] = self._database.describe(table)
        return self._tables[table]

    def _run(self) -> Batches:
        while self.follows or not self._snapshot.is_done:
            yield from self._read_chunk()
            yield self._follow()
        yield from super()._run()

    def _follow(self) -> list[SourceRecord]:
        """Read the log until a batch is full or the pending chunk can be emitted."""
        records: list[SourceRecord] = []
        until = time.monotonic() + WAIT_S  # a busy log never goes idle
        while len(records) < self.config.max_batch_size and time.monotonic() < until:
            if chunk := self._snapshot.take(self._log.position):
                return records + self._snapshot_records(*chunk)
            if event := self._log.read():
                records += self._on_event(event)
            elif self._log.is_idle:
                if not self._events_to_skip and not self._log.is_in_transaction:
                    self._commit()  # the log may be in a new file
                break
        if records:
            records[-1].source_offset = self.offset
        return records

    # The snapshot

    def _read_chunk(self) -> Batches:
        if (chunk := self._snapshot.next_chunk()) is None:
            return
        table = self._describe(chunk.table)
        if table is None:  # it was dropped
            self._snapshot.skip_table()
            self._update_offset()
        elif not table.key or any(table.by_name[n].data_type in ("enum", "set", "bit") for n in table.key):
            # Servers sort these types by number and compare them as text, so chunks cannot follow such a key.
            held: list[Row] = []
            for rows in self._database.read_all(table, self.config.max_batch_size):
                if held:
                    yield self._snapshot_records(table, held)
                held = rows
            self._snapshot.skip_table()
            yield self._snapshot_records(table, held)
        else:
            limit = self.config.incremental_snapshot_chunk_size
            rows = self._database.read(table, chunk, limit)
            self._snapshot.on_chunk(table, rows, self._database.position(), is_last=len(rows) < limit)

    def _snapshot_records(self, table: Table, rows: list[Row]) -> list[SourceRecord]:
        source = self._source(table.id, now_ms(), snapshot=True)
        records = snapshot_records(table, rows, source, self._update_offset())
        if self._snapshot.is_done:
            self.rows_expected = 0
            for last in records[-1:]:
                last.value["source"] = {**source, "snapshot": "last"}
        self.count_rows(len(rows))
        return records

    # The log

    def _on_event(self, event: Event) -> list[SourceRecord]:
        if isinstance(event, StatementLogged):
            self._reject_statement(event)
        if isinstance(event, Committed) or not self._log.is_in_transaction:
            self._commit()
        else:
            self._events += 1
            if self._events <= self._events_to_skip:
                return []
            self._update_offset()
        if isinstance(event, RowsChanged):
            return self._rows_changed(event)
        return self._tables_changed(event) if isinstance(event, TablesChanged) else []

    def _rows_changed(self, event: RowsChanged) -> list[SourceRecord]:
        table, records = event.table, list[SourceRecord]()
        if table.key and not self._snapshot.is_done and event.operation not in self.config.skipped_operations:
            self._snapshot.on_change(table.id, [table.key_of(row) for change in event.rows for row in change if row])
        source = self._source(table.id, event.time_s * 1000)
        for index, (before, after) in enumerate(event.rows):
            records += self.on_change(Change(table, event.operation, before, after, {**source, "row": index}))
        return records

    def _commit(self) -> None:
        self._committed, self._gtids = self._log.position, self._log.gtids
        self._events = self._events_to_skip = 0
        self._update_offset()

    def _tables_changed(self, event: TablesChanged) -> list[SourceRecord]:
        records: list[SourceRecord] = []
        for named in [table for table in self._tables if _names(event.statement, table)]:
            self._snapshot.on_truncated(named)
            self._tables[named] = self._database.describe(named)
        if found := _TRUNCATE.match(event.statement):
            named = TableId((found[1] or event.database).strip("`"), found[2].strip("`"))
            if self.config.wants(named) and (table := self._describe(named)):
                records += self.on_change(Change(table, "t", None, None, self._source(named, event.time_s * 1000)))
        if self.config.include_schema_changes:
            key, source = (
                {"databaseName": event.database},
                self._source(TableId(event.database, ""), event.time_s * 1000),
            )
            records.append(
                SourceRecord(
                    topic=self.config.topic_prefix,
                    partition=0,
                    key=key,
                    key_schema=_SCHEMA_CHANGE_KEY,
                    value={"source": source, "ts_ms": now_ms(), **key, "ddl": event.statement, "tableChanges": []},
                    value_schema=_SCHEMA_CHANGE,
                    source_partition=self.config.partition,
                    source_offset=self.offset,
                )
            )
        return records

    def _reject_statement(self, event: StatementLogged) -> None:
        for table in self._database.tables():
            if _names(event.statement, table) and (
                table.database == event.database or table.database in event.statement
            ):
                raise ConnectError(
                    f"The binary log holds a statement instead of the rows that it changed in {table}. Keep sessions "
                    f"from setting binlog_format to STATEMENT or MIXED, {READ_AGAIN}"
                )

    # Offsets and sources

    def _update_offset(self) -> Json:
        """Bring `offset` up to date."""
        offset: dict[str, Any] = {"file": self._committed.file, "pos": self._committed.offset}
        if self._gtids is not None:
            offset["gtids"] = self._gtids
        if events := max(self._events, self._events_to_skip):
            offset["events"] = events
        if progress := self._snapshot.progress:
            offset["snapshot"] = json.dumps(progress.table)
            if progress.after is not None:
                offset["snapshot_key"] = json.dumps([key_text(value) for value in progress.after])
        self.offset = offset
        return offset

    def _source(self, table: TableId, ts_ms: int, *, snapshot: bool = False) -> Json:
        at, kind = self._log.position, "mariadb" if self._database.is_mariadb else "mysql"
        own = {"table": table.table or None, "server_id": self._server_id, "gtid": self._log.gtid, "file": at.file}
        own |= {"pos": at.offset, "row": 0, "thread": None, "query": None}
        return source_of(kind, self.config.topic_prefix, table.database, ts_ms, snapshot=snapshot, **own)
