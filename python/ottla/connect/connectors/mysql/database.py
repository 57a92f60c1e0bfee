"""Blocking queries to a MySQL or MariaDB server."""

from __future__ import annotations

import re
import ssl
from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import datetime
from functools import cached_property
from itertools import islice
from typing import Any, Final

import pymysql
from pymysql.constants import FIELD_TYPE
from pymysql.converters import conversions
from pymysql.cursors import SSCursor

from ottla._auth.tls import client_context
from ottla._native import MySqlRows
from ottla.connect.api import ConfigError, ConnectError
from ottla.connect.connectors.changes.config import plain_names
from ottla.connect.connectors.changes.envelope import Row, TableId
from ottla.connect.connectors.changes.task import LOST, ServerDown
from ottla.connect.connectors.mysql.columns import NOW, SOURCE, Column, Table, key_text, quote
from ottla.connect.connectors.mysql.config import MySqlConfig
from ottla.connect.connectors.mysql.ddl import default_of

_NEEDED: Final = {  # variable: (required value, fix)
    "log_bin": ("ON", "Start the server with --log-bin"),
    "binlog_format": ("ROW", "SET GLOBAL binlog_format = 'ROW'"),
    "binlog_row_image": ("FULL", "SET GLOBAL binlog_row_image = 'FULL'"),
}
_MISSING: Final = (1049, 1146)  # the codes of an unknown database and an unknown table
_UNAVAILABLE: Final = (1040, 1053, 2006, 2013)
"""Too many connections, a shutdown, and a closed connection, which is how a proxy reports that its server is down."""
TIMEOUTS: Final = {"connect_timeout": 10, "read_timeout": 600, "write_timeout": 600}
"""PyMySQL's limits in seconds. Without the last two, a login or a query can wait for ever."""


def position_of(file: str, offset: int) -> int:
    """Return a number that orders positions in the binary log. Its files are numbered: `mysql-bin.000012`."""
    return int(file.rpartition(".")[2]) << 64 | offset


def _datetime(text: str) -> datetime | str:
    """Parse a datetime, much faster than PyMySQL does. Invalid dates stay strings, with six fractional digits."""
    try:
        return datetime.fromisoformat(text)
    except ValueError:
        return (text if "." in text else text + ".").ljust(26, "0")


def connection_settings(config: MySqlConfig) -> dict[str, Any]:
    """Return the arguments for `pymysql.connect`, which the binary log reader also uses."""
    settings: dict[str, Any] = {
        "host": config.database_hostname,
        "port": config.database_port,
        "user": config.database_user,
        "password": config.database_password.reveal(),
        "charset": "utf8mb4",
        **TIMEOUTS,
        "autocommit": True,
        "conv": conversions | {FIELD_TYPE.DATETIME: _datetime, FIELD_TYPE.TIMESTAMP: _datetime},
    }
    return settings | tls_settings(config.database_ssl_mode, config.database_ssl_ca)


def tls_settings(mode: str, ca_file: str | None) -> dict[str, Any]:
    """Return PyMySQL's arguments for a MySQL SSL mode. An unknown mode enables full verification."""
    if mode in ("disabled", "preferred"):
        return {"ssl_disabled": mode == "disabled"}
    context = client_context(ca_file)
    context.check_hostname = mode not in ("required", "verify_ca")
    if mode == "required":
        context.verify_mode = ssl.CERT_NONE
    return {"ssl": context}


class PositionLost(ConnectError):
    """The server's binary log does not continue the connector's offset."""

    def __init__(self, config: MySqlConfig, reason: str) -> None:
        where = f"{config.database_hostname}:{config.database_port}"
        self.problem = f"{where} no longer has the binary log at this connector's position: {reason}"
        super().__init__(f"{self.problem}. {LOST}.")


def explain(config: MySqlConfig, error: pymysql.MySQLError) -> Exception:
    """Translate a driver error into one that names the setting at fault and the fix."""
    code, text = (*error.args, "", "")[:2]
    where = f"{config.database_hostname}:{config.database_port}"
    if code == 1045:  # also returned to a binary log reader that lacks the privilege
        what = "database.user and database.password, or the user lacks REPLICATION SLAVE"
        return ConfigError("database.user", f"{where} rejected {what}: {text}")
    if code in (1044, 1142, 1143, 1227):
        user = config.database_user
        grants = f"GRANT SELECT, REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO '{user}'"
        return ConfigError("database.user", f"{user} lacks a privilege at {where}: {text}. It needs: {grants}")
    if code in (2003, 2005):
        return ServerDown(f"No MySQL server responds at {where} (database.hostname, database.port): {text}")
    if code in (1236, 4052) and "same server_" in text:
        return ConnectError(f"Another replica of {where} has this connector's database.server.id: {text}")
    if code == 1236:
        return PositionLost(config, text)
    return (ServerDown if code in _UNAVAILABLE else ConnectError)(f"{where}: {text} ({code})")


