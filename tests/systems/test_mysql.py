"""The MySQL source against real servers of MariaDB and MySQL."""

from __future__ import annotations

import itertools
import random
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from ottla.connect.api import ConfigError, ConnectError
from tests.systems.pipes import Pipe, Source, connector, folded
from tests.systems.servers import MariaDb, MySql, wait_until

pytestmark = pytest.mark.systems

TYPES = [
    ("YEAR", "0", 0),
    ("TINYINT", "-128", -128),
    ("INT UNSIGNED", "4000000000", 4_000_000_000),
    ("MEDIUMINT", "-2", -2),
    ("BIGINT UNSIGNED", "18446744073709551615", "18446744073709551615"),
    ("DECIMAL(30,12)", "-1000000001.000000000005", "-1000000001.000000000005"),
    ("DECIMAL(5,5)", "0.00001", "0.00001"),
    ("DECIMAL(9,0)", "-7", "-7"),
    ("FLOAT", "1.25", 1.25),
    ("DOUBLE", "0.1", 0.1),
    ("BIT(1)", "1", True),
    ("BIT(12)", "258", "AgE="),
    ("CHAR(100) CHARACTER SET utf8mb4", "'😀'", "😀"),
    ("VARCHAR(9) CHARACTER SET latin1", "x'8081'", "€\x81"),
    ("VARCHAR(9) CHARACTER SET utf16", "'Hi'", "Hi"),
    ("TEXT CHARACTER SET ucs2", "'ü'", "ü"),
    ("BINARY(3)", "x'ff'", "/wAA"),
    ("LONGBLOB", "x'ff'", "/w=="),
    ("ENUM('a','it''s')", "2", "it's"),
    ("SET('x','y')", "'y,x'", "x,y"),
    ("SET('x','y')", "''", ""),
    ("DATE", "'1969-12-31'", -1),
    ("DATE", "'0000-00-00'", None),
    ("DATETIME(3)", "'1970-01-01 00:00:01.5'", 1500),
    ("DATETIME(6)", "'1970-01-01 00:00:01.000005'", 1_000_005),
    ("TIMESTAMP(1) NULL", "'2020-01-01 00:00:00.5'", "2020-01-01T00:00:00.5Z"),
    ("TIMESTAMP NULL", "0", None),
    ("TIME(2)", "'-00:00:01.25'", -1_250_000),
    ("TIME(6)", "'-100:00:59.000001'", -360_059_000_001),
    ("JSON", """'{"a": [1, "ü", null, {"b": 1.5}]}'""", '{"a": [1, "ü", null, {"b": 1.5}]}'),
    ("JSON", "'null'", "null"),
    ("JSON", "NULL", None),
    ("POINT", "POINT(0, 0)", {"x": 0, "y": 0, "wkb": "AQE" + "A" * 25, "srid": None}),
    ("GEOMETRY", "POINT(0, 0)", {"wkb": "AQE" + "A" * 25, "srid": None, "extensions": None}),
    ("VARCHAR(9) CHARACTER SET sjis", "x'815f8160'", "\\〜"),
    ("ENUM('grün') CHARACTER SET latin1", "1", "grün"),
    ("VARCHAR(300) CHARACTER SET dec8", "'é'", "é"),
]
UUID = "123e4567-e89b-12d3-a456-426655440000"
MARIADB_TYPES = [("UUID", f"'{UUID}'", UUID), ("INET6", "'2001:db8::'", "2001:db8::")]


