"""Parsers for the filters and times of the record search."""

from __future__ import annotations

import json
import operator
import re
from collections.abc import Callable
from datetime import UTC
from functools import lru_cache
from typing import Any, Final

from ottla._common.expressions import InvalidExpression, compiled
from ottla._common.iso_times import parse_datetime
from ottla._schemas.registry.framing import is_framed
from ottla.client import ConsumerRecord

FILTER_LENGTH_MAX: Final = 1000
CONDITIONS_MAX: Final = 10
_COMPARISON: Final = re.compile(r"([\w.\[\]@$-]+)\s*(==|!=|>=|<=|=|>|<|~)\s*(.+)", re.DOTALL)
_AND: Final = re.compile(r' and (?=[^"]*(?:"[^"]*"[^"]*)*$)')
_ORDERS: Final = {">": operator.gt, "<": operator.lt, ">=": operator.ge, "<=": operator.le}
_UNITS_MS: Final = {"s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}

Filter = Callable[[ConsumerRecord], bool]


class BadInput(ValueError):
    """Invalid user input. The message describes the accepted form."""


class Undecodable(Exception):
    """A condition needs a key or a value that it cannot read. The message says why."""


def parse_time(text: str, now_ms: int) -> int:
    """Parse `-15m` (s, m, h, d) or an ISO 8601 time (UTC by default) into Unix ms, or raise `BadInput`."""
    if found := re.fullmatch(r"-([0-9]{1,9})([smhd])", text):
        return max(0, now_ms - int(found[1]) * _UNITS_MS[found[2]])
    try:
        moment = parse_datetime(text)
    except ValueError:
        raise BadInput(
            f"{text!r} is not latest, earliest, an offset, or a time like -15m or 2026-01-31T12:00Z."
        ) from None
    return max(0, round(moment.replace(tzinfo=moment.tzinfo or UTC).timestamp() * 1000))


def parse_filter(text: str) -> Filter:
    """Parse conditions joined by `and`, or raise `BadInput`.

    A condition is a substring of the key, the value or a header, or a comparison such as `total > 10`, `items[0].name =
    "tea"`, `key ~ ^user-`, `header.source != web` or `value = null`. The filter raises `Undecodable` for a record
    whose bytes it cannot judge.
    """
    if len(text) > FILTER_LENGTH_MAX:
        raise BadInput(f"A filter has at most {FILTER_LENGTH_MAX} characters.")
    conditions = [_condition(part.strip()) for part in _AND.split(text) if part.strip()]
    if len(conditions) > CONDITIONS_MAX:
        raise BadInput(f"A filter has at most {CONDITIONS_MAX} conditions.")
    return lambda record: all(condition(record) for condition in conditions)


def _condition(text: str) -> Filter:
    found = _COMPARISON.fullmatch(text)
    if found is None:
        word = (quoted if isinstance(quoted := _json(text), str) else text).encode(errors="replace")

        def contains(r: ConsumerRecord) -> bool:
            if any(word in (data or b"") for data in (r.value, r.key, *(value for _, value in r.headers))):
                return True
            if is_framed(r.value or b""):
                raise Undecodable("its value is binary")
            return False

        return contains
    path, sign, literal = found.groups()
    wanted = _json(literal)
    if sign == "~":
        try:  # this engine runs in linear time for any expression
            pattern = compiled([f"(?s:.*)(?:{wanted if isinstance(wanted, str) else literal})(?s:.*)"])
        except InvalidExpression as error:
            raise BadInput(f"{literal!r} is not a regular expression: {error}") from None
        return lambda r: (
            (at := _field(path, r)) is not None and bool(pattern.matching(str(at).encode(errors="replace").decode()))
        )
    if sign not in _ORDERS:
        return lambda record: (_field(path, record) in (wanted, literal)) != (sign == "!=")

    def is_in_order(record: ConsumerRecord) -> bool:
        at = _field(path, record)
        try:
            return bool(_ORDERS[sign](_json(at) if isinstance(at, str) and not isinstance(wanted, str) else at, wanted))
        except TypeError:
            return False

    return is_in_order


def _json(text: str) -> Any:
    try:
        return json.loads(text)
    except (ValueError, RecursionError):
        return text


@lru_cache(2)
def _document(data: bytes) -> Any:
    """Parse a record's key or value once for all conditions, or raise `Undecodable`."""
    try:
        return json.loads(data.decode(errors="replace"))
    except (ValueError, RecursionError):
        raise Undecodable("it is not JSON") from None


def _field(path: str, record: ConsumerRecord) -> Any:
    first, _, rest = path.partition(".")
    if first in ("header", "headers") and rest:
        data, rest = dict(record.headers).get(rest), ""
    elif first == "key":
        data = record.key
    else:
        data, rest = record.value, rest if first == "value" else path
    if data is None:
        return None
    if first == "value" and is_framed(data):
        raise Undecodable("its value is binary")
    at = _document(data) if rest else data.decode(errors="replace")
    for step in re.findall(r"[^.\[\]]+", rest):
        if isinstance(at, dict):
            at = at.get(step)
        elif isinstance(at, list) and step.isdecimal() and int(step) < len(at):
            at = at[int(step)]
        else:
            return None
    return at
