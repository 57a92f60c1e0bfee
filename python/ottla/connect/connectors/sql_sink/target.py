"""A blocking connection to PostgreSQL or MySQL, with errors classified by how the sink handles them."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from importlib import import_module
from typing import Any, Final
from urllib.parse import parse_qsl, unquote

from ottla.connect.api import ConfigError, ConnectError, DataError, RetriableError
from ottla.connect.connectors.sql_sink.config import LIBPQ_OPTIONS, JdbcConfig
from ottla.connect.connectors.sql_sink.dialect import UINT64_MAX, Dialect
from ottla.connect.connectors.sql_sink.widening import ColumnType, mysql_type, postgresql_type
from ottla.connect.host_logins import with_libpq_login

_BAD_ROW: Final = (
    *("42804", "42883", "44000", "54000", "54001", "54011", "P0001"),
    *(1110, 1117, 1118, 1166, 1267, 1292, 1300, 1364, 1367, 1369, 1416, 1526, 1644, 1690),
    *(3140, 3157, 3819, 3854, 3988, 4025),
)
"""SQLSTATEs and MySQL codes caused by the row that the drivers do not map to DataError or IntegrityError."""
_CONFLICT: Final = ("40001", "40P01", 1205, 1213)
_FULL: Final = ("53100", 1021, 1114)
_DENIED: Final = ("42501", 1044, 1142, 1143)
_COLUMNS_MAX: Final = (1600, 1017)


class MissingTable(ConnectError):
    """The statement names a table that does not exist."""


class Unsupported(ConnectError):
    """The server lacks a function."""


class DuplicateKey(DataError):
    """A unique index already has the row's value."""


class DuplicateColumn(RetriableError):
    """Another task has added the column, or the database takes its name for that of another one."""


