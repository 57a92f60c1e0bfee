"""The task of the MySQL and MariaDB connectors: a snapshot interleaved with the binary log, then only the log."""

from __future__ import annotations

import logging
import re
from collections.abc import Iterator
from contextlib import AbstractContextManager, closing, nullcontext, suppress
from typing import Any

from ottla.connect.api import ConfigError, ConnectError, Json, SourceRecord
from ottla.connect.connectors.changes.envelope import TableId, source_of
from ottla.connect.connectors.changes.log_task import LogTask
from ottla.connect.connectors.changes.task import WAIT_S, Batches
from ottla.connect.connectors.mysql import ddl
from ottla.connect.connectors.mysql.binary_log import BinaryLog, Incident, Item, Rows, Shortcut, Statement, UnreadCommit
from ottla.connect.connectors.mysql.columns import SOURCE, Table, quote
from ottla.connect.connectors.mysql.config import MySqlConfig
from ottla.connect.connectors.mysql.database import Database, PositionLost
from ottla.connect.connectors.mysql.dump import Dump
from ottla.connect.connectors.mysql.layouts import READ_AGAIN, Layouts
from ottla.connect.connectors.mysql.resumption import current, resumed
from ottla.connect.connectors.mysql.schema_changes import schema_change, table_change

log = logging.getLogger("ottla.connect.mysql")


def _names(statement: str, table: TableId) -> bool:
    return re.search(rf"(?<!\w){re.escape(table.table)}(?!\w)", statement.replace("``", "`"), re.IGNORECASE) is not None


def _retyped(old: Table | None, new: Table | None) -> list[str]:
    """Return the columns with another type or scale, whose values the server converts. Integers are one type."""

    def kinds(table: Table | None) -> dict[str, Any]:
        schemas = {column.name: column.schema for column in table.columns} if table else {}
        return {name: (s.name or s.type.rstrip("123468"), s.parameters.get("scale")) for name, s in schemas.items()}

    before = kinds(old)
    return [name for name, kind in kinds(new).items() if before.get(name, kind) != kind]


