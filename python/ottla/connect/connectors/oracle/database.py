"""Blocking queries to Oracle, through oracledb's thin mode."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, Final

import oracledb

from ottla.connect.api import ConfigError, ConnectError
from ottla.connect.connectors.changes.envelope import Row, Table, TableId
from ottla.connect.connectors.changes.task import ServerDown, now_ms
from ottla.connect.connectors.oracle.columns import LOBS, SESSION, SOURCE, Column, column, quote
from ottla.connect.connectors.oracle.config import OracleConfig
from ottla.connect.connectors.oracle.redo import Log, logs_to_mine
from ottla.connect.connectors.oracle.transactions import Mined

_REMEDIES: Final = (
    ("01017|28000|28001", "database.password", "Check database.user and database.password"),
    ("00942|01031|06550|41900", "database.user", "database.user lacks a grant: run `ottla connect doctor oracle`"),
    ("65011|65040", "database.pdb.name", "database.dbname names the root, and database.pdb.name the tables' database"),
    ("01555|01466|08181", "snapshot.mode", "The SCN is too old: raise UNDO_RETENTION, set snapshot.mode=always once"),
    ("00308|01284", "snapshot.mode", "A redo log is gone: restore it, or set snapshot.mode=always once"),
    ("00310|01291", "snapshot.mode", "A redo log switched, which a restart resolves. If not, restore the missing log"),
)
_DOWN: Final = re.compile(r"DPY-(4011|6000|6001|6005)|ORA-(01033|01034|01089|01109)")
"""No listener, no service, a lost connection, or a database that is starting, stopping or closed."""
_TABLES: Final = """
    SELECT OWNER, TABLE_NAME, NUM_ROWS FROM ALL_TABLES JOIN ALL_USERS ON USERNAME = OWNER
    WHERE ORACLE_MAINTAINED = 'N' AND TEMPORARY = 'N' AND NESTED = 'NO' AND SECONDARY = 'N' AND IOT_NAME IS NULL"""
_COLUMNS: Final = """
    SELECT COLUMN_NAME, DATA_TYPE, DATA_PRECISION, DATA_SCALE, NULLABLE FROM ALL_TAB_COLS
    WHERE OWNER = :o AND TABLE_NAME = :t AND HIDDEN_COLUMN = 'NO' AND VIRTUAL_COLUMN = 'NO' ORDER BY COLUMN_ID"""
_KEY: Final = """
    SELECT COLUMN_NAME FROM ALL_CONSTRAINTS JOIN ALL_CONS_COLUMNS USING (OWNER, TABLE_NAME, CONSTRAINT_NAME)
    WHERE OWNER = :o AND TABLE_NAME = :t AND CONSTRAINT_TYPE = 'P' ORDER BY POSITION"""
_ONLINE: Final = """
    SELECT l.THREAD#, l.SEQUENCE#, l.FIRST_CHANGE#, f.MEMBER FROM V$LOG l JOIN V$LOGFILE f ON f.GROUP# = l.GROUP#
    WHERE l.STATUS <> 'UNUSED' AND f.STATUS IS NULL AND (l.STATUS = 'CURRENT' OR l.NEXT_CHANGE# > :first_scn)"""
_ARCHIVED: Final = """
    SELECT THREAD#, SEQUENCE#, FIRST_CHANGE#, NAME FROM V$ARCHIVED_LOG
    WHERE STATUS = 'A' AND STANDBY_DEST = 'NO' AND NAME IS NOT NULL AND NEXT_CHANGE# > :first_scn
    AND RESETLOGS_CHANGE# = (SELECT RESETLOGS_CHANGE# FROM V$DATABASE)"""
_ADD: Final = "BEGIN SYS.DBMS_LOGMNR.ADD_LOGFILE(LOGFILENAME => :log_path, OPTIONS => SYS.DBMS_LOGMNR.ADDFILE); END;"
_START: Final = """BEGIN SYS.DBMS_LOGMNR.START_LOGMNR(STARTSCN => :first_scn, ENDSCN => :last_scn,
    OPTIONS => SYS.DBMS_LOGMNR.DICT_FROM_ONLINE_CATALOG + SYS.DBMS_LOGMNR.NO_ROWID_IN_STMT); END;"""
_CONTENTS: Final = """
    SELECT SCN, RAWTOHEX(XID), OPERATION_CODE, SEG_OWNER, TABLE_NAME, ROW_ID, "ROLLBACK", CSF, STATUS,
        ROUND((SYSDATE - TIMESTAMP) * 86400000), SQL_REDO
    FROM V$LOGMNR_CONTENTS WHERE SCN BETWEEN :first_scn AND :last_scn AND (OPERATION_CODE = 34
        OR (:pdb IS NULL OR SRC_CON_NAME = UPPER(:pdb)) AND (OPERATION_CODE IN (7, 36)
        OR OPERATION_CODE IN (1, 2, 3, 5, 255) AND SEG_OWNER NOT IN ('SYS', 'SYSTEM')))"""


@contextmanager
def explained() -> Iterator[None]:
    try:
        yield
    except (oracledb.Error, OSError) as error:
        message = " ".join(str(error).partition("Help:")[0].split())
        for codes, name, remedy in _REMEDIES:
            if re.match(f"ORA-({codes})", message):
                raise ConfigError(name, f"{remedy}. {message}") from error
        kind = ServerDown if isinstance(error, OSError) or _DOWN.match(message) else ConnectError
        raise kind(f"Oracle (database.hostname, database.port, database.dbname): {message}") from error


class Database:
    """A session in the tables' database. With `is_root` it stays in the root container, where LogMiner runs."""

    def __init__(self, config: OracleConfig, *, is_root: bool = False) -> None:
        self._config = config
        oracledb.defaults.fetch_lobs = False
        password = config.database_password.reveal()
        self._connection = oracledb.connect(user=config.database_user, password=password, dsn=config.dsn, expire_time=1)
        if config.database_pdb_name and not is_root:
            self.query(f"ALTER SESSION SET CONTAINER = {quote(config.database_pdb_name.upper())}")
        for statement in SESSION:
            self.query(statement)

    def close(self) -> None:
        with suppress(oracledb.Error):  # it may be broken already
            self._connection.close()

    def _batches(self, sql: str, **binds: Any) -> Iterator[list[Any]]:
        with self._connection.cursor() as cursor:
            cursor.arraysize = self._config.max_batch_size
            cursor.execute(sql, binds)
            while cursor.description and (rows := cursor.fetchmany()):
                yield rows

    def query(self, sql: str, **binds: Any) -> list[Any]:
        return [row for rows in self._batches(sql, **binds) for row in rows]

    def current_scn(self) -> int:
        return int(self.query("SELECT CURRENT_SCN FROM V$DATABASE")[0][0])

    def resetlogs_scn(self) -> int:
        """Return the SCN that identifies the database's incarnation. A flashback or a restore starts a new one."""
        return int(self.query("SELECT RESETLOGS_CHANGE# FROM V$DATABASE")[0][0])

    def written_scn(self) -> int:
        """Return the SCN up to which all redo is in the logs. The current SCN may still be in the log buffer."""
        return int(self.query("SELECT MIN(LAST_REDO_CHANGE#) FROM V$THREAD WHERE STATUS = 'OPEN'")[0][0]) - 1

    def oldest_open_scn(self) -> int:
        """Return an SCN before which no open or future transaction has a change."""
        now = self.current_scn()
        return min(now, int(self.query("SELECT MIN(START_SCN) FROM GV$TRANSACTION WHERE START_SCN > 0")[0][0] or now))

    def tables(self) -> dict[TableId, int]:
        """Return the captured tables with their estimated row counts."""
        return {TableId(*row[:2]): row[2] or 0 for row in self.query(_TABLES) if self._config.wants(TableId(*row[:2]))}

    def describe(self, table: TableId) -> Table[Column]:
        """Return a table's columns and key.

        Raises:
            ConfigError: A captured column has an unsupported type.
        """
        config, binds = self._config, {"o": table.database, "t": table.table}
        key, columns = tuple(name for (name,) in self.query(_KEY, **binds)), []
        for row in self.query(_COLUMNS, **binds):
            if row[0] in (*key, config.poll_column) or config.wants_column(table, row[0]):
                if (made := column(*row, modes=config.modes)) is None or (config.mines and made.data_type in LOBS):
                    problem = f"{table}.{row[0]} is a {row[1]}, which capture.mode={config.capture_mode} cannot read"
                    raise ConfigError("column.exclude.list", f"{problem}: put it in column.exclude.list")
                columns.append(made)
        name, constraints = config.topic(*table), config.schema_constraints
        return Table(table, tuple(columns), key, config.topic_prefix, SOURCE, name=name, has_constraints=constraints)

    def read(
        self, table: Table[Column], after: Sequence[str] | None, *, as_of: int = 0, since: int = 0, by: str = ""
    ) -> Iterator[tuple[list[Row], Sequence[str]]]:
        """Yield batches of rows in key or ROWID order, each with the value of `after` that resumes after it.

        Args:
            table: The table to read.
            after: Resume after this position.
            as_of: Read the table as of this SCN.
            since: Read only rows whose ORA_ROWSCN is greater.
            by: Order by this column first.
        """
        ordered = [table.by_name[name] for name in dict.fromkeys([by, *table.key]) if name]
        order = [(quote(c.name), c.selection, "HEXTORAW({})" if c.data_type == "RAW" else "{}") for c in ordered]
        if not table.key:
            order.append(("ROWID", "ROWIDTOCHAR(ROWID)", "CHARTOROWID({})"))
        conditions = [f"ORA_ROWSCN > {since:d}" if since else "1 = 1"]
        if by and (kind := table.by_name[by].data_type).startswith(("DATE", "TIMESTAMP")):
            now = "SYSTIMESTAMP" if kind.endswith("ZONE") else "SYSDATE"
            conditions.append(f"{quote(by)} < {now} - NUMTODSINTERVAL({self._config.poll_delay_ms / 1000}, 'SECOND')")
        if after:
            is_after = "1 = 0"
            for at, (name, _, form) in reversed(list(enumerate(order))):
                bind = form.format(f":k{at}")
                is_after = f"{name} >= {bind} AND ({name} > {bind} OR {is_after})"
            conditions.append(is_after)
        selected = ", ".join([*(c.selection for c in table.columns), *(selection for _, selection, _ in order)])
        sql = f"SELECT {selected} FROM {quote(*table.id)}{f' AS OF SCN {as_of:d}' if as_of else ''} t "
        sql += f"WHERE {' AND '.join(conditions)} ORDER BY {', '.join('t.' + name for name, _, _ in order)}"
        for rows in self._batches(sql, **{f"k{at}": value for at, value in enumerate(after or ())}):
            yield [dict(zip(table.by_name, row, strict=False)) for row in rows], rows[-1][len(table.columns) :]

    def logs(self, first_scn: int, last_scn: int) -> list[str]:
        """Return the redo logs for an SCN range. Archived copies are preferred, since online logs may be overwritten.

        Raises:
            LogMissing: The logs do not cover the range.
        """
        found = [Log(*row) for sql in (_ONLINE, _ARCHIVED) for row in self.query(sql, first_scn=first_scn)]
        return logs_to_mine(found, first_scn, last_scn)

    def mine(self, first_scn: int, last_scn: int) -> Iterator[Mined]:
        """Yield the rows of one LogMiner session. Ending the session frees its memory on the server."""
        for path in self.logs(first_scn, last_scn):
            self.query(_ADD, log_path=path)
        self.query(_START, first_scn=first_scn, last_scn=last_scn)
        began_ms, pdb = now_ms(), self._config.database_pdb_name
        for rows in self._batches(_CONTENTS, first_scn=first_scn, last_scn=last_scn, pdb=pdb):
            for *row, age_ms, sql in rows:  # use the age, since TIMESTAMP is in the server's time zone
                yield Mined._make((*row, began_ms - int(age_ms or 0), sql))
        self.query("BEGIN SYS.DBMS_LOGMNR.END_LOGMNR; END;")
