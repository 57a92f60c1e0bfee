"""The PostgreSQL source through failovers, restores and migrations. Debezium's reports are named in brackets."""

from __future__ import annotations

import select
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import psycopg
import pytest

from ottla.connect.api import ConfigError, ConnectError
from ottla.connect.connectors.postgresql import connection as watched
from ottla.connect.connectors.postgresql import replication
from tests.systems.databases import PostgreSql
from tests.systems.pipes import Source
from tests.systems.servers import wait_until
from tests.systems.test_postgresql import drop_slots, released, settings
from tests.systems.test_sql_sink import records, sink

pytestmark = pytest.mark.systems

TABLE = "CREATE TABLE t (id int PRIMARY KEY)"
SLOT = "SELECT pg_create_logical_replication_slot('debezium', 'pgoutput')"
PUBLICATION = "CREATE PUBLICATION dbz_publication FOR ALL TABLES"


@pytest.fixture(scope="module", params=[False, True], ids=["debian", "latest"])
def is_latest(request: pytest.FixtureRequest) -> bool:
    return bool(request.param)


@pytest.fixture(scope="module")
def running(is_latest: bool, tmp_path_factory: pytest.TempPathFactory) -> Iterator[PostgreSql]:
    with PostgreSql(tmp_path_factory.mktemp("postgresql"), "--fsync=off", is_latest=is_latest) as server:
        yield server


@pytest.fixture
def server(running: PostgreSql) -> PostgreSql:
    drop_slots(running)
    running.execute("ALTER ROLE postgres RESET ALL; DROP PUBLICATION IF EXISTS dbz_publication")
    running.execute(f"DROP SCHEMA public CASCADE; CREATE SCHEMA public; {TABLE}; INSERT INTO t VALUES (0)")
    return running


def read_changes(source: Source, count: int) -> list[tuple[str, int]]:
    return [(value["op"], value["after"]["id"]) for value in source.values(count)]


def started(server: PostgreSql, **more: object) -> Source:
    """Return a source that has taken its snapshot and has stopped."""
    with Source(settings(server), **more) as source:
        source.records(1)
    released(server)
    return source


def assert_lost(source: Source, ids: list[int]) -> None:
    """The task fails, and `when_needed` then reads all rows."""
    with pytest.raises(ConnectError, match=r"snapshot\.mode=when_needed"), source:
        source.records(1)
    source.settings["snapshot_mode"] = "when_needed"
    with source:
        assert read_changes(source, len(ids)) == [("r", id_) for id_ in ids]


def test_a_slot_that_was_created_again(server: PostgreSql) -> None:
    """[DBZ-5739]"""
    source = started(server)
    drop_slots(server)
    server.execute("INSERT INTO t VALUES (1)")
    server.execute(SLOT)
    assert_lost(source, [0, 1])


def test_a_slot_that_the_server_has_invalidated(server: PostgreSql) -> None:
    source = started(server)

    def is_lost() -> bool:
        for sql in ("CREATE TABLE x (); DROP TABLE x; SELECT pg_switch_wal()", "CHECKPOINT"):
            server.execute(sql)
        return bool(server.execute("SELECT FROM pg_replication_slots WHERE wal_status = 'lost'"))

    try:
        for sql in (
            "ALTER SYSTEM SET max_slot_wal_keep_size = 0",
            "SELECT pg_reload_conf()",
            "INSERT INTO t VALUES (1)",
        ):
            server.execute(sql)
        wait_until(is_lost, lambda: "the slot is valid")
    finally:
        server.execute("ALTER SYSTEM RESET max_slot_wal_keep_size")
        server.execute("SELECT pg_reload_conf()")
    assert_lost(source, [0, 1])


def test_a_slot_in_a_cluster_that_was_restored_from_a_dump(server: PostgreSql, tmp_path: Path) -> None:
    """Its positions are lower than the stored one."""
    server.execute("SELECT pg_switch_wal()")
    source = started(server)
    with PostgreSql(tmp_path, "--fsync=off") as other:
        for sql in (TABLE, PUBLICATION, SLOT, "INSERT INTO t VALUES (1)"):
            other.execute(sql)
        for _ in range(8):
            other.execute("CREATE TABLE x (); DROP TABLE x; SELECT pg_switch_wal()")
        other.execute("INSERT INTO t VALUES (2)")
        source.settings |= settings(other)
        assert_lost(source, [1, 2])


@contextmanager
def standby_with_slot(server: PostgreSql, directory: Path) -> Iterator[PostgreSql]:
    server.execute("SELECT pg_create_physical_replication_slot('standby')")
    options = ("--primary_slot_name=standby", "--hot_standby_feedback=on", "--sync_replication_slots=on")
    with PostgreSql(directory, *options, is_latest=True, primary=server) as standby:
        yield standby


