"""PostgreSQL's dates, times and intervals, from their text in the styles ISO and postgres."""

from __future__ import annotations

import re
from datetime import date, datetime, timedelta
from decimal import Decimal
from typing import Any, Final

from ottla.connect.api import INT64, STRING
from ottla.connect.connectors.changes.envelope import named
from ottla.connect.connectors.changes.types import ZONED, Modes, Type

_INFINITY: Final = {
    "io.debezium.time.Timestamp": (9223372036825200000, -9223372036832400000),
    "io.debezium.time.Date": (2**31 - 1, -(2**31)),
}
_DAY_US: Final = 86_400_000_000


def _microseconds(clock: str) -> int:
    hours, minutes, seconds = clock.lstrip("+-").split(":")
    whole = (int(hours) * 60 + int(minutes)) * 60_000_000 + int(Decimal(seconds).scaleb(6))
    return -whole if clock[0] == "-" else whole


def _interval(text: str) -> tuple[int, int, int, int]:
    """Return the years, months, days and microseconds."""
    counts = {unit: int(count) for count, unit in re.findall(r"(\S+) (year|mon|day)", text)}
    clock = _microseconds(text.rpartition(" ")[2]) if ":" in text else 0
    return counts.get("year", 0), counts.get("mon", 0), counts.get("day", 0), clock


def _interval_number(text: str) -> int:
    if text.endswith("infinity"):
        return 2**63 - 1 if text == "infinity" else -(2**63)
    years, months, days, clock = _interval(text)
    return (12 * years + months) * _DAY_US * 1461 // 48 + days * _DAY_US + clock


def _interval_text(text: str) -> str:
    years, months, days, clock = _interval(text)
    sign, (minutes, rest) = -1 if clock < 0 else 1, divmod(abs(clock), 60_000_000)
    seconds = Decimal(sign * rest).scaleb(-6).normalize()
    written = f"P{years}Y{months}M{days}DT{minutes // 60 * sign}H{minutes % 60 * sign}M{seconds:f}S"
    return text if text.endswith("infinity") else written


def _zoned_time(text: str) -> str:
    return str(ZONED[1](datetime.fromisoformat("2000-01-01 " + text.replace("24:00:00", "00:00:00"))).partition("T")[2])


def _calendar(parse: Any, kind: Type) -> Type:
    """Extend a type to infinity and to the years that Python lacks. The calendar repeats every 400 years."""
    schema, convert = kind

    def converted(text: str) -> Any:
        try:
            return convert(parse(text))
        except ValueError:
            if schema.name is None or not schema.name.startswith("io.debezium."):
                raise
        if text.endswith("infinity"):
            return (
                text if schema.type == "string" else _INFINITY.get(schema.name, (2**63 - 1, -(2**63)))[text[0] == "-"]
            )
        digits, _, rest = text.removesuffix(" BC").partition("-")
        year = 1 - int(digits) if text.endswith(" BC") else int(digits)
        near, later = (convert(parse(f"{first + year % 400}-{rest}")) for first in (2000, 2400))
        if isinstance(near, str):
            return (f"{year:+05}" if year else "0000") + near[4:]
        return near + (year // 400 - 5) * (later - near)

    return schema, converted


def time_type(name: str, digits: int, modes: Modes) -> Type | None:
    """Return the type for a date, time or interval with `digits` fractional digits, or None for another name."""
    match name:
        case "date":
            return _calendar(date.fromisoformat, modes.date_type())
        case "time":
            schema, convert = modes.time_type(digits)
            return schema, lambda text: convert(timedelta(microseconds=_microseconds(text)))
        case "timetz":
            return named(STRING, "time.ZonedTime"), _zoned_time
        case "timestamp":
            return _calendar(datetime.fromisoformat, modes.timestamp_type(digits))
        case "timestamptz":
            schema, size = modes.zoned_schema(digits), 20 + digits if digits else 19
            zoned: Type = schema, lambda value: value.isoformat(timespec="microseconds")[:size] + "Z"
            return _calendar(datetime.fromisoformat, zoned)
        case "interval" if modes.interval == "string":
            return named(STRING, "time.Interval"), _interval_text
        case "interval":
            return named(INT64, "time.MicroDuration"), _interval_number
    return None
