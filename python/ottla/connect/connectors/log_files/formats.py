"""Parsers for log lines: the access and error logs of Apache, nginx and Tomcat, JSON, and custom patterns.

Each record has the full text as `message`, even if the other fields could not be parsed.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, timezone
from functools import lru_cache
from typing import Any, Final

from ottla._common.expressions import InvalidExpression, Pattern
from ottla.connect.api import DataError
from ottla.connect.convert.json_values import read_json, write_json
from ottla.connect.schema import INT32, INT64, STRING, TIMESTAMP, Schema, optional, struct

_MONTHS: Final = {
    name: number
    for number, name in enumerate("JanFebMarAprMayJunJulAugSepOctNovDec"[i : i + 3] for i in range(0, 36, 3))
}
_QUOTED: Final = r'"((?:[^"\\]|\\.)*)"'
_ACCESS: Final = re.compile(
    rf"(\S+) (\S+) (\S+) \[([^\]]+)\] {_QUOTED} (\d{{3}}) (\d{{1,18}}|-)(?: {_QUOTED} {_QUOTED})?(.*)", re.DOTALL
)
_ACCESS_TIME: Final = re.compile(r"(\d\d)/([A-Z][a-z]{2})/(\d{4}):(\d\d):(\d\d):(\d\d) ([+-])(\d\d)(\d\d)")
_NGINX_ERROR: Final = re.compile(
    r"(\d{4})/(\d\d)/(\d\d) (\d\d):(\d\d):(\d\d) \[(\w+)\] (\d{1,10})#\d+: (.*)", re.DOTALL
)
_APACHE_ERROR: Final = re.compile(
    r"\[\w{3} ([A-Z][a-z]{2}) (\d\d) (\d\d):(\d\d):(\d\d)(?:\.(\d+))? (\d{4})\] \[(?:([\w-]*+):)?(\w++)\] "
    r"(?:\[pid (\d{1,10}+)[^\]]*\] )?(?:\[client ([^\]]+)\] )?(.*)",
    re.DOTALL,
)
_CATALINA: Final = re.compile(
    r"(\d\d)-([A-Z][a-z]{2})-(\d{4}) (\d\d):(\d\d):(\d\d)(?:\.(\d{3}))? (\S+) \[([^\]]*)\] (\S+) (.*)", re.DOTALL
)

Parse = Callable[[str], Mapping[str, Any]]


@dataclass(frozen=True, slots=True)
class LogFormat:
    """A log format. `begins` matches the first line of a record; other lines continue the previous record."""

    schema: Schema | None
    parse: Parse
    begins: re.Pattern[str] | None = None


def _schema(name: str, fields: Mapping[str, Schema]) -> Schema:
    return struct({"message": STRING} | {n: optional(s) for n, s in fields.items()}, name=f"ottla.logs.{name}")


@lru_cache(maxsize=64)
def _access_time(text: str) -> datetime | None:
    """Parse an access log time. Cached, because a busy server writes many lines with the same time."""
    found = _ACCESS_TIME.fullmatch(text)
    if found is None or found[2] not in _MONTHS:
        return None
    day, _, year, hour, minute, second, sign, hours, minutes = found.groups()
    offset = timedelta(hours=int(hours), minutes=int(minutes))
    if offset.days:
        return None
    zone = timezone(-offset if sign == "-" else offset)
    return _moment(year, _MONTHS[found[2]] + 1, day, hour, minute, second, zone=zone)


def _moment(*parts: str | int, zone: timezone = UTC) -> datetime | None:
    try:
        year, month, day, hour, minute, second, *rest = map(int, parts)
        micros = rest[0] if rest else 0
        return datetime(year, month, day, hour, minute, second, micros, zone).astimezone(UTC)
    except (ValueError, OverflowError):
        return None


def _given(text: str | None) -> str | None:
    return None if text in ("-", None) else text


def parse_access(text: str) -> Mapping[str, Any]:
    """Parse `host ident user [time] "request" status size`, optionally followed by referer and user agent."""
    found = _ACCESS.fullmatch(text)
    if found is None:
        return {"message": text}
    host, _, user, time, request, status, size, referer, agent, _ = found.groups()
    method, _, rest = request.partition(" ")
    path, _, protocol = rest.rpartition(" ")
    return {
        "message": text,
        "host": host,
        "user": _given(user),
        "time": _access_time(time),
        "method": _given(method),
        "path": path or _given(rest or None),
        "protocol": protocol if path else None,
        "status": int(status),
        "bytes": 0 if size == "-" else int(size),
        "referer": _given(referer),
        "user_agent": _given(agent),
    }


def _parse_nginx_error(text: str) -> Mapping[str, Any]:
    if (found := _NGINX_ERROR.fullmatch(text)) is None:
        return {"message": text}
    *time, level, process, said = found.groups()
    return {"message": text, "time": _moment(*time), "level": level, "process": int(process), "text": said}


def _parse_apache_error(text: str) -> Mapping[str, Any]:
    if (found := _APACHE_ERROR.fullmatch(text)) is None:
        return {"message": text}
    month, day, hour, minute, second, fraction, year, module, level, process, client, said = found.groups()
    time = _moment(year, _MONTHS.get(month, -1) + 1, day, hour, minute, second, (fraction or "0").ljust(6, "0")[:6])
    return {
        "message": text,
        "time": time,
        "level": level,
        "module": module or None,
        "process": None if process is None else int(process),
        "client": client,
        "text": said,
    }


def _parse_catalina(text: str) -> Mapping[str, Any]:
    if (found := _CATALINA.fullmatch(text)) is None:
        return {"message": text}
    day, month, year, hour, minute, second, ms, level, thread, logger, said = found.groups()
    time = _moment(year, _MONTHS.get(month, -1) + 1, day, hour, minute, second, int(ms or 0) * 1000)
    return {"message": text, "time": time, "level": level, "thread": thread, "logger": logger, "text": said}


def _parse_json(text: str) -> Mapping[str, Any]:
    try:
        found = read_json(text.encode())
        if "\\ud" in text or "\\uD" in text:  # half of a surrogate pair cannot be written
            write_json(found)
    except DataError:
        return {"message": text}
    return found if isinstance(found, dict) else {"message": text}


_ERROR_FIELDS: Final = {"time": TIMESTAMP, "level": STRING, "process": INT64, "text": STRING}
FORMATS: Final[Mapping[str, LogFormat]] = {
    "text": LogFormat(struct({"message": STRING}, name="ottla.logs.text"), lambda text: {"message": text}),
    "access": LogFormat(
        _schema(
            "access",
            {
                "host": STRING,
                "user": STRING,
                "time": TIMESTAMP,
                "method": STRING,
                "path": STRING,
                "protocol": STRING,
                "status": INT32,
                "bytes": INT64,
                "referer": STRING,
                "user_agent": STRING,
            },
        ),
        parse_access,
    ),
    "nginx-error": LogFormat(_schema("nginx", _ERROR_FIELDS), _parse_nginx_error, re.compile(r"\d{4}/\d\d/\d\d ")),
    "apache-error": LogFormat(
        _schema("apache", _ERROR_FIELDS | {"module": STRING, "client": STRING}),
        _parse_apache_error,
        re.compile(r"\[\w{3} \w{3} \d\d "),
    ),
    "tomcat": LogFormat(
        _schema("tomcat", {"time": TIMESTAMP, "level": STRING, "thread": STRING, "logger": STRING, "text": STRING}),
        _parse_catalina,
        re.compile(r"\d\d-\w{3}-\d{4} "),
    ),
    "json": LogFormat(None, _parse_json),
}


def regex_format(pattern: str) -> LogFormat:
    """Create a format in which each named group becomes a string field.

    Raises:
        InvalidExpression: The pattern is invalid.
    """
    expression = Pattern(pattern, flags="s")

    def parse(text: str) -> Mapping[str, Any]:
        try:
            found = expression.fullmatch(text)
        except InvalidExpression:  # a single line must not stop the connector
            found = None
        return {"message": text} | (found.groupdict() if found is not None else {})

    return LogFormat(_schema("own", dict.fromkeys(expression.groupindex, STRING)), parse)