@pytest.fixture(scope="module", params=[MariaDb, MySql])
def running(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[MariaDb]:
    with request.param(tmp_path_factory.mktemp("mysql")) as server:
        yield server


@pytest.fixture
def server(running: MariaDb) -> MariaDb:
    run(running, "SET GLOBAL binlog_row_metadata = DEFAULT; DROP DATABASE IF EXISTS shop; CREATE DATABASE shop", None)
    run(running, "CREATE TABLE t (id INT PRIMARY KEY, n INT)")
    return running


def run(server: MariaDb, script: str, database: str | None = "shop") -> None:
    with server.connect(database) as connection:
        for statement in script.split(";"):
            connection.cursor().execute(statement)


def settings(server: MariaDb) -> dict[str, Any]:
    return {
        "connector_class": "MySql",
        "database_hostname": "127.0.0.1",
        "database_port": server.port,
        "database_user": "root",
        "topic_prefix": "db",
        "include_schema_changes": False,
    }


def away(server: MariaDb, script: str, **more: Any) -> Source:
    """A source that was stopped while the script ran."""
    with Source(settings(server), snapshot_mode="no_data", **more) as source:
        pass
    run(server, script)
    return source


def test_through_kills(tmp_path: Path, server: MariaDb) -> None:
    run(server, "INSERT INTO t VALUES " + ",".join(f"({n}, 0)" for n in range(1000)))
    numbers, changes = itertools.count(), []

    def write() -> None:
        for n in itertools.islice(numbers, 10):
            script = f"INSERT t VALUES (1000+{n}, 0); UPDATE t SET n=1 WHERE id={n}; DELETE FROM t WHERE id=999-{n}"
            run(server, f"BEGIN; {script}; COMMIT")
            changes.extend([("c", 1000 + n), ("u", n), ("d", 999 - n)])

    def has_arrived() -> bool:
        return {k: row["n"] for k, row in folded(pipe.records).items()} == dict(server.execute("SELECT * FROM shop.t"))

    small = {"max_batch_size": 2, "incremental_snapshot_chunk_size": 20}
    with Pipe(tmp_path, "db.shop.t", source=settings(server) | small) as pipe:
        pipe.through_kills(write, has_arrived, server)
    found = [(value["op"], key["id"]) for key, value in pipe.records if value]
    assert [change for change in found if change[0] != "r"] == changes
    assert len(set(found)) == len(found)


def add_types(server: MariaDb, types: list[Any]) -> dict[str, Any]:
    run(server, "ALTER TABLE t " + ",".join(f"ADD `c%{n}` {kind}" for n, (kind, _, _) in enumerate(types)))
    run(server, f"SET sql_mode='', time_zone='+00:00'; INSERT t VALUES (1, 0, {','.join(t[1] for t in types)})")
    return {"id": 1, "n": 0} | {f"c%{n}": expected for n, (_, _, expected) in enumerate(types)}


@pytest.mark.parametrize("metadata", ["MINIMAL", "FULL"])
def test_types_are_the_same_in_snapshot_and_log(server: MariaDb, metadata: str) -> None:
    run(server, f"SET GLOBAL binlog_row_metadata = {metadata}")
    row = add_types(server, TYPES if isinstance(server, MySql) else TYPES + MARIADB_TYPES)
    more = {"decimal_handling_mode": "string", "bigint_unsigned_handling_mode": "precise"}
    with Source(settings(server), **more) as source:
        assert source.values(1)[0]["after"] == row
        run(server, "SET sql_mode=''; UPDATE t SET n = 1")
        compact = {k: v.replace(": ", ":").replace(", ", ",") for k, v in row.items() if str(v).startswith('{"a"')}
        assert source.values(1)[0]["after"] == row | {"n": 1} | (compact if isinstance(server, MySql) else {})
    with Source(settings(server), **more) as source:
        (read,) = source.records(1)
        run(server, "DELETE FROM t")
        assert source.records(1)[0].value_schema == read.value_schema


def test_a_restart_after_every_record(server: MariaDb) -> None:
    run(server, "CREATE TABLE u (at TIME(1), b VARBINARY(2), n INT, PRIMARY KEY (at, b)); CREATE TABLE v SELECT 3 n")
    run(server, "INSERT u VALUES ('-1:00:00.5', x'01', 0), ('-1:00:00.5', x'ff', 1), ('30:00', '', 2)")
    source = Source(settings(server), max_batch_size=1, incremental_snapshot_chunk_size=1)
    for n in range(9):
        if n == 4:
            run(server, "BEGIN; INSERT v VALUES (4); SAVEPOINT a; INSERT v VALUES (5); COMMIT; FLUSH LOGS")
            run(server, "CREATE TABLE w SELECT 6 n")
            run(
                server,
                "XA START 'x'; INSERT v VALUES (7); XA END 'x'; XA PREPARE 'x'; XA COMMIT 'x'",
            )
            run(server, "INSERT v VALUES (8)")
        with source:
            assert [value["after"]["n"] for value in source.values(1)] == [n]


def test_no_row_goes_back_in_time_while_a_snapshot_restarts(server: MariaDb) -> None:
    run(server, "INSERT INTO t VALUES " + ",".join(f"({n}, 0)" for n in range(3000)))
    stop, chance, records = threading.Event(), random.Random(1), []
    source = Source(settings(server), max_batch_size=101, incremental_snapshot_chunk_size=100)

    def write() -> None:
        with server.connect("shop") as connection:
            while not stop.wait(0.01):
                connection.cursor().execute("UPDATE t SET n = n + 1 WHERE id MOD 500 = %s", [chance.randrange(500)])

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            for _ in range(15):
                with source:
                    records += source.records(200)
        finally:
            stop.set()
        writer.result()
    table = dict(server.execute("SELECT * FROM shop.t"))
    with source:
        while {record.key["id"]: record.value["after"]["n"] for record in records} != table:
            records += source.records(1)
    seen: dict[int, int] = {}
    for record in records:
        id_, n = record.value["after"].values()
        assert id_ not in seen or n == seen[id_] + (record.value["op"] == "u")
        seen[id_] = n


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        ("DATE", "'2020-00-00'"),
        ("DATETIME", "0"),
        ("DATETIME(2)", "'2020-01-00 01:02:03.5'"),
        ("TIMESTAMP(3)", "0"),
        ("BINARY(3)", "x'ff'"),
    ],
)
def test_keys_that_python_cannot_represent_or_that_the_log_shortens(server: MariaDb, kind: str, value: str) -> None:
    """The second chunk starts after such a key, and a binlog change to a row overrides that chunk."""
    run(server, f"DROP TABLE t; SET sql_mode=''; CREATE TABLE t (k {kind}, id INT, n INT, PRIMARY KEY (k, id))")
    run(server, "SET sql_mode=''; INSERT t VALUES " + ",".join(f"({value}, {n}, 0)" for n in range(5)))
    with Source(settings(server), incremental_snapshot_chunk_size=2) as source:
        values = source.values(2)
        run(server, "SET sql_mode=''; UPDATE t SET n = 1 WHERE id = 2")
        values += source.values(3)
    assert [(v["op"], v["after"]["id"]) for v in values] == [("r", 0), ("r", 1), ("u", 2), ("r", 3), ("r", 4)]


