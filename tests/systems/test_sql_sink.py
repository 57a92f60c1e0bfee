"""The SQL sinks against real servers of PostgreSQL, MariaDB and MySQL."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import date, datetime
from decimal import Decimal
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from ottla._schemas.logical import UNAVAILABLE
from ottla.client.sync import Producer
from ottla.connect.api import (
    DATE,
    DECIMAL,
    INT64,
    STRING,
    BatchRejected,
    ConfigError,
    ConnectError,
    Position,
    RetriableError,
    SinkRecord,
    TopicPartition,
    struct,
)
from ottla.connect.connectors.changes.types import named
from ottla.connect.runtime.sink import Context
from tests.kit.sinks import LARGE, LARGE_SCHEMAS, OMITTED, delivery_of
from tests.systems.databases import PostgreSql
from tests.systems.pipes import Pipe, connector
from tests.systems.servers import MariaDb, MySql

pytestmark = pytest.mark.systems

APPEND = {"connector_class": "JdbcSink", "table_name_format": "shop.log", "offsets_table": "shop.offsets"}


@pytest.fixture(scope="module", params=[PostgreSql, MariaDb, MySql])
def running(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Any]:
    with request.param(tmp_path_factory.mktemp("sql")) as server:
        server.execute("CREATE SCHEMA shop")
        yield server


@pytest.fixture
def server(running: Any) -> Any:
    running.execute("DROP TABLE IF EXISTS shop.t, shop.log, shop.offsets")
    running.execute("CREATE TABLE shop.log (n INT)")
    return running


def settings(server: Any) -> dict[str, Any]:
    url = "postgresql://postgres@{}/postgres" if isinstance(server, PostgreSql) else "jdbc:mysql://{}/shop?user=root"
    return {
        "connector_class": "SqlSink",
        "connection_url": url.format(f"127.0.0.1:{server.port}"),
        "table_name_format": "shop.${topic}",
        "topics": "t",
    }


@contextmanager
def sink(server: Any, **more: Any) -> Iterator[Any]:
    made = connector(settings(server), **more)
    task = made.task_type(made.config, Context("test", 0))
    try:
        task.start()
        task.open([TopicPartition("t", 0)])
        yield task
    finally:
        task.stop()


def put(task: Any, batch: list[SinkRecord]) -> None:
    """Deliver records as the runtime does for a tolerant connector."""
    trio.run(delivery_of(task, batch).run)


def records(*pairs: tuple[Any, Any], **more: Any) -> list[SinkRecord]:
    place = {"topic": "t", "original_topic": "t", "original_partition": 0}
    return [SinkRecord(key=key, value=value, offset=n, **place, **more) for n, (key, value) in enumerate(pairs)]


def logged(server: Any) -> list[int]:
    return sorted(n for (n,) in server.execute("SELECT n FROM shop.log"))


def test_through_kills(tmp_path: Path, server: Any) -> None:
    server.execute("CREATE TABLE shop.t (id INT PRIMARY KEY, n INT)")
    sent: list[int] = []

    def write() -> None:
        if pipe.broker.is_running:
            with Producer(pipe.broker.bootstrap_servers) as producer:
                for n in range(len(sent), len(sent) + 200):
                    key, value = (json.dumps({"schema": None, "payload": v}).encode() for v in (n % 70, {"n": n}))
                    producer.send("t", value, key=key)
                    sent.append(n)

    def has_arrived() -> bool:
        return sent[-1] in logged(server) and dict(server.execute("SELECT * FROM shop.t")) == {n % 70: n for n in sent}

    with Pipe(tmp_path, "t", upsert=settings(server), append=settings(server) | APPEND) as pipe:
        write()
        pipe.until(has_arrived)
        pipe.through_kills(write, has_arrived, server)
    assert logged(server) == sent


def test_a_table_is_created_and_follows_its_topic(server: Any) -> None:
    with sink(server) as task:
        put(task, records(("b", None), ("a", {"n": 1, '5% `"': None}), ("A", {"n": 2}), ("a ", {"n": 3}), ("b", {})))
        put(task, records(("b", None), ("a", {"n": 4, '5% `"': "😀"}), ("a", {"n": 5, '5% `"': UNAVAILABLE})))
    assert server.execute("SELECT * FROM shop.t ORDER BY n") == [("A", 2, None), ("a ", 3, None), ("a", 5, "😀")]


def test_envelopes_and_logical_types(server: Any) -> None:
    row = struct({"price": DECIMAL(2), "day": DATE, "at": named(INT64, "time.MicroTimestamp")})
    schema = struct({"after": row, "op": STRING, "source": STRING})
    change = {"after": {"price": Decimal("1.50"), "day": date(2020, 1, 2), "at": 7}, "op": "c", "source": ""}
    with sink(server) as task:
        put(task, records((1, change), (2, change), (2, change | {"op": "d", "after": None}), value_schema=schema))
    assert server.execute("SELECT * FROM shop.t") == [
        (1, Decimal("1.5"), date(2020, 1, 2), datetime(1970, 1, 1, 0, 0, 0, 7))
    ]


def test_poisoned_records_keep_the_position_until_they_are_tolerated(server: Any) -> None:
    values = [{"n": 0}, {"n": "text"}, {"n": 2}, {"n": 2**40}, {"n": 1.5}, {"other": 1}, "text", None, {"n": 8}]
    batch = records(*((None, value) for value in values))
    with sink(server, **APPEND) as task, pytest.raises(BatchRejected):
        task.put(batch)
    assert logged(server) == []
    with sink(server, **APPEND) as task, sink(server, **APPEND) as zombie:
        put(task, batch)
        assert sorted(record.offset for record, _ in task.context.reported) == [1, 3, 4, 5, 6, 7]
        zombie.put(batch[:1])
    assert logged(server) == [0, 2, 8]


def test_a_conflict_leaves_nothing_of_its_batch(server: Any) -> None:
    """The runtime repeats the call. A deadlock has the same class of error."""
    if not isinstance(server, PostgreSql):
        pytest.skip("the trigger is PostgreSQL's")
    server.execute("""CREATE SEQUENCE shop.calls OWNED BY shop.log.n;
        CREATE OR REPLACE FUNCTION shop.conflict() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            IF nextval('shop.calls') = 2 THEN RAISE serialization_failure; END IF; RETURN NEW; END $$;
        CREATE TRIGGER conflict BEFORE INSERT ON shop.log FOR EACH ROW EXECUTE FUNCTION shop.conflict()""")
    batch = records(*((None, {"n": n}) for n in range(3)))
    with sink(server, **APPEND) as task:
        with pytest.raises(RetriableError):
            put(task, batch)
        put(task, batch)
    assert logged(server) == [0, 1, 2]


def test_a_commit_that_fails_rejects_only_the_record_at_fault(server: Any) -> None:
    if not isinstance(server, PostgreSql):
        pytest.skip("only PostgreSQL defers constraints")
    server.execute("ALTER TABLE shop.log ADD UNIQUE (n) DEFERRABLE INITIALLY DEFERRED")
    with sink(server, **APPEND) as task:
        put(task, records(*((None, {"n": n}) for n in (1, 2, 1, 3))))
        assert [record.offset for record, _ in task.context.reported] == [2]
    assert (logged(server), server.execute("SELECT next_offset FROM shop.offsets")) == ([1, 2, 3], [(4,)])


def test_a_successor_ends_the_transaction_of_a_frozen_task(server: Any) -> None:
    def confirm_and_freeze() -> None:
        with sink(server) as successor:
            successor.put(records((1, {"n": 3})))

    with sink(server) as frozen:
        frozen.put(records((1, {"n": 1})))
        frozen._fence._confirm = confirm_and_freeze
        with pytest.raises(ConnectError):
            frozen.put(records((1, {"n": 2})))
    assert server.execute("SELECT * FROM shop.t") == [(1, 3)]


def test_a_rows_own_error_is_not_blamed_on_the_database(server: Any) -> None:
    server.execute("CREATE OR REPLACE VIEW shop.small AS SELECT * FROM shop.log WHERE n < 5 WITH CHECK OPTION")
    with sink(server, connector_class="JdbcSink", table_name_format="shop.small") as task:
        put(task, records((None, {"n": 9}), (None, {"n": 1})))
    server.execute("DROP VIEW shop.small")
    assert ([record.offset for record, _ in task.context.reported], logged(server)) == ([0], [1])
    if not isinstance(server, PostgreSql):
        server.execute("CREATE TABLE shop.t (id VARCHAR(9) CHARACTER SET latin1 PRIMARY KEY, text LONGTEXT)")
        ((limit,),) = server.execute("SELECT @@max_allowed_packet")
        with sink(server) as task:
            put(task, records(("a", {"text": "x" * limit}), ("b", {"text": ""}), ("😀", None)))
        assert task.context.reported[0][0].offset == 0
        assert server.execute("SELECT * FROM shop.t") == [("b", "")]


def test_a_full_target(server: Any) -> None:
    if isinstance(server, PostgreSql):
        server.execute("CREATE FUNCTION no_room() RETURNS bool AS 'BEGIN RAISE disk_full; END' LANGUAGE plpgsql")
        server.execute("ALTER TABLE shop.log ADD CHECK (no_room())")
    else:
        server.execute("ALTER TABLE shop.log ENGINE=MEMORY MAX_ROWS=1")
    with sink(server, **APPEND) as task, pytest.raises(ConnectError, match="free space"):
        put(task, records(*[(None, {"n": 1})] * 5000))
    assert server.execute("SELECT next_offset FROM shop.offsets") == [(None,)]


def test_a_lost_connection_or_table_is_not_blamed_on_a_record(server: Any) -> None:
    """[DBZ-7772] The task fails, and writes the record after its restart."""

    def disconnect() -> None:
        if isinstance(server, PostgreSql):
            others = "backend_type = 'client backend' AND pid <> pg_backend_pid()"
            server.execute(f"SELECT pg_terminate_backend(pid, 9000) FROM pg_stat_activity WHERE {others}")
        else:
            server.execute("KILL %s", *task._target.execute("SELECT CONNECTION_ID()")[0])

    for n, cause in enumerate((None, "ALTER TABLE shop.t DROP n", "DROP TABLE shop.t")):
        with sink(server) as task:
            put(task, records((1, {"n": -1})))
            server.execute(cause) if cause else disconnect()
            with pytest.raises(ConnectError):
                put(task, records((1, {"n": n})))
            assert not task.context.reported
        with sink(server) as task:
            put(task, records((1, {"n": n})))
        assert server.execute("SELECT * FROM shop.t") == [(1, n)]


def test_bad_settings(server: Any) -> None:
    is_postgresql = isinstance(server, PostgreSql)
    server.execute(f"CREATE USER guest {'PASSWORD' if is_postgresql else 'IDENTIFIED BY'} 'secret'")
    for more, remedy in (
        ({"connection_user": "guest", "connection_password": "wrong"}, "connection.password"),
        ({"connection_user": "guest", "connection_password": "secret"}, "GRANT"),
        ({"auto_create": False}, "auto.create=true"),
        ({"table_name_format": "shop.log", "pk_fields": "n"}, "needs a primary key on n"),
    ):
        with pytest.raises(ConfigError, match=remedy), sink(server, **more) as task:
            put(task, records((1, {"n": 1})))


def test_the_stored_offsets_of_a_recreated_topic_are_not_used(server: Any) -> None:
    partition = TopicPartition("t", 0)
    with sink(server, **APPEND) as task:
        task.context.known_ids["t"] = "first"
        put(task, records((None, {"n": 1}), (None, {"n": 2})))
        assert task.open([partition]) == {partition: Position(2, -1, "first")}
        task.context.known_ids["t"] = "second"
        put(task, records((None, {"n": 3})))
        assert task.open([partition]) == {partition: Position(1, -1, "second")}
    assert logged(server) == [1, 2, 3]


@pytest.mark.parametrize(("second", "rejected"), [(None, []), (7, [1])], ids=["repeated", "another-row"])
def test_a_row_from_before_a_restart_is_not_rejected(server: Any, second: int | None, rejected: list[int]) -> None:
    server.execute("CREATE TABLE shop.t (id INT PRIMARY KEY, n INT)")
    with sink(server, connector_class="JdbcSink") as task:
        put(task, records((None, {"id": 1, "n": 1}), (None, {"id": 2, "n": None})))
    with sink(server, connector_class="JdbcSink") as task:
        put(task, records((None, {"id": 1, "n": 1}), (None, {"id": 2, "n": second}), (None, {"id": 3, "n": 3})))
    assert [record.offset for record, _ in task.context.reported] == rejected
    assert server.execute("SELECT id, n FROM shop.t ORDER BY id") == [(1, 1), (2, None), (3, 3)]


def test_the_records_of_a_restored_log_are_not_skipped_as_duplicates(server: Any) -> None:
    def in_epoch(epoch: int, *numbers: int) -> list[SinkRecord]:
        made = records(*((None, {"n": number}) for number in numbers))
        return [record.derive(consumed=SimpleNamespace(leader_epoch=epoch)) for record in made]

    with sink(server, **APPEND) as task:
        put(task, in_epoch(0, 1, 2))
        put(task, in_epoch(0, 1, 2))
        with pytest.raises(ConnectError, match=r"t-0 was truncated or restored .* next_offset = 0"):
            put(task, in_epoch(1, 3, 4, 5))
    assert logged(server) == [1, 2]


def test_a_replay_knows_which_records_write_the_same_row(server: Any) -> None:
    old, deletion, other = records(({"id": 1}, {"n": 1}), ({"id": 1}, None), ({"id": 2}, {"n": 1}))
    with sink(server) as task:
        assert task.target_key(old) == task.target_key(deletion) != task.target_key(other)
    with sink(server, **APPEND) as task:
        assert task.target_key(old) is None


@pytest.mark.parametrize("exists", [False, True])
def test_fields_that_cannot_be_columns_reject_only_their_record(server: Any, exists: bool) -> None:
    bad: list[dict[str, Any]] = [{f"c{number}": 1 for number in range(1700)}]
    with sink(server) as task:
        put(task, records(("a", {"n": 0})) if exists else [])
        put(task, records(*(("b", value) for value in bad), ("a", {"n": 1})))
        assert [record.offset for record, _ in task.context.reported] == list(range(len(bad)))
    assert server.execute("SELECT * FROM shop.t") == [("a", 1)]


def test_a_record_cannot_choose_the_schema_of_its_table(server: Any) -> None:
    events = [{"op": "c", "after": {"n": 1}, "source": {"table": name}} for name in ("shop.log", "a\0")]
    with sink(server, table_name_format="${source.table}") as task:
        put(task, records(*(("a", event) for event in events)))
        assert [record.offset for record, _ in task.context.reported] == [1]
    assert logged(server) == []
    server.execute(f"DROP TABLE {'public' if isinstance(server, PostgreSql) else 'shop'}.shop_log")


@pytest.mark.parametrize("more", [{}, {"n": 2}])
def test_an_upsert_never_changes_the_row_of_another_key(server: Any, more: dict[str, int]) -> None:
    """Confluent's kafka-connect-jdbc#575: MySQL's upsert matches any unique index."""
    server.execute("CREATE TABLE shop.t (a VARCHAR(9), b INT, nick VARCHAR(9) UNIQUE, n INT, PRIMARY KEY (a, b))")
    server.execute("INSERT INTO shop.t VALUES ('x', 1, 'ann', 1)")
    batch = [({"a": "x", "b": b}, {"nick": nick, **more}) for b, nick in ((2, "bob"), (3, "ann"), (2, "eve"))]
    with sink(server) as task:
        put(task, records(*batch))
        ((record, error),) = task.context.reported
    assert record.offset == 1
    assert "unique" in str(error)
    assert sorted(server.execute("SELECT * FROM shop.t")) == [("x", 1, "ann", 1), ("x", 2, "eve", more.get("n"))]


def test_a_table_name_is_never_truncated(server: Any) -> None:
    """Confluent's kafka-connect-jdbc#675. PostgreSQL would give all names with these 63 bytes the same table."""
    with (
        sink(server, table_name_format="shop." + "x" * 64 + "${topic}") as task,
        pytest.raises((ConfigError, ConnectError), match=r"63 bytes|too long|Incorrect table name"),
    ):
        put(task, records(({"id": 1}, {"n": 1})))