def synchronize(source: Source, server: PostgreSql, standby: PostgreSql) -> None:
    """Run the source until the standby has a lasting copy of its slot."""

    def has_slot() -> bool:
        server.execute("SELECT pg_log_standby_snapshot()")
        assert not source.poll()
        return bool(standby.execute("SELECT FROM pg_replication_slots WHERE synced AND NOT temporary"))

    with source:
        wait_until(has_slot, lambda: "the standby has no slot")
    in_use = "SELECT FROM pg_replication_slots WHERE active AND slot_type = 'logical'"
    wait_until(lambda: not server.execute(in_use), lambda: "the slot is in use")


@pytest.mark.parametrize("is_complete", [True, False])
def test_a_failover(server: PostgreSql, is_latest: bool, is_complete: bool, tmp_path: Path) -> None:
    """[DBZ-8412] In the second case, the standby lacks a transaction that the source has read."""
    if not is_latest:
        pytest.skip("failover slots need PostgreSQL 17")
    source = started(server, slot_failover=is_complete)
    source.settings["slot_failover"] = True  # alters the slot in the second case
    with standby_with_slot(server, tmp_path) as standby:
        synchronize(source, server, standby)
        server.execute("INSERT INTO t VALUES (1)")
        wait_until(lambda: len(standby.execute("TABLE t")) == 2, lambda: "the standby lags")
        standby.execute("SELECT pg_promote()")
        standby.execute("INSERT INTO t VALUES (2)")
        if not is_complete:
            server.execute("CREATE TABLE x (); DROP TABLE x; SELECT pg_switch_wal()")
            server.execute("INSERT INTO t VALUES (9)")
            with source:
                assert read_changes(source, 2) == [("c", 1), ("c", 9)]
        for _ in range(2):
            standby.execute("CREATE TABLE x (); DROP TABLE x; SELECT pg_switch_wal()")
        standby.execute("INSERT INTO t VALUES (3)")
        source.settings |= settings(standby)
        if is_complete:
            with source:
                assert read_changes(source, 3) == [("c", 1), ("c", 2), ("c", 3)]
        else:
            assert_lost(source, [0, 1, 2, 3])


@pytest.mark.parametrize("then", ["SELECT", PUBLICATION])
def test_a_publication_that_was_dropped(server: PostgreSql, then: str) -> None:
    """[DBZ-1684] PostgreSQL 18 skips the changes that were made without it, and older versions fail at them."""
    source = started(server)
    for sql in ("DROP PUBLICATION dbz_publication", "INSERT INTO t VALUES (1)", then):
        server.execute(sql)
    for mode in ("initial", "when_needed"):
        source.settings["snapshot_mode"] = mode
        with pytest.raises(ConnectError, match=r"publication.*snapshot\.mode=when_needed"), source:
            source.records(1)
        released(server)
    with source:
        assert read_changes(source, 2) == [("r", 0), ("r", 1)]


def test_a_publication_that_was_replaced_in_one_transaction(server: PostgreSql) -> None:
    source = started(server)
    server.execute(f"DROP PUBLICATION dbz_publication; {PUBLICATION}")
    server.execute("INSERT INTO t VALUES (1)")
    with source:
        assert read_changes(source, 1) == [("c", 1)]


def test_a_table_that_was_created_again(server: PostgreSql) -> None:
    """It is no longer in the publication. The task then crashes before it has committed an offset."""
    with started(server, publication_autocreate_mode="filtered") as source:
        committed = list(source.context.offsets())
        server.execute(f"DROP TABLE t; {TABLE}; INSERT INTO t VALUES (1)")
        listed = "SELECT FROM pg_publication_rel"
        wait_until(lambda: not source.task.poll() and bool(server.execute(listed)), lambda: "it is not published", 30)
    released(server)
    source.context.on_offsets(committed)
    with source:
        assert read_changes(source, 1) == [("r", 1)]


def test_a_running_connector_leaves_other_tables_in_its_publication(server: PostgreSql) -> None:
    with started(server, publication_autocreate_mode="filtered") as source:
        server.execute("CREATE TABLE other (id int PRIMARY KEY); ALTER PUBLICATION dbz_publication SET TABLE other")
        assert read_changes(source, 1) == [("r", 0)]
    assert sorted(server.execute("SELECT tablename FROM pg_publication_tables")) == [("other",), ("t",)]


