"""MySQL's binary DECIMAL, dates and times. Source: the comments of MySQL's decimal.cc and my_time.cc."""

from __future__ import annotations

from datetime import date, datetime, timedelta
from decimal import Decimal
from typing import Any

from ottla.connect.connectors.changes.types import EPOCH

Decoder = tuple[int, str, Any]
"""A column of `MySqlRows`: its size in bytes, a kind and its detail."""


def decimal_decoder(precision: int, scale: int) -> Decoder:
    """The digits on each side of the point are stored in groups of nine, which take four bytes."""
    size = sum(digits // 9 * 4 + (digits % 9 + 1) // 2 for digits in (precision - scale, scale))
    return size, "decimal", (Decimal, precision, scale)


def time_decoder(kind: str, digits: int) -> Decoder:
    """Invalid dates are strings as in a query, since a snapshot compares keys from both."""
    size = (digits + 1) // 2
    bits, mask, unit = 8 * size, (1 << 8 * size) - 1, 100 ** (3 - size)

    def read_timestamp(data: bytes) -> Any:
        stored = int.from_bytes(data)
        return EPOCH + timedelta(0, stored >> bits, (stored & mask) * unit) if stored else "0000-00-00 00:00:00.000000"

    def read_time(data: bytes) -> timedelta:
        signed = int.from_bytes(data) - (1 << 23 + bits)
        packed, fraction = divmod(abs(signed), 1 << bits)
        found = timedelta(0, (packed >> 12) * 3600 + (packed >> 6 & 63) * 60 + (packed & 63), fraction * unit)
        return -found if signed < 0 else found

    decoders: dict[str, Decoder] = {
        "date": (3, "bytes", _date),
        "datetime": (5 + size, "datetime", (datetime, "{:04}-{:02}-{:02} {:02}:{:02}:{:02}.{:06}".format)),
        "timestamp": (4 + size, "bytes", read_timestamp),
        "time": (3 + size, "bytes", read_time),
    }
    return decoders[kind]


def _date(data: bytes) -> Any:
    packed = int.from_bytes(data, "little")
    try:
        return date(packed >> 9, packed >> 5 & 15, packed & 31)
    except ValueError:
        return f"{packed >> 9:04}-{packed >> 5 & 15:02}-{packed & 31:02}"
