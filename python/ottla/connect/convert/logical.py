"""Logical types (decimals, dates and times) and their underlying integers and bytes."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, date, datetime, timedelta
from datetime import time as time_of_day
from decimal import Decimal
from typing import Any, Final

from ottla._schemas import types
from ottla._schemas.types import SCALE_MAX
from ottla.connect.api import DataError
from ottla.connect.schema import DATE_NAME, DECIMAL_NAME, SCALE, TIME_NAME, TIMESTAMP_NAME, Schema

EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_EPOCH_DAY: Final = EPOCH.date().toordinal()
_MS: Final = timedelta(milliseconds=1)


def timestamp_of(ms: int) -> datetime:
    """Convert Unix milliseconds to a datetime.

    Raises:
        DataError: The time is outside Python's range, the years 1 to 9999.
    """
    try:
        return EPOCH + timedelta(milliseconds=ms)
    except OverflowError:
        raise DataError(f"{ms} ms since 1970 is not a time between the years 1 and 9999") from None


def ms_of(moment: datetime) -> int:
    """Return Unix milliseconds. A naive datetime is treated as UTC."""
    return ((moment if moment.tzinfo else moment.replace(tzinfo=UTC)) - EPOCH) // _MS


def date_of(days: int) -> date:
    try:
        return date.fromordinal(_EPOCH_DAY + days)
    except (ValueError, OverflowError):
        raise DataError(f"{days} days since 1970 is not a date between the years 1 and 9999") from None


def days_of(day: date) -> int:
    return day.toordinal() - _EPOCH_DAY


def time_of(ms: int) -> time_of_day:
    if not 0 <= ms < 86_400_000:
        raise DataError(f"{ms} ms is not a time of day")
    return (EPOCH + timedelta(milliseconds=ms)).time()


def ms_of_day(value: time_of_day) -> int:
    return ((value.hour * 60 + value.minute) * 60 + value.second) * 1000 + value.microsecond // 1000


def scale_of(schema: Schema) -> int:
    text = schema.parameters.get(SCALE)
    if text is None:
        raise DataError("a decimal's schema has no parameter 'scale'")
    if abs(scale := int(text)) > SCALE_MAX:
        raise DataError(f"a decimal's scale is {scale}, and at most {SCALE_MAX} is supported")
    return scale


def decimal_of(data: bytes, scale: int) -> Decimal:
    """Decode a decimal. `data` is the unscaled number in big-endian two's complement. May raise `DataError`."""
    try:
        return types.decimal_of(data, scale)
    except ValueError as error:
        raise DataError(str(error)) from None


def unscaled(value: Decimal, scale: int) -> bytes:
    """Encode a decimal as its unscaled number.

    Raises:
        DataError: The value has more decimal places than `scale`.
    """
    try:
        return types.unscaled(value, scale)
    except ValueError as error:
        raise DataError(str(error)) from None


def plain_form(schema: Schema) -> tuple[type | tuple[type, ...], Callable[[Any], Any], Callable[[Any], Any]] | None:
    """Return a logical type's Python type and its conversions to and from the underlying type.

    Return None if the schema is not one of Connect's logical types.
    """
    if schema.name == TIMESTAMP_NAME:
        return datetime, ms_of, timestamp_of
    if schema.name == DATE_NAME:
        return date, days_of, date_of
    if schema.name == TIME_NAME:
        return time_of_day, ms_of_day, time_of
    if schema.name == DECIMAL_NAME:
        scale = scale_of(schema)
        return Decimal, lambda value: unscaled(value, scale), lambda data: decimal_of(data, scale)
    return None
