"""The compiled writer of JSON against the encoder that defines the format."""

from __future__ import annotations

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
from ottla.connect.convert.json_values import encoder, write_json
from ottla.connect.convert.json_writer import writer

SCHEMAS = [BOOLEAN, BYTES, DATE, DECIMAL(2), FLOAT64, INT8, INT64, STRING, array(INT8), struct({}), struct({"a": INT8})]
VALUES = [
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


@pytest.mark.parametrize("flag", [False, True])
@pytest.mark.parametrize("part", [*SCHEMAS, *map(optional, SCHEMAS), optional(STRING, default="x")])
def test_text_and_errors_are_the_same(part: Schema, flag: bool) -> None:
    schema, shared = struct({"inner": struct({NAME: part, "b": optional(INT8)})}), {}
    write, encode = (make(schema, numeric=flag, keep_null=flag) for make in (writer, encoder))
    for value in VALUES:
        shared[NAME] = value
        expected = outcome(lambda v: write_json(encode(v)).decode(), {"inner": shared})
        assert [outcome(write, {"inner": shared}) for _ in range(3)] == [expected] * 3