class Database:
    """A connection for queries. The caller must close it."""

    def __init__(self, config: MySqlConfig) -> None:
        self._config = config
        try:
            self._connection = pymysql.connect(
                **connection_settings(config),
                init_command="SET SESSION time_zone='+00:00', SESSION sql_mode='', SESSION wait_timeout=2147483",
            )
        except pymysql.MySQLError as error:
            raise explain(config, error) from error
        self.is_mariadb = "mariadb" in self._connection.get_server_info().lower()
        self.hidden_columns: dict[TableId, int] = {}
        """For each described table, how many columns the log has after those that a query returns."""
        self.versioned: set[TableId] = set()
        """The described tables that are system-versioned."""

    def close(self) -> None:
        self._connection.close()

    def query(self, sql: str, parameters: Sequence[Any] = ()) -> Sequence[tuple[Any, ...]]:
        try:
            with self._connection.cursor() as cursor:
                cursor.execute(sql, parameters or None)
                return list(cursor.fetchall())
        except pymysql.MySQLError as error:
            raise explain(self._config, error) from error

    def check(self) -> None:
        """Check the server's binary log settings and the user's grants.

        Raises:
            ConfigError: A check failed. The message names the fix.
        """
        names = ", ".join(f"'{name}'" for name in _NEEDED)
        for name, value in self.query(f"SHOW GLOBAL VARIABLES WHERE Variable_name IN ({names})"):
            wanted, remedy = _NEEDED[name.lower()]
            if value.upper() != wanted:
                raise ConfigError(
                    "database.hostname",
                    f"The server's {name} is {value or 'empty'} and has to be {wanted or 'empty'}: {remedy}.",
                )
        self.log_end()
        self._check_grants()

    def _check_grants(self) -> None:
        """Check the grants. The server hides tables that the user cannot read, so a snapshot would skip them."""
        config, visible = self._config, {str(table).lower() for table in self.tables()}
        for name in plain_names(config.table_include_list):
            table = TableId(*name.partition(".")[::2])
            if table.table and name.lower() not in visible and config.wants(table):
                self.check_grant(table)
        if not any(config.wants_database(name) for (name,) in self.query("SHOW DATABASES")):
            named = plain_names(config.database_include_list) + plain_names(config.table_include_list)
            self.check_grant(TableId(named[0].partition(".")[0] if named else "any", "any"))

    def check_grant(self, table: TableId) -> None:
        """Raise ConfigError unless the user may read the table, whether or not it exists. This waits for DDL."""
        try:
            self.query(f"SELECT 1 FROM {_name(table)} LIMIT 0")
        except ConfigError as error:
            other = "or exclude the tables it cannot read with table.include.list or table.exclude.list"
            raise ConfigError(error.name, f"{error.message}, {other}.") from error
        except ConnectError as error:
            if error.__cause__ is None or error.__cause__.args[0] not in _MISSING:
                raise

    def log_end(self) -> int:
        """Return the current end of the binary log."""
        return position_of(*self._status()[:2])

    def _status(self) -> tuple[Any, ...]:
        try:
            rows = self.query("SHOW MASTER STATUS")
        except ConnectError as error:
            if not isinstance(error.__cause__, pymysql.err.ProgrammingError):
                raise
            rows = self.query("SHOW BINARY LOG STATUS")  # MySQL 8.4 and later
        if not rows:
            raise ConfigError("database.hostname", "The server writes no binary log: start it with --log-bin.")
        return rows[0]

    def committed(self) -> tuple[str, int, str | None]:
        """Return the file and offset after the transactions now visible to queries, and their GTIDs, if usable."""
        if self.is_mariadb:
            status = dict(self.query("SHOW STATUS LIKE 'binlog_snapshot_%'"))
            at = status["Binlog_snapshot_file"], int(status["Binlog_snapshot_position"])
            return *at, self.query("SELECT BINLOG_GTID_POS(%s, %s)", at)[0][0]
        row = self._status()
        is_tagged = re.search(r":\D", row[4])  # the log reader does not support tagged GTIDs: use positions
        return row[0], row[1], row[4].replace("\n", "") if self.has_gtids and not is_tagged else None

    @cached_property
    def has_gtids(self) -> bool:
        return self.is_mariadb or self.query("SELECT @@gtid_mode") == [("ON",)]

    def identity(self) -> str:
        """Return what distinguishes this server from its replicas."""
        return str(self.query("SELECT @@server_id" if self.is_mariadb else "SELECT @@server_uuid")[0][0])

    def missing(self, gtids: str) -> str:
        """Return those of `gtids` that MySQL has not executed. MariaDB checks this when its log is requested."""
        sql = "SELECT GTID_SUBTRACT(%s, @@global.gtid_executed)"
        return "" if self.is_mariadb else _text(self.query(sql, [gtids])[0][0]).replace("\n", "")

    def log_size(self, file: str) -> int | None:
        """Return the size in bytes of a file of the binary log, or None if there is no such file."""
        return next((row[1] for row in self.query("SHOW BINARY LOGS") if row[0] == file), None)

    def tables(self) -> list[TableId]:
        """Return the captured tables that currently exist."""
        rows = self.query(
            "SELECT table_schema, table_name FROM information_schema.tables "
            "WHERE table_type IN ('BASE TABLE', 'SYSTEM VERSIONED')"
        )
        return [table for table in (TableId(*row) for row in rows) if self._config.wants(table)]

    def describe(self, table: TableId) -> Table | None:
        """Return a table's columns and key, or None if the table does not exist.

        The key is the primary key, or else the first unique index without nullable columns.
        """
        where = "WHERE table_schema=%s AND table_name=%s"
        rows = self.query(
            "SELECT column_name, data_type, column_type, is_nullable, character_set_name, column_default, extra, "
            f"generation_expression FROM information_schema.columns {where} ORDER BY ordinal_position",
            table,
        )
        if not rows:
            self.check_grant(table)
            return None
        columns = [self._column(*row) for row in rows]
        row_end = next((column.name for column in columns if column.is_row_end), None)
        indexes: dict[str, list[tuple[str, bool]]] = {}
        hidden: set[Any] = set()
        for index, place, column, nullable, part, is_repeating, kind in self.query(
            "SELECT index_name, seq_in_index, column_name, nullable, sub_part, non_unique, index_type "
            f"FROM information_schema.statistics {where} ORDER BY index_name='PRIMARY' DESC, index_name, seq_in_index",
            table,
        ):
            # An index on an expression, or a long unique key in MariaDB, adds a hidden column to the table.
            if column is None or (kind == "HASH" and not int(is_repeating)):
                hidden.add((index, column is None and place))
            if not int(is_repeating) and (column != row_end or row_end is None):
                is_usable = column is not None and nullable != "YES" and (part is None or index == "PRIMARY")
                indexes.setdefault(index, []).append((column, is_usable))
        self.versioned.discard(table)
        if self.is_mariadb and ("SYSTEM VERSIONED",) in self.query(
            f"SELECT table_type FROM information_schema.tables {where}", table
        ):
            self.versioned.add(table)
        self.hidden_columns[table] = len(hidden) + 2 * (table in self.versioned and row_end is None)
        key = next((tuple(n for n, _ in parts) for parts in indexes.values() if all(ok for _, ok in parts)), ())
        key = tuple(name for name in key if any(column.name == name for column in columns))
        # A key has the same form in snapshots and in the log, or one row would have two keys.
        keys = self._config.table(table, columns, key, SOURCE).key
        return self._config.table(table, [replace(c, is_padded=c.name in keys) for c in columns], key, SOURCE)

    def _column(self, name: str, kind: str, whole: Any, nullable: str, charset: str | None, *more: Any) -> Column:
        default, extra, generation = (None if value is None else _text(value) for value in more)
        if default is not None and self.is_mariadb:  # MariaDB reports the default as SQL text, MySQL as a plain value
            default = default_of(default)
        elif default is not None and "DEFAULT_GENERATED" in (extra or ""):
            default = NOW if default.startswith("CURRENT_TIMESTAMP") else None
        return Column(
            name,
            kind.lower(),
            _text(whole),
            nullable == "YES",
            charset,
            self._config.modes,
            default=default,
            is_auto_increment="auto_increment" in (extra or ""),
            is_row_end=generation == "ROW END",
        )

    def with_unlogged_cascades(self, tables: Sequence[TableId]) -> list[TableId]:
        """Return the tables with CASCADE or SET NULL in a foreign key, unless the server logs those (MySQL 9.6)."""
        if any(value == "OFF" for _, value in self.query("SHOW VARIABLES LIKE 'innodb_native_foreign_keys'")):
            return []
        sql = (
            "SELECT constraint_schema, table_name FROM information_schema.referential_constraints "
            "WHERE constraint_schema=%s "
            "AND (delete_rule IN ('CASCADE', 'SET NULL') OR update_rule IN ('CASCADE', 'SET NULL'))"
        )
        rows = {row for database in {table.database for table in tables} for row in self.query(sql, [database])}
        return [table for table in tables if table in rows]

    def default_charset(self, table: TableId) -> str | None:
        sql = "SELECT table_collation FROM information_schema.tables WHERE table_schema=%s AND table_name=%s"
        return next((name.partition("_")[0] for (name,) in self.query(sql, table) if name), None)

    @cached_property
    def charsets(self) -> dict[int, str]:
        """The character set of each collation id."""
        rows = self.query("SELECT id, character_set_name FROM information_schema.collations")
        # Since MariaDB 10.10, a collation that applies to several character sets has no id in this table.
        if any(number is None for number, _ in rows):
            view = "information_schema.collation_character_set_applicability"
            rows = self.query(f"SELECT id, character_set_name FROM {view}")
        return dict(rows)

    def decoded(self, charset: str, characters: Sequence[bytes]) -> Sequence[str]:
        """Have the server decode byte strings, as it does for a query."""
        parts = (f"CONVERT(CONVERT(x'{data.hex()}' USING {quote(charset)}) USING utf8mb4)" for data in characters)
        return ["?" if text is None else text for text in self.query("SELECT " + ", ".join(parts))[0]]

    def can_chunk(self, table: Table) -> bool:
        # The server sorts these types by number but compares them as text, so such a key cannot delimit chunks.
        kinds = {table.by_name[name].data_type for name in table.identity}
        return bool(kinds) and kinds.isdisjoint(("enum", "set", "bit"))

    def resume_key(self, table: Table, row: Row) -> list[Any]:
        return [key_text(value) for value in table.identity_of(row)]

    def read(self, table: Table, after: list[Any] | None, condition: str | None, limit: int) -> list[Row]:
        """Return the rows after a key, in key order."""
        key = [table.by_name[name].key_value(text) for name, text in zip(table.identity, after or (), strict=False)]
        select = _select(table, condition, _after(table, [self._connection.escape(value) for value in key]))
        order = ", ".join(map(quote, table.identity))
        try:
            return list(map(table.named, _rows(self._connection, f"{select} ORDER BY {order} LIMIT {limit}")))
        except pymysql.MySQLError as error:
            raise explain(self._config, error) from error

    def read_all(self, table: Table, condition: str | None) -> Iterator[list[Row]]:
        """Stream all rows of a table from one consistent query."""
        session = "SET SESSION time_zone='+00:00', SESSION sql_mode='', SESSION net_write_timeout=600"
        try:
            with pymysql.connect(**connection_settings(self._config), init_command=session) as connection:
                found = map(table.named, _rows(connection, _select(table, condition)))
                while rows := list[Row](islice(found, self._config.max_batch_size)):
                    yield rows
        except pymysql.MySQLError as error:
            raise explain(self._config, error) from error

    def estimate(self, tables: Sequence[TableId]) -> int:
        """Estimate the total number of rows in these tables."""
        sql = "SELECT table_schema, table_name, table_rows FROM information_schema.tables WHERE table_schema=%s"
        # The server opens each table that it reports, so query only the captured databases.
        rows = [row for database in {table.database for table in tables} for row in self.query(sql, [database])]
        wanted = set(tables)
        return sum(count or 0 for database, name, count in rows if TableId(database, name) in wanted)


