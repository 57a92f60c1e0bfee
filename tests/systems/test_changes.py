"""What the MySQL, MariaDB and PostgreSQL sources have in common, and the faults that golden cases cannot show."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import Mock

import pytest

from ottla.connect.api import ConnectError
from tests.systems.databases import PostgreSql
from tests.systems.debezium_cases import debezium, session
from tests.systems.pipes import Source
from tests.systems.servers import MariaDb, MySql, wait_until

pytestmark = pytest.mark.systems


class Shop(NamedTuple):
    server: Any
    settings: dict[str, Any]
    execute: Callable[[str], Any]

    @property
    def schema(self) -> str:
        return "public" if isinstance(self.server, PostgreSql) else "shop"

    def run(self, script: str) -> None:
        for statement in script.split(";"):
            self.execute(statement)

    def source(self, **more: Any) -> Source:
        return Source(self.settings, **more)

    def signal(self, kind: str, **data: Any) -> None:
        text = json.dumps({name.replace("_", "-"): value for name, value in data.items()})
        self.execute(f"INSERT INTO signals VALUES ('{time.time_ns()}', '{kind}', '{text}')")


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Any]:
    with ExitStack() as stack:
        yield cache(lambda kind: stack.enter_context(kind(tmp_path_factory.mktemp("sql"))))


@pytest.fixture(params=[PostgreSql, MariaDb, MySql])
def shop(request: pytest.FixtureRequest, servers: Any) -> Iterator[Shop]:
    server = servers(request.param)
    if request.param is not PostgreSql:
        server.execute("SET GLOBAL binlog_row_metadata = FULL")
    with session(server) as (settings, execute):
        execute("CREATE TABLE t (id INT PRIMARY KEY, n INT)")
        yield Shop(server, settings, execute)


def only(*kinds: type) -> Any:
    return pytest.mark.parametrize("shop", kinds, indirect=True)


def read_changes(source: Source, count: int, table: str | None = None) -> list[tuple[Any, ...]]:
    """Return the table, the operation and the row's values of at least `count` changes."""
    found: list[tuple[Any, ...]] = []
    while len(found) < count:
        values = [value for value in source.values(1) if value and table in (None, value["source"]["table"])]
        found += [(v["source"]["table"], v["op"], *(v["after"] or v["before"]).values()) for v in values]
    return found


def stopped(shop: Shop) -> None:
    if isinstance(shop.server, PostgreSql):
        wait_until(lambda: not shop.server.execute("SELECT FROM pg_replication_slots WHERE active"), lambda: "in use")


def test_incremental_snapshots_by_signal(shop: Shop) -> None:
    shop.run("CREATE TABLE signals (id VARCHAR(42) PRIMARY KEY, type VARCHAR(32), data VARCHAR(2048))")
    shop.run("INSERT INTO t VALUES " + ",".join(f"({n}, 0)" for n in range(8)))
    name, more = f"{shop.schema}.t", {"snapshot_mode": "no_data", "incremental_snapshot_chunk_size": 2}
    source = shop.source(signal_data_collection=f"{shop.schema}.signals", table_include_list=name, **more)
    with source:
        shop.execute("INSERT INTO signals VALUES ('invalid', 'execute-snapshot', '[')")
        statements = f"true)); DELETE FROM {name}; SELECT id FROM {name} WHERE ((true"
        for condition in ("no_such_column", statements, "id % 8 > 0"):
            conditions = [{"data-collection": name, "filter": condition}]
            shop.signal("execute-snapshot", data_collections=[name], additional_conditions=conditions)
        found = read_changes(source, 2, "t")
    stopped(shop)
    shop.run("UPDATE t SET n = 1 WHERE id = 3")
    with source:
        found += read_changes(source, 5, "t")
        shop.signal("pause-snapshot")
        shop.signal("execute-snapshot", data_collections=[name])
        shop.run("DELETE FROM t WHERE id > 0")
        assert [change[1] for change in read_changes(source, 7, "t")] == ["d"] * 7
        shop.signal("resume-snapshot")
        (last,) = (v for v in source.values(2) if v and v["source"]["table"] == "t")
    assert found == [("t", "u" if n == 3 else "r", n, int(n == 3)) for n in range(1, 8)]
    assert (last["after"]["id"], last["source"]["snapshot"]) == (0, "incremental")


