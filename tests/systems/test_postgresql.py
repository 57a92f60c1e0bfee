"""The PostgreSQL source against a real server."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ottla._schemas.logical import UNAVAILABLE
from ottla.connect.api import ConfigError, ConnectError, DataError
from tests.systems.databases import PostgreSql
from tests.systems.pipes import Pipe, Source, connector, folded
from tests.systems.servers import wait_until

pytestmark = [pytest.mark.systems, pytest.mark.light]

TYPES = [
    ("bool", "true", True),
    ("int8", "-5", -5),
    ("float8", "0.1", 0.1),
    ("numeric(8,2)", "1.5", "AJY="),
    ("numeric", "1.50", {"scale": 1, "value": "Dw=="}),
    ("text", "E'ü\\n'", "ü\n"),
    ("text", "''", ""),
    ("text", "NULL", None),
    ("bytea", "'\\x00ff'", "AP8="),
    ("jsonb", """'{"a":1}'""", '{"a": 1}'),
    ("date", "'1969-12-31'", -1),
    ("time", "'24:00'", 86_400_000_000),
    ("time(3)", "'00:00:01.5'", 1500),
    ("timetz", "'12:00+02'", "10:00:00Z"),
    ("timestamp", "'1970-01-01 00:00:01.5'", 1_500_000),
    ("timestamp(0)", "'1970-01-01 00:00:01'", 1000),
    ("timestamp", "'infinity'", 2**63 - 1),
    ("timestamptz", "'2020-01-01 12:00:00.5+02'", "2020-01-01T10:00:00.500000Z"),
    ("interval", "'1 day -00:00:01'", 86_399_000_000),
    ("int[]", "'{1,NULL}'", [1, None]),
    ("text[]", """ARRAY['a,"b\\', '', 'NULL']""", ['a,"b\\', "", "NULL"]),
    ("information_schema.cardinal_number", "7", 7),
    ("inet", "'127.0.0.1'", "127.0.0.1"),
]


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[PostgreSql]:
    with PostgreSql(tmp_path_factory.mktemp("postgresql")) as server:
        yield server


def released(server: PostgreSql) -> None:
    wait_until(
        lambda: not server.execute("SELECT 1 FROM pg_replication_slots WHERE active"), lambda: "a slot is in use"
    )


def drop_slots(server: PostgreSql) -> None:
    released(server)
    server.execute("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots")


@pytest.fixture
def server(running: PostgreSql) -> PostgreSql:
    drop_slots(running)
    running.execute("DROP PUBLICATION IF EXISTS dbz_publication, dbz_publication_inserts")
    running.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public")
    running.execute("CREATE TABLE t (id int PRIMARY KEY, n int)")
    return running


def settings(server: PostgreSql) -> dict[str, Any]:
    return {
        "connector_class": "io.debezium.connector.postgresql.PostgresConnector",
        "database_hostname": "127.0.0.1",
        "database_port": server.port,
        "database_user": "postgres",
        "database_dbname": "postgres",
        "topic_prefix": "db",
        "table_include_list": "public.t",
    }


def test_through_kills(tmp_path: Path, server: PostgreSql) -> None:
    server.execute("INSERT INTO t SELECT generate_series(0, 499), 0")
    numbers, changes = itertools.count(), []

    def write() -> None:
        with server.connect() as connection, connection.transaction():
            for n in itertools.islice(numbers, 10):
                connection.execute(f"INSERT INTO t VALUES (500 + {n}); UPDATE t SET n = 1 WHERE id = {n}")
                connection.execute(f"DELETE FROM t WHERE id = 499 - {n}")
                changes.extend([("c", 500 + n), ("u", n), ("d", 499 - n)])

    def read_changes() -> list[tuple[str, int]]:
        return [(value["op"], key["id"]) for key, value in pipe.records if value]

    with Pipe(tmp_path, "db.public.t", source=settings(server) | {"max_batch_size": 7}) as pipe:
        pipe.through_kills(write, lambda: changes[-1] in read_changes(), server)
    assert [change for change in read_changes() if change[0] != "r"] == changes
    assert len(set(read_changes())) == len(read_changes())
    assert {id_: row["n"] for id_, row in folded(pipe.records).items()} == dict(server.execute("TABLE t"))


def test_a_restart_after_every_record(server: PostgreSql) -> None:
    server.execute("INSERT INTO t VALUES (9), (10), (11)")
    source = Source(settings(server), max_batch_size=1)
    for id_ in range(9, 16):
        if id_ in (12, 14):
            server.execute(f"INSERT INTO t VALUES ({id_}), ({id_} + 1)")
        with source:
            assert [value["after"]["id"] for value in source.values(1)] == [id_]
        released(server)


def add_types(server: PostgreSql) -> dict[str, Any]:
    server.execute("ALTER TABLE t " + ",".join(f"ADD c{n} {t[0]} DEFAULT {t[1]}" for n, t in enumerate(TYPES)))
    server.execute("INSERT INTO t VALUES (1)")
    return {"id": 1, "n": None} | {f"c{n}": expected for n, (_, _, expected) in enumerate(TYPES)}


def test_types_are_the_same_in_snapshot_and_stream(server: PostgreSql) -> None:
    row = add_types(server)
    with Source(settings(server)) as source:
        server.execute("INSERT INTO t VALUES (2)")  # after the slot's creation, and before the snapshot's first query
        assert [(value["op"], value["after"]) for value in source.values(2)] == [("r", row), ("c", row | {"id": 2})]


def test_a_table_changes_while_the_connector_is_stopped(server: PostgreSql) -> None:
    with Source(settings(server), snapshot_mode="no_data", skipped_operations="none") as source:
        pass
    server.execute("INSERT INTO t VALUES (1, 5); ALTER TABLE t ALTER n TYPE text; UPDATE t SET id = 2; TRUNCATE t")
    server.execute("DROP TABLE t")
    with source:
        changes = [value and (value["op"], value["after"]) for value in source.values(5)]
    assert changes == [("c", {"id": 1, "n": 5}), ("d", None), None, ("c", {"id": 2, "n": "5"}), ("t", None)]


def test_large_values_and_poisoned_rows(server: PostgreSql) -> None:
    server.execute("ALTER TABLE t ADD big text, ALTER big SET STORAGE EXTERNAL, ADD price numeric(5,2)")
    server.execute("INSERT INTO t VALUES (1, 0, repeat('x', 9000))")
    with Source(settings(server), snapshot_mode="no_data") as source:
        server.execute("UPDATE t SET n = 1; ALTER TABLE t REPLICA IDENTITY FULL; UPDATE t SET n = 2")
        assert [value["after"]["big"] for value in source.values(2)] == [UNAVAILABLE, "x" * 9000]
        server.execute("UPDATE t SET price = 'NaN'")
        with pytest.raises(DataError, match="price"):
            source.values(1)


def test_the_slot_moves_while_only_other_tables_change(server: PostgreSql) -> None:
    with Source(settings(server), snapshot_mode="no_data") as source:
        server.execute("CREATE TABLE other AS SELECT 1")
        ((end,),) = server.execute("SELECT pg_current_wal_flush_lsn()")
        moved = "SELECT 1 FROM pg_replication_slots WHERE confirmed_flush_lsn >= %s"
        wait_until(lambda: not source.poll() and bool(server.execute(moved, end)), lambda: "the slot does not advance")


def test_a_lost_slot(server: PostgreSql) -> None:
    with Source(settings(server)) as source:
        server.execute("INSERT INTO t VALUES (1)")
    drop_slots(server)
    with pytest.raises(ConnectError, match=r"slot\.name.*when_needed"), source:
        pass
    source.settings["snapshot_mode"] = "when_needed"
    with source:
        assert source.values(1)[0]["op"] == "r"


def test_a_slot_name_that_is_taken_is_rejected_before_the_start(server: PostgreSql) -> None:
    server.execute("SELECT pg_create_physical_replication_slot('taken')")
    with pytest.raises(ConfigError, match="slot taken belongs to a standby"):
        connector(settings(server), slot_name="taken").validate()
    connector(settings(server), slot_name="taken", snapshot_mode="initial_only").validate()
    server.execute("CREATE DATABASE staging")
    with server.connect("staging") as other:
        other.execute("SELECT pg_create_logical_replication_slot('shop', 'pgoutput')")
    with pytest.raises(ConfigError, match="slot shop belongs to the database staging"):
        connector(settings(server), slot_name="shop").validate()
    drop_slots(server)
    server.execute("DROP DATABASE staging")


def test_a_preview_leaves_no_slot(server: PostgreSql) -> None:
    server.execute("INSERT INTO t VALUES (1)")
    source = Source(settings(server))
    source.context.is_preview = True
    with source:
        assert source.values(1)[0]["op"] == "r"
    assert not server.execute("SELECT 1 FROM pg_replication_slots UNION SELECT 1 FROM pg_publication")


def test_bad_settings(server: PostgreSql) -> None:
    server.execute("CREATE USER reader PASSWORD 'secret'; CREATE TABLE keyless (n int)")
    reader = {"database_user": "reader", "database_password": "secret", "publication_autocreate_mode": "filtered"}
    for more, remedy in (
        (reader | {"database_password": "wrong"}, "database.password"),
        (reader, "REPLICATION"),
        (reader | {"table_include_list": "t"}, "SCHEMA.TABLE"),
        ({"publication_autocreate_mode": "disabled"}, "CREATE PUBLICATION"),
    ):
        with pytest.raises(ConfigError, match=remedy):
            connector(settings(server), **more).validate()
    server.execute("ALTER USER reader REPLICATION")
    with pytest.raises(ConfigError, match="GRANT SELECT"), Source(settings(server), **reader):
        pass
    with Source(settings(server), publication_autocreate_mode="filtered"):
        assert server.execute("SELECT tablename FROM pg_publication_tables") == [("t",)]
    with pytest.raises(ConfigError, match="keyless REPLICA IDENTITY FULL"):
        connector(settings(server), publication_autocreate_mode="filtered", table_include_list="public.*").validate()


def test_a_server_without_logical_replication(tmp_path: Path) -> None:
    with PostgreSql(tmp_path, "--wal_level=replica") as server, pytest.raises(ConfigError, match="wal_level = logical"):
        connector(settings(server)).validate()