def _rows(connection: Any, sql: str) -> Iterator[tuple[Any, ...]]:
    """Yield the rows of a query, as PyMySQL would. It takes ten times as long, so it only reads between its buffers."""
    cursor = connection.cursor(SSCursor)
    cursor.execute(sql)
    kinds = [
        (0, "integer-text" if convert is int else "text" if encoding else "bytes", convert)
        for encoding, convert in connection._result.converters
    ]
    decode, file = MySqlRows(kinds).result_rows, connection._rfile
    while (row := cursor.fetchone()) is not None:
        yield row
        try:
            rows, size = decode(file.peek())
        except OSError as error:
            connection._force_close()
            raise pymysql.OperationalError(2013, f"Lost connection to MySQL server during query ({error})") from error
        file.read(size)
        connection._next_seq_id = (connection._next_seq_id + len(rows)) % 256
        yield from rows


def _text(value: Any) -> str:
    return value.decode() if isinstance(value, bytes) else str(value)


def _name(table: TableId) -> str:
    return f"{quote(table.database)}.{quote(table.table)}"


def _select(table: Table, *conditions: str | None) -> str:
    where = " AND ".join(f"({condition})" for condition in conditions if condition) or "TRUE"
    return f"SELECT {', '.join(column.selection for column in table.columns)} FROM {_name(table.id)} WHERE {where}"


def _after(table: Table, after: Sequence[str]) -> str:
    """Build `(a > 1) OR (a = 1 AND b > 2)`, which can use the index, unlike `(a, b) > (1, 2)`."""
    parts = []
    for at, literal in enumerate(after):
        same = "".join(f"{quote(table.identity[n])} = {after[n]} AND " for n in range(at))
        parts.append(f"({same}{quote(table.identity[at])} > {literal})")
    return " OR ".join(parts)
