"""A reader of row changes from MySQL's binary log. Calls block, but only briefly while the log is idle."""

from __future__ import annotations

import logging
import random
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Final

import pymysql
from pymysqlreplication import BinLogStreamReader
from pymysqlreplication.event import (
    FormatDescriptionEvent,
    GtidEvent,
    HeartbeatLogEvent,
    MariadbGtidEvent,
    NotImplementedEvent,
    QueryEvent,
    XAPrepareEvent,
    XidEvent,
)
from pymysqlreplication.gtid import Gtid, GtidSet
from pymysqlreplication.row_event import DeleteRowsEvent, RowsEvent, TableMapEvent, UpdateRowsEvent, WriteRowsEvent

from ottla.connect.api import ConnectError
from ottla.connect.connectors.changes import envelope
from ottla.connect.connectors.changes.envelope import Operation, Row, TableId
from ottla.connect.connectors.mysql.columns import SOURCE, Table
from ottla.connect.connectors.mysql.config import MySqlConfig
from ottla.connect.connectors.mysql.database import connection_settings, explain
from ottla.connect.connectors.mysql.rows import Read, column_of, decoder, images, is_stored_as
from ottla.connect.connectors.mysql.snapshot import Position

log = logging.getLogger("ottla.connect.mysql")

READ_AGAIN: Final = "and read all rows again (snapshot.mode=always for one start)."
_ACCOUNTS: Final = re.compile(r"\w+\s+(OR\s+REPLACE\s+)?(USER|ROLE|SERVER)\b", re.IGNORECASE)
"""Statements that may contain passwords. They are not written to the schema change topic."""
_HEARTBEAT_S: Final = 0.2
_TAGGED_GTID: Final = 42
_COMPRESSED: Final = frozenset({40, 165, 166, 167, 168, 169, 170, 171})  # compressed events of MySQL and MariaDB
_COMMENT: Final = re.compile(r"^(?:\s|/\*.*?\*/|--[^\n]*\n|#[^\n]*\n)*", re.DOTALL)
_OPERATIONS: Final[Mapping[type, Operation]] = {WriteRowsEvent: "c", UpdateRowsEvent: "u", DeleteRowsEvent: "d"}

logging.getLogger("pymysqlreplication").setLevel(logging.ERROR)


@dataclass(frozen=True, slots=True)
class RowsChanged:
    """Rows that one statement changed, as (before, after)."""

    table: Table
    operation: Operation
    rows: Sequence[tuple[Row | None, Row | None]]
    time_s: int


@dataclass(frozen=True, slots=True)
class OtherRows:
    """Row changes in tables that are not captured."""


@dataclass(frozen=True, slots=True)
class TablesChanged:
    """A DDL statement such as ALTER TABLE. `database` is empty if none was selected."""

    database: str
    statement: str
    time_s: int


@dataclass(frozen=True, slots=True)
class StatementLogged:
    """The log holds a statement instead of the rows that it changed."""

    database: str
    statement: str


@dataclass(frozen=True, slots=True)
class Committed:
    """The end of a transaction."""


Event = RowsChanged | OtherRows | TablesChanged | StatementLogged | Committed