class Target:
    """A connection to the target database, in autocommit mode unless BEGIN was executed."""

    def __init__(self, config: JdbcConfig) -> None:
        is_mysql = config.is_mysql
        try:
            self._driver = import_module("pymysql" if is_mysql else "psycopg")
        except ImportError:
            extra = "mysql" if is_mysql else "postgresql"
            raise ConfigError("connection.url", f"connection.url needs: pip install 'ottla[{extra}]'") from None
        self.dialect = Dialect(is_mysql)
        opener = self._driver if is_mysql else import_module("ottla.connect.connectors.postgresql.connection")
        with self._explained(otherwise=RetriableError):  # an outage of any length must not use up the task's restarts
            self._connection = opener.connect(**_settings(config, is_mysql=is_mysql))
        self._is_mariadb = is_mysql and "mariadb" in self._connection.get_server_info().lower()
        if is_mysql:
            self.dialect = Dialect(True, "utf8mb4_nopad_bin" if self._is_mariadb else "utf8mb4_0900_bin")
        self._cursor = self._connection.cursor()
        self._statement_bytes_max = self.execute("SELECT @@max_allowed_packet")[0][0] - 1024 if is_mysql else 0

    def close(self) -> None:
        self._connection.close()

    @contextmanager
    def _explained(self, otherwise: type[ConnectError] = ConnectError) -> Iterator[None]:
        try:
            yield
        except UnicodeError as error:
            raise DataError(f"a string is not valid Unicode: {error.args[-1]}") from error
        except self._driver.Error as error:
            code = error.args[0] if self.dialect.is_mysql else error.sqlstate
            message = " ".join(str(error).split())
            if code == 1690 and str(UINT64_MAX) in message:  # see `Dialect.statement`
                problem = "a row with another key has the same value in a unique index"
                raise DataError(f"the database rejected the row: {problem}") from error
            if code in ("23505", 1062):
                raise DuplicateKey(f"the database rejected the row: {message}") from error
            is_bad_row = isinstance(error, self._driver.DataError | self._driver.IntegrityError) or code in _BAD_ROW
            if is_bad_row or "can not be used with MySQL" in message:
                raise DataError(f"the database rejected the row: {message}") from error
            if code in _CONFLICT:
                raise RetriableError(message) from error
            if code in ("42701", 1060):
                raise DuplicateColumn(message) from error
            if code in ("42P01", 1146):
                raise MissingTable(message) from error
            if code in ("0A000", 1235):
                raise Unsupported(f"The database at connection.url reported an error: {message}") from error
            if code in _FULL:
                raise ConnectError(f"The database at connection.url is full; free space there: {message}") from error
            if code in _DENIED:
                grant = "GRANT SELECT, INSERT, UPDATE, DELETE, and CREATE or ALTER for auto.create or auto.evolve"
                raise ConfigError("connection.user", f"connection.user needs {grant}: {message}") from error
            if code == 1045 or (code is None and "password" in message):
                raise ConfigError(
                    "connection.password", f"Check connection.user and connection.password: {message}"
                ) from error
            if "pipeline mode" in message and error.__context__:  # psycopg's cleanup after a lost connection failed
                message = " ".join(str(error.__context__).split())
            raise otherwise(f"The database at connection.url reported an error: {message}") from error

    def execute(self, sql: str, *parameters: Any) -> Sequence[Any]:
        with self._explained():
            self._cursor.execute(sql, parameters)
            return list(self._cursor.fetchall()) if self._cursor.description else []

    def end_transaction(self, *, commits: bool) -> None:
        """Commit or roll back. A deferred constraint raises `DataError` here."""
        with self._explained():
            self._connection.commit() if commits else self._connection.rollback()

    def execute_many(self, sql: str, rows: Sequence[Sequence[Any]]) -> None:
        with self._explained():
            for row in rows if self._statement_bytes_max else ():
                self._check_size(sql, row)
            self._cursor.executemany(sql, rows)

    def _check_size(self, sql: str, row: Sequence[Any]) -> None:
        """Reject a row for which MySQL would close the connection. A character takes at most four bytes."""
        if 4 * sum(len(value) for value in row if type(value) in (str, bytes)) > self._statement_bytes_max:
            size_bytes = len(self._cursor.mogrify(sql, row).encode(errors="surrogateescape"))
            if size_bytes > self._statement_bytes_max:
                raise DataError(f"the row needs {size_bytes} bytes, which exceeds the database's max_allowed_packet")

    def columns(self, table: str) -> dict[str, ColumnType] | None:
        """Return the type of each column by `folded` name, or None if the table does not exist."""
        try:
            self.execute(f"SELECT * FROM {self.dialect.table(table)} LIMIT 0")
        except MissingTable:
            return None
        if self.dialect.is_mysql:
            return self._mysql_columns(table)
        return {found[0]: postgresql_type(found[1], found[4], found[5]) for found in self._cursor.description or ()}

    def _mysql_columns(self, table: str) -> dict[str, ColumnType]:
        quoted, definition = self.dialect.table(table), ""
        if self._is_mariadb:  # its JSON is text with a constraint, which only the table's definition shows
            with suppress(ConfigError):  # the user may have privileges on columns only
                definition = self.execute(f"SHOW CREATE TABLE {quoted}")[0][1]
        found = {}
        for name, declaration, *_ in self.execute(f"SHOW COLUMNS FROM {quoted}"):
            is_json = f"json_valid({self.dialect.quote(name) % ()})" in definition
            text = declaration.decode() if isinstance(declaration, bytes) else declaration
            found[self.folded(name)] = ColumnType("json") if is_json else mysql_type(text)
        return found

    def row(self, table: str, key: Mapping[str, Any], columns: Sequence[str]) -> dict[str, Any] | None:
        """Return columns of the row with this key, in a form that can be written back, or None if there is none."""
        quote, cast = self.dialect.quote, "" if self.dialect.is_mysql else "::text"
        selected = ", ".join(["1", *(quote(name) + cast for name in columns)])
        where = " AND ".join(f"{quote(name)} = %s" for name in key)
        found = self.execute(f"SELECT {selected} FROM {self.dialect.table(table)} WHERE {where}", *key.values())
        return dict(zip(columns, found[0][1:], strict=True)) if found else None

    def unique_keys(self, table: str) -> set[frozenset[str]]:
        """Return the `folded` columns of each unique index."""
        if self.dialect.is_mysql:
            found = [
                (row[2], row[4]) for row in self.execute(f"SHOW INDEX FROM {self.dialect.table(table)}") if not row[1]
            ]
        else:
            found = list(
                self.execute(
                    "SELECT indexrelid, attname FROM pg_index JOIN pg_attribute ON attrelid = indrelid "
                    "WHERE indrelid = %s::regclass AND indisunique AND attnum = ANY(indkey[0:indnkeyatts - 1])",
                    self.dialect.table(table) % (),
                )
            )
        return {frozenset(self.folded(name or "") for at, name in found if at == index) for index, _ in found}

    def check_new_columns(self, names: Collection[str], existing: Collection[str]) -> None:
        """Raise `DataError` unless all of a row's columns can exist, so that a row that cannot be written adds none."""
        is_mysql, folded = self.dialect.is_mysql, set(map(self.folded, names))
        if len(folded.union(existing)) > _COLUMNS_MAX[is_mysql]:
            raise DataError(f"the table would have more than {_COLUMNS_MAX[is_mysql]} columns")

    def folded(self, column: str) -> str:
        return column.lower() if self.dialect.is_mysql else column


def _settings(config: JdbcConfig, *, is_mysql: bool) -> dict[str, Any]:
    url, secret = config.url, config.connection_password
    options, database = dict(parse_qsl(url.query)), unquote(url.path[1:])
    shared = {
        "host": url.hostname,
        "port": url.port or (3306 if is_mysql else 5432),
        "user": config.connection_user or options.get("user") or unquote(url.username or ""),
        "password": secret.reveal() if secret else options.get("password") or unquote(url.password or ""),
        "autocommit": True,
    }
    if is_mysql:
        from ottla.connect.connectors.mysql.database import TIMEOUTS, tls_settings

        mode = "required" if "true" in (options.get("useSSL"), options.get("requireSSL")) else "preferred"
        mode = options.get("sslMode", "verify_ca" if options.get("verifyServerCertificate") == "true" else mode)
        session = "SET time_zone='+00:00', sql_mode='STRICT_ALL_TABLES,NO_AUTO_VALUE_ON_ZERO'"
        tls = tls_settings(mode.lower(), options.get("sslCa"))
        return shared | tls | TIMEOUTS | {"database": database, "init_command": session}
    tls = {"sslmode": "verify-full"} if options.get("ssl") == "true" else {}
    tls |= {name: options[name] for name in LIBPQ_OPTIONS if name in options}
    session = "--TimeZone=UTC" + (f" --search_path={options['currentSchema']}" if "currentSchema" in options else "")
    return with_libpq_login(shared | tls | {"dbname": database, "options": session, "client_encoding": "UTF8"})
