"""A stand-in for the driver oracledb and the server behind it: the contract that the Oracle source is tested by.

SQLite runs the connector's statements against tables that have the names and columns of Oracle's views (Database
Reference 19c). The DSN is the path of the SQLite file. It cannot show that a real Oracle behaves like this.
"""

from __future__ import annotations

import re
import sqlite3
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

defaults = SimpleNamespace()

SCHEMA = """
PRAGMA journal_mode = WAL;
CREATE TABLE V$DATABASE AS SELECT 100 CURRENT_SCN, 'ARCHIVELOG' LOG_MODE, 'YES' SUPPLEMENTAL_LOG_DATA_MIN,
    'NO' SUPPLEMENTAL_LOG_DATA_ALL, 1 RESETLOGS_CHANGE#;
CREATE VIEW V$THREAD AS SELECT CURRENT_SCN + 1 LAST_REDO_CHANGE#, 'OPEN' STATUS FROM V$DATABASE;
CREATE TABLE V$LOG AS SELECT 1 GROUP#, 1 THREAD#, 7 SEQUENCE#, 1 FIRST_CHANGE#, NULL NEXT_CHANGE#, 'CURRENT' STATUS;
CREATE TABLE V$LOGFILE AS SELECT 1 GROUP#, 'redo01.log' MEMBER, NULL STATUS;
CREATE TABLE V$ARCHIVED_LOG (THREAD#, SEQUENCE#, FIRST_CHANGE#, NEXT_CHANGE#, NAME, STATUS, STANDBY_DEST,
    RESETLOGS_CHANGE#);
CREATE TABLE redo (SCN, XID, OPERATION_CODE, ROW_ID, "ROLLBACK", CSF, SQL_REDO, log);
CREATE VIEW GV$TRANSACTION AS SELECT MIN(SCN) START_SCN FROM redo GROUP BY XID HAVING MAX(OPERATION_CODE) < 7;
CREATE TABLE ALL_USERS AS SELECT 'SHOP' USERNAME, 'N' ORACLE_MAINTAINED;
CREATE TABLE one AS SELECT 'SHOP' OWNER, 'T' TABLE_NAME;
CREATE TABLE ALL_TABLES AS SELECT *, NULL NUM_ROWS, 'N' TEMPORARY, 'NO' NESTED, 'N' SECONDARY, NULL IOT_NAME FROM one;
CREATE TABLE ALL_TAB_COLS AS SELECT one.*, column1 COLUMN_ID, column2 COLUMN_NAME, column3 DATA_TYPE, 9 DATA_PRECISION,
    0 DATA_SCALE, column4 NULLABLE, 'NO' HIDDEN_COLUMN, 'NO' VIRTUAL_COLUMN
    FROM one, (VALUES (1, 'ID', 'NUMBER', 'N'), (2, 'N', 'NUMBER', 'N'));
CREATE TABLE ALL_CONSTRAINTS AS SELECT *, 'PK' CONSTRAINT_NAME, 'P' CONSTRAINT_TYPE FROM one;
CREATE TABLE ALL_CONS_COLUMNS AS SELECT *, 'PK' CONSTRAINT_NAME, 'ID' COLUMN_NAME, 1 POSITION FROM one;
CREATE TABLE ALL_LOG_GROUPS AS SELECT *, 'ALL COLUMN LOGGING' LOG_GROUP_TYPE FROM one;
CREATE TABLE versions (ID INT, N INT, ORA_ROWSCN INT, ended INT);
CREATE TABLE failures (pattern, message);
"""
_MINED = """(SELECT *, 'SHOP' SEG_OWNER, 'T' TABLE_NAME, 0 STATUS, 0 TIMESTAMP, 0 SYSDATE, 'PDB' SRC_CON_NAME FROM redo
    WHERE SCN BETWEEN {first_scn} AND {last_scn} AND log IN ({logs}))"""


class Error(Exception):
    pass


def _as_of(found: re.Match[str]) -> str:
    scn = found[1] or 2**62
    return f"(SELECT *, rowid ROWID FROM versions WHERE ORA_ROWSCN <= {scn} AND (ended IS NULL OR ended > {scn}))"


