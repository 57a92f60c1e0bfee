"""The Oracle source, tested against the fake driver in oracle/oracledb.py and not against a real Oracle."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from ottla.connect.api import ConfigError, ConnectError, RetriableError
from tests.systems.oracle import oracledb
from tests.systems.oracle.oracledb import Oracle
from tests.systems.pipes import Pipe, Source, connector
from tests.systems.servers import free_port

pytestmark = pytest.mark.systems
light = pytest.mark.light


@pytest.fixture
def server(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Oracle]:
    monkeypatch.setattr("ottla.connect.connectors.oracle.database.oracledb", oracledb)
    monkeypatch.setenv("PYTHONPATH", str(Path(oracledb.__file__).parent), prepend=":")
    with closing(Oracle(tmp_path / "oracle.db")) as server:
        yield server


def settings(server: Oracle) -> dict[str, Any]:
    return {
        "connector_class": "io.debezium.connector.oracle.OracleConnector",
        "database_url": server.path,
        "database_user": "c##ottla",
        "database_password": "secret",
        "database_pdb_name": "pdb",
        "topic_prefix": "db",
        "poll_interval_ms": 20,
        "max_batch_size": 1,
        "tombstones_on_delete": False,
    }


def one_by_one(source: Source, count: int) -> list[tuple[str, int, int]]:
    """Read the next changes, with a restart after each."""
    values = []
    while len(values) < count:
        with source:
            values += source.values(1)
    return [(value["op"], *(value["after"] or value["before"]).values()) for value in values]


def test_through_kills(tmp_path: Path, server: Oracle) -> None:
    def write() -> None:
        server.write(dict.fromkeys(range(len(server.rows), len(server.rows) + 20), 0))

    write()
    server.set("long", -1, 0)
    with Pipe(tmp_path, "db.SHOP.T", source=settings(server)) as pipe:
        pipe.through_kills(write, lambda: len(pipe.records) >= len(server.rows), server)
        server.commit("long")
        pipe.until(lambda: len(pipe.records) >= len(server.rows))
    assert [key["ID"] for key, _ in pipe.records] == list(server.rows)


@light
@pytest.mark.parametrize("window", [1, 3, 1000])
def test_the_snapshot_and_the_log_meet_at_one_scn(server: Oracle, window: int) -> None:
    server.set("early", 1, 0)
    server.write({9: 0, 10: 0, 11: 0})
    source = Source(settings(server), log_mining_batch_size_max=window)
    assert one_by_one(source, 1) == [("r", 9, 0)]
    server.set("aborted", 2, 0)
    server.write({10: 1, 11: None})
    server.switch_log()
    server.set("early", 1, 5)
    server.set("early", 1, 0, is_undo=True)
    server.set("early", 3, 0)
    server.log("aborted", 36, "rollback;")
    server.commit("early")
    assert one_by_one(source, 6) == [("r", 10, 0), ("r", 11, 0), ("u", 10, 1), ("d", 11, 0), ("c", 1, 0), ("c", 3, 0)]


@light
@pytest.mark.parametrize("has_key", [True, False])
@pytest.mark.parametrize("mode", ["column", "rowscn"])
def test_polling(server: Oracle, mode: str, has_key: bool) -> None:
    server.execute(f"DELETE FROM ALL_CONSTRAINTS WHERE NOT {has_key}")
    server.write({9: 5, 10: 5})
    source = Source(settings(server), capture_mode=mode, poll_column="N")
    assert one_by_one(source, 1) == [("r", 9, 5)]
    server.write({9: 10})
    assert one_by_one(source, 2) == [("r", 10, 5), ("r", 9, 10)]


@light
def test_a_truncation_an_undo_without_its_sequence_and_missing_redo(server: Oracle) -> None:
    with Source(settings(server), snapshot_mode="no_data", skipped_operations="none") as source:
        server.set("0000000A00000007", 1, 0)
        server.set("0000000A00000007", 2, 0)
        server.log("0000000AFFFFFFFF", 2, "delete", 2, is_undo=True)
        server.log("0000000A00000007", 7, "commit;")
        for xid, ddl in (("a", "alter table t move;"), ("b", "truncate table t;")):
            server.log(xid, 5, ddl)
            server.commit(xid)
        assert [(value["op"], value["after"]) for value in source.values(2)] == [("c", {"ID": 1, "N": 0}), ("t", None)]
    server.log("c", 34, "missing")
    server.write({3: 0})
    for _ in range(2):
        with pytest.raises(ConnectError, match="misses redo"):
            one_by_one(source, 1)


@light
@pytest.mark.parametrize("sequence", [7, 8])
def test_a_deleted_archived_log(server: Oracle, sequence: int) -> None:
    with Source(settings(server), snapshot_mode="no_data") as source:
        for id_ in (1, 2):
            server.write({id_: 0})
            server.switch_log()
    server.execute(f"UPDATE V$ARCHIVED_LOG SET STATUS = 'D', NAME = NULL WHERE SEQUENCE# = {sequence}")
    with pytest.raises(ConnectError, match="RESTORE ARCHIVELOG"):
        one_by_one(source, 1)
    source.settings["snapshot_mode"] = "when_needed"
    assert one_by_one(source, 2) == [("r", 1, 0), ("r", 2, 0)]


@light
@pytest.mark.parametrize(
    ("operation", "sql", "remedy"),
    [
        (1, """insert into "SHOP"."T"("COL 1") values (HEXTORAW('c102'));""", "has changed since"),
        (3, """update "SHOP"."T" set "N" = '1' where "N" = '0';""", "SUPPLEMENTAL LOG"),
        (255, "Unsupported", "table.exclude.list"),
    ],
)
def test_an_unreadable_change_keeps_the_position(server: Oracle, operation: int, sql: str, remedy: str) -> None:
    with Source(settings(server)) as source:
        server.log("x", operation, sql)
        server.commit("x")
    for _ in range(2):
        with pytest.raises(ConnectError, match=remedy):
            one_by_one(source, 1)


@light
@pytest.mark.parametrize(
    ("script", "remedy"),
    [
        ("UPDATE V$DATABASE SET LOG_MODE = 'NOARCHIVELOG'", "ALTER DATABASE ARCHIVELOG"),
        ("UPDATE V$DATABASE SET SUPPLEMENTAL_LOG_DATA_MIN = 'NO'", "ALTER DATABASE ADD SUPPLEMENTAL"),
        ("INSERT INTO failures VALUES ('V$', 'ORA-00942')", "GRANT SELECT_CATALOG_ROLE"),
        ("INSERT INTO failures VALUES ('LOGMNR', 'ORA-01031')", "GRANT LOGMINING"),
        ("INSERT INTO failures VALUES ('LOGMNR', 'ORA-01291')", r"\): A redo log switched"),
        ("DELETE FROM V$LOG", r"\): A redo log from SCN"),
        ("INSERT INTO failures VALUES ('AS OF', 'ORA-01031')", "FLASHBACK"),
        ("UPDATE ALL_TAB_COLS SET DATA_TYPE = 'CLOB' WHERE COLUMN_ID = 2", "column.exclude.list"),
        ("DELETE FROM ALL_TABLES", "table.include.list"),
    ],
)
def test_validation(server: Oracle, script: str, remedy: str) -> None:
    server.execute(script)
    with pytest.raises(ConfigError, match=remedy):
        connector(settings(server)).validate()


@light
@pytest.mark.parametrize("statement", ["ALTER SESSION", "LOGMNR"])
def test_a_shutdown_during_startup_does_not_use_up_the_restarts(server: Oracle, statement: str) -> None:
    server.execute(f"INSERT INTO failures VALUES ('{statement}', 'ORA-01089: immediate shutdown in progress')")
    with pytest.raises(RetriableError, match="ORA-01089"), Source(settings(server)):
        pass


def doctor(dsn: str, status: int) -> str:
    command = [Path(sys.executable).with_name("ottla"), "connect", "doctor", "oracle", "--dsn", dsn]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == status, done
    return done.stdout


@light
@pytest.mark.parametrize("mode", ["logminer", "rowscn"])
def test_a_flashback_is_noticed_after_the_scn_has_caught_up(server: Oracle, mode: str) -> None:
    server.write({1: 0})
    source = Source(settings(server), capture_mode=mode)
    assert one_by_one(source, 1) == [("r", 1, 0)]
    server.execute("UPDATE V$DATABASE SET RESETLOGS_CHANGE# = 99")
    with pytest.raises(ConnectError, match=r"RESETLOGS at SCN 99.*snapshot.mode=always"):
        one_by_one(source, 1)
    source.settings["snapshot_mode"] = "when_needed" if mode == "logminer" else "always"
    assert one_by_one(source, 1) == [("r", 1, 0)]


@light
def test_the_doctor(server: Oracle) -> None:
    assert "ok      LogMiner" in doctor(f"ann/secret@{server.path}", 0)
    assert "database.password" in doctor(f"ann/wrong@{server.path}", 1)
    server.execute("DELETE FROM ALL_LOG_GROUPS")
    assert 'ALTER TABLE "SHOP"."T" ADD SUPPLEMENTAL LOG DATA (ALL) COLUMNS' in doctor(f"ann/secret@{server.path}", 1)


@light
def test_the_real_driver_without_a_server() -> None:
    assert "DPY-6005" in doctor(f"ann/secret@127.0.0.1:{free_port()}/FREE", 1)
