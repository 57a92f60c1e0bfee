"""Date formatting and parsing compatible with Java's SimpleDateFormat, in English and UTC."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta, timezone
from typing import Final

from ottla._common.expressions import Pattern
from ottla.connect.api import DataError

_MONTHS: Final = (
    "January February March April May June July August September October November December".split()  # noqa: SIM905
)
_DAYS: Final = "Monday Tuesday Wednesday Thursday Friday Saturday Sunday".split()  # noqa: SIM905
_KNOWN: Final = frozenset("GyYMdDEuHkKhmsSazZX")
_TOKEN: Final = re.compile(r"'(?P<quoted>[^']*)'|(?P<letter>[A-Za-z])(?P=letter)*|.", re.DOTALL)


class JavaDateFormat:
    """A date pattern such as `yyyy-MM-dd'T'HH:mm:ss.SSSX`. An invalid pattern raises ValueError."""

    def __init__(self, pattern: str) -> None:
        self._parts: list[tuple[str, int] | str] = []
        """Pattern letters with their repeat counts, and literal strings."""
        for token in _TOKEN.finditer(pattern):
            if token[0] == "'":
                raise ValueError(f"{pattern!r} has a quote that is not closed")
            if (letter := token["letter"]) is None:
                self._parts.append(token[0] if token["quoted"] is None else token["quoted"] or "'")
            elif letter in _KNOWN:
                self._parts.append((letter, len(token[0])))
            else:
                raise ValueError(f"{pattern!r} has the letter {letter!r}, which is not a supported pattern letter")
        self._expression = Pattern("".join(self._expressions()), flags="i")

    def format(self, moment: datetime) -> str:
        moment = moment.astimezone(UTC)
        return "".join(p if isinstance(p, str) else self._written(moment, *p) for p in self._parts)

    def _written(self, moment: datetime, letter: str, count: int) -> str:
        hour = moment.hour
        numbers = {
            "d": moment.day,
            "D": moment.timetuple().tm_yday,
            "u": moment.isoweekday(),
            "H": hour,
            "k": hour or 24,
            "K": hour % 12,
            "h": hour % 12 or 12,
            "m": moment.minute,
            "s": moment.second,
            "S": moment.microsecond // 1000,
        }
        if letter in numbers:
            return f"{numbers[letter]:0{count}}"
        if letter in "yY":
            return f"{moment.year % 100:02}" if count == 2 else f"{moment.year:0{count}}"
        if letter == "M":
            name = _MONTHS[moment.month - 1]
            return name if count > 3 else name[:3] if count == 3 else f"{moment.month:0{count}}"
        if letter == "E":
            name = _DAYS[moment.weekday()]
            return name if count > 3 else name[:3]
        if letter == "z":
            return "UTC" if count < 4 else "Coordinated Universal Time"
        return {"a": "AM" if hour < 12 else "PM", "G": "AD", "Z": "+0000", "X": "Z"}[letter]

    def _expressions(self) -> list[str]:
        found = []
        for index, part in enumerate(self._parts):
            if isinstance(part, str):
                found.append("".join(f"\\x{{{ord(char):x}}}" for char in part))
                continue
            letter, count = part
            follows = self._parts[index + 1] if index + 1 < len(self._parts) else None
            # A number directly followed by another has a fixed width.
            digits = f"{{{count}}}" if isinstance(follows, tuple) and follows[0] not in "azZXE" else "{1,18}"
            found.append(
                {
                    "M": "([a-z]+)" if count > 2 else f"([0-9]{digits})",
                    "E": "([a-z]+)",
                    "a": "(am|pm)",
                    "G": "(ad)",
                    "z": "(utc|gmt|z)",
                    "Z": "([+-][0-9]{4})",
                    "X": "(z|[+-][0-9]{2}:?(?:[0-9]{2})?)",
                }.get(letter, f"(-?[0-9]{digits})")
            )
        return found

    def parse(self, text: str) -> datetime:
        """Parse a date from the start of a string. Parsing is lenient, as in Java: January 32 is February 1.

        Raises:
            DataError: The string does not match the pattern, or the date is out of range.
        """
        found = self._expression.match(text)
        letters = [part for part in self._parts if isinstance(part, tuple)]
        if found is None:
            raise DataError(f"{text!r} does not match the configured date format")
        values: dict[str, int] = {}
        zone = UTC
        for (letter, count), written in zip(letters, map(str, found.groups()), strict=True):
            if letter in "ZX" and written.upper() != "Z":
                digits = written[1:].replace(":", "").ljust(4, "0")
                offset = timedelta(hours=int(digits[:2]), minutes=int(digits[2:]))
                zone = timezone(-offset if written[0] == "-" else offset)
            elif letter == "M" and count > 2:
                months = [m for m, name in enumerate(_MONTHS, 1) if name.lower().startswith(written.lower()[:3])]
                if not months:
                    raise DataError(f"{written!r} is not a month")
                values["M"] = months[0]
            elif letter == "a":
                values["a"] = int(written.lower() == "pm")
            elif letter in "yY" and count == 2 and len(written) == 2:
                # Java uses the century that starts 80 years ago. This uses a fixed one, 1947 to 2046.
                values["y"] = 2000 + int(written) if int(written) < 47 else 1900 + int(written)
            elif letter not in "EGzZXu":
                values["y" if letter == "Y" else letter] = int(written)
        return self._moment(values, zone, text)

    @staticmethod
    def _moment(values: dict[str, int], zone: timezone, text: str) -> datetime:
        hour = values.get("H", values.get("k", 0) % 24 if "k" in values else 0)
        if "h" in values or "K" in values:
            hour = values.get("K", values.get("h", 0) % 12) + 12 * values.get("a", 0)
        month = values.get("M", 1) - 1
        try:
            start = datetime(values.get("y", 1970) + month // 12, month % 12 + 1, 1, tzinfo=zone)
            days = values["D"] - 1 if "D" in values else values.get("d", 1) - 1
            clock = timedelta(
                days=days,
                hours=hour,
                minutes=values.get("m", 0),
                seconds=values.get("s", 0),
                milliseconds=values.get("S", 0),
            )
            return (start + clock).astimezone(UTC)
        except (ValueError, OverflowError):
            raise DataError(f"{text!r} is not a date between the years 1 and 9999") from None
