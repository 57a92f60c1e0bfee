"""MySQL's binary log as changes of rows. All of it blocks, for half a second at most where nothing happens."""

from __future__ import annotations

import logging
import random
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

import pymysql
from pymysqlreplication import BinLogStreamReader
from pymysqlreplication.constants import NONE_SOURCE
from pymysqlreplication.event import (
    GtidEvent,
    HeartbeatLogEvent,
    MariadbGtidEvent,
    NotImplementedEvent,
    QueryEvent,
    XidEvent,
)
from pymysqlreplication.gtid import Gtid, GtidSet
from pymysqlreplication.row_event import DeleteRowsEvent, RowsEvent, TableMapEvent, UpdateRowsEvent, WriteRowsEvent

from ottla.connect.api import ConnectError
from ottla.connect.connectors.changes.envelope import Operation, Row, TableId
from ottla.connect.connectors.mysql.columns import Table
from ottla.connect.connectors.mysql.config import MySqlConfig
from ottla.connect.connectors.mysql.database import connection_settings, explain
from ottla.connect.connectors.mysql.snapshot import Position

_HEARTBEAT_S: Final = 0.5
_PACKED: Final = frozenset({40, 165, 166, 167, 168, 169, 170, 171})  # compressed, by MySQL and by MariaDB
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
    """Rows of tables that are not wanted."""


@dataclass(frozen=True, slots=True)
class TablesChanged:
    """A statement such as ALTER TABLE, in a database ("": none was selected)."""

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
    """A transaction is over."""


Event = RowsChanged | OtherRows | TablesChanged | StatementLogged | Committed


@dataclass(frozen=True, slots=True)
class Start:
    """Where to begin: behind these transactions, or at a position."""

    position: Position
    gtids: str | None


