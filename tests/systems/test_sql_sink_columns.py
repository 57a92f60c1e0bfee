"""What the SQL sink does with a value that its column cannot hold, in real servers."""

from __future__ import annotations

import json
from collections.abc import Iterator
from datetime import UTC, date, datetime, time
from decimal import Decimal
from typing import Any

import pytest
from msgspec.structs import replace

from ottla._columns.widening import WIDENED
from ottla._schemas.types import Field, Type
from ottla.connect.api import DATE, FLOAT64, INT64, struct
from ottla.connect.connectors.sql_sink import comparison
from ottla.connect.connectors.sql_sink.rows import write_of
from ottla.connect.convert.typed import connect_form, to_schema
from tests.kit.sinks import avro_schema
from tests.systems.databases import PostgreSql
from tests.systems.servers import MariaDb, MySql
from tests.systems.test_sql_sink import put, records, sink
from tests.wheel.judge.comparison import Comparison

pytestmark = pytest.mark.systems


@pytest.fixture(scope="module", params=[pytest.param(PostgreSql, marks=pytest.mark.light), MariaDb, MySql])
def running(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Any]:
    options = ["--fsync=off"] if request.param is PostgreSql else []
    with request.param(tmp_path_factory.mktemp("sql"), *options) as server:
        server.execute("CREATE SCHEMA shop")
        yield server


@pytest.fixture
def server(running: Any) -> Any:
    running.execute("DROP TABLE IF EXISTS shop.t")
    return running


def write(server: Any, *values: Any, first: int = 0, schema: Any = None, **settings: Any) -> list[str]:
    """Write a record for each value with a new task, and return the errors."""
    with sink(server, **settings) as task:
        put(task, records(*enumerate(values, first), value_schema=schema))
        return [str(error) for _, error in task.context.reported]


def rows(server: Any) -> list[dict[str, Any]]:
    """Return the cells that are not null, without the key."""
    with server.connect() as connection, connection.cursor() as cursor:
        cursor.execute("SELECT * FROM shop.t ORDER BY id")
        names = [column[0] for column in cursor.description]
        found = [zip(names, row, strict=True) for row in cursor.fetchall()]
    return [{name: cell for name, cell in row if cell is not None and name != "id"} for row in found]


def companions(server: Any) -> list[Any]:
    cells = [row.get("x__json") for row in rows(server)]
    return cells if isinstance(server, PostgreSql) else [cell and json.loads(cell) for cell in cells]


@pytest.mark.parametrize(
    "values",
    [
        pytest.param([8, 8.32, 0.1 + 0.2], id="fraction"),
        pytest.param([2**53 + 1, 0.5], id="fraction-after-a-large-integer"),
        pytest.param([8, 2**64 - 1, 8.32], id="hash"),
        pytest.param([2**64 - 1, 8], id="hash-first"),
    ],
)
def test_a_column_of_numbers_widens_exactly(server: Any, values: list[Any]) -> None:
    assert write(server, *({"x": value} for value in values)) == []
    assert rows(server) == [{"x": Decimal(str(value))} for value in values]


@pytest.mark.parametrize(
    ("first", "later"), [(8, [1]), (8, {"a": 1}), (8, "007"), (8, True), (0.5, 2**53 + 1), (True, "yes")], ids=str
)
def test_another_type_goes_to_a_companion_column_with_one_warning(
    server: Any, first: Any, later: Any, caplog: pytest.LogCaptureFixture
) -> None:
    assert write(server, {"x": first}, {"x": later}, {"x": first}) + write(server, {"x": later}, first=3) == []
    assert [row.get("x") for row in rows(server)] == [first, None, first, None]
    assert companions(server) == [None, later, None, later]
    assert caplog.text.count("'x__json'") == 1


def test_an_upsert_clears_the_companion_column(server: Any) -> None:
    write(server, {"x": 8}, {"x": [1]})
    write(server, {"x": 9}, first=1)
    assert rows(server) == [{"x": 8}, {"x": 9}]


@pytest.mark.parametrize("value", ["a\0b", {"a": "\0"}], ids=["text", "object"])
def test_a_nul_is_kept(server: Any, value: Any) -> None:
    assert write(server, {"x": value}) == []
    assert Comparison().of_row({"x": value}, rows(server)[0]) == []