class MySqlTask(LogTask[MySqlConfig]):
    """The task of the MySQL and MariaDB sources.

    `BinaryLog` and `LogTask` describe the offset. Its `snapshot` is the table at which the initial snapshot resumes.
    """

    database: Database

    def explained(self) -> AbstractContextManager[None]:
        return nullcontext()  # `Database` and `Dump` translate their errors

    def connect(self, offset: Json) -> Json:
        config = self.config
        self.database = database = self.resources.enter_context(closing(Database(config)))
        database.check()
        if "file" not in offset or not str(offset.get("snapshot") or "[").startswith("["):
            offset = {}  # Debezium did not finish its snapshot
        try:
            start = resumed(config, database, offset) if offset else current(config, database)
        except PositionLost as error:
            if config.snapshot_mode != "when_needed":
                raise
            log.warning("%s. Reading all rows again", error.problem)
            offset, start = {}, current(config, database)
        tables = [table for table in database.tables() if self.describe(table)]
        if not tables:
            log.warning("there is no table to read: check the include lists and the grants of database.user")
        for table in database.with_unlogged_cascades(tables):
            log.warning("the server does not log the changes that the foreign keys of %s make to its rows", table)
        initial = tables if offset.get("snapshot") or (not offset and config.takes_snapshot) else []
        self.rows_expected = database.estimate(initial) if initial else 0
        self._layouts = Layouts(config, database, self.describe)
        self._shortcut = Shortcut(config.max_batch_size, self.source)
        self._log = BinaryLog(
            start, self._layouts, self._shortcut, is_mariadb=database.is_mariadb, reports_ends=bool(self.transactions)
        )

        self._items: Iterator[Item] = iter(())
        self._is_takeover = bool(offset) and "server" not in offset
        shared = source_of("mariadb" if database.is_mariadb else "mysql", config.topic_prefix, "", 0, row=0)
        self._source = {**dict.fromkeys(SOURCE.field_schemas), **shared, "snapshot": config.streaming_mark}
        return {**self._log.offset, **self.plan(offset, initial)}

    def _run(self) -> Batches:
        binary_log = self._log
        gtids = binary_log.gtids if str(binary_log.gtids) else None  # older files may be from before GTIDs were enabled
        self._dump = Dump(self.config, *binary_log.committed, gtids)
        self.resources.callback(self._dump.close)
        binary_log.checksum_size = 4 * self._dump.has_checksums
        yield from self.follow()
        yield from super()._run()

    def log_position(self) -> int:
        return self._log.position

    def log_offset(self) -> Json:
        return self._log.offset

    def transaction_id(self) -> str:
        return self._log.gtid or "file={},pos={}".format(*self._log.committed)

    def source(self, table: TableId, ts_ms: int | None = None) -> dict[str, Any]:
        at, source = self._log, self._source.copy()
        ts_us, source["pos"] = (at.time_us, at.start) if ts_ms is None else (ts_ms * 1000, at.end)
        source["ts_ms"], source["ts_us"], source["ts_ns"] = ts_us // 1000, ts_us, ts_us * 1000
        source["db"], source["table"] = table
        source["server_id"], source["gtid"] = at.server_id, at.gtid
        source["thread"], source["file"] = at.thread, at.file
        return source

    def read_log(self, records: list[SourceRecord]) -> bool:
        limit, ms, at = self.config.max_batch_size, self.now_ms, self._log
        self._shortcut.records, self._shortcut.now_ms, plain = records, ms, self._shortcut.layouts
        plain.clear()
        for item in self._items:
            if isinstance(item, Statement):
                records += self._on_ddl(item) if item.is_ddl else self._reject_statement(item)
                plain.clear()
                continue  # the source offset moves past this statement with the next item
            if isinstance(item, UnreadCommit | Incident):
                self._on_gap(item)
                plain.clear()
                continue
            if item is None:
                if self.transactions:
                    records += self.transactions.end(self._log.time_us // 1000)
            else:
                layout, changes, delivered = item
                table = layout.table
                source = self.source(table.id)
                if changes[0][0] != "c" or delivered or layout.is_versioned or not self.has_plain_inserts(table):
                    self._on_rows(records, item, source)
                    if self.chunks.scans:  # a signal may have started a snapshot
                        plain.clear()
                else:
                    record, converted = table.record, table.converted
                    for index, (_, _, row) in enumerate(changes):
                        source["row"] = index
                        records.append(record("c", None, converted(row), source.copy(), ms))
                    if len(changes) == 1:
                        plain.add(layout)
            if len(records) >= limit:
                return True
        self._dump.consume(at.consumed)
        at.consumed = 0
        if (packets := self._dump.receive(0 if records else WAIT_S)) is None:
            return False
        self._items = at.read(packets)
        return True

    def _on_rows(self, records: list[SourceRecord], rows: Rows, source: Json) -> None:
        layout, changes, delivered = rows
        table = layout.table
        for at, (operation, before, after) in enumerate(changes):
            if self.chunks.scans:
                self.note_change(table, operation, table.row(before), table.row(after))
            self.is_replaying = at < delivered
            self.emit([] if self.is_replaying else records, table, operation, before, after, {**source, "row": at})

    def _on_gap(self, gap: UnreadCommit | Incident) -> None:
        if isinstance(gap, Incident):
            is_wanted, cause = self.config.snapshot_on_column_change, "the log lacks changes"
        else:
            is_wanted = not self._is_takeover  # otherwise Debezium has read its changes
            cause = f"the XA transaction {gap.xid} was prepared before the snapshot and is committed only now"
        tables = self.database.tables() if is_wanted and self.config.takes_snapshot else ()
        if again := [table for table in tables if not self.config.has_signals(table) and self.chunks.read_again(table)]:
            text = "%s: reading %d tables again. `ottla connect verify` names the rows that were deleted"
            log.warning(text, cause, len(again))

    def _on_ddl(self, statement: Statement) -> list[SourceRecord]:
        changes, records = ddl.parse(statement.text, statement.database), list[SourceRecord]()
        self._layouts.on_ddl(changes)
        origins = [change.origin for change in changes if change.kind == "ALTER"]
        altered = [change.table for change in changes if change.kind == "ALTER" and self.config.wants(change.table)]
        earlier = {table: self._described.get(table) for table in altered}
        for table_id in altered if self.config.snapshot_on_column_change else ():
            with suppress(ConfigError):  # the server logs a statement before the catalog shows its result
                self.database.check_grant(table_id)
        changed = {table.table.lower() for table in (*origins, *(change.table for change in changes)) if table}
        for table_id in [table for table in self._described if _names(statement.text, table)]:
            if changes and table_id.table.lower() not in changed:  # the catalog may be ahead of the cached definition
                self.chunks.on_altered(table_id)
                continue
            self.on_altered(table_id)
            self.describe(table_id)  # describe it now, before later DDL statements change the catalog again
        for change in changes:
            if change.changes_rows and self.config.wants(change.table):
                text = "%s adds or removes rows of %s without logging them. `ottla connect verify` names them"
                log.warning(text, statement.text, change.table)
            if change.kind == "ALTER" and change.origin is not None and change.origin != change.table:
                self.chunks.on_renamed(change.origin, change.table if self.config.wants(change.table) else None)
                # gh-ost and pt-online-schema-change replace a table with a migrated copy.
                if change.table in altered and (change.table in origins or not self.config.wants(change.origin)):
                    self.on_migrated(change.table, [f"those of {change.origin}, which was renamed to it"])
            elif change.kind == "TRUNCATE" and (table := self.describe(change.table)):
                self.emit(records, table, "t", None, None, self.source(table.id))
            if change.table in altered:
                names = [*change.filled, *_retyped(earlier[change.table], self._described.get(change.table))]
                if names := [name for name in names if self.config.wants_column(change.table, name)]:
                    self.on_migrated(change.table, names)
        if self.config.include_schema_changes:
            records += self._schema_changes(statement, changes)
        return records

    def _schema_changes(self, statement: Statement, changes: list[ddl.TableChange]) -> list[SourceRecord]:
        config, records = self.config, []
        is_selective = config.schema_history_internal_store_only_captured_tables_ddl
        if not changes and (
            not is_selective or any(t and _names(statement.text, t.id) for t in self._described.values())
        ):
            records.append(schema_change(config, self.source(TableId(statement.database, "")), statement.text, []))
        for change in changes:
            if change.kind != "TRUNCATE" and (not is_selective or config.wants(change.table)):
                is_dropped = change.kind == "DROP"
                text = "DROP TABLE " + ".".join(map(quote, change.table)) if is_dropped else statement.text
                table = None if is_dropped else self.describe(change.table)
                described = table_change(change, table, self.database.default_charset(table.id) if table else None)
                records.append(schema_change(config, self.source(change.table), text, [described]))
        return records

    def _reject_statement(self, statement: Statement) -> list[SourceRecord]:
        changed = {str(table).lower() for table in ddl.changed_by(statement.text, statement.database)}
        for table in self.database.tables():
            if str(table).lower() in changed:
                raise ConnectError(
                    f"The binary log holds a statement instead of the rows that it changed in {table}. Keep sessions "
                    f"from setting binlog_format to STATEMENT or MIXED, {READ_AGAIN}"
                )
        return []