@pytest.mark.parametrize("identity", ["DEFAULT", "FULL"])
def test_an_omitted_large_value_is_named_once(
    server: PostgreSql, caplog: pytest.LogCaptureFixture, identity: str
) -> None:
    server.execute(f"ALTER TABLE t ADD n int, ADD note text, REPLICA IDENTITY {identity}")
    server.execute("ALTER TABLE t ALTER note SET STORAGE EXTERNAL; UPDATE t SET note = repeat('x', 9000)")
    with started(server) as source:
        server.execute("UPDATE t SET n = 1; UPDATE t SET n = 2")
        notes = {value["after"]["note"] for value in source.values(2)}
    assert notes == {"x" * 9000 if identity == "FULL" else "__debezium_unavailable_value"}
    assert caplog.text.count("ALTER TABLE public.t REPLICA IDENTITY FULL") == (0 if identity == "FULL" else 1)


def test_a_table_that_leaves_the_users_publication(server: PostgreSql, caplog: pytest.LogCaptureFixture) -> None:
    server.execute("CREATE PUBLICATION dbz_publication FOR TABLE t")
    with started(server, publication_autocreate_mode="disabled") as source:
        server.execute(f"DROP TABLE t; {TABLE}")
        wait_until(lambda: not source.poll() and "ADD TABLE public.t" in caplog.text, lambda: "no warning", 30)


def test_timeouts_of_idle_sessions_and_of_transactions(server: PostgreSql, is_latest: bool) -> None:
    """[DBZ-1207] The snapshot of a table without a key would start over each time."""
    server.execute("ALTER TABLE t DROP CONSTRAINT t_pkey, REPLICA IDENTITY FULL; INSERT INTO t VALUES (1), (2), (3)")
    for name in ("idle_session_timeout", "transaction_timeout")[: 1 + is_latest]:
        server.execute(f"ALTER ROLE postgres SET {name} = '2s'")
    with Source(settings(server), max_batch_size=1) as source:
        source.records(1)
        time.sleep(2.5)
        server.execute("INSERT INTO t VALUES (4)")
        assert read_changes(source, 4) == [("r", 1), ("r", 2), ("r", 3), ("c", 4)]


def test_long_transactions(server: PostgreSql) -> None:
    """[DBZ-862] One delays the creation of the slot. Another spans later commits and a restart."""
    with server.connect() as connection:
        connection.execute("BEGIN; INSERT INTO t VALUES (1)")
        (timer := threading.Timer(1, connection.execute, ["COMMIT"])).start()
        with Source(settings(server)) as source:
            assert read_changes(source, 2) == [("r", 0), ("r", 1)]
            timer.join()
            connection.execute("BEGIN; INSERT INTO t VALUES (2)")
            server.execute("INSERT INTO t VALUES (3)")
            assert read_changes(source, 1) == [("c", 3)]
        released(server)
        connection.execute("COMMIT")
    with source:
        assert read_changes(source, 1) == [("c", 2)]


@pytest.mark.parametrize("is_stopped", [False, True])
def test_a_table_that_its_owner_adds_to_the_publication(server: PostgreSql, is_stopped: bool) -> None:
    """xtdb#5497. The rows that a filter withholds are not read."""
    server.execute("CREATE PUBLICATION dbz_publication FOR TABLE t")
    source = started(server, table_include_list="public.*")
    script = """
        CREATE TABLE a (id int PRIMARY KEY); CREATE TABLE b (id int PRIMARY KEY);
        INSERT INTO a VALUES (1); INSERT INTO b VALUES (2);
        ALTER PUBLICATION dbz_publication ADD TABLE a WHERE (id > 1), b"""
    if is_stopped:
        server.execute(script)
    with source:
        if not is_stopped:
            server.execute(script)
        assert read_changes(source, 1) == [("r", 2)]
    released(server)
    server.execute("ALTER PUBLICATION dbz_publication DROP TABLE t")
    server.execute("INSERT INTO t VALUES (3)")
    server.execute("ALTER PUBLICATION dbz_publication ADD TABLE t")
    with source:
        assert read_changes(source, 2) == [("r", 0), ("r", 3)]


def test_row_level_security_names_its_remedy(server: PostgreSql) -> None:
    server.execute("DROP ROLE IF EXISTS tenant; CREATE USER tenant REPLICATION PASSWORD 'x'")
    server.execute(f"{PUBLICATION}; GRANT USAGE ON SCHEMA public TO tenant; GRANT SELECT ON t TO tenant")
    server.execute("ALTER TABLE t ENABLE ROW LEVEL SECURITY")
    source = Source(settings(server), database_user="tenant", database_password="x")
    with pytest.raises(ConfigError, match="BYPASSRLS"), source:
        source.records(1)


