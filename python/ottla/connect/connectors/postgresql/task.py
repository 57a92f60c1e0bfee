"""The task of the PostgreSQL source."""

from __future__ import annotations

import json
import logging
import time
from collections.abc import Sequence
from contextlib import closing

from ottla.connect.api import ConfigError, ConnectError, Json, SourceRecord
from ottla.connect.connectors.changes.envelope import Change, PlainColumn, Table, TableId, source_of
from ottla.connect.connectors.changes.task import LOST, WAIT_S, Batches, TablesTask, now_ms
from ottla.connect.connectors.postgresql.config import PostgresConfig
from ottla.connect.connectors.postgresql.database import Database, explained, open_connection
from ottla.connect.connectors.postgresql.pgoutput import Begin, Commit, Relation, RowChanged, decode
from ottla.connect.connectors.postgresql.replication import Replication

log = logging.getLogger("ottla.connect.postgresql")


class PostgresTask(TablesTask[PostgresConfig]):
    """The task of the PostgreSQL source.

    In the offset, `lsn_commit` points after the last complete transaction. `transaction` is the commit position of the
    next one, and `changes` is the number of its changes that were read.
    """

    explained = staticmethod(explained)

    def connect(self, offset: Json) -> Json:
        config, enter = self.config, self.resources.enter_context
        self._database = database = Database(config, enter(closing(open_connection(config))))
        self._replication = Replication(
            enter(closing(open_connection(config, replication="database"))), config.slot_name
        )
        self._exported: str | None = None
        database.check()
        if self.context.is_preview or config.snapshot_mode == "initial_only":  # an unread slot fills the server's disk
            self._wanted, self.follows = database.tables(), False
            return offset or {"lsn_commit": 0, "snapshot": True}
        self._wanted = database.publish()
        slots = database.query(
            "SELECT (confirmed_flush_lsn - '0/0')::bigint, wal_status = 'lost', database, plugin "
            "FROM pg_replication_slots WHERE slot_name = %s",
            config.slot_name,
        )
        if slots and slots[0][2:] != (config.database_dbname, "pgoutput"):
            raise ConfigError("slot.name", "The slot belongs to another database or plugin: set another slot.name.")
        lsn = slots[0][0] if slots and not slots[0][1] else None
        if offset and lsn is not None and lsn <= offset.get("lsn_commit", lsn):
            return {"lsn_commit": lsn, **offset}
        if offset:
            problem = f"The slot {config.slot_name} (slot.name) was dropped, invalidated, or moved by another reader"
            if config.snapshot_mode != "when_needed":
                raise ConnectError(f"{problem}. {LOST}.")
            log.warning("%s: reading all rows again", problem)
        if lsn is None:
            if slots:
                database.query("SELECT pg_drop_replication_slot(%s)", config.slot_name)
            lsn, self._exported = self._replication.create_slot()
        return {"lsn_commit": lsn, "snapshot": config.takes_snapshot}

    def _source(self, table: TableId, lsn: int, begin: Begin | None = None) -> Json:
        own = {"schema": table.database, "table": table.table, "txId": begin and begin.xid, "lsn": lsn, "xmin": None}
        config, ts_ms = self.config, begin.time_ms if begin else now_ms()
        return source_of("postgresql", config.topic_prefix, config.database_dbname, ts_ms, snapshot=not begin, **own)

    def snapshot(self) -> Batches:
        database = self._database
        database.query("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")
        if self._exported:
            database.query(f"SET TRANSACTION SNAPSHOT '{self._exported}'")
        left = self.tables_left(self._wanted)
        sizes = dict(database.query("SELECT oid, greatest(reltuples, 0)::bigint FROM pg_class"))
        self.rows_expected = sum(sizes[self._wanted[table_id]] for table_id in left)
        for table_id, after in left.items():
            oid = self._wanted[table_id]
            table = database.describe(database.relation(table_id, oid))
            for rows in database.read(table, oid, json.loads(after) if after else None):
                source = self._source(table_id, self.offset["lsn_commit"])
                yield self.on_rows(table, rows, source, json.dumps(table.key_of(rows[-1])))
        database.query("COMMIT")

    def changes(self) -> Batches:
        self._replication.start(self.offset["lsn_commit"], self.config.publication_name)
        self._tables: dict[int, Table[PlainColumn] | None] = {}
        self._begin: Begin | None = None
        self._count = 0
        while True:
            records: list[SourceRecord] = []
            until = time.monotonic() + WAIT_S
            while len(records) < self.config.max_batch_size and time.monotonic() < until:
                if (found := self._replication.read(0 if records else WAIT_S)) is None:
                    break
                records += self._on_message(*found)
            if records:
                records[-1].source_offset = self.offset
            yield records

    def _on_message(self, lsn: int, data: bytes) -> list[SourceRecord]:
        records: list[SourceRecord] = []
        if not data and self._begin is None and "transaction" not in self.offset:
            self.offset = {"lsn_commit": max(lsn, self.offset["lsn_commit"])}
        for message in decode(data) if data else ():
            match message:
                case Begin():
                    self._begin, self._count = message, 0
                case Commit():
                    self._begin, self.offset = None, {"lsn_commit": message.end_lsn}
                case Relation():
                    is_wanted = self.config.wants(message.table)
                    self._tables[message.oid] = self._database.describe(message) if is_wanted else None
                case RowChanged():
                    records += self._on_row(lsn, message)
        return records

    def _on_row(self, lsn: int, change: RowChanged) -> Sequence[SourceRecord]:
        assert self._begin is not None
        self._count += 1
        if self.offset.get("transaction") == self._begin.final_lsn and self._count <= self.offset["changes"]:
            return ()
        self.offset = {**self.offset, "transaction": self._begin.final_lsn, "changes": self._count}
        if (table := self._tables[change.oid]) is None:
            return ()
        before, after = (
            None if values is None else {column.name: value for column, value in zip(table.layout, values, strict=True)}
            for values in (change.before, change.after)
        )
        return self.on_change(Change(table, change.operation, before, after, self._source(table.id, lsn, self._begin)))

    def on_committed(self, offsets: Sequence[tuple[Json, Json]]) -> None:
        if offsets and self._replication.is_streaming:
            with explained():
                self._replication.confirm(offsets[-1][1]["lsn_commit"])
