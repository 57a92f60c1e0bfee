"""BSON values as the JSON text that MongoDB's Java driver writes, which Debezium puts into its records."""

from __future__ import annotations

import math
import re
from base64 import b64encode
from collections.abc import Callable, Mapping
from datetime import datetime
from decimal import Decimal
from typing import Any, Final
from unicodedata import category

from bson import Binary, Code, DatetimeMS, DBRef, Decimal128, Int64, MaxKey, MinKey, ObjectId, Regex, Timestamp

from ottla.connect.convert.logical import ms_of, timestamp_of

_UNUSUAL: Final = re.compile(r"[^ !#-\[\]-~]")
_ESCAPES: Final = {'"': '\\"', "\\": "\\\\", "\b": "\\b", "\f": "\\f", "\n": "\\n", "\r": "\\r", "\t": "\\t"}
_FLAGS: Final = {"i": re.I, "l": re.L, "m": re.M, "s": re.S, "u": re.U, "x": re.X}
_YEAR_10000_MS: Final = 253_402_300_800_000


def _escaped(found: re.Match[str]) -> str:
    character = found[0]
    if character in _ESCAPES:
        return _ESCAPES[character]
    if character <= "\uffff" and not category(character).startswith(("C", "M", "Lm", "Zl", "Zp")):
        return character
    return "\\u" + character.encode("utf-16-be", "surrogatepass").hex("-", 2).replace("-", "\\u")


def _string(text: str) -> str:
    return f'"{_UNUSUAL.sub(_escaped, text)}"'


def _double(number: float) -> str:
    """Format a number as Java's `Double.toString` does."""
    if not math.isfinite(number):
        return "NaN" if math.isnan(number) else "Infinity" if number > 0 else "-Infinity"
    if not number or 1e-3 <= abs(number) < 1e7:
        return repr(number)
    digits, _, exponent = f"{Decimal(repr(number)).normalize():E}".partition("E")
    return f"{digits}{'' if '.' in digits else '.0'}E{int(exponent)}"


def _wrapped(value: Any, *, is_strict: bool) -> Mapping[str, Any]:
    """Return the document that stands for a value whose type JSON lacks."""
    match value:
        case ObjectId():
            return {"$oid": str(value)}
        case datetime() | DatetimeMS():
            ms = ms_of(value) if isinstance(value, datetime) else int(value)
            if is_strict or not 0 <= ms < _YEAR_10000_MS:
                return {"$date": ms if is_strict else {"$numberLong": str(ms)}}
            return {"$date": timestamp_of(ms).isoformat(timespec="milliseconds")[:23].rstrip("0").rstrip(".") + "Z"}
        case Decimal128():
            return {"$numberDecimal": str(value)}
        case bytes():
            data, kind = b64encode(value).decode(), f"{value.subtype if isinstance(value, Binary) else 0:02X}"
            return {"$binary": data, "$type": kind} if is_strict else {"$binary": {"base64": data, "subType": kind}}
        case Regex():
            options = "".join(letter for letter, flag in _FLAGS.items() if value.flags & flag)
            if is_strict:
                return {"$regex": value.pattern, "$options": options}
            return {"$regularExpression": {"pattern": value.pattern, "options": options}}
        case Timestamp():
            return {"$timestamp": {"t": value.time, "i": value.inc}}
        case Code():
            return {"$code": str(value)} | ({} if value.scope is None else {"$scope": value.scope})
        case DBRef():
            return value.as_doc()
    return {{MinKey: "$minKey", MaxKey: "$maxKey"}[type(value)]: 1}


def _writer(*, is_strict: bool, comma: str) -> Callable[[Any], str]:
    def write(value: Any) -> str:
        kind = type(value)
        if kind is str:
            return _string(value)
        if kind is int or (kind is Int64 and not is_strict):
            return str(int(value))
        if kind is list:
            return "[" + comma.join(map(write, value)) + "]"
        if kind is float:
            return _double(value) if is_strict or math.isfinite(value) else write({"$numberDouble": _double(value)})
        if value is None or kind is bool:
            return "null" if value is None else "true" if value else "false"
        if kind is not dict:
            value = {"$numberLong": str(int(value))} if kind is Int64 else _wrapped(value, is_strict=is_strict)
        return "{" + comma.join([f"{_string(name)}: {write(part)}" for name, part in value.items()]) + "}"

    return write


document_text: Final = _writer(is_strict=True, comma=",")
"""For `before` and `after`: the driver's strict mode."""
key_text: Final = _writer(is_strict=False, comma=",")
"""For `_id` in the record key: relaxed extended JSON."""
update_text: Final = _writer(is_strict=False, comma=", ")
"""For `updatedFields`."""
