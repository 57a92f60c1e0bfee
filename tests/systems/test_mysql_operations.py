"""The MySQL source through failovers, purges, resets and maintenance tools. Brackets name Debezium's reports."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ottla.connect.api import ConnectError
from tests.systems.pipes import Source
from tests.systems.servers import MariaDb, MySql, wait_until
from tests.systems.test_mysql import away, run, settings

pytestmark = pytest.mark.systems


@pytest.fixture(scope="module", params=[MariaDb, MySql])
def pair(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Any, Any]]:
    kind, folder = request.param, tmp_path_factory.mktemp("mysql")
    with kind(folder / "a") as first, kind(folder / "b", "--server-id=2", "--log-slave-updates") as second:
        yield first, second


@pytest.fixture
def server(pair: tuple[Any, Any]) -> Any:
    for each in pair:
        each.execute("DROP DATABASE IF EXISTS shop")
        reset(each)
    run(pair[0], "CREATE DATABASE shop; CREATE TABLE shop.t (id INT PRIMARY KEY, n INT)", None)
    return pair[0]


def reset(server: MariaDb) -> None:
    server.execute("RESET BINARY LOGS AND GTIDS" if isinstance(server, MySql) else "RESET MASTER")


def purge(server: MariaDb) -> None:
    def is_purged() -> bool:
        server.execute("PURGE BINARY LOGS TO %s", server.execute("SHOW BINARY LOGS")[-1][0])
        return len(server.execute("SHOW BINARY LOGS")) == 1

    server.execute("FLUSH LOGS")
    wait_until(is_purged, lambda: "the old log is still there")


def replicate(primary: MariaDb, replica: MariaDb) -> None:
    """Apply the primary's transactions so far."""
    if isinstance(primary, MySql):
        login = f"SOURCE_HOST='127.0.0.1', SOURCE_PORT={primary.port}, SOURCE_USER='root', SOURCE_AUTO_POSITION=1"
        script, position, wait = f"CHANGE REPLICATION SOURCE TO {login}", "gtid_executed", "WAIT_FOR_EXECUTED_GTID_SET"
    else:
        login = f"MASTER_HOST='127.0.0.1', MASTER_PORT={primary.port}, MASTER_USER='root', MASTER_USE_GTID=slave_pos"
        script = f"SET GLOBAL gtid_slave_pos = @@gtid_binlog_pos; CHANGE MASTER TO {login}"
        position, wait = "gtid_binlog_pos", "MASTER_GTID_WAIT"
    run(replica, f"{script}; START REPLICA", None)
    assert replica.execute(f"SELECT {wait}(%s, 60)", primary.execute(f"SELECT @@global.{position}")[0][0]) == [(0,)]
    run(replica, "STOP REPLICA; RESET REPLICA ALL", None)


def read_changes(source: Source, count: int) -> list[tuple[str, int]]:
    return [(value["op"], value["after"]["id"]) for value in source.values(count)]


def assert_lost(source: Source, ids: list[int]) -> None:
    """The task fails, and `when_needed` then reads all rows."""
    source.settings["snapshot_mode"] = "initial"
    with pytest.raises(ConnectError, match=r"snapshot\.mode=when_needed"), source:
        source.records(1)
    source.settings["snapshot_mode"] = "when_needed"
    with source:
        assert read_changes(source, len(ids)) == [("r", id_) for id_ in ids]


def test_a_failover_needs_no_snapshot(server: MariaDb, pair: tuple[Any, Any]) -> None:
    """[DBZ-923] The new primary has other log files."""
    run(server, "FLUSH LOGS; FLUSH LOGS; INSERT t VALUES (1, 1)")
    source = away(server, "INSERT t VALUES (2, 2)")
    replicate(server, pair[1])
    run(pair[1], "INSERT t VALUES (3, 3)")
    source.settings |= settings(pair[1]) | {"snapshot_mode": "when_needed"}
    with source:
        assert read_changes(source, 2) == [("c", 2), ("c", 3)]


