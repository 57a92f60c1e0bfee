"""Java's `.properties` format, as in `server.properties` and `meta.properties`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from string import hexdigits
from typing import Final

_ESCAPES: Final = {"t": "\t", "n": "\n", "r": "\r", "f": "\f"}


class InvalidProperties(ValueError):
    """A malformed properties file."""


def _logical_lines(text: str) -> Iterator[str]:
    """Join lines that end in an odd number of backslashes, and skip comments and blank lines."""
    pending = ""
    for line in text.splitlines():
        line = line.lstrip(" \t\f")
        if not pending and (not line or line[0] in "#!"):
            continue
        pending += line
        if (len(pending) - len(pending.rstrip("\\"))) % 2:
            pending = pending[:-1]
            continue
        yield pending
        pending = ""
    if pending:
        yield pending


def _unescape(text: str) -> str:
    out = []
    rest = iter(text)
    for char in rest:
        if char != "\\":
            out.append(char)
            continue
        escaped = next(rest, "")
        if escaped != "u":
            out.append(_ESCAPES.get(escaped, escaped))
            continue
        digits = "".join(next(rest, "") for _ in range(4))
        if len(digits) != 4 or any(digit not in hexdigits for digit in digits):
            raise InvalidProperties("\\u needs four hexadecimal digits; write a backslash as \\\\")
        out.append(chr(int(digits, 16)))
    return "".join(out)


def _split(line: str) -> tuple[str, str]:
    position = 0
    while position < len(line) and line[position] not in "=: \t\f":
        position += 2 if line[position] == "\\" else 1
    key, rest = line[:position], line[position:].lstrip(" \t\f")
    if rest[:1] in ("=", ":"):
        rest = rest[1:].lstrip(" \t\f")
    return _unescape(key), _unescape(rest)


def decode_properties(data: bytes) -> str:
    """Decode a properties file as UTF-8 (with an optional byte order mark), or else as Java's Latin-1."""
    try:
        return data.decode("utf-8-sig")
    except UnicodeDecodeError:
        return data.decode("latin-1")


def parse_properties(text: str) -> dict[str, str]:
    """Return the keys and values, or raise `InvalidProperties`. The last value of a repeated key wins."""
    return dict(map(_split, _logical_lines(text)))


def format_properties(values: Mapping[str, str]) -> str:
    """Return the text of a properties file, sorted by key."""

    def escape(text: str, *, key: bool) -> str:
        out = text.replace("\\", "\\\\").replace("\n", "\\n").replace("\r", "\\r").replace("\t", "\\t")
        if key:
            for char in "=: #!":
                out = out.replace(char, "\\" + char)
        elif out.startswith(" "):
            out = "\\" + out
        return out

    return "".join(f"{escape(key, key=True)}={escape(values[key], key=False)}\n" for key in sorted(values))
