"""MySQL's binary DECIMAL, dates and times. Source: the comments of MySQL's decimal.cc and my_time.cc."""

from __future__ import annotations

from collections.abc import Callable
from datetime import date, datetime, timedelta
from decimal import Context, Decimal
from functools import cache, lru_cache
from typing import Any, Final

from ottla._schemas.types import signed_bytes
from ottla.connect.connectors.changes.types import EPOCH
from ottla.connect.convert.logical import days_of

Fixed = tuple[int, Callable[[bytes], Any]]
"""The size of a value in bytes, and its decoder."""
_EXACT: Final = Context(prec=100)


_number: Final = int.from_bytes


@cache
def _unscaled_decoder(precision: int, scale: int) -> Fixed:
    """Digits are stored in big-endian groups of up to nine. A negative number has all its bits inverted."""
    whole, terms, bits, digits = precision - scale, [], 0, 0
    for count in filter(None, (scale % 9, *[9] * (scale // 9 + whole // 9), whole % 9)):
        width = (count + 1) // 2 * 8 if count < 9 else 32
        terms.append(f"(n >> {bits} & {(1 << width) - 1}) * {10**digits}" if bits else f"(n & {(1 << width) - 1})")
        bits, digits = bits + width, digits + count
    total, scope = " + ".join(terms), dict[str, Any](number=_number)
    lines = ["def decode(data):", f"n = number(data) - {1 << bits - 1}", f"if n >= 0: return {total}"]
    exec("\n ".join([*lines, f"n = ~n; return -({total})"]), scope)
    return bits // 8, scope["decode"]


@cache
def decimal_decoder(precision: int, scale: int) -> Fixed:
    (size, decode), scaled, exponent = _unscaled_decoder(precision, scale), _EXACT.scaleb, Decimal(-scale)
    return size, lambda data: scaled(decode(data), exponent)


def decimal_bytes(precision: int, scale: int) -> Callable[[bytes], bytes]:
    """Return the function from a stored DECIMAL to the bytes of Connect's decimal."""
    decode = _unscaled_decoder(precision, scale)[1]
    return lambda data: signed_bytes(decode(data))


@lru_cache(maxsize=20_000)
def _day_s(packed: int) -> int:
    return days_of(date(*divmod(packed - (1 << 22) >> 5, 13), packed & 31)) * 86_400


def epoch_decoder(digits: int, unit_us: int) -> Callable[[bytes], int]:
    """Return the function from a stored DATETIME to its units since 1970. It raises ValueError for an invalid date."""
    size = (digits + 1) // 2
    per_second, fraction_us = 1_000_000 // unit_us, 100 ** (3 - size)

    def decode(data: bytes) -> int:
        third, fourth = data[2], data[3]
        clock = ((third & 1) << 4 | fourth >> 4) * 3600 + ((fourth & 15) << 2 | data[4] >> 6) * 60 + (data[4] & 63)
        whole = (_day_s(data[0] << 15 | data[1] << 7 | third >> 1) + clock) * per_second
        return whole + _number(data[5:]) * fraction_us // unit_us if size else whole

    return decode


def time_decoder(kind: str, digits: int) -> Fixed:
    """Invalid dates are strings as in a query, since a snapshot compares keys from both."""
    size = (digits + 1) // 2
    bits, mask, unit = 8 * size, (1 << 8 * size) - 1, 100 ** (3 - size)

    def read_datetime(data: bytes) -> Any:
        stored = int.from_bytes(data)
        packed = (stored >> bits) - (1 << 39)
        months = packed >> 22
        parts = (months // 13, months % 13, packed >> 17 & 31,
                 packed >> 12 & 31, packed >> 6 & 63, packed & 63, (stored & mask) * unit)  # fmt: skip
        try:
            return datetime(*parts)
        except ValueError:
            return "{:04}-{:02}-{:02} {:02}:{:02}:{:02}.{:06}".format(*parts)

    def read_timestamp(data: bytes) -> Any:
        stored = int.from_bytes(data)
        return EPOCH + timedelta(0, stored >> bits, (stored & mask) * unit) if stored else "0000-00-00 00:00:00.000000"

    def read_time(data: bytes) -> timedelta:
        signed = int.from_bytes(data) - (1 << 23 + bits)
        packed, fraction = divmod(abs(signed), 1 << bits)
        found = timedelta(0, (packed >> 12) * 3600 + (packed >> 6 & 63) * 60 + (packed & 63), fraction * unit)
        return -found if signed < 0 else found

    decoders: dict[str, Fixed] = {
        "date": (3, _date),
        "datetime": (5 + size, read_datetime),
        "timestamp": (4 + size, read_timestamp),
        "time": (3 + size, read_time),
    }
    return decoders[kind]


def _date(data: bytes) -> Any:
    packed = int.from_bytes(data, "little")
    try:
        return date(packed >> 9, packed >> 5 & 15, packed & 31)
    except ValueError:
        return f"{packed >> 9:04}-{packed >> 5 & 15:02}-{packed & 31:02}"
