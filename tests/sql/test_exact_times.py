"""The times of a result print as DuckDB has them, also where Python's classes cannot hold them."""

from collections.abc import Iterator

import pyarrow as pa
import pytest

from ottla._schemas.logical import INFINITE
from ottla.sql.decoded import BadRecords
from ottla.sql.session import Session, cell_text

UUID = "a4223bb3-2e49-436d-af28-b9329812501d"
TEXTS = {
    "'infinity'::date": "infinity",
    "'-infinity'::date": "-infinity",
    "'infinity'::timestamp": "infinity",
    "'-infinity'::timestamptz": "-infinity",
    "'infinity'::timestamp_ms": "infinity",
    "'-infinity'::timestamp_s": "-infinity",
    "'-infinity'::timestamp_ns": "-infinity",
    "date '9999-12-31'": "9999-12-31",
    "date '12000-01-02'": "12000-01-02",
    "null::date": "null",
    "timestamp '9999-12-31 23:59:59.999999'": "9999-12-31T23:59:59.999999",
    "timestamp '12000-01-02 03:04:05'": "12000-01-02 03:04:05",
    "timestamptz '2026-01-02 03:04:05+00'": "2026-01-02T03:04:05Z",
    "'2026-01-02 03:04:05.000000001'::timestamp_ns": "2026-01-02T03:04:05.000000001",
    "'03:04:05.000000001'::time_ns": "03:04:05.000000001",
    "[{'it''s': ['infinity'::date, null], 'n': 1}, null]": """[{"it's":["infinity",null],"n":1},null]""",
    "['infinity']::date[1]": '["infinity"]',
    "row(1, 'infinity'::date)": '[1,"infinity"]',
    "map {'a': 'infinity'::date}": '{"a":"infinity"}',
    "map {'infinity'::date: 1, date '2026-01-02': 2}": '{"infinity":1,"2026-01-02":2}',
    "null::map(int, date)": "null",
    f"{2**127 - 1}::hugeint": str(2**127 - 1),
    f"{2**128 - 1}::uhugeint": str(2**128 - 1),
    f"'{UUID}'::uuid": UUID,
    "interval 2 days": "P2D",
}


@pytest.fixture(scope="module")
def session() -> Iterator[Session]:
    with Session({}, None, BadRecords("raise", None, {}), isolated_bytes=1 << 28) as opened:
        yield opened


def texts(session: Session, query: str) -> list[list[str]]:
    with session.query(query) as result:
        assert result is not None
        return [list(map(cell_text, row)) for row in result.rows()]


@pytest.mark.parametrize("expression", TEXTS)
def test_a_value_prints_exactly_next_to_nanoseconds(session: Session, expression: str) -> None:
    query = f"select {expression} as a, null::timestamp_ns as a; -- the end"
    assert texts(session, query) == [[TEXTS[expression], "null"]]


@pytest.mark.parametrize(
    "kind", [pa.timestamp("us"), pa.timestamp("us", "UTC"), pa.timestamp("ns"), pa.date32()], ids=str
)
def test_debeziums_infinity_prints_as_infinity(session: Session, kind: pa.DataType) -> None:
    numbers = [2**31 - 1, -(2**31)] if kind == pa.date32() else list(INFINITE.values())
    session._database.register("changes", pa.table({"moment": pa.array(numbers, kind)}))
    assert texts(session, "from changes") == [["infinity"], ["-infinity"]]


def test_the_columns_keep_their_names_and_arrow_types(session: Session) -> None:
    with session.query("select current_date as a, 1 as a") as result:
        assert result is not None
        assert result.columns == ["a", "a"]
        assert result.arrow().read_all().schema.types == [pa.date32(), pa.int32()]


@pytest.mark.parametrize("query", ["{}", "prepare moments as {}; execute moments"], ids=["select", "execute"])
@pytest.mark.parametrize(("zone", "suffix"), [(None, ""), ("UTC", "Z")], ids=["local", "utc"])
def test_nanoseconds_print_in_iso_8601(query: str, zone: str | None, suffix: str) -> None:
    text = f"1970-01-01T00:00:00.000000001{suffix}"
    with Session({}, None, BadRecords("raise", None, {})) as session:
        session._database.register("events", pa.table({"moment": pa.array([1], pa.timestamp("ns", zone))}))
        found = texts(session, query.format("select moment, [{'a': moment, 'b': 'x y'}] from events"))
    assert found == [[text, f'[{{"a":"{text}","b":"x y"}}]']]