@pytest.mark.parametrize("is_deletion", [False, True])
@pytest.mark.parametrize("key", [{"key": 1, "b": 1}, {"a": 1, "b": 1, "region": None}, {"a": 1}])
def test_a_changed_key_changes_no_row(server: Any, key: dict[str, Any], is_deletion: bool) -> None:
    with sink(server) as task:
        put(task, records(*(({"a": 1, "b": b}, {"n": b}) for b in (1, 2))))
        try:
            put(task, records((key, None if is_deletion else {"n": 3})))
            ((_, error),) = task.context.reported
        except ConfigError as raised:
            error = raised
    assert ("no 'region'" if "region" in key else "has a key on a, b") in str(error)
    assert server.execute("SELECT * FROM shop.t ORDER BY b") == [(1, 1, 1), (1, 2, 2)]


def test_flattened_events_keep_unchanged_values(server: Any) -> None:
    with sink(server) as task:
        put(task, records((1, LARGE | {"n": 1}), value_schema=struct(LARGE_SCHEMAS)))
        (before,) = server.execute("SELECT * FROM shop.t")
        for schema in (struct(LARGE_SCHEMAS), None):
            put(task, records((1, OMITTED | {"n": 2}), value_schema=schema))
    assert server.execute("SELECT * FROM shop.t") == [(*before[:-1], 2)]
