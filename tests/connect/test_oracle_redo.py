"""LogMiner's SQL_REDO and Oracle's types."""

from __future__ import annotations

from contextlib import suppress
from decimal import Decimal
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ottla.connect.connectors.changes.types import Modes
from ottla.connect.connectors.oracle.columns import column
from ottla.connect.connectors.oracle.redo import parse

PIECES = st.sampled_from(["'", ",", ")", "(", " and ", " where ", "NULL", "||", ";", "\n", "\\", "😀", "a", "="])
TEXT = st.lists(PIECES, min_size=1).map("".join)


def literal(text: str | None) -> str:
    return "NULL" if text is None else "'" + text.replace("'", "''") + "'"


@given(
    row=st.dictionaries(TEXT, st.none() | TEXT, min_size=1, max_size=4), new=st.none() | TEXT, cut=st.integers(0, 99)
)
def test_any_row_round_trips(row: dict[str, str | None], new: str | None, cut: int) -> None:
    names, first = ",".join(f'"{name}"' for name in row), next(iter(row))
    where = " and ".join(f'"{name}" {"IS" if value is None else "="} {literal(value)}' for name, value in row.items())
    for sql, expected in {
        f'insert into "S"."T"({names}) values ({",".join(map(literal, row.values()))});': ("c", None, row),
        f'update "S"."T" a set a."{first}" = {literal(new)} where {where};': ("u", row, row | {first: new}),
        f"""delete from "S"."T" where {where} and ROWID = 'AAA';""": ("d", row, None),
    }.items():
        assert parse(sql) == expected
        with suppress(ValueError):  # truncated SQL may raise ValueError, but no other error
            parse(sql[:cut])


@pytest.mark.parametrize(
    ("kind", "sql", "expected"),
    [
        (("NUMBER", 18, 0), "'123456789012345678'", 123456789012345678),
        (("NUMBER", 5, 2), "-.5", Decimal("-0.50")),
        (("NUMBER", None, None), "'1.5'", {"scale": 1, "value": b"\x0f"}),
        (("BINARY_DOUBLE", None, None), "1.5E+000", 1.5),
        (("DATE", None, None), "TO_DATE('1970-01-01 00:00:01', 'YYYY-MM-DD HH24:MI:SS')", 1000),
        (("TIMESTAMP(0)", None, 0), "TO_TIMESTAMP('1970-01-01 00:00:01.')", 1000),
        (("TIMESTAMP(6)", None, 6), "TO_TIMESTAMP('1970-01-01 00:00:00.000001000')", 1),
        (
            ("TIMESTAMP(6) WITH TIME ZONE", None, 6),
            "TO_TIMESTAMP_TZ('2020-01-01 02:00:00.5 +02:00')",
            "2020-01-01T00:00:00.5Z",
        ),
        (("RAW", None, None), "HEXTORAW('00ff')", b"\0\xff"),
        (("NVARCHAR2", None, None), r"UNISTR('\00FC\\\D83D') || UNISTR('\DE00')", "ü\\😀"),
        (("CLOB", None, None), "EMPTY_CLOB()", None),
    ],
)
def test_values(kind: tuple[Any, ...], sql: str, expected: Any) -> None:
    _, _, row = parse(f'insert into "S"."T"("C") values ({sql});')
    assert column("C", *kind, "Y", modes=Modes()).convert(row["C"]) == expected