def test_tagged_gtids(tmp_path: Path) -> None:
    with MySql(tmp_path) as server:
        run(server, "CREATE DATABASE shop; CREATE TABLE shop.t (n INT)", None)
        for _ in range(2):  # the second connector sees a tagged GTID at its first startup
            source = away(server, "SET gtid_next = 'AUTOMATIC:batch'; INSERT t VALUES (0)")
            for n in range(2):
                with source:
                    assert [value["after"] for value in source.values(1)] == [{"n": n}]
                run(server, "INSERT t VALUES (1)")


RETYPE = "INSERT t VALUES (1, 5); ALTER TABLE t MODIFY n TEXT; INSERT t VALUES (2, 'x')"


def test_a_column_changes_its_type_while_the_connector_runs(server: MariaDb) -> None:
    with Source(settings(server), snapshot_mode="no_data", skipped_operations="none") as source:
        run(server, RETYPE + "; TRUNCATE `shop`.t")
        assert [value["after"] for value in source.values(3)] == [{"id": 1, "n": 5}, {"id": 2, "n": "x"}, None]


def test_a_column_changes_its_type_while_the_connector_is_stopped(server: MariaDb) -> None:
    with away(server, f"SET GLOBAL binlog_row_metadata = FULL; {RETYPE}; DROP TABLE t") as source:
        assert [(r.key, r.value["after"]["n"]) for r in source.records(2)] == [({"id": 1}, 5), ({"id": 2}, "x")]