@only(PostgreSql)
def test_a_snapshot_that_is_stopped_and_one_without_a_key(shop: Shop) -> None:
    shop.run("CREATE TABLE signals (id VARCHAR(42) PRIMARY KEY, type VARCHAR(32), data VARCHAR(2048))")
    shop.run("INSERT INTO t VALUES (1, 1); CREATE TABLE u AS SELECT generate_series(1, 5) n")
    with shop.source(snapshot_mode="no_data", signal_data_collection="public.signals", max_batch_size=2) as source:
        shop.signal("pause-snapshot")
        shop.signal("execute-snapshot", data_collections=["public.t", "public.u"])
        shop.signal("stop-snapshot", data_collections=["public.t"])
        shop.signal("resume-snapshot")
        assert [change for change in read_changes(source, 9) if change[0] != "signals"] == [
            ("u", "r", n) for n in range(1, 6)
        ]


@only(MySql)
def test_a_signal_that_fails_is_read_again(shop: Shop) -> None:
    shop.run("CREATE TABLE signals (id VARCHAR(42) PRIMARY KEY, type VARCHAR(32), data VARCHAR(2048))")
    with (source := shop.source(snapshot_mode="no_data", signal_data_collection="shop.signals")):
        shop.run("BEGIN; INSERT INTO t VALUES (1, 1)")
        shop.signal("execute-snapshot", data_collections=["shop.t"])
        shop.run("COMMIT")
        source.task.database.tables = Mock(side_effect=ConnectError("the connection is lost"))
        with pytest.raises(ConnectError, match="is lost"):
            source.records(9)
    with source:
        while ("t", "r", 1, 1) not in read_changes(source, 1, "t"):
            pass


def test_a_table_that_is_added_to_the_list_is_read(shop: Shop, caplog: pytest.LogCaptureFixture) -> None:
    shop.run("CREATE TABLE a (id INT PRIMARY KEY); INSERT INTO a VALUES (7); INSERT INTO t VALUES (1, 1)")
    source = shop.source(table_include_list=f"{shop.schema}.t,{shop.schema}.typo")
    with source:
        assert read_changes(source, 1) == [("t", "r", 1, 1)]
    assert f"{shop.schema}.typo in table.include.list matches no" in caplog.text
    source.settings["table_include_list"] += f",{shop.schema}.a"
    for expected in (("a", "r", 7), ("a", "c", 8)):
        stopped(shop)
        with source:
            assert read_changes(source, 1) == [expected]
        shop.run("INSERT INTO a SELECT max(id) + 1 FROM a")


def test_tables_that_change_before_the_snapshot_reads_them(shop: Shop) -> None:
    shop.run("INSERT INTO t VALUES (1, 1), (2, 2), (3, 3), (4, 4), (5, 5)")
    for name in "uvw":
        shop.run(f"CREATE TABLE {name} (id INT PRIMARY KEY, n INT); INSERT INTO {name} VALUES (1, 1)")
    with shop.source(max_batch_size=1, incremental_snapshot_chunk_size=1) as source:
        found = read_changes(source, 1)
        retype = "ALTER n TYPE" if isinstance(shop.server, PostgreSql) else "MODIFY n"
        shop.run(f"ALTER TABLE u {retype} BIGINT; ALTER TABLE v RENAME TO a; DROP TABLE w")
        found += read_changes(source, 6)
    assert sorted(found) == [("a", "r", 1, 1), *(("t", "r", n, n) for n in range(1, 6)), ("u", "r", 1, 1)]


def test_transaction_metadata_survives_a_restart(shop: Shop) -> None:
    source = shop.source(snapshot_mode="no_data", provide_transaction_metadata=True, max_batch_size=1)
    with source:
        shop.run("BEGIN; INSERT INTO t VALUES (1, 1); INSERT INTO t VALUES (2, 2); COMMIT")
        begin, first = source.values(2)
    stopped(shop)
    with source:
        second, end = source.values(2)
    assert [value["transaction"]["total_order"] for value in (first, second)] == [1, 2]
    assert (end["status"], end["event_count"], end["id"]) == ("END", 2, begin["id"])


def test_heartbeats(shop: Shop) -> None:
    query = f"INSERT INTO {shop.schema}.t VALUES (1, 1)"
    with shop.source(snapshot_mode="no_data", heartbeat_interval_ms=600_000, heartbeat_action_query=query) as source:
        beat, change = source.records(2)
    assert (beat.topic, beat.key, change.key) == ("__debezium-heartbeat.db", {"serverName": "db"}, {"id": 1})