def test_a_failover_inside_a_transaction_that_the_new_primary_lacks(server: MariaDb, pair: tuple[Any, Any]) -> None:
    replicate(server, pair[1])
    with away(server, "BEGIN; INSERT t VALUES (1, 1); INSERT t VALUES (2, 2); COMMIT", max_batch_size=1) as source:
        assert read_changes(source, 1) == [("c", 1)]
    run(pair[1], "INSERT t VALUES (3, 3); INSERT t VALUES (4, 4)")
    source.settings |= settings(pair[1])
    with source:
        assert read_changes(source, 1) == [("c", 3)]


def test_a_failover_that_loses_a_transaction(server: MariaDb, pair: tuple[Any, Any]) -> None:
    replicate(server, pair[1])
    with away(server, "INSERT t VALUES (1, 1); INSERT t VALUES (2, 2)") as source:
        source.records(2)
    run(pair[1], "INSERT t VALUES (3, 3)")
    source.settings |= settings(pair[1])
    assert_lost(source, [3])


def test_a_failover_to_a_server_that_has_purged_unread_transactions(server: MariaDb, pair: tuple[Any, Any]) -> None:
    """[DBZ-1244] It has a file with the stored name."""
    run(server, "FLUSH LOGS")
    source = away(server, "INSERT t VALUES (1, 1)")
    replicate(server, pair[1])
    purge(pair[1])
    source.settings |= settings(pair[1])
    assert_lost(source, [1])


def test_a_purge_of_files_that_were_read(server: MariaDb) -> None:
    source = away(server, "DO 0")
    purge(server)
    run(server, "INSERT t VALUES (1, 1)")
    source.settings["snapshot_mode"] = "when_needed"
    with source:
        assert read_changes(source, 1) == [("c", 1)]


def test_a_log_that_was_reset_and_has_grown_again(server: MariaDb) -> None:
    source = away(server, "DO SLEEP(1)")
    reset(server)
    run(server, ";".join(f"INSERT t VALUES ({n}, 0)" for n in range(5)))
    assert_lost(source, [*range(5)])


def test_a_connector_that_starts_before_the_first_gtid(server: MariaDb, pair: tuple[Any, Any]) -> None:
    replicate(server, pair[1])
    for each in pair:
        reset(each)
    with away(server, "INSERT t VALUES (1, 1)") as source:
        assert read_changes(source, 1) == [("c", 1)]
    replicate(server, pair[1])
    run(pair[1], "INSERT t VALUES (2, 2)")
    source.settings |= settings(pair[1])
    with source:
        assert read_changes(source, 1) == [("c", 2)]


def test_positions_without_gtids(tmp_path: Path) -> None:
    """[dbz#2519] GTIDs are turned off. Later the same position belongs to another log."""
    with MySql(tmp_path) as server:
        run(server, "CREATE DATABASE shop; CREATE TABLE shop.t (id INT PRIMARY KEY, n INT)", None)
        modes = "".join(f"SET GLOBAL gtid_mode = {mode};" for mode in ("ON_PERMISSIVE", "OFF_PERMISSIVE"))
        with away(server, modes + "INSERT t VALUES (1, 1)") as source:
            assert read_changes(source, 1) == [("c", 1)]
        reset(server)
        source = away(server, "DO SLEEP(1)")
        run(server, "INSERT t VALUES (2, 2)")
        reset(server)
        run(server, "INSERT t VALUES (3, 3)")
        assert_lost(source, [1, 2, 3])


