"""Checks whether an Oracle database is ready for the connector, by running the connector's own statements."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from typing import NamedTuple

from ottla.connect.api import ConfigError, ConnectError
from ottla.connect.connectors.changes.envelope import TableId
from ottla.connect.connectors.changes.task import ServerDown
from ottla.connect.connectors.oracle.columns import quote
from ottla.connect.connectors.oracle.config import OracleConfig
from ottla.connect.connectors.oracle.database import Database, explained
from ottla.connect.connectors.oracle.redo import LogMissing


class Check(NamedTuple):
    """The result of one check. `remedy` is None if it passed."""

    name: str
    setting: str
    remedy: str | None


def _check(name: str, setting: str, holds: Callable[[], object], remedy: str) -> Check:
    """Run a check. `remedy` is not suggested for an error that is known to have another cause."""
    try:
        with explained():
            return Check(name, setting, None if holds() else remedy)
    except ServerDown:
        raise
    except LogMissing as error:
        return Check(name, "snapshot.mode", str(error))
    except (ConfigError, ConnectError) as error:
        if isinstance(error, ConfigError) and error.name != "database.user":
            return Check(name, error.name, error.message)
        return Check(name, setting, f"{remedy} ({str(error.__cause__ or error).splitlines()[0]})")


def examine(config: OracleConfig) -> Iterator[Check]:
    """Run all checks without changing anything.

    Raises:
        ConfigError, ConnectError: The login failed, or the server is down.
    """
    with explained(), closing(Database(config, is_root=True)) as root, closing(Database(config)) as database:
        yield Check("login", "database.user", None)
        to = f"TO {config.database_user}" + " CONTAINER=ALL" * bool(config.database_pdb_name)
        if config.capture_mode != "column":
            yield (
                views := _check("system views", "database.user", root.current_scn, f"GRANT SELECT_CATALOG_ROLE {to}")
            )
            if views.remedy:
                return
        if config.mines:
            yield from _mining(root, to)
        remedy = f"check table.include.list (SCHEMA.TABLE) and database.pdb.name, and GRANT SELECT ON the tables {to}"
        yield _check("tables", "table.include.list", database.tables, remedy)
        for table in database.tables():
            yield from _table(config, database, table)


def _mining(root: Database, to: str) -> Iterator[Check]:
    def mines() -> bool:
        root.oldest_open_scn()
        list(root.mine(scn := root.written_scn(), scn))
        return True

    archive = "SHUTDOWN IMMEDIATE; STARTUP MOUNT; ALTER DATABASE ARCHIVELOG; ALTER DATABASE OPEN"
    for name, condition, remedy in (
        ("archive log mode", "LOG_MODE = 'ARCHIVELOG'", archive),
        ("supplemental logging", "SUPPLEMENTAL_LOG_DATA_MIN <> 'NO'", "ALTER DATABASE ADD SUPPLEMENTAL LOG DATA"),
    ):
        yield _check(
            name, "database.dbname", partial(root.query, f"SELECT 1 FROM V$DATABASE WHERE {condition}"), remedy
        )
    yield _check(
        "LogMiner", "database.user", mines, f"GRANT LOGMINING, EXECUTE_CATALOG_ROLE, SELECT ANY TRANSACTION {to}"
    )


def _table(config: OracleConfig, database: Database, table_id: TableId) -> Iterator[Check]:
    name, as_of = quote(*table_id), config.capture_mode == "logminer" and config.takes_snapshot

    def reads() -> bool:
        table = database.describe(table_id)
        polled = table.by_name.get(config.poll_column)
        if config.capture_mode == "column" and (polled is None or polled.schema.optional):
            raise ConfigError("poll.column", f"poll.column must be a NOT NULL column of {table_id}, in matching case")
        if config.mines and max(map(len, (table_id.table, *table.by_name))) > 30:
            raise ConfigError("capture.mode", "LogMiner ignores names over 30 characters: use another capture.mode")
        when = f" AS OF SCN {database.current_scn()}" if as_of else ""
        database.query(f"SELECT {', '.join(c.selection for c in table.columns)} FROM {name}{when} WHERE 1 = 0")
        return True

    grant = f"GRANT SELECT{', FLASHBACK' * as_of} ON {name} TO {config.database_user}"
    yield _check(f"reading {table_id}", "database.user", reads, grant)
    if config.mines:
        sql = """SELECT 1 FROM V$DATABASE WHERE SUPPLEMENTAL_LOG_DATA_ALL = 'YES' UNION SELECT 1 FROM ALL_LOG_GROUPS
            WHERE OWNER = :o AND TABLE_NAME = :t AND LOG_GROUP_TYPE = 'ALL COLUMN LOGGING'"""
        is_logged = partial(database.query, sql, o=table_id.database, t=table_id.table)
        remedy = f"ALTER TABLE {name} ADD SUPPLEMENTAL LOG DATA (ALL) COLUMNS"
        yield _check(f"logging of {table_id}", "table.include.list", is_logged, remedy)


def require(config: OracleConfig) -> None:
    """Raise ConfigError for the first check that fails."""
    for check in list(examine(config)):
        if check.remedy:
            raise ConfigError(check.setting, f'Oracle fails the check "{check.name}" ({check.setting}): {check.remedy}')
