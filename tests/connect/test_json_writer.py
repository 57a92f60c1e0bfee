"""The native writer of JSON against the encoder that defines the format."""

from __future__ import annotations

import random
from dataclasses import replace
from datetime import date
from decimal import Decimal
from typing import Any

import pytest

from ottla.connect.api import (
    BOOLEAN,
    BYTES,
    DATE,
    DECIMAL,
    FLOAT64,
    INT8,
    INT64,
    STRING,
    DataError,
    Schema,
    array,
    optional,
    struct,
)
from ottla.connect.connectors.changes.types import Modes
from ottla.connect.convert.json_values import Style, encoder, write_json
from ottla.connect.convert.json_writer import writer

SCHEMAS = [BOOLEAN, BYTES, DATE, DECIMAL(2), FLOAT64, INT8, INT64, STRING, array(INT8), struct({}), struct({"a": INT8})]
SCHEMAS += [DECIMAL(0), DECIMAL(-2), Modes().decimal_type(10, 2)[0], Modes().date_type()[0]]
SCHEMAS += [Modes().timestamp_type(3)[0], Modes(time="nanoseconds").timestamp_type(6)[0]]
SCHEMAS += [replace(INT64, name="io.debezium.time.MicroDuration")]
STYLES = [Style(), Style(True, True), Style(True, True, ("decimal", "time", "interval")), Style(rejects_nan=True)]
VALUES = [
    "".join(map(chr, range(300))) + "\u2028😀",
    "\ud800",
    "\x001\x00",
    *map(Decimal, ("NaN", "-Infinity", "-1.28", "1.28", "-0.00", "1E+2", "7", "0.001", "9" * 37 + ".00")),
    1e16,
    None,
    True,
    127,
    128,
    -(2**63),
    2**63,
    1e300,
    float("nan"),
    '"ü\n',
    b"\xff",
    [1],
    {},
    {"a": 1},
    Decimal("1.5"),
    date(2020, 1, 1),
]
NAME = "{it's \"\\\n"


def outcome(write: Any, value: Any) -> str:
    try:
        return str(write(value))
    except DataError as error:
        return repr(error)


def assert_same(schema: Schema, style: Style, values: list[Any]) -> None:
    write, encode = writer(schema, style), encoder(schema, style)
    for value in values:
        assert outcome(write, value) == outcome(lambda v: write_json(encode(v)), value)


@pytest.mark.parametrize("style", STYLES)
def test_text_and_errors_are_the_same(style: Style) -> None:
    for part in [*SCHEMAS, *map(optional, SCHEMAS), optional(STRING, default="x"), replace(INT8, default=1)]:
        schema = struct({"inner": struct({NAME: part, "b": optional(INT8)})})
        assert_same(schema, style, [{"inner": {NAME: value}} for value in VALUES])


@pytest.mark.parametrize("style", STYLES)
def test_numbers_and_times_of_all_sizes(style: Style) -> None:
    chance = random.Random(0)
    numbers = [sign * 2**bits + step for bits in range(130) for sign in (1, -1) for step in (-1, 0, 1)]
    numbers += [chance.randrange(-(10**digits), 10**digits) for digits in range(20) for _ in range(50)]
    assert_same(DECIMAL(2), style, [Decimal(f"{number}E-2") for number in numbers])
    assert_same(BYTES, style, [chance.randbytes(size) for size in range(9)])
    for schema in (Modes().date_type()[0], Modes().timestamp_type(3)[0], Modes().timestamp_type(6)[0]):
        assert_same(schema, style, [*numbers, -719_163, -719_162, 2_932_896, 2_932_897, *range(11_000, 11_400)])


def test_a_string_never_becomes_a_number() -> None:
    assert write_json(["\x001\x00", Decimal("1.50")]) == b'["\\u00001\\u0000",1.50]'


def test_fields_are_written_in_the_order_of_the_schema() -> None:
    write = writer(struct(dict.fromkeys("abc", optional(INT8))), Style())
    assert write({"a": 1, "b": 2, "c": 3}) == write({"c": 3, "b": 2, "x": 0, "a": 1}) == b'{"a":1,"b":2,"c":3}'
    assert write({"a": 1, "c": 3}) == b'{"a":1,"b":null,"c":3}'
