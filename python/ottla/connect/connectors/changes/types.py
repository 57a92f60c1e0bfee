"""Debezium's logical types for decimals, dates and times, each as a schema and a converter from Python values."""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from decimal import Context, Decimal
from typing import Any, Final

from ottla.connect.api import BYTES, DATE, DECIMAL, FLOAT64, INT32, INT64, STRING, TIMESTAMP, Schema, struct
from ottla.connect.connectors.changes.envelope import Converter
from ottla.connect.convert.logical import days_of, unscaled

Type = tuple[Schema, Converter]

EPOCH: Final = datetime(1970, 1, 1)
MICROSECOND: Final = timedelta(microseconds=1)
MILLISECOND: Final = timedelta(milliseconds=1)
_EXACT: Final = Context(prec=200_000)


def named(schema: Schema, name: str, **parameters: str) -> Schema:
    """Give a schema a Debezium name, as in `named(STRING, "data.Json")`."""
    return replace(schema, name="io.debezium." + name, version=1, parameters=parameters)


def iso(value: datetime) -> str:
    """Format a time as ISO 8601 in UTC, without trailing zeros. A naive datetime is treated as UTC."""
    text = (value.astimezone(UTC).replace(tzinfo=None) if value.tzinfo else value).isoformat()
    return (text.rstrip("0") if value.microsecond else text) + "Z"


def clock_text(microseconds: int) -> str:
    """Format an SQL time, which may be negative or longer than a day."""
    seconds, fraction = divmod(abs(microseconds), 1_000_000)
    return f"{'-' * (microseconds < 0)}{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}.{fraction:06}"


JSON: Final = named(STRING, "data.Json")
ZONED: Final[Type] = named(STRING, "time.ZonedTimestamp"), iso


def _variable_scale(value: Any) -> dict[str, Any]:
    number = Decimal(value).normalize(_EXACT)
    scale = max(0, -int(number.as_tuple().exponent))
    return {"scale": scale, "value": unscaled(number, scale)}


@dataclass(frozen=True)
class Modes:
    """`decimal.handling.mode` and `time.precision.mode`."""

    decimal: str = "precise"
    time: str = "adaptive"
    is_unsigned_precise: bool = False

    def decimal_type(self, precision: int | None, scale: int | None) -> Type:
        """Return the type for a `Decimal` or a decimal string. Without `scale`, the scale varies by value."""
        if self.decimal == "double":
            return FLOAT64, float
        if self.decimal == "string":
            return STRING, lambda value: format(Decimal(value), "f")
        if scale is None:
            return named(struct({"scale": INT32, "value": BYTES}), "data.VariableScaleDecimal"), _variable_scale
        parameters, unit = {"scale": str(scale), "connect.decimal.precision": str(precision)}, Decimal(1).scaleb(-scale)
        return replace(DECIMAL(scale), parameters=parameters), lambda value: _EXACT.quantize(Decimal(value), unit)

    def date_type(self) -> Type:
        """Return the type for a `date`."""
        if self.time == "isostring":
            return named(STRING, "time.IsoDate"), lambda value: f"{value}Z"
        return (DATE, lambda value: value) if self.time == "connect" else (named(INT32, "time.Date"), days_of)

    def time_type(self, digits: int) -> Type:
        """Return the type for a `timedelta` since midnight with `digits` fractional digits."""
        if self.time == "isostring":
            return named(STRING, "time.IsoTime"), lambda value: iso(EPOCH + value).partition("T")[2]
        if digits <= 3 and self.time != "adaptive_time_microseconds":
            return named(INT32, "time.Time"), lambda value: value // MILLISECOND
        return named(INT64, "time.MicroTime"), lambda value: value // MICROSECOND

    def timestamp_type(self, digits: int) -> Type:
        """Return the type for a naive `datetime` with `digits` fractional digits."""
        if self.time == "isostring":
            return named(STRING, "time.IsoTimestamp"), iso
        if self.time == "connect":
            return TIMESTAMP, lambda value: value.replace(tzinfo=UTC)
        if digits <= 3:
            return named(INT64, "time.Timestamp"), lambda value: (value - EPOCH) // MILLISECOND
        return named(INT64, "time.MicroTimestamp"), lambda value: (value - EPOCH) // MICROSECOND
