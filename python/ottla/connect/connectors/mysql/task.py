"""The task of the MySQL and MariaDB connectors: a snapshot while the binary log goes on, then the log alone."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from ottla.connect.api import INT64, STRING, ConnectError, SourceRecord, SourceTask, array, optional, struct
from ottla.connect.connectors.changes.envelope import Change, Row, TableId, records_of
from ottla.connect.connectors.mysql.binary_log import (
    BinaryLog,
    Committed,
    OtherRows,
    RowsChanged,
    Start,
    StatementLogged,
    TablesChanged,
)
from ottla.connect.connectors.mysql.columns import SOURCE, Table
from ottla.connect.connectors.mysql.config import MySqlConfig
from ottla.connect.connectors.mysql.database import Database
from ottla.connect.connectors.mysql.snapshot import Position, Progress, Snapshot

_NO_SNAPSHOT = ("no_data", "never", "schema_only")
_SCHEMA_CHANGE = struct(
    {"source": SOURCE, "ts_ms": INT64, "databaseName": optional(STRING), "ddl": STRING, "tableChanges": array(STRING)},
    name="io.debezium.connector.mysql.SchemaChangeValue",
)
_SCHEMA_CHANGE_KEY = struct({"databaseName": STRING}, name="io.debezium.connector.mysql.SchemaChangeKey")


class MySqlTask(SourceTask[MySqlConfig]):
    """Offsets are {file, pos, gtids} of the last transaction that is over, {events, rows} of the next one that were
    written, and {snapshot, snapshot_key}, the table and key behind which the snapshot goes on.
    """

    def start(self) -> None:
        self._database = Database(self.config)
        self._log: BinaryLog | None = None
        self._tables: dict[TableId, Table | None] = {}
        self._whole: Iterator[list[Row]] | None = None
        self._whole_table: Table | None = None
        self._database.check()
        self._server_id = int(self._database.query("SELECT @@server_id")[0][0])
        offset = dict(self.context.offset({"server": self.config.topic_prefix}))
        begin = self._begin(offset)
        self._events_to_skip, self._rows_to_skip = int(offset.get("events", 0)), int(offset.get("rows", 0))
        self._events, self._rows = 0, 0
        self._committed, self._gtids = begin.position, begin.gtids
        self._total, self._done = 0, 0
        if not self._snapshot.is_done:
            self._total = self._database.estimate(self._database.tables())
        if not offset:
            self.context.begin_at({"server": self.config.topic_prefix}, self._offset(self._snapshot.progress))
        self._log = BinaryLog(self.config, begin, self._describe, is_mariadb=self._database.is_mariadb)

    def stop(self) -> None:
        if log := getattr(self, "_log", None):
            log.close()
        if database := getattr(self, "_database", None):
            database.close()

    def _begin(self, offset: dict[str, Any]) -> Start:
        """Where the log is read from, and what is left of the snapshot. Forgets an offset that does not count."""
        mode, database = self.config.snapshot_mode, self._database
        is_known = "file" in offset and offset.get("snapshot") is not True  # of Debezium: its snapshot was not complete
        if is_known and mode == "when_needed" and offset.get("gtids") is None and not database.has_log(offset["file"]):
            is_known = False
        if is_known and mode != "always":
            progress = self._progress(offset)
            self._snapshot = Snapshot([] if progress is None else database.tables(), progress)
            return Start(Position.of(offset["file"], int(offset["pos"])), offset.get("gtids"))
        offset.clear()
        start = Start(database.position(), database.gtids())
        self._snapshot = Snapshot([] if mode in _NO_SNAPSHOT else database.tables())
        return start

    def _progress(self, offset: Mapping[str, Any]) -> Progress | None:
        if not offset.get("snapshot"):
            return None
        table_id = TableId(*json.loads(offset["snapshot"]))
        table, key = self._describe(table_id), offset.get("snapshot_key")
        if table is None or not key:
            return Progress(table_id, None)
        return Progress(
            table_id, tuple(table.by_name[n].key_value(v) for n, v in zip(table.key, json.loads(key), strict=True))
        )

    def _describe(self, table: TableId) -> Table | None:
        if table not in self._tables:
            self._tables[table] = self._database.describe(table)
        return self._tables[table]

    def poll(self) -> Sequence[SourceRecord]:
        assert self._log is not None
        if self._whole is not None:
            return self._next_of_whole()
        self._read_chunk()
        records: list[SourceRecord] = []
        until = time.monotonic() + 0.5  # a busy log is never silent
        while len(records) < self.config.max_batch_size and time.monotonic() < until:
            if chunk := self._take_chunk():
                records += chunk
                break
            if self._snapshot.is_done and self.config.snapshot_mode == "initial_only":
                if not records:
                    time.sleep(0.5)
                break
            event = self._log.read()
            match event:
                case RowsChanged():
                    records += self._changed(event)
                case OtherRows():
                    self._events += 1
                case TablesChanged():
                    self._commit()
                    records += self._tables_changed(event)
                case StatementLogged():
                    self._refuse(event)
                case Committed():
                    self._commit()
                case None:
                    if self._log.is_idle:
                        break
        return records

    # The snapshot

    def _read_chunk(self) -> None:
        chunk = self._snapshot.next_chunk()
        if chunk is None:
            return
        table = self._describe(chunk.table)
        if table is None:  # it was dropped
            self._snapshot.skip_table()
        elif not table.key or any(table.by_name[n].data_type in ("enum", "set") for n in table.key):
            # Servers sort ENUM and SET by number, and compare them with a text as texts.
            self._whole, self._whole_table = self._database.read_all(table, self.config.max_batch_size), table
        else:
            limit = self.config.incremental_snapshot_chunk_size
            rows = self._database.read(table, chunk, limit)
            self._snapshot.on_chunk(table, rows, self._database.position(), is_last=len(rows) < limit)

    def _take_chunk(self) -> list[SourceRecord]:
        assert self._log is not None
        before = self._snapshot.next_table
        rows, progress = self._snapshot.take(self._log.position)
        if not rows or before is None:
            return []
        table = self._describe(before)
        assert table is not None
        self._report(len(rows))
        return [self._read_record(table, row, then) for row, then in zip(rows, progress, strict=True)]

    def _next_of_whole(self) -> list[SourceRecord]:
        """More of a table without a key. It begins anew after an interruption, since nothing says where it was."""
        assert self._whole is not None
        assert self._whole_table is not None
        table, rows = self._whole_table, next(self._whole, None)
        if rows is None:
            self._whole = self._whole_table = None
            self._snapshot.skip_table()
            return []
        self._report(len(rows))
        return [self._read_record(table, row, Progress(table.id, None)) for row in rows]

    def _report(self, rows: int) -> None:
        self._done += rows
        self.context.report_progress(self._done, max(self._total, self._done), what="rows")

    def _read_record(self, table: Table, row: Row, progress: Progress | None) -> SourceRecord:
        now_ms = time.time_ns() // 1_000_000
        source = self._source(table.id, now_ms // 1000 * 1000, snapshot="last" if progress is None else "true")
        (record,) = records_of(
            Change(table, "r", None, row, source),
            now_ms=now_ms,
            offset=self._offset(progress),
            tombstones=False,
        )
        return record

    # The log

    def _changed(self, event: RowsChanged) -> list[SourceRecord]:
        self._events += 1
        if self._events <= self._events_to_skip:
            return []
        table, records = event.table, list[SourceRecord]()
        if table.key:
            keys = [table.key_of(row) for change in event.rows for row in change if row is not None]
            self._snapshot.on_change(table.id, keys)
        now_ms = time.time_ns() // 1_000_000
        skipped, self._rows_to_skip, self._events_to_skip = self._rows_to_skip, 0, 0
        for index, (before, after) in enumerate(event.rows):
            if index < skipped:
                continue
            is_last = index + 1 == len(event.rows)
            self._rows = 0 if is_last else index + 1
            source = self._source(table.id, event.time_s * 1000, row=index)
            offset = self._offset(self._snapshot.progress, events=self._events - (0 if is_last else 1))
            records += records_of(
                Change(table, event.operation, before, after, source),
                now_ms=now_ms,
                offset=offset,
                tombstones=self.config.tombstones_on_delete,
            )
        return records

    def _commit(self) -> None:
        assert self._log is not None
        self._committed, self._gtids = self._log.position, self._log.gtids
        self._events = self._rows = self._events_to_skip = self._rows_to_skip = 0

    def _tables_changed(self, event: TablesChanged) -> list[SourceRecord]:
        if (waiting := self._snapshot.next_table) is not None:
            self._snapshot.on_truncated(waiting)
        self._tables.clear()
        if not self.config.include_schema_changes:
            return []
        now_ms = time.time_ns() // 1_000_000
        source = self._source(TableId(event.database, ""), event.time_s * 1000)
        return [
            SourceRecord(
                topic=self.config.topic_prefix,
                partition=0,
                key={"databaseName": event.database},
                key_schema=_SCHEMA_CHANGE_KEY,
                value={
                    "source": source,
                    "ts_ms": now_ms,
                    "databaseName": event.database,
                    "ddl": event.statement,
                    "tableChanges": [],
                },
                value_schema=_SCHEMA_CHANGE,
                source_partition={"server": self.config.topic_prefix},
                source_offset=self._offset(self._snapshot.progress),
            )
        ]

    def _refuse(self, event: StatementLogged) -> None:
        if event.database in {table.database for table in self._database.tables()}:
            raise ConnectError(
                f"The binary log holds a statement instead of the rows that it changed: {event.statement[:200]!r}. "
                "Some session has set binlog_format to STATEMENT or MIXED. Read all rows again (snapshot.mode=always "
                "for one start)."
            )

    # What stands in records

    def _offset(self, progress: Progress | None, *, events: int = 0) -> dict[str, Any]:
        offset: dict[str, Any] = {"file": self._committed.file, "pos": self._committed.offset}
        if self._gtids is not None:
            offset["gtids"] = self._gtids
        if events or self._rows:
            offset |= {"events": events, "rows": self._rows}
        if progress is not None:
            offset["snapshot"] = json.dumps([progress.table.database, progress.table.table])
            if progress.after is not None and (table := self._describe(progress.table)) is not None:
                names = zip(table.key, progress.after, strict=True)
                offset["snapshot_key"] = json.dumps([table.by_name[n].key_text(v) for n, v in names])
        return offset

    def _source(self, table: TableId, ts_ms: int, *, row: int = 0, snapshot: str = "false") -> dict[str, Any]:
        assert self._log is not None
        position = self._log.position
        return {
            "version": "ottla",
            "connector": "mariadb" if self._database.is_mariadb else "mysql",
            "name": self.config.topic_prefix,
            "ts_ms": ts_ms,
            "snapshot": snapshot,
            "db": table.database,
            "sequence": None,
            "ts_us": ts_ms * 1000,
            "ts_ns": ts_ms * 1_000_000,
            "table": table.table or None,
            "server_id": self._server_id,
            "gtid": self._log.gtid,
            "file": position.file,
            "pos": position.offset,
            "row": row,
            "thread": None,
            "query": None,
        }