@contextmanager
def proxy(port: int) -> Iterator[tuple[int, list[socket.socket]]]:
    """Yield a proxy's port and the sockets that it forwards. Those removed from the list stay open, but are ignored."""
    peers, forwarded, stop = dict[socket.socket, socket.socket](), list[socket.socket](), threading.Event()

    def forward() -> None:
        while not stop.is_set():
            for ready in select.select([listener, *forwarded], [], [], 0.05)[0]:
                if ready is listener:
                    near, far = listener.accept()[0], socket.create_connection(("127.0.0.1", port))
                    peers.update({near: far, far: near})
                    forwarded.extend((near, far))
                elif ready in forwarded:
                    with suppress(OSError):
                        if data := ready.recv(65536):
                            peers[ready].sendall(data)
                            continue
                        peers[ready].shutdown(socket.SHUT_WR)
                    with suppress(ValueError):
                        forwarded.remove(ready)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        (thread := threading.Thread(target=forward)).start()
        try:
            yield listener.getsockname()[1], forwarded
        finally:
            stop.set()
            thread.join()
            for each in peers:
                each.close()


@pytest.mark.parametrize("mode", ["all_tables", "filtered"])
def test_a_proxy_that_stops_forwarding(server: PostgreSql, mode: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """[DBZ-9755] An idle server is no fault. With `filtered`, a query of the catalog is the first to wait."""
    monkeypatch.setattr(replication, "SILENCE_MAX_S", 3)
    monkeypatch.setattr(watched, "SILENCE_MAX_S", 3)
    monkeypatch.setattr(replication, "_STATUS_INTERVAL_S", 0.5)
    with proxy(server.port) as (port, forwarded):
        source = Source(settings(server), database_port=port, publication_autocreate_mode=mode)
        with source:
            source.records(1)
            idle_until_s = time.monotonic() + 4
            while time.monotonic() < idle_until_s:
                assert not source.poll()
            forwarded.clear()
            server.execute("INSERT INTO t VALUES (1)")
            with pytest.raises(ConnectError, match="has sent nothing"):
                source.records(1)
        if mode == "all_tables":
            released(server)
            with source:
                assert read_changes(source, 1) == [("c", 1)]


def test_a_snapshot_through_a_proxy_that_stops_forwarding(server: PostgreSql, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watched, "SILENCE_MAX_S", 0.5)
    server.execute("INSERT INTO t SELECT generate_series(1, 9)")
    with proxy(server.port) as (port, forwarded):
        with Source(settings(server), database_port=port, max_batch_size=2, snapshot_mode="initial_only") as source:
            assert source.poll()
            forwarded.clear()
            with pytest.raises(ConnectError, match="has sent nothing"):
                source.records(8)
        server.execute("SET lock_timeout = '20s'; TRUNCATE t")  # the snapshot's session has released its lock


def test_a_sink_through_a_proxy_that_stops_forwarding(server: PostgreSql, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watched, "SILENCE_MAX_S", 0.5)

    def lose_response() -> None:
        forwarded.clear()
        other.execute("COMMIT")

    with proxy(server.port) as (port, forwarded):
        own = {"connection_url": f"postgresql://postgres@127.0.0.1:{port}/postgres", "table_name_format": "t"}
        with sink(server, **own) as task:
            task.put(records(({"id": 1}, {"id": 1})))
            with server.connect() as other:  # a statement that waits for a lock is not lost
                other.execute("BEGIN; LOCK t")
                (timer := threading.Timer(3, other.execute, ["COMMIT"])).start()
                task.put(records(({"id": 2}, {"id": 2})))
                timer.join()
                other.execute("BEGIN; LOCK t")
                (timer := threading.Timer(1, lose_response)).start()
                with pytest.raises(ConnectError, match="has sent nothing"):
                    task.put(records(({"id": 3}, {"id": 3})))
                timer.join()
        with sink(server, **own) as task:  # the lost transaction no longer locks its row
            task.put(records(({"id": 3}, {"id": 3})))
    assert server.execute("SELECT id FROM t ORDER BY id") == [(0,), (1,), (2,), (3,)]


def test_a_query_fails_in_the_end_if_no_check_is_possible(server: PostgreSql, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watched, "SILENCE_MAX_S", 0.3)
    server.execute("DROP ROLE IF EXISTS single; CREATE USER single CONNECTION LIMIT 1 PASSWORD 'x'")
    login = {"host": "127.0.0.1", "port": server.port, "dbname": "postgres", "user": "single", "password": "x"}
    with closing(watched.connect(**login, autocommit=True)) as connection:
        connection.execute("SELECT pg_sleep(1)")
        with pytest.raises(psycopg.OperationalError, match="has sent nothing"):
            connection.execute("SELECT pg_sleep(30)")
