"""Parsing of syslog messages (RFC 5424, and RFC 3164 as used in practice) and their TCP framing (RFC 6587)."""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any, Final

from ottla.connect.schema import INT32, STRING, TIMESTAMP, map_of, optional, struct

SEVERITIES: Final = ("emerg", "alert", "crit", "err", "warning", "notice", "info", "debug")
FRAME_BYTES_MAX: Final = 1024 * 1024
SCHEMA: Final = struct(
    {
        "message": STRING,
        "facility": optional(INT32),
        "severity": optional(STRING),
        "time": optional(TIMESTAMP),
        "host": optional(STRING),
        "application": optional(STRING),
        "process": optional(STRING),
        "message_id": optional(STRING),
        "data": optional(map_of(STRING, STRING)),
        "sender": optional(STRING),
    },
    name="ottla.syslog",
)
_PRIORITY: Final = re.compile(r"<(\d{1,3})>")
_MODERN: Final = re.compile(r"1 (\S+) (\S+) (\S+) (\S+) (\S+) (-|(?:\[(?:[^\]\\]|\\.)*\])+) ?(.*)", re.DOTALL)
_OLD: Final = re.compile(
    r"([A-Z][a-z]{2} [ \d]\d \d\d:\d\d:\d\d|\d{4}-\S+) (\S+) ([^:\[ ]+)(?:\[([^\]]*)\])?: ?(.*)", re.DOTALL
)
_DATA: Final = re.compile(r'\[([^\s\]]+)|([^\s=\]]++)(?:="((?:[^"\\]|\\.)*+)(")?)?')
"""An element's id, or a parameter. It also consumes malformed parameters, so that no text is scanned twice."""
_ELEMENT_CHARS_MAX: Final = 255
"""Each key repeats its element's id. RFC 5424 allows 32 characters."""
_BROWSER = re.compile(rb"[A-Z]+ /\S* HTTP/1\.[01]\r|\x16\x03")
"""The first line that a browser sends. Without this check, any web site could write records in a request's body."""


class FramingError(ValueError):
    """The framing is invalid, so the rest of the stream cannot be split into messages."""


class Frames:
    """A splitter for TCP streams: `LENGTH MESSAGE` if a frame begins with a digit, otherwise lines."""

    def __init__(self) -> None:
        self._data, self._is_first_line = bytearray(), True

    def feed(self, data: bytes) -> list[bytes]:
        """Add received bytes and return the complete messages.

        Raises:
            FramingError: A length is invalid, a message is too long, or the stream begins like HTTP or TLS.
        """
        self._data += data
        found = []
        while self._data:
            if self._data[:1].isdigit():
                length, space, _ = self._data[:10].partition(b" ")
                if not space and len(self._data) < 10:
                    break
                if not length.isdigit() or int(length) > FRAME_BYTES_MAX:
                    raise FramingError(f"a frame begins with {bytes(self._data[:10])!r}, which is not a valid length")
                start, end = len(length) + 1, len(length) + 1 + int(length)
                if len(self._data) < end:
                    break
                found.append(bytes(self._data[start:end]).removesuffix(b"\n"))
                del self._data[:end]
                continue
            end = self._data.find(b"\n")
            if end < 0:
                if len(self._data) > FRAME_BYTES_MAX:
                    raise FramingError(f"a message has more than {FRAME_BYTES_MAX} bytes")
                break
            if self._is_first_line and _BROWSER.match(self._data, 0, end):
                raise FramingError("it speaks HTTP or TLS, but this port accepts only plain syslog")
            self._is_first_line = False
            if line := bytes(self._data[:end]).rstrip(b"\r\0"):
                found.append(line)
            del self._data[: end + 1]
        return found


def _given(text: str | None) -> str | None:
    return None if text in ("-", None) else text


def parse(data: bytes, *, sender: str, year: int) -> Mapping[str, Any]:
    """Parse a message into a struct. Other text goes into `message`. `year` is for RFC 3164 times, which lack one."""
    text = data.decode(errors="replace")
    found: dict[str, Any] = {"message": text, "sender": sender}
    priority = _PRIORITY.match(text)
    if priority is None:
        return found
    found |= {"facility": int(priority[1]) // 8, "severity": SEVERITIES[int(priority[1]) % 8]}
    rest = text[priority.end() :]
    if modern := _MODERN.fullmatch(rest):
        time, host, application, process, message_id, structured, message = modern.groups()
        return found | {
            "message": message.removeprefix("\ufeff"),
            "time": _time(time),
            "host": _given(host),
            "application": _given(application),
            "process": _given(process),
            "message_id": _given(message_id),
            "data": _data(structured),
        }
    if old := _OLD.fullmatch(rest):
        written, host, application, process, message = old.groups()
        time = _time(written, year)
        return found | {"message": message, "time": time, "host": host, "application": application, "process": process}
    return found | {"message": rest}


def _time(text: str, year: int | None = None) -> datetime | None:
    try:
        if year is not None and not text[0].isdigit():  # rsyslog may put an ISO timestamp in an RFC 3164 message
            return datetime.strptime(f"{year} {text}", "%Y %b %d %H:%M:%S").replace(tzinfo=UTC)
        moment = datetime.fromisoformat(text)
        return moment.astimezone(UTC) if moment.tzinfo else moment.replace(tzinfo=UTC)
    except (ValueError, OverflowError):
        return None


def _data(text: str) -> dict[str, str] | None:
    """Convert `[id@1 key="value"]` to `{"id@1.key": "value"}`."""
    if text == "-":
        return None
    found, element = {}, ""
    for part in _DATA.finditer(text):
        if part[1] is not None:
            element = part[1]
        elif part[4] and len(element) <= _ELEMENT_CHARS_MAX:
            found[f"{element}.{part[2]}"] = re.sub(r"\\(.)", r"\1", part[3])
    return found
