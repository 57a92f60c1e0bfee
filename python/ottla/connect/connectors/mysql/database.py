"""Blocking queries to a MySQL or MariaDB server."""

from __future__ import annotations

import re
import ssl
from collections.abc import Iterator, Sequence
from datetime import datetime
from itertools import repeat
from typing import Any, Final

import pymysql
from pymysql.constants import FIELD_TYPE
from pymysql.converters import conversions
from pymysql.cursors import SSCursor

from ottla._auth.tls import client_context
from ottla.connect.api import ConfigError, ConnectError
from ottla.connect.connectors.changes.config import plain_names
from ottla.connect.connectors.changes.envelope import Row, TableId
from ottla.connect.connectors.mysql.columns import SOURCE, Column, Table, quote
from ottla.connect.connectors.mysql.config import MySqlConfig
from ottla.connect.connectors.mysql.snapshot import Chunk, Position

_NEEDED: Final = {  # variable: (required value, fix)
    "log_bin": ("ON", "Start the server with --log-bin"),
    "binlog_format": ("ROW", "SET GLOBAL binlog_format = 'ROW'"),
    "binlog_row_image": ("FULL", "SET GLOBAL binlog_row_image = 'FULL'"),
    "binlog_row_value_options": ("", "SET GLOBAL binlog_row_value_options = ''"),
    "binlog_transaction_compression": ("OFF", "SET GLOBAL binlog_transaction_compression = OFF"),
    "log_bin_compress": ("OFF", "SET GLOBAL log_bin_compress = OFF"),
}
_MISSING: Final = (1049, 1146)  # the codes of an unknown database and an unknown table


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
        "connect_timeout": 10,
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
        return ConnectError(f"No MySQL server responds at {where} (database.hostname, database.port): {text}")
    if code == 1236:
        return ConnectError(
            f"{where} no longer has the binary log at this connector's position: {text}. Changes may be lost. "
            "Set snapshot.mode=when_needed to read all rows again, and have the server keep its logs for longer."
        )
    return ConnectError(f"{where}: {text} ({code})")