def test_statements_of_pt_table_checksum(server: MariaDb) -> None:
    """[DBZ-9428] They read and name a captured table, but change another."""
    script = """
        CREATE TABLE sums (db TEXT, tbl TEXT, crc BIGINT); SET binlog_format = STATEMENT;
        DELETE FROM `shop`.`sums` WHERE db = 'shop' AND tbl = 't';
        REPLACE INTO `shop`.`sums` (db, tbl, crc) SELECT 'shop', 't', COUNT(*) FROM `shop`.`t` /*checksum chunk*/;
        UPDATE sums SET crc = 1 WHERE tbl = 't';
        SET binlog_format = ROW; INSERT t VALUES (1, 1);
        SET binlog_format = STATEMENT; UPDATE sums JOIN t SET n = crc"""
    with away(server, script, table_include_list="shop.t") as source:
        assert read_changes(source, 1) == [("c", 1)]
        with pytest.raises(ConnectError, match=r"statement instead of the rows that it changed in shop\.t"):
            source.records(1)


@pytest.mark.parametrize("is_stopped", [False, True])
def test_an_online_schema_change(server: MariaDb, is_stopped: bool, caplog: pytest.LogCaptureFixture) -> None:
    """[DBZ-1278] The statements of gh-ost."""
    script = """
        CREATE /* gh-ost */ TABLE _t_gho LIKE t; ALTER /* gh-ost */ TABLE _t_gho ADD x INT AFTER id;
        INSERT t VALUES (1, 1); INSERT _t_gho (id, n) SELECT * FROM t;
        rename /* gh-ost */ table `shop`.`t` to `shop`.`_t_del`, `shop`.`_t_gho` to `shop`.`t`;
        INSERT t VALUES (2, 3, 4); DROP TABLE _t_del"""
    server.execute("SET GLOBAL binlog_row_metadata = " + ("FULL" if is_stopped else "MINIMAL"))
    with away(server, script if is_stopped else "DO 0", table_include_list="shop.t") as source:
        if not is_stopped:
            run(server, script)
        assert [value["after"] for value in source.values(2)] == [{"id": 1, "n": 1}, {"id": 2, "x": 3, "n": 4}]
    assert "those of shop._t_gho, which was renamed to it" in caplog.text


def test_ddl_with_variables_for_one_statement(server: MariaDb) -> None:
    if isinstance(server, MySql):
        pytest.skip("only MariaDB has SET STATEMENT")
    server.execute("SET GLOBAL binlog_row_metadata = MINIMAL")
    with away(server, "DO 0") as source:
        run(server, "SET STATEMENT lock_wait_timeout=5 FOR ALTER TABLE t ADD x INT; INSERT t VALUES (1, 2, 3)")
        assert source.values(1)[0]["after"] == {"id": 1, "n": 2, "x": 3}


@pytest.mark.parametrize("is_stopped", [False, True])
def test_an_xa_transaction_that_was_prepared_before_the_snapshot(server: MariaDb, is_stopped: bool) -> None:
    """Its rows are in neither the snapshot nor the log after it. A variation of flink-cdc#1239."""
    run(server, "INSERT t VALUES (1, 1)")
    source = Source(settings(server), include_schema_changes=False)
    with server.connect("shop") as connection:
        for sql in ("XA START 'x'", "INSERT t VALUES (2, 2)", "XA END 'x'", "XA PREPARE 'x'"):
            connection.cursor().execute(sql)
        with source:
            assert read_changes(source, 1) == [("r", 1)]
            if not is_stopped:
                connection.cursor().execute("XA COMMIT 'x'")
                assert read_changes(source, 2) == [("r", 1), ("r", 2)]
                return
        connection.cursor().execute("XA COMMIT 'x'")
    with source:
        assert read_changes(source, 2) == [("r", 1), ("r", 2)]


