"""A Unix time in a string is not an ISO 8601 date."""

from __future__ import annotations

from datetime import UTC, date, datetime

import pytest

from ottla._common.iso_times import parse_date, parse_datetime


@pytest.mark.parametrize("text", ["1568120400", "1568120400000", "1701010100000", "1568120400.5"])
def test_a_unix_time_is_rejected(text: str) -> None:
    for parse in (parse_date, parse_datetime):
        with pytest.raises(ValueError, match="not an ISO 8601"):
            parse(text)


def test_the_basic_and_the_extended_format() -> None:
    assert parse_date("20190910") == parse_date("2019-09-10") == date(2019, 9, 10)
    moment = datetime(2019, 9, 10, 13, tzinfo=UTC)
    assert parse_datetime("20190910T130000Z") == parse_datetime("2019-09-10 10:00-03:00") == moment
