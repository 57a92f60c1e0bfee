"""The task of the Oracle source."""

from __future__ import annotations

import json
import logging
import re
import time
from collections.abc import Sequence
from contextlib import closing
from functools import cache
from typing import Final

from ottla.connect.api import ConfigError, ConnectError, Json, SourceRecord
from ottla.connect.connectors.changes.envelope import Change, TableId, snapshot_records, source_of
from ottla.connect.connectors.changes.task import WAIT_S, Batches, TablesTask, now_ms
from ottla.connect.connectors.oracle.config import OracleConfig
from ottla.connect.connectors.oracle.database import Database, explained
from ottla.connect.connectors.oracle.doctor import require
from ottla.connect.connectors.oracle.redo import LogMissing, parse
from ottla.connect.connectors.oracle.transactions import DDL, Mined, Place, Transactions

log = logging.getLogger("ottla.connect.oracle")

_LAST_XID: Final = "~"
"""Sorts after every transaction id."""


class OracleTask(TablesTask[OracleConfig]):
    """The task of the Oracle source.

    With LogMiner, the offset has `scn`, after which mining resumes, and the `Place` of the last change. With polling,
    it has an entry for each table: the sort key of the last row, or the SCN before the last scan.
    """

    explained = staticmethod(explained)

    def connect(self, offset: Json) -> Json:
        config = self.config
        mode: Json = {"mode": config.capture_mode}
        if offset and offset.get("mode") != config.capture_mode:
            raise ConfigError("capture.mode", "The offsets belong to another capture.mode or connector: reset them")
        require(config)
        self._database = self.resources.enter_context(closing(Database(config)))
        self._describe = cache(self._database.describe)
        if config.capture_mode != "column":  # a new incarnation uses the same SCNs for other changes
            mode = {**mode, "resetlogs_scn": (incarnation := self._database.resetlogs_scn())}
            if offset.get("resetlogs_scn", incarnation) != incarnation:
                reset = f"The database was opened with RESETLOGS at SCN {incarnation}, after a flashback or a restore"
                if config.snapshot_mode != "when_needed":
                    raise ConnectError(f"{reset}. Set snapshot.mode=always for one start to read all rows again.")
                log.warning("%s: reading all rows again", reset)
                offset = {}
        if config.capture_mode != "logminer":
            return offset or mode
        self._root = root = self.resources.enter_context(closing(Database(config, is_root=True)))
        if offset and config.snapshot_mode == "when_needed":
            try:
                root.logs(offset["scn"] + 1, offset["scn"] + 1)
            except LogMissing:
                log.warning("the redo logs after SCN %d are gone: reading all rows again", offset["scn"])
                offset = {}
        scn = root.oldest_open_scn() - 1  # query this first: a transaction may commit right after the snapshot's SCN
        place = Place(root.current_scn(), _LAST_XID, 0)
        return offset or {**mode, "scn": scn, **place._asdict(), "snapshot": config.takes_snapshot}

    def _source(self, table: TableId, ts_ms: int, scn: int | None, place: Place | None = None) -> Json:
        config = self.config
        own = {"schema": table.database, "table": table.table, "scn": scn and str(scn)}
        own |= {"txId": place and place.xid.lower(), "commit_scn": place and str(place.commit_scn)}
        name = config.database_pdb_name or config.database_dbname
        return source_of("oracle", config.topic_prefix, name, ts_ms, snapshot=bool(self.offset.get("snapshot")), **own)

    def snapshot(self) -> Batches:
        sizes, scn = self._database.tables(), self.offset["commit_scn"]
        left = self.tables_left(sizes)
        self.rows_expected = sum(sizes[table] for table in left)
        for table_id, after in left.items():
            table = self._describe(table_id)
            for rows, last in self._database.read(table, json.loads(after or "null"), as_of=scn):
                yield self.on_rows(table, rows, self._source(table_id, now_ms(), scn), json.dumps(last))

    def changes(self) -> Batches:
        if self.config.mines:
            yield from self._mine()
        while True:
            for table in self._database.tables():
                yield from self._poll_table(table)
            yield from self._pause()

    def _pause(self) -> Batches:
        until = time.monotonic() + self.config.poll_interval_ms / 1000
        yield []
        while (left := until - time.monotonic()) > 0:
            time.sleep(min(left, WAIT_S))
            yield []

    def _poll_table(self, table_id: TableId) -> Batches:
        database, table, name = self._database, self._database.describe(table_id), str(table_id)
        source = self._source(table_id, now_ms(), None)
        if self.config.capture_mode == "column":
            for rows, last in database.read(
                table, json.loads(self.offset.get(name, "null")), by=self.config.poll_column
            ):
                self.offset = {**self.offset, name: json.dumps(last)}
                yield snapshot_records(table, rows, source, self.offset)
            return
        # An interrupted scan resumes after its last row, and keeps the SCN from before its first row.
        since, began, after = json.loads(self.offset.get(name, "[0, null, null]"))
        began = began or database.current_scn()
        for rows, last in database.read(table, after, since=since):
            self.offset = {**self.offset, name: json.dumps([since, began, last])}
            yield snapshot_records(table, rows, source, self.offset)
        self.offset = {**self.offset, name: json.dumps([began, None, None])}

    def _mine(self) -> Batches:
        @cache
        def wants(table: TableId) -> bool:
            return self.config.wants(table) and table.database not in maintained

        maintained = {
            name for (name,) in self._database.query("SELECT USERNAME FROM ALL_USERS WHERE ORACLE_MAINTAINED = 'Y'")
        }
        transactions = self.resources.enter_context(closing(Transactions(wants)))
        mined, written = self.offset["scn"], Place(*(self.offset[name] for name in Place._fields))
        while True:
            end = self._root.written_scn()
            while mined < end:
                first, mined = mined + 1, min(end, mined + self.config.log_mining_batch_size_max)
                records: list[SourceRecord] = []
                for place, row in transactions.committed(self._root.mine(first, mined)):
                    if place > written:
                        self.offset = {**self.offset, **place._asdict()}
                        records += self._records(place, row)
                    if len(records) >= self.config.max_batch_size:
                        yield records
                        records = []
                self.offset = {**self.offset, "scn": transactions.restart_scn(mined)}
                yield records
            yield from self._pause()

    def _records(self, place: Place, row: Mined) -> Sequence[SourceRecord]:
        table_id, sql = TableId(row.owner, row.table), row.sql or ""
        source = self._source(table_id, row.time_ms, row.scn, place)
        if row.operation == DDL:
            self._describe.cache_clear()
            if sql.lower().split()[:2] != ["truncate", "table"]:
                return ()
            return self.on_change(Change(self._describe(table_id), "t", None, None, source))
        table = self._describe(table_id)
        try:
            operation, before, after = parse(sql)
            logged = after or before or {}
            if not table.columns or any(re.fullmatch(r"COL \d+", name) for name in logged.keys() - table.by_name):
                raise ValueError("the table has changed since, and LogMiner knows only the current columns")
            if missing := [c.name for c in table.columns if not c.schema.optional and c.name not in logged]:
                raise ValueError(f"it lacks {missing[0]}; the table needs ADD SUPPLEMENTAL LOG DATA (ALL) COLUMNS")
        except ValueError as error:
            raise ConnectError(
                f"The change of {table_id} at SCN {row.scn} (LogMiner's status {row.status}) cannot be read: {error}. "
                "Set snapshot.mode=always for one start, or put the table in table.exclude.list."
            ) from error
        return self.on_change(Change(table, operation, before, after, source))