class BinaryLog:
    """One connection to the log. After an error a new one begins where the last transaction ended."""

    def __init__(
        self, config: MySqlConfig, start: Start, describe: Callable[[TableId], Table | None], *, is_mariadb: bool
    ) -> None:
        self._config, self._describe, self._is_mariadb = config, describe, is_mariadb
        self._connections = 0
        settings = connection_settings(config) | {"read_timeout": 60}
        self._reader = BinLogStreamReader(
            connection_settings=settings,
            server_id=config.database_server_id or random.randrange(100_000, 1 << 31),
            blocking=True,
            resume_stream=True,
            log_file=start.position.file,
            log_pos=start.position.offset,
            auto_position=start.gtids,
            is_mariadb=is_mariadb and start.gtids is not None,
            slave_heartbeat=_HEARTBEAT_S,
            filter_non_implemented_events=False,
            pymysql_wrapper=self._connect,
            enable_logging=False,
        )
        self._gtids = _gtid_set(start.gtids, is_mariadb=is_mariadb)
        self.gtid: str | None = None
        """The transaction that is being read."""
        self.is_idle = False
        """Whether the last `read` met the end of the log."""

    def _connect(self, **settings: Any) -> pymysql.Connection[Any]:
        # The reader would go on by itself after a lost connection, and in the middle of a transaction.
        self._connections += 1
        if self._connections > 2:
            raise ConnectError(f"{self._config.database_hostname} ended the connection to its binary log")
        return pymysql.connect(**settings, init_command="SET SESSION net_write_timeout=600")

    @property
    def position(self) -> Position:
        """Behind the last event that was read."""
        return Position.of(self._reader.log_file, self._reader.log_pos)

    @property
    def gtids(self) -> str | None:
        """All transactions up to here, without the one that is being read."""
        if isinstance(self._gtids, dict):
            return ",".join(self._gtids.values()) or None
        return None if self._gtids is None else str(self._gtids)

    def close(self) -> None:
        self._reader.close()

    def read(self) -> Event | None:
        """The next event that matters; None: there was none for a moment."""
        try:
            event = self._reader.fetchone()
        except pymysql.MySQLError as error:
            raise explain(self._config, error) from error
        self.is_idle = event is None or isinstance(event, HeartbeatLogEvent)
        if isinstance(event, RowsEvent):
            return self._rows(event)
        if isinstance(event, TableMapEvent):
            self._complete(event)
        elif isinstance(event, GtidEvent | MariadbGtidEvent):
            self.gtid = event.gtid
        elif isinstance(event, XidEvent):
            return self._committed()
        elif isinstance(event, QueryEvent):
            return self._query(event)
        elif isinstance(event, NotImplementedEvent) and event.event_type in _PACKED:
            raise ConnectError(
                "The binary log is compressed, which this connector cannot read: SET GLOBAL "
                f"{'log_bin_compress' if self._is_mariadb else 'binlog_transaction_compression'} = OFF, and read all "
                "rows again (snapshot.mode=always for one start)."
            )
        return None

    def _committed(self) -> Committed:
        if self.gtid is not None:
            if isinstance(self._gtids, dict):
                self._gtids[self.gtid.partition("-")[0]] = self.gtid
            elif self._gtids is not None:
                self._gtids.merge_gtid(Gtid(self.gtid))
            self.gtid = None
        return Committed()

    def _query(self, event: QueryEvent) -> Event | None:
        statement = event.query[_COMMENT.match(event.query).end() :]  # type: ignore[union-attr]
        verb = statement.split(None, 1)[0].upper().rstrip(";") if statement.strip() else ""
        database = event.schema.decode(errors="replace")
        if verb in ("BEGIN", "SAVEPOINT", "XA", "START"):
            return None
        if verb in ("INSERT", "UPDATE", "DELETE", "REPLACE", "LOAD"):
            return StatementLogged(database, statement)
        self._committed()
        if verb in ("ALTER", "CREATE", "DROP", "RENAME", "TRUNCATE"):
            return TablesChanged(database, statement, event.timestamp)
        return Committed()

    def _complete(self, event: TableMapEvent) -> None:
        """Give columns what the log only says where binlog_row_metadata is FULL, which it is not by default.

        Without that the reader calls columns UNKNOWN_COL, takes unsigned numbers for signed ones and ENUM and SET for
        null.
        """
        table_id = TableId(event.schema, event.table)
        if not event.columns or event.columns[0].name or not self._config.wants(table_id):
            return
        table = self._describe(table_id)
        if table is None:
            return
        if len(table.layout) != len(event.columns):
            raise ConnectError(
                f"{table_id} had {len(event.columns)} columns when this change was logged, and has {len(table.layout)} "
                "now. The log does not name them: SET GLOBAL binlog_row_metadata = 'FULL', and read all rows again "
                "(snapshot.mode=always for one start)."
            )
        for logged, column in zip(event.columns, table.layout, strict=True):
            logged.name, logged.unsigned = column.name, column.unsigned
            logged.character_set_name = column.charset or "binary"
            logged.enum_values = ["", *column.members] if column.data_type == "enum" else None
            logged.set_values = list(column.members) if column.data_type == "set" else None

    def _rows(self, event: RowsEvent) -> RowsChanged | OtherRows:
        table_id = TableId(event.schema, event.table)
        table = self._describe(table_id) if self._config.wants(table_id) else None
        if table is None:
            return OtherRows()
        operation = _OPERATIONS.get(type(event))
        if operation is None:
            raise ConnectError(
                f"{table_id}: {type(event).__name__} cannot be read: SET GLOBAL binlog_row_value_options = ''"
            )
        rows: list[tuple[Row | None, Row | None]]
        if operation == "u":
            rows = [(_row(row, "before_"), _row(row, "after_")) for row in event.rows]
        elif operation == "c":
            rows = [(None, _row(row)) for row in event.rows]
        else:
            rows = [(_row(row), None) for row in event.rows]
        return RowsChanged(table, operation, rows, event.timestamp)


def _row(found: Mapping[str, Any], which: str = "") -> Row:
    """The reader takes a SET without members for null, and says so aside."""
    values: dict[str, Any] = found[which + "values"]
    for name, reason in found[which + "none_sources"].items():
        if reason == NONE_SOURCE.EMPTY_SET:
            values[name] = ""
    return values


def _gtid_set(text: str | None, *, is_mariadb: bool) -> GtidSet | dict[str, str] | None:
    if text is None:
        return None
    return {part.partition("-")[0]: part for part in text.split(",")} if is_mariadb else GtidSet(text)
