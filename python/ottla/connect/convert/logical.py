"""Connect's own logical types by `_schemas.logical`, with `DataError` for a value that does not fit."""

from __future__ import annotations

from collections.abc import Callable
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any, Final, TypeVar

from ottla._schemas import types
from ottla._schemas.logical import LOGICAL, reader_of, writer_of
from ottla._schemas.types import SCALE_MAX
from ottla.connect.api import DataError
from ottla.connect.schema import DATE_NAME, DECIMAL_NAME, SCALE, TIME_NAME, TIMESTAMP_NAME, Schema

T = TypeVar("T")
_CLASSES: Final = {DATE_NAME: date, DECIMAL_NAME: Decimal, TIME_NAME: time, TIMESTAMP_NAME: datetime}
_EPOCH_DAY: Final = date(1970, 1, 1).toordinal()


def _checked(convert: Callable[..., T]) -> Callable[..., T]:
    def checked(*values: Any) -> T:
        try:
            return convert(*values)
        except ValueError as error:
            raise DataError(str(error)) from None

    return checked


timestamp_of: Final[Callable[[int], datetime]] = _checked(reader_of(LOGICAL[TIMESTAMP_NAME]))
time_of: Final[Callable[[int], time]] = _checked(reader_of(LOGICAL[TIME_NAME]))
ms_of: Final[Callable[[datetime | time], int]] = writer_of(LOGICAL[TIMESTAMP_NAME])
"""Returns the milliseconds since 1970, or since midnight. A naive value is treated as UTC."""
decimal_of: Final = _checked(types.decimal_of)
unscaled: Final = _checked(types.unscaled)


def days_of(day: date) -> int:
    return day.toordinal() - _EPOCH_DAY


def scale_of(schema: Schema) -> int:
    text = schema.parameters.get(SCALE)
    if text is None:
        raise DataError("a decimal's schema has no parameter 'scale'")
    if abs(scale := int(text)) > SCALE_MAX:
        raise DataError(f"a decimal's scale is {scale}, and at most {SCALE_MAX} is supported")
    return scale


def plain_form(schema: Schema) -> tuple[Any, Callable[[Any], Any], Callable[[Any], Any]] | None:
    """Return a logical type's Python type and its conversions to and from the underlying type.

    Return None if the schema is not one of Connect's logical types.
    """
    if schema.name not in _CLASSES:
        return None
    logical, scale = LOGICAL[schema.name], scale_of(schema) if schema.name == DECIMAL_NAME else 0
    write = days_of if schema.name == DATE_NAME else _checked(writer_of(logical, scale))
    return _CLASSES[schema.name], write, _checked(reader_of(logical, scale))
