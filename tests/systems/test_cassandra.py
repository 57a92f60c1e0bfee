"""The Cassandra source against a real node."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ottla.connect.api import ConfigError, ConnectError
from tests.systems.databases import Cassandra
from tests.systems.pipes import Pipe, Source, connector
from tests.systems.servers import wait_until

pytestmark = [pytest.mark.systems, pytest.mark.filterwarnings("ignore::DeprecationWarning")]

UUID = "123e4567-e89b-12d3-a456-426655440000"
TYPES = [
    ("boolean", "true", True),
    ("tinyint", "-1", -1),
    ("smallint", "2", 2),
    ("bigint", "3", 3),
    ("varint", "4", 4),
    ("float", "1.5", 1.5),
    ("double", "0.1", 0.1),
    ("decimal", "1.50", "1.50"),
    ("text", "''", ""),
    ("text", "null", None),
    ("blob", "0xff", "/w=="),
    ("timeuuid", UUID, UUID),
    ("inet", "'::1'", "::1"),
    ("timestamp", str(2**60), 2**60),
    ("date", "'2020-01-02'", "2020-01-02"),
    ("time", "'01:02:03'", "01:02:03.000000000"),
    ("duration", "1d", "0mo1d0ns"),
    ("list<int>", "[2, 1]", [2, 1]),
    ("set<text>", "{'a', 'b'}", ["a", "b"]),
    ("map<int, frozen<list<int>>>", "{1: [2]}", {"1": [2]}),
    ("frozen<map<text, int>>", "{'a': 1}", {"a": 1}),
    ("tuple<int, text>", "(1, 'a')", [1, "a"]),
    ("address", "{zip: 1}", {"city": None, "zip": 1}),
    ("frozen<address>", "{city: 'Prague'}", {"city": "Prague", "zip": None}),
    ("vector<float, 2>", "[1, 2]", [1, 2]),
]


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cassandra]:
    with Cassandra(tmp_path_factory.mktemp("cassandra")) as server:
        server.execute("CREATE KEYSPACE shop WITH replication = {'class': 'SimpleStrategy', 'replication_factor': 1}")
        server.execute("CREATE TYPE shop.address (city text, zip int)")
        yield server


def table(server: Cassandra, name: str, columns: str) -> dict[str, Any]:
    """Create a table, and return the settings that read it."""
    server.execute(f"CREATE TABLE shop.{name} ({columns}) WITH cdc = true")
    return {
        "connector_class": "CassandraSource",
        "cassandra_port": server.port,
        "cassandra_username": "cassandra",
        "cassandra_password": "cassandra",
        "cdc_raw_directory": server.directory / "cdc_raw",
        "topic_prefix": "db",
        "table_include_list": f"shop.{name}",
        "tombstones_on_delete": False,
    }


def test_types_are_the_same_in_snapshot_and_log(server: Cassandra) -> None:
    settings = table(server, "types", "id int PRIMARY KEY," + ",".join(f"c{n} {t[0]}" for n, t in enumerate(TYPES)))
    row = {"id": 1} | {f"c{n}": expected for n, (_, _, expected) in enumerate(TYPES)}
    server.execute(insert := f"INSERT INTO shop.types ({','.join(row)}) VALUES (1, {','.join(t[1] for t in TYPES)})")
    with Source(settings) as source:
        assert source.values(1)[0]["after"] == row
        server.execute(insert + " USING TTL 500 AND TIMESTAMP 7")
        (change,) = source.values(1)
        assert (change["after"], change["op"], change["ttl"], change["source"]["ts_us"]) == (row, "c", 500, 7)
        server.execute(insert)
        server.execute("ALTER TABLE shop.types DROP (c3, c17, c21, c23)")
        assert source.values(1)[0]["after"]["c24"] == [1, 2]


def test_every_kind_of_write(server: Cassandra) -> None:
    settings = table(server, "w", "a int, b text, c int, s int static, n int, tags set<int>, PRIMARY KEY ((a, b), c)")
    key, where = {"a": 1, "b": "x"}, "WHERE a = 1 AND b = 'x'"
    bounds = [{"at": {"c": 1}, "inclusive": False}, {"at": {"c": 5}, "inclusive": True}]
    with Source(settings, snapshot_mode="no_data") as source:
        for cql, expected in {
            f"UPDATE shop.w USING TTL 9 SET n = 3 {where} AND c = 2": {"after": key | {"c": 2, "n": 3}, "ttl": 9},
            f"UPDATE shop.w SET s = 4 {where}": {"op": "u", "after": key | {"s": 4}},
            f"UPDATE shop.w SET tags += {{1}}, tags -= {{2}} {where} AND c = 2": {
                "elements": {"tags": {"put": [1], "removed": [2]}}
            },
            f"DELETE n, tags FROM shop.w {where} AND c = 2": {"after": key | {"c": 2, "n": None, "tags": None}},
            f"DELETE FROM shop.w {where} AND c = 2": {"op": "d", "before": key | {"c": 2}},
            f"DELETE FROM shop.w {where} AND c > 1 AND c <= 5": {"op": "range_delete", "range": bounds},
            f"DELETE FROM shop.w {where}": {"op": "d", "before": key},
            "INSERT INTO shop.w (a, b, c) VALUES (1, 'x', 9) IF NOT EXISTS": {"op": "c", "after": key | {"c": 9}},
        }.items():
            server.execute(cql)
            (change,) = source.values(1)
            assert {name: change[name] for name in expected} == expected


@pytest.mark.parametrize("width", [5, 70])
def test_a_batch_over_two_tables_with_different_columns_in_each_row(server: Cassandra, width: int) -> None:
    names = [f"n{n}" for n in range(width)]
    table(server, f"other{width}", "a int PRIMARY KEY")
    settings = table(server, f"t{width}", f"a int, c int, {' int,'.join(names)} int, PRIMARY KEY (a, c)")
    rows = [{"a": 1, "c": c} | dict.fromkeys(some, c) for c, some in enumerate((names[:2], names[2:]))]
    inserts = "".join(f"INSERT INTO shop.t{width} ({','.join(row)}) VALUES {tuple(row.values())};" for row in rows)
    with Source(settings, snapshot_mode="no_data") as source:
        server.execute(f"BEGIN BATCH INSERT INTO shop.other{width} (a) VALUES (1); {inserts} APPLY BATCH")
        assert [value["after"] for value in source.values(2)] == rows
    source = Source(settings, max_batch_size=1)
    for c in range(2):
        with source:
            assert [value["after"]["c"] for value in source.values(1)] == [c]


def test_schema_changes_and_gaps_in_the_capture(server: Cassandra, caplog: pytest.LogCaptureFixture) -> None:
    def written(columns: str, values: str) -> Any:
        server.execute(f"INSERT INTO shop.s ({columns}) VALUES ({values})")
        return source.values(1)[0]["after"]

    with Source(table(server, "s", "id int, c int, PRIMARY KEY (id, c)"), snapshot_mode="no_data") as source:
        server.execute("ALTER TABLE shop.s ADD m text")
        server.execute("ALTER TABLE shop.s RENAME c TO d")
        assert written("id, d, m", "1, 2, 'x'") == {"id": 1, "d": 2, "m": "x"}
        assert "captured" not in caplog.text
        for has_cdc, words in (("false", "shop.s is no longer captured"), ("true", "shop.s is captured from now on")):
            server.execute(f"ALTER TABLE shop.s WITH cdc = {has_cdc}")
            wait_until(lambda words=words: not source.poll() and words in caplog.text, lambda: caplog.text)
        caplog.clear()
    server.execute("DROP TABLE shop.s")
    table(server, "s", "id text PRIMARY KEY")
    with source:
        assert written("id", "'a'") == {"id": "a"}
    assert "shop.s is no longer captured" in caplog.text


def test_segments_with_writes_to_other_tables_are_deleted(server: Cassandra) -> None:
    table(server, "busy", "id int PRIMARY KEY, filling text")
    with Source(settings := table(server, "idle", "id int PRIMARY KEY")) as source:
        for n in range(10):
            server.execute(f"INSERT INTO shop.busy (id, filling) VALUES ({n}, '{'x' * 300_000}')")
        directory = settings["cdc_raw_directory"]
        wait_until(lambda: not source.poll() and len(list(directory.glob("*.idx"))) <= 1, lambda: source.task.offset)


def test_bad_input(tmp_path: Path, server: Cassandra) -> None:
    settings = table(server, "bad", "id text PRIMARY KEY")
    server.execute("CREATE ROLE guest WITH LOGIN = true AND PASSWORD = 'cassandra'")
    for more, remedy in (
        ({"cassandra_password": "wrong"}, "cassandra.password"),
        ({"cassandra_username": "guest"}, "GRANT SELECT"),
        ({"cdc_raw_directory": tmp_path / "missing"}, "on the node"),
        ({"table_include_list": "bad"}, "cdc = true"),
    ):
        with pytest.raises(ConfigError, match=remedy):
            connector(settings, **more).validate()
    server.execute("INSERT INTO shop.bad (id) VALUES ('first')")
    with Source(settings, snapshot_mode="no_data") as source:
        server.execute("INSERT INTO shop.bad (id) VALUES ('needle')")
    source.settings["cdc_raw_directory"] = tmp_path
    with source, pytest.raises(ConnectError, match=r"was removed.*when_needed"):
        source.records(1)
    for file in shutil.copytree(settings["cdc_raw_directory"], tmp_path, dirs_exist_ok=True).iterdir():
        file.write_bytes(file.read_bytes().replace(b"needle", b"noodle"))
    with source, pytest.raises(ConnectError, match="checksum"):
        source.records(1)


def test_through_kills(tmp_path: Path, server: Cassandra) -> None:
    settings, ids = table(server, "t", "id int PRIMARY KEY, filling text"), []

    def write() -> None:
        for _ in range(10):
            server.execute(f"INSERT INTO shop.t (id, filling) VALUES ({len(ids)}, '{'x' * 60_000}')")
            ids.append(len(ids))

    write()
    with Pipe(tmp_path, "db.shop.t", source=settings) as pipe:
        pipe.through_kills(write, lambda: len(pipe.records) >= len(ids), server)
        pipe.until(lambda: len(list(settings["cdc_raw_directory"].glob("*.idx"))) <= 1)
    changes = [key["id"] for key, _ in pipe.records]
    assert sorted(changes[:10]) + changes[10:] == ids