class Database:
    """A connection for queries. The caller must close it."""

    def __init__(self, config: MySqlConfig) -> None:
        self._config = config
        try:
            self._connection = pymysql.connect(
                **connection_settings(config),
                read_timeout=600,
                init_command="SET SESSION time_zone='+00:00', SESSION sql_mode='', SESSION wait_timeout=2147483",
            )
        except pymysql.MySQLError as error:
            raise explain(config, error) from error
        self.is_mariadb = "mariadb" in self._connection.get_server_info().lower()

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
        self.position()
        self._check_grants()

    def _check_grants(self) -> None:
        """Check the grants. The server hides tables that the user cannot read, so a snapshot would skip them."""
        config, visible = self._config, {str(table).lower() for table in self.tables()}
        for name in plain_names(config.table_include_list):
            table = TableId(*name.partition(".")[::2])
            if table.table and name.lower() not in visible and config.wants(table):
                self._check_grant(table)
        if not any(config.wants_database(name) for (name,) in self.query("SHOW DATABASES")):
            named = plain_names(config.database_include_list) + plain_names(config.table_include_list)
            self._check_grant(TableId(named[0].partition(".")[0] if named else "any", "any"))

    def _check_grant(self, table: TableId) -> None:
        """Raise ConfigError unless the user may read the table, whether or not it exists."""
        try:
            self.query(f"SELECT 1 FROM {_name(table)} LIMIT 0")
        except ConfigError as error:
            other = "or exclude the tables it cannot read with table.include.list or table.exclude.list"
            raise ConfigError(error.name, f"{error.message}, {other}.") from error
        except ConnectError as error:
            if error.__cause__ is None or error.__cause__.args[0] not in _MISSING:
                raise

    def position(self) -> Position:
        """Return the current end of the binary log."""
        return Position.of(*self._status()[:2])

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

    def committed(self) -> tuple[Position, str | None]:
        """Return the position after the transactions now visible to queries, and their GTIDs if there are any."""
        if self.is_mariadb:
            status = dict(self.query("SHOW STATUS LIKE 'binlog_snapshot_%'"))
            at = status["Binlog_snapshot_file"], int(status["Binlog_snapshot_position"])
            return Position.of(*at), self.query("SELECT BINLOG_GTID_POS(%s, %s)", at)[0][0] or None
        row, has_gtids = self._status(), self.query("SELECT @@gtid_mode")[0][0] == "ON"
        has_gtids &= not re.search(r":\D", row[4])  # the log reader does not support tagged GTIDs: use positions
        return Position.of(*row[:2]), (has_gtids and row[4].replace("\n", "")) or None

    def has_log(self, file: str) -> bool:
        return any(row[0] == file for row in self.query("SHOW BINARY LOGS"))

    def tables(self) -> list[TableId]:
        """Return the captured tables that currently exist."""
        rows = self.query(
            "SELECT table_schema, table_name FROM information_schema.tables WHERE table_type='BASE TABLE'"
        )
        return [table for table in (TableId(*row) for row in rows) if self._config.wants(table)]

    def describe(self, table: TableId) -> Table | None:
        """Return a table's columns and key, or None if the table does not exist.

        The key is the primary key, or else the first unique index without nullable columns.
        """
        rows = self.query(
            "SELECT column_name, data_type, column_type, is_nullable, character_set_name "
            "FROM information_schema.columns WHERE table_schema=%s AND table_name=%s ORDER BY ordinal_position",
            (table.database, table.table),
        )
        columns = tuple(
            Column(name, kind.lower(), _text(whole), nullable == "YES", charset, self._config.modes)
            for name, kind, whole, nullable, charset in rows
        )
        if not columns:
            self._check_grant(table)
            return None
        indexes: dict[str, list[tuple[str, bool]]] = {}
        for index, column, nullable, part in self.query(
            "SELECT index_name, column_name, nullable, sub_part FROM information_schema.statistics "
            "WHERE table_schema=%s AND table_name=%s AND non_unique=0 ORDER BY index_name='PRIMARY' DESC, index_name, "
            "seq_in_index",
            (table.database, table.table),
        ):
            indexes.setdefault(index, []).append(
                (column, column is not None and nullable != "YES" and (part is None or index == "PRIMARY"))
            )
        key = next((tuple(n for n, _ in parts) for parts in indexes.values() if all(ok for _, ok in parts)), ())
        wanted = tuple(c for c in columns if c.name in key or self._config.wants_column(table, c.name))
        return Table(table, wanted, key, self._config.topic_prefix, SOURCE, layout=columns)

    def read(self, table: Table, chunk: Chunk, limit: int) -> list[Row]:
        """Return the rows after the chunk's key, in key order."""
        names = [column.name for column in table.columns]
        columns = ", ".join(column.selection for column in table.columns)
        where = _where_after(table, [self._connection.escape(value) for value in chunk.after or ()])
        order = ", ".join(quote(name) for name in table.key)
        sql = f"SELECT {columns} FROM {_name(table.id)}{where} ORDER BY {order} LIMIT {limit}"
        return _named(names, self.query(sql))

    def read_all(self, table: Table, batch: int) -> Iterator[list[Row]]:
        """Stream all rows of a table without a key from one consistent query."""
        names = [column.name for column in table.columns]
        columns = ", ".join(column.selection for column in table.columns)
        connection = pymysql.connect(
            **connection_settings(self._config), init_command="SET SESSION time_zone='+00:00', SESSION sql_mode=''"
        )
        try:
            with connection.cursor(SSCursor) as cursor:
                cursor.execute(f"SELECT {columns} FROM {_name(table.id)}")
                while rows := cursor.fetchmany(batch):
                    yield _named(names, rows)
        except pymysql.MySQLError as error:
            raise explain(self._config, error) from error
        finally:
            connection.close()

    def estimate(self, tables: Sequence[TableId]) -> int:
        """Estimate the total number of rows in these tables."""
        rows = self.query("SELECT table_schema, table_name, table_rows FROM information_schema.tables")
        wanted = set(tables)
        return sum(count or 0 for database, name, count in rows if TableId(database, name) in wanted)


def _named(names: list[str], rows: Sequence[tuple[Any, ...]]) -> list[Row]:
    return list(map(dict, map(zip, repeat(names), rows)))


def _text(value: Any) -> str:
    return value.decode() if isinstance(value, bytes) else str(value)


def _name(table: TableId) -> str:
    return f"{quote(table.database)}.{quote(table.table)}"


def _where_after(table: Table, after: Sequence[str]) -> str:
    """Build `(a > 1) OR (a = 1 AND b > 2)`, which can use the index, unlike `(a, b) > (1, 2)`."""
    parts = []
    for at, literal in enumerate(after):
        same = "".join(f"{quote(table.key[n])} = {after[n]} AND " for n in range(at))
        parts.append(f"({same}{quote(table.key[at])} > {literal})")
    return " WHERE " + " OR ".join(parts) if parts else ""