def test_xa_transactions_that_were_read_start_no_snapshot(server: MariaDb, caplog: pytest.LogCaptureFixture) -> None:
    script = """
        XA START 'empty'; XA END 'empty'; XA PREPARE 'empty'; XA COMMIT 'empty';
        XA START 'read'; SELECT * FROM t; XA END 'read'; XA PREPARE 'read'; XA COMMIT 'read';
        XA START 'one'; INSERT t VALUES (1, 1); XA END 'one'; XA COMMIT 'one' ONE PHASE"""
    source = away(server, script)
    source.settings["snapshot_mode"] = "initial"
    with server.connect("shop") as connection:
        for sql in ("XA START 'a b', 'c'", "INSERT t VALUES (2, 2)", "XA END 'a b', 'c'", "XA PREPARE 'a b', 'c'"):
            connection.cursor().execute(sql)
        run(server, "INSERT t VALUES (3, 3)")
        with source:
            assert read_changes(source, 3) == [("c", 1), ("c", 2), ("c", 3)]
            assert source.task.offset["prepared"] == "x'612062',x'63',1"
        connection.cursor().execute("XA COMMIT 'a b', 'c'")
    run(server, "INSERT t VALUES (4, 4)")
    with source:
        assert read_changes(source, 1) == [("c", 4)]
        assert "prepared" not in source.task.offset
    assert "XA" not in caplog.text


@pytest.mark.parametrize("metadata", ["FULL", "MINIMAL"])
def test_compressed_columns(server: MariaDb, metadata: str) -> None:
    """PeerDB#4559"""
    if isinstance(server, MySql):
        pytest.skip("only MariaDB has COMPRESSED columns")
    columns = "a TEXT COMPRESSED CHARSET utf8mb4, b VARCHAR(255) COMPRESSED CHARSET latin1, c VARBINARY(254) COMPRESSED"
    script = f"SET GLOBAL binlog_row_metadata = {metadata}; DROP TABLE t; CREATE TABLE t (id INT KEY, {columns})"
    run(server, script)
    script = """
        INSERT t VALUES (1, REPEAT('é', 300), REPEAT('ü', 255), REPEAT('x', 3)), (2, '', 'short', NULL);
        SET column_compression_zlib_wrap = ON; INSERT t VALUES (3, REPEAT('é', 300), '', REPEAT('x', 252))"""
    with away(server, script) as source:
        assert [tuple(value["after"].values()) for value in source.values(3)] == [
            (1, "é" * 300, "ü" * 255, "eHh4"),
            (2, "", "short", None),
            (3, "é" * 300, "", "eHh4" * 84),
        ]


def test_changes_that_the_log_lacks_are_reported(server: MariaDb, caplog: pytest.LogCaptureFixture) -> None:
    """ClickHouse#19707"""
    script = """
        CREATE TABLE child (id INT PRIMARY KEY, FOREIGN KEY (id) REFERENCES t (id) ON DELETE CASCADE);
        CREATE TABLE p (id INT PRIMARY KEY) PARTITION BY LIST (id)
            (PARTITION a VALUES IN (1), PARTITION b VALUES IN (2));
        CREATE TABLE stage (id INT PRIMARY KEY)"""
    run(server, script)
    reported = ["DROP PARTITION a", "TRUNCATE PARTITION b", "EXCHANGE PARTITION b WITH TABLE stage"]
    others = ["ADD PARTITION (PARTITION c VALUES IN (3))", "ADD `partition` INT", "DROP `partition`"]
    script = "".join(f"ALTER TABLE p {action}; " for action in reported + others) + "INSERT t VALUES (1, 1)"
    with away(server, script) as source:
        assert read_changes(source, 1) == [("c", 1)]
    assert re.findall(r"ALTER TABLE p (.*) adds or removes rows of shop\.p", caplog.text) == reported
    assert ("foreign keys of shop.child" in caplog.text) != isinstance(server, MySql)


def test_tables_whose_topics_collide_are_reported(server: MariaDb, caplog: pytest.LogCaptureFixture) -> None:
    """[DBZ-5743]"""
    run(server, "; ".join(f"CREATE TABLE `{name}` LIKE t" for name in ("订单", "用户", "a.b", "a_b")))
    with Source(settings(server)):
        assert "shop.用户 and shop.订单 share the topic db.shop.__," in caplog.text
        assert "shop.a.b and shop.a_b have topics that differ only in" in caplog.text