def test_passwords_stay_out_of_the_schema_changes(server: MariaDb) -> None:
    with away(server, "CREATE USER ann IDENTIFIED BY 'secret'; DROP TABLE t", include_schema_changes=True) as source:
        assert source.values(1)[0]["ddl"].startswith("DROP TABLE")


@pytest.mark.parametrize(
    ("script", "remedy"),
    [
        (RETYPE, "binlog_row_metadata = 'FULL'"),
        ("SET binlog_format = STATEMENT; INSERT t VALUES (1, 1)", "binlog_format"),
        ("SET binlog_row_image = MINIMAL; INSERT t (id) VALUES (1)", "binlog_row_image"),
    ],
)
def test_an_unreadable_change_keeps_the_position(server: MariaDb, script: str, remedy: str) -> None:
    source = away(server, script)
    for _ in range(2):
        with source, pytest.raises(ConnectError, match=remedy):
            source.records(1)


def test_a_purged_log(server: MariaDb) -> None:
    source = away(server, "INSERT t VALUES (1, 1); FLUSH LOGS")

    def is_purged() -> bool:
        server.execute("PURGE BINARY LOGS TO %s", server.execute("SHOW BINARY LOGS")[-1][0])
        return len(server.execute("SHOW BINARY LOGS")) == 1

    wait_until(is_purged, lambda: "the old log is still there")
    with pytest.raises(ConnectError, match=r"snapshot\.mode=when_needed"), source:
        source.records(1)
    source.settings["snapshot_mode"] = "when_needed"
    with source:
        assert source.values(1)[0]["op"] == "r"


def test_passwords_and_grants(server: MariaDb) -> None:
    run(server, "CREATE USER reader IDENTIFIED BY 'secret'")
    reader = settings(server) | {"database_user": "reader", "database_password": "secret"}
    with pytest.raises(ConfigError, match=r"database\.password"):
        connector(reader, database_password="wrong").validate()
    with pytest.raises(ConfigError, match="GRANT SELECT, REPLICATION SLAVE, REPLICATION CLIENT"):
        connector(reader).validate()
    run(server, "GRANT SELECT, REPLICATION CLIENT ON *.* TO reader")
    with pytest.raises(ConfigError, match="REPLICATION SLAVE"), (source := Source(reader)):
        source.records(1)
    run(server, "GRANT REPLICATION SLAVE ON *.* TO reader; INSERT t VALUES (1, 1)")
    with source:
        assert source.values(1)[0]["after"] == {"id": 1, "n": 1}


@pytest.mark.parametrize("wanted", [{}, {"database_include_list": "shop"}, {"table_include_list": r"shop\.t"}])
def test_a_table_that_the_user_cannot_see_is_not_skipped(server: MariaDb, wanted: dict[str, str]) -> None:
    run(server, "DROP USER IF EXISTS blind; CREATE USER blind")
    run(server, "GRANT REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO blind")
    blind = wanted | {"database_user": "blind"}
    with pytest.raises(ConfigError, match="GRANT SELECT"):
        connector(settings(server), **blind).validate()
    run(server, "CREATE TABLE u (n INT); GRANT SELECT ON shop.u TO blind")
    source = away(server, "INSERT t VALUES (1, 1)", **blind | {"table_include_list": r"shop\..*"})
    with source, pytest.raises(ConfigError, match=r"GRANT SELECT.*table\.exclude\.list"):
        source.records(1)
    run(server, "GRANT SELECT ON shop.t TO blind")
    with source:
        assert source.values(1)[0]["after"] == {"id": 1, "n": 1}


def test_no_binary_log(tmp_path: Path) -> None:
    with MariaDb(tmp_path, "--skip-log-bin") as server, pytest.raises(ConfigError, match="--log-bin"):
        connector(settings(server)).validate()


def test_a_server_without_gtids(tmp_path: Path) -> None:
    with MySql(tmp_path, "--gtid-mode=OFF") as server:
        server.execute("CREATE DATABASE shop")
        test_a_restart_after_every_record(server)