def test_verification_finds_a_value_in_its_companion_column(server: Any) -> None:
    batch = records(*enumerate([{"x": 8}, {"x": [1]}, {"x": 8.32}]))
    with sink(server) as task:
        put(task, batch)
        writes: list[Any] = [write_of(task.config, record) for record in batch]
        assert list(comparison.Comparison(task._target).compare(writes)) == []


def test_a_json_column_takes_any_value(server: Any) -> None:
    values = [[1], "text", "5", 5, True]
    assert write(server, *({"x": value} for value in values)) == []
    cells = [row["x"] for row in rows(server)]
    assert (cells if isinstance(server, PostgreSql) else list(map(json.loads, cells))) == values


@pytest.mark.parametrize("column", ["BIGINT", "DECIMAL(10,1)"])
@pytest.mark.parametrize("value", [8.32, [1]], ids=str)
def test_a_table_is_not_altered_without_auto_evolve(server: Any, column: str, value: Any) -> None:
    server.execute(f"CREATE TABLE shop.t (id INT PRIMARY KEY, x {column})")
    (error,) = write(server, {"x": 8}, {"x": value}, auto_evolve=False)
    assert "add a JSON column x__json, or set auto.evolve=true" in error
    server.execute("ALTER TABLE shop.t ADD x__json JSON")
    assert write(server, {"x": value}, first=1, auto_evolve=False) == []
    assert companions(server) == [None, value]


def test_text_without_a_schema_still_fills_a_users_typed_columns(server: Any) -> None:
    server.execute("CREATE TABLE shop.t (id INT PRIMARY KEY, price DECIMAL(8,2), day DATE)")
    assert write(server, {"price": "12.50", "day": "2026-01-02"}) == []
    assert rows(server) == [{"price": Decimal("12.5"), "day": date(2026, 1, 2)}]


@pytest.mark.parametrize(
    ("before", "after"), [((INT64, 2**53 + 1), (FLOAT64, 0.5)), ((FLOAT64, 0.5), (INT64, 2**53 + 1))], ids=["a", "b"]
)
def test_a_new_schema_never_rounds_the_stored_values(server: Any, before: Any, after: Any) -> None:
    for offset, (schema, value) in enumerate((before, after)):
        assert write(server, {"x": value}, first=offset, schema=struct({"x": schema})) == []
    pairs = zip((before[1], after[1]), rows(server), strict=True)
    assert [Comparison().of_row({"x": value}, row) for value, row in pairs] == [[], []]


def test_text_that_is_no_date_is_not_left_to_the_database(server: Any) -> None:
    write(server, {"x": date(2026, 1, 2)}, schema=struct({"x": DATE}))
    widened = to_schema(Type("record", fields=(Field("x", replace(Type("string"), logical=WIDENED)),)))
    assert write(server, {"x": "yesterday"}, {"x": "2026-01-03"}, first=1, schema=widened) == []
    assert [row.get("x") for row in rows(server)] == [date(2026, 1, 2), None, date(2026, 1, 3)]
    assert companions(server) == [None, "yesterday", None]


@pytest.mark.parametrize("values", [[[1, 2], 5, "text"], [5, [1, 2], {"a": 1}]], ids=["list", "number"])
def test_a_value_that_is_no_object_is_the_column_value(server: Any, values: list[Any]) -> None:
    assert write(server, *values) == []
    assert [Comparison().of_row(value, row) for value, row in zip(values, rows(server), strict=True)] == [[], [], []]


def test_a_name_that_the_database_does_not_allow_gets_a_substitute(server: Any) -> None:
    value = {"ctid": 1, "DB_ROW_ID": 2, "x": 3, "X": 4, "😀": 5, " padded ": 6, "long" * 20: 7, "long" * 21: 8, "": 9}
    assert write(server, value) == []
    assert sorted(rows(server)[0].values()) == sorted(value.values())


def test_a_large_json_integer_keeps_its_digits_in_a_field_of_doubles(server: Any) -> None:
    write(server, {"x": 1}, schema=struct({"x": INT64}))
    schema, convert = connect_form(Type("record", fields=(Field("x", Type("double")),)), is_json=True)
    assert convert is not None
    values = [convert({"x": number}) for number in (1e23, 2**60, -(2**63))]
    assert write(server, *values, first=1, schema=schema) == []
    assert rows(server) == [{"x": number} for number in (1, 10**23, 2**60, -(2**63))]


