"""The table of Connect's and Debezium's logical types."""

from __future__ import annotations

from datetime import UTC, date, datetime, time
from decimal import Decimal
from typing import Any

import pytest

from ottla._schemas.logical import INFINITE, LOGICAL, logical_type, reader_of, writer_of
from ottla._schemas.types import Type

CONNECT, TIME = "org.apache.kafka.connect.data.", "io.debezium.time."


@pytest.mark.parametrize(
    ("name", "stored", "value"),
    [
        (CONNECT + "Decimal", b"\x04\xe2", Decimal("12.50")),
        (CONNECT + "Timestamp", -1, datetime(1969, 12, 31, 23, 59, 59, 999_000, UTC)),
        (TIME + "Date", 20833, date(2027, 1, 15)),
        (TIME + "IsoDate", "2027-01-15Z", date(2027, 1, 15)),
        (TIME + "Time", 1500, time(0, 0, 1, 500_000)),
        (TIME + "NanoTime", 2000, time(0, 0, 0, 2)),
        (TIME + "ZonedTime", "10:00:00.5Z", time(10, 0, 0, 500_000, UTC)),
        (TIME + "MicroTimestamp", 1, datetime(1970, 1, 1, 0, 0, 0, 1)),
        (TIME + "IsoTimestamp", "2027-01-15T10:00:00Z", datetime(2027, 1, 15, 10)),
        (TIME + "ZonedTimestamp", "2027-01-15T10:00:00.25Z", datetime(2027, 1, 15, 10, 0, 0, 250_000, UTC)),
        ("io.debezium.data.VariableScaleDecimal", {"scale": 3, "value": b"\xff"}, Decimal("-0.001")),
    ],
)
def test_a_stored_value_converts_in_both_directions(name: str, stored: Any, value: Any) -> None:
    assert repr(reader_of(LOGICAL[name], 2)(stored)) == repr(value)
    assert isinstance(stored, str | dict) or writer_of(LOGICAL[name], 2)(value) == stored


@pytest.mark.parametrize(
    ("name", "stored"), [("NanoTimestamp", 1), ("MicroTime", -1), ("Timestamp", INFINITE["infinity"])]
)
def test_a_value_that_python_cannot_hold_is_an_error(name: str, stored: int) -> None:
    with pytest.raises(ValueError, match=str(stored)):
        reader_of(LOGICAL[TIME + name])(stored)


def test_a_name_applies_only_to_its_own_stored_kind() -> None:
    assert logical_type(Type("int", connect_name=TIME + "Date")).kind == "date"
    assert logical_type(Type("string", connect_name=TIME + "Date")).kind == "string"