class Connection:
    def __init__(self, *, user: str, password: str, dsn: str, expire_time: int) -> None:
        if password != "secret":
            raise Error("ORA-01017: invalid username/password; logon denied")
        self._store = sqlite3.connect(dsn, check_same_thread=False, timeout=60)
        for name in ("TO_CHAR", "RAWTOHEX", "ROWIDTOCHAR", "CHARTOROWID"):
            self._store.create_function(name, 1, lambda value: None if value is None else str(value))
        self._life = self._store.execute("PRAGMA user_version").fetchall()
        self._logs: list[str] = []
        self._mined, self._is_root = "", True
        self.close = self._store.close

    def cursor(self) -> Any:
        return closing(Cursor(self))

    def run(self, sql: str, binds: dict[str, Any]) -> list[Any] | None:
        if self._store.execute("PRAGMA user_version").fetchall() != self._life:
            raise Error("DPY-4011: the database or network closed the connection")
        for (message,) in self._store.execute(
            "SELECT message FROM failures WHERE instr(?, pattern)", (sql,)
        ).fetchall():
            raise Error(message)
        assert set(re.findall(r":(\w+)", re.sub("'.*?'", "", sql))) == binds.keys(), "DPY-4008"
        if "LOGMNR" in sql and not self._is_root:
            raise Error("ORA-65040: operation not allowed from within a pluggable database")
        if sql.startswith("ALTER SESSION"):
            self._is_root &= "CONTAINER" not in sql
        elif "ADD_LOGFILE" in sql:
            assert repr(binds["log_path"]) not in self._logs, "ORA-01289"
            self._logs.append(repr(binds["log_path"]))
        elif "START_LOGMNR" in sql:
            self._mined = _MINED.format(**binds, logs=",".join(self._logs))
        elif "END_LOGMNR" in sql:
            self._logs, self._mined = [], ""
        else:
            sql = re.sub(r'"SHOP"\."T"(?: AS OF SCN (\d+))?', _as_of, sql.replace("V$LOGMNR_CONTENTS", self._mined))
            return self._store.execute(sql.replace("#", "_"), binds).fetchall()
        return None


connect = Connection


class Cursor:
    arraysize = 100

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def execute(self, sql: str, binds: dict[str, Any]) -> None:
        self._rows: Any = self._connection.run(sql, binds)
        self.description = self._rows is not None

    def fetchmany(self) -> list[Any]:
        found, self._rows = self._rows[: self.arraysize], self._rows[self.arraysize :]
        return found

    def close(self) -> None:
        self._rows = None


class Oracle:
    """The application's and the administrator's side of the table SHOP.T (ID, N)."""

    def __init__(self, path: Path) -> None:
        self.path, self.scn, self.rows = path, 100, {}
        self._open: dict[str, dict[int, int | None]] = {}
        self._store = sqlite3.connect(path, timeout=60)
        self.close = self._store.close
        self.execute("PRAGMA synchronous = OFF;" + SCHEMA)

    def execute(self, script: str) -> None:
        self._store.executescript(script.replace("#", "_"))

    def log(self, xid: str, operation: int, sql: str, id_: int = 0, *, is_undo: bool = False) -> None:
        """Oracle continues SQL_REDO in another row after 4000 bytes; this does so after 40."""
        self.scn += 1
        with self._store as store:
            for at in range(0, len(sql), 40):
                row = self.scn, xid, operation, f"row{id_}", is_undo, at + 40 < len(sql), sql[at : at + 40]
                store.execute("INSERT INTO redo VALUES (?, ?, ?, ?, ?, ?, ?, 'redo01.log')", row)
            store.execute("UPDATE V$DATABASE SET CURRENT_SCN = ?", (self.scn,))

    def set(self, xid: str, id_: int, n: int | None, *, is_undo: bool = False) -> None:
        """Insert, update or (with None) delete a row in a transaction."""
        old = self._open.setdefault(xid, {}).get(id_, self.rows.get(id_))
        self._open[xid][id_], where = n, f"""where "ID" = '{id_}' and "N" = '{old}';"""
        if old is None:
            redo = 1, f"""insert into "SHOP"."T"("ID","N") values ('{id_}','{n}');"""
        elif n is None:
            redo = 2, f'delete from "SHOP"."T" {where}'
        else:
            redo = 3, f"""update "SHOP"."T" set "N" = '{n}' {where}"""
        self.log(xid, *redo, id_, is_undo=is_undo)

    def commit(self, xid: str) -> None:
        for id_, n in self._open.pop(xid, {}).items():
            self.rows.pop(id_, None)
            self._store.execute("UPDATE versions SET ended = ? WHERE ID = ? AND ended IS NULL", (self.scn + 1, id_))
            if n is not None:
                self.rows[id_] = n
                self._store.execute("INSERT INTO versions VALUES (?, ?, ?, NULL)", (id_, n, self.scn + 1))
        self.log(xid, 7, "commit;")

    def write(self, rows: dict[int, int | None]) -> None:
        xid = f"{self.scn:016X}"
        for id_, n in rows.items():
            self.set(xid, id_, n)
        self.commit(xid)

    def switch_log(self) -> None:
        self.execute(f"""BEGIN;
            INSERT INTO V$ARCHIVED_LOG
                SELECT 1, SEQUENCE#, FIRST_CHANGE#, {self.scn + 1}, 'arc{self.scn}', 'A', 'NO', 1 FROM V$LOG;
            UPDATE redo SET log = 'arc{self.scn}' WHERE log = 'redo01.log';
            UPDATE V$LOG SET SEQUENCE# = SEQUENCE# + 1, FIRST_CHANGE# = {self.scn + 1}; COMMIT""")
        self.commit("system")

    def kill(self) -> None:
        """Break all connections."""
        self.execute(f"PRAGMA user_version = {self.scn}")

    start = switch_log