def logical(base: str, name: str, **more: Any) -> dict[str, Any]:
    return {"type": base, "logicalType": name, **more}


def write_versions(server: Any, *versions: tuple[Any, Any]) -> None:
    """Write the field `x` with each Avro type and value."""
    for offset, (kind, value) in enumerate(versions):
        assert write(server, {"x": value}, first=offset, schema=avro_schema(x=kind)) == []


TIMESTAMP = logical("long", "timestamp-millis"), datetime(2021, 1, 1, tzinfo=UTC)
DAY = logical("int", "date"), date(2021, 1, 1)
CLOCK = logical("int", "time-millis"), time(1, 2, 3)
PRICE = logical("bytes", "decimal", precision=9, scale=2), Decimal("3.50")


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        pytest.param(("long", 7), TIMESTAMP, "2021-01-01T00:00:00Z", id="long-timestamp"),
        pytest.param(("int", 7), DAY, "2021-01-01", id="int-date"),
        pytest.param(("int", 7), CLOCK, "01:02:03", id="int-time"),
        pytest.param(("bytes", b"a"), PRICE, 3.5, id="bytes-decimal"),
        pytest.param(TIMESTAMP, ("long", 7), 7, id="timestamp-long"),
        pytest.param(DAY, ("double", 0.5), 0.5, id="date-double"),
        pytest.param(CLOCK, DAY, "2021-01-01", id="time-date"),
        pytest.param(PRICE, ("bytes", b"a"), "YQ==", id="decimal-bytes"),
    ],
)
def test_a_changed_logical_type_goes_to_the_companion_column(
    server: Any, before: Any, after: Any, expected: Any
) -> None:
    write_versions(server, before, after)
    assert companions(server) == [None, expected]


@pytest.mark.parametrize(
    ("before", "after"),
    [
        pytest.param(("int", 7), ("boolean", True), id="int-boolean"),
        pytest.param(("boolean", True), ("int", 7), id="boolean-int"),
        pytest.param((logical("string", "uuid"), "0" * 32), ("string", "text"), id="uuid-string"),
        pytest.param(({"type": "array", "items": "int"}, [1]), ("int", 7), id="repeated-singular"),
    ],
)
def test_a_type_that_the_database_does_not_convert_is_kept(server: Any, before: Any, after: Any) -> None:
    write_versions(server, before, after)
    (cell,) = rows(server)[1].values()
    assert cell in (after[1], json.dumps(after[1]))


@pytest.mark.parametrize("data", [b"\xff", b"\0"], ids=["not-utf-8", "nul"])
def test_a_column_with_bytes_that_are_no_text_takes_text_as_utf_8(server: Any, data: bytes) -> None:
    write_versions(server, ("bytes", data), ("string", "é\\x41"))
    assert rows(server) == [{"x": data}, {"x": "é\\x41".encode()}]


def test_bytes_that_are_no_text_go_to_the_companion_of_a_text_column(server: Any) -> None:
    write_versions(server, ("string", "a"), ("bytes", b"\xff"), ("bytes", b"b"))
    assert [row.get("x") for row in rows(server)] == ["a", None, "b"]
    assert companions(server) == [None, "/w==", None]


@pytest.mark.parametrize("own", ["text", None])
def test_a_field_with_the_name_of_a_companion_keeps_its_column(server: Any, own: str | None) -> None:
    values = [{"x": 8, "x__json": "first"}, {"x": [1], "x__json": own}]
    batch = records(*enumerate(values))
    with sink(server) as task:
        put(task, batch)
        writes: list[Any] = [write_of(task.config, record) for record in batch]
        assert list(comparison.Comparison(task._target).compare(writes)) == []
    later = rows(server)[1]
    assert (later.get("x__json"), str(later["x_8cdc16__json"])) == (own, "[1]")


@pytest.mark.parametrize(("name", "zone"), [("timestamp-nanos", "Z"), ("local-timestamp-nanos", "")])
def test_a_time_with_declared_nanoseconds_goes_to_the_companion_column(server: Any, name: str, zone: str) -> None:
    assert write(server, {"x": -1}, {"x": 1000}, schema=avro_schema(x=logical("long", name))) == []
    assert companions(server) == [f"1969-12-31T23:59:59.999999999{zone}", None]
    assert rows(server)[1]["x"].microsecond == 1