class BinaryLog:
    """One connection to the binary log. After an error, a new one starts at the end of the last transaction."""

    def __init__(
        self,
        config: MySqlConfig,
        position: Position,
        gtids: str | None,
        describe: Callable[[TableId], Table | None],
        *,
        is_mariadb: bool,
    ) -> None:
        self._config, self._describe, self._is_mariadb = config, describe, is_mariadb
        self._connections = 0
        settings = connection_settings(config) | {"read_timeout": 60}
        self._reader = BinLogStreamReader(
            connection_settings=settings,
            server_id=config.database_server_id or random.randrange(100_000, 1 << 31),
            blocking=True,
            resume_stream=True,
            log_file=position.file,
            log_pos=position.offset,
            auto_position=gtids,
            is_mariadb=is_mariadb and gtids is not None,
            slave_heartbeat=_HEARTBEAT_S,
            filter_non_implemented_events=False,
            pymysql_wrapper=self._connect,
            enable_logging=False,
        )
        self._gtids = _gtid_set(gtids, is_mariadb=is_mariadb)
        self.gtid: str | None = None
        """The GTID of the current transaction."""
        self._layouts: dict[int, tuple[Table, list[tuple[str, Read]]] | None] = {}
        """Layouts by table map id. A table gets a new id whenever its definition changes."""
        self.is_in_transaction = False
        self.is_idle = False
        """Whether the last `read` reached the end of the log."""

    def _connect(self, **settings: Any) -> pymysql.Connection[Any]:
        # Prevent the reader from reconnecting automatically, which would resume in the middle of a transaction.
        self._connections += 1
        if self._connections > 2:
            raise ConnectError(f"{self._config.database_hostname} ended the connection to its binary log")
        settings["database"] = settings.pop("db", settings.get("database"))  # the reader uses a deprecated name
        return pymysql.connect(**settings, init_command="SET SESSION net_write_timeout=600")

    @property
    def position(self) -> Position:
        """The position after the last event read."""
        return Position.of(self._reader.log_file, self._reader.log_pos)

    @property
    def gtids(self) -> str | None:
        """The GTID set of all transactions read so far, excluding the current one."""
        if isinstance(self._gtids, dict):
            return ",".join(self._gtids.values()) or None
        return None if self._gtids is None else str(self._gtids)

    def close(self) -> None:
        self._reader.close()

    def read(self) -> Event | None:
        """Return the next event, or None if it is irrelevant or the log is idle."""
        try:
            event = self._reader.fetchone()
        except pymysql.MySQLError as error:
            raise explain(self._config, error) from error
        self.is_idle = event is None or isinstance(event, HeartbeatLogEvent)
        if isinstance(event, RowsEvent):
            return self._rows(event)
        if isinstance(event, TableMapEvent):
            if event.table_id not in self._layouts:
                self._layouts[event.table_id] = self._layout(event)
        elif isinstance(event, FormatDescriptionEvent):  # a new file: the server may have restarted, and reuse ids
            self._layouts.clear()
        elif isinstance(event, GtidEvent | MariadbGtidEvent):
            self.gtid = event.gtid
            self.is_in_transaction = self._is_mariadb and not event.flags & 1  # MariaDB logs no BEGIN
        elif isinstance(event, XidEvent | XAPrepareEvent):
            return self._committed()
        elif isinstance(event, QueryEvent):
            return self._query(event)
        elif isinstance(event, NotImplementedEvent) and event.event_type == _TAGGED_GTID:
            self._gtids = None  # the set would lack this transaction, so use file and position from now on
        elif isinstance(event, NotImplementedEvent) and event.event_type in _COMPRESSED:
            raise ConnectError(
                "The binary log is compressed, which this connector cannot read: SET GLOBAL "
                f"{'log_bin_compress' if self._is_mariadb else 'binlog_transaction_compression'} = OFF, {READ_AGAIN}"
            )
        return None

    def _committed(self) -> Committed:
        self.is_in_transaction = False
        if self.gtid is not None:
            if isinstance(self._gtids, dict):
                self._gtids[self.gtid.partition("-")[0]] = self.gtid
            elif self._gtids is not None and Gtid(self.gtid) not in self._gtids:
                self._gtids.merge_gtid(Gtid(self.gtid))
            self.gtid = None
        return Committed()

    def _query(self, event: QueryEvent) -> Event | None:
        statement = event.query[_COMMENT.match(event.query).end() :]  # type: ignore[union-attr]
        verb, second, *_ = *re.findall(r"\w+", statement[:40].upper()), "", ""
        database = event.schema.decode(errors="replace")
        if verb == "BEGIN" or (verb, second) == ("XA", "START"):
            self.is_in_transaction = True
            return None
        if verb in ("INSERT", "UPDATE", "DELETE", "REPLACE", "LOAD", "WITH"):
            return StatementLogged(database, statement)
        if "ROLLBACK" in (verb, second):
            log.warning(
                "%s at %s:%d undoes changes that may be in the topics already",
                statement,
                self.position.file,
                self.position.offset,
            )
        if not self.is_in_transaction or "COMMIT" in (verb, second) or (verb, second) == ("ROLLBACK", ""):
            self._committed()
        if verb in ("ALTER", "CREATE", "DROP", "RENAME", "TRUNCATE") and not _ACCOUNTS.match(statement):
            return TablesChanged(database, statement, event.timestamp)
        return None if self.is_in_transaction else Committed()

    def _layout(self, event: TableMapEvent) -> tuple[Table, list[tuple[str, Read]]] | None:
        """Return the table as of the logged change with its column decoders, or None if it is not captured.

        The log names columns only with binlog_row_metadata=FULL. Otherwise the current table must match the log.
        """
        config, table_id = self._config, TableId(event.schema, event.table)
        if not config.wants(table_id):
            return None
        present = self._describe(table_id)
        if event.columns[0].name:
            known = present.by_name if present else {}
            columns = [column_of(logged, known.get(logged.name), config.modes) for logged in event.columns]
        elif present is None:
            log.warning(
                "changes of %s are skipped: the table no longer exists, and binlog_row_metadata is not FULL", table_id
            )
            return None
        elif len(present.layout) == len(event.columns) and all(map(is_stored_as, present.layout, event.columns)):
            columns = list(present.layout)
        else:
            raise ConnectError(
                f"{table_id} had other columns or types when this change was logged, and the log does not name them: "
                f"SET GLOBAL binlog_row_metadata = 'FULL', {READ_AGAIN}"
            )
        nullable = int.from_bytes(event.null_bitmask, "little")
        columns = [replace(column, nullable=bool(nullable >> at & 1)) for at, column in enumerate(columns)]
        key = tuple(logged.name for logged in event.columns if logged.is_primary)
        if present and set(present.key) <= {c.name for c in columns} and set(key) in (set(), set(present.key)):
            key = present.key
        wanted = tuple(c for c in columns if c.name in key or config.wants_column(table_id, c.name))
        decoders = [(c.name, decoder(logged, c)) for logged, c in zip(event.columns, columns, strict=True)]
        return envelope.Table(table_id, wanted, key, config.topic_prefix, SOURCE), decoders

    def _rows(self, event: RowsEvent) -> RowsChanged | OtherRows:
        if (layout := self._layouts[event.table_id]) is None:
            return OtherRows()
        (table, decoders), operation = layout, _OPERATIONS.get(type(event))
        bitmaps = event.columns_present_bitmap, getattr(event, "columns_present_bitmap2", event.columns_present_bitmap)
        if operation is None or any(~int.from_bytes(bits, "little") % (1 << len(decoders)) for bits in bitmaps):
            raise ConnectError(
                f"A session logged only parts of the rows of {table.id}. Keep binlog_row_image at FULL and "
                f"binlog_row_value_options empty, {READ_AGAIN}"
            )
        found = images(event.packet.read(event.event_size - event.packet.read_bytes), decoders)
        if operation == "u":
            return RowsChanged(table, operation, list(zip(found[::2], found[1::2], strict=True)), event.timestamp)
        rows = [(None, row) if operation == "c" else (row, None) for row in found]
        return RowsChanged(table, operation, rows, event.timestamp)


def _gtid_set(text: str | None, *, is_mariadb: bool) -> GtidSet | dict[str, str] | None:
    if text is None:
        return None
    return {part.partition("-")[0]: part for part in text.split(",")} if is_mariadb else GtidSet(text)