@only(PostgreSql, MySql)
@pytest.mark.parametrize("has_streamed", [False, True])
def test_a_takeover_repeats_nothing(shop: Shop, tmp_path: Path, has_streamed: bool) -> None:
    shop.run("INSERT INTO t VALUES (1, 1)")
    with debezium(shop.settings | {"offset.flush.interval.ms": 0}, tmp_path) as poll:
        seen: list[Any] = []
        wait_until(lambda: bool(seen.extend(poll()) or seen), lambda: "no snapshot")
        if has_streamed:
            shop.run("BEGIN; INSERT INTO t VALUES (2, 2); INSERT INTO t VALUES (3, 3), (4, 4); COMMIT")
            wait_until(lambda: len(seen.extend(poll()) or seen) == 4, lambda: seen)
        time.sleep(1)  # the Debezium engine commits its offset only after it has printed a record
    partition, offset = map(json.loads, re.findall(rb'\{"[ -~]*?\}', (tmp_path / "offsets").read_bytes())[-2:])
    stopped(shop)
    shop.run("INSERT INTO t VALUES (5, 5)")
    source = shop.source()
    source.context.on_offsets([(partition, offset)])
    with source:
        assert read_changes(source, 1) == [("t", "c", 5, 5)]


@only(PostgreSql)
def test_tables_without_a_key_stay_writable(shop: Shop) -> None:
    shop.run("CREATE TABLE log (n INT)")
    with shop.source() as source:
        shop.run("INSERT INTO log VALUES (1); UPDATE log SET n = 2; DELETE FROM log")
        shop.run("CREATE TABLE later (id INT PRIMARY KEY); INSERT INTO later VALUES (1)")
        assert read_changes(source, 2) == [("log", "c", 1), ("later", "r", 1)]


@only(PostgreSql)
def test_a_null_from_before_not_null_is_kept(shop: Shop) -> None:
    with shop.source() as source:
        shop.run("INSERT INTO t VALUES (1, NULL); UPDATE t SET n = 1; ALTER TABLE t ALTER n SET NOT NULL")
        assert read_changes(source, 2) == [("t", "c", 1, None), ("t", "u", 1, 1)]


@only(MariaDb)
@pytest.mark.parametrize("metadata", ["MINIMAL", "FULL"])
def test_hidden_columns_and_history_rows_stay_hidden(shop: Shop, metadata: str) -> None:
    shop.run(f"SET GLOBAL binlog_row_metadata = {metadata}, GLOBAL log_bin_compress = ON")
    shop.run("CREATE TABLE v (id INT PRIMARY KEY, b TEXT, UNIQUE (b)) WITH SYSTEM VERSIONING; INSERT v VALUES (1, 'a')")
    with shop.source() as source:
        found = read_changes(source, 1)
        shop.run("UPDATE v SET b = REPEAT('b', 900); DELETE FROM v; DELETE HISTORY FROM v; INSERT v VALUES (2, 'c')")
        found += read_changes(source, 3)
    assert found == [("v", "r", 1, "a"), ("v", "u", 1, "b" * 900), ("v", "d", 1, "b" * 900), ("v", "c", 2, "c")]


@only(MySql)
def test_vectors_partial_json_and_large_rows(shop: Shop) -> None:
    shop.run("CREATE TABLE v (id INT PRIMARY KEY, v VECTOR(1), a TEXT CHARSET latin1, b LONGTEXT, i JSON, j JSON)")
    document = {"a b": [1, 2.5, "x" * 70_000], "c": {"d": 2**40, "e": None}}
    with shop.source(table_exclude_list="shop.t") as source:
        shop.run("ALTER TABLE t ADD v VECTOR(1); INSERT t VALUES (1, 1, STRING_TO_VECTOR('[1]'))")
        shop.run(f"INSERT v VALUES (1, NULL, 'é', REPEAT('é', 9000000), '1', '{json.dumps(document)}')")
        assert read_changes(source, 1)[0][3:6] == (None, "é", "é" * 9_000_000)
        shop.run("SET binlog_row_value_options = PARTIAL_JSON")
        shop.run("""UPDATE v SET b = '', j = JSON_REMOVE(JSON_SET(j, '$."a b"[last]', 'y', '$.c.d', 1), '$.c.e')""")
        assert read_changes(source, 1)[0][6:] == ("1", '{"c":{"d":1},"a b":[1,2.5,"y"]}')
