"""ISO 8601 text from users and records.

`fromisoformat` takes any character as the separator, even a digit, so it reads the Unix time `1568120400000` as
4 December 1568.
"""

from __future__ import annotations

import re
from datetime import date, datetime


def _checked(text: str) -> str:
    if re.match(r"[0-9]{9}", text):
        raise ValueError(f"{text[:40]!r} is not an ISO 8601 date or time")
    return text


def parse_date(text: str) -> date:
    """Parse a date, or raise `ValueError`."""
    return date.fromisoformat(_checked(text))


def parse_datetime(text: str) -> datetime:
    """Parse a date with an optional time and offset, or raise `ValueError`."""
    return datetime.fromisoformat(_checked(text))
