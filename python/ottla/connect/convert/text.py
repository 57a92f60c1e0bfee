"""String forms of values: Java's `toString` format, and the header format.

The string converter and the file sink write `text_of`. The header converter uses `header_text` and `parse_header`.
"""

from __future__ import annotations

import base64
import json
import math
import re
import struct
from collections.abc import Callable, Collection, Mapping
from datetime import UTC, date, datetime
from datetime import time as time_of_day
from decimal import Decimal
from typing import Any, Final

from ottla._config.definition import java_double
from ottla.connect.schema import (
    BOOLEAN,
    DATE,
    DECIMAL,
    FLOAT32,
    FLOAT64,
    INT8,
    INT16,
    INT32,
    INT64,
    STRING,
    TIME,
    TIMESTAMP,
    Schema,
    SchemaType,
    array,
    map_of,
)


def to_float32(value: float) -> float:
    """Round to the nearest 32-bit float, using as few decimal digits as identify it."""
    try:
        packed = struct.pack(">f", value)
    except OverflowError:
        return math.copysign(math.inf, value)
    for digits in range(6, 10):
        short = float(f"{value:.{digits}g}")
        if math.isnan(value) or (abs(short) < 3.5e38 and _pack(short) == packed):
            return short
    return float(struct.unpack(">f", packed)[0])


def _pack(value: float) -> bytes:
    try:
        return struct.pack(">f", value)
    except OverflowError:
        return b""


def timestamp_text(value: datetime) -> str:
    """Format a timestamp as `2024-05-01T12:00:00.000Z`."""
    return value.astimezone(UTC).strftime("%Y-%m-%dT%H:%M:%S.") + f"{value.microsecond // 1000:03}Z"


def java_order(keys: Collection[Any]) -> list[Any]:
    """Sort keys in the iteration order of Java's HashMap, so that the output matches Kafka's."""
    buckets = 16
    while len(keys) > buckets * 3 // 4:
        buckets *= 2

    def bucket(key: Any) -> int:
        if not isinstance(key, str):
            return int(key) % buckets if isinstance(key, int) else 0
        hashed = 0
        for unit in memoryview(key.encode("utf-16-le", "surrogatepass")).cast("H"):
            hashed = (hashed * 31 + unit) & 0xFFFFFFFF
        return (hashed ^ hashed >> 16) % buckets

    return sorted(keys, key=bucket)


def text_of(value: Any, schema: Schema | None = None) -> str:
    """Format a value like Java's `toString`. Bytes, which have no such form, are UTF-8 if valid and else base64."""
    if isinstance(value, str):
        return value[:]
    if value is None:
        return "null"
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, float):
        return java_double(value)
    if isinstance(value, bytes):
        try:
            return value.decode()
        except UnicodeDecodeError:
            return base64.b64encode(value).decode()
    if isinstance(value, Mapping):
        if schema is not None and schema.type is SchemaType.STRUCT:
            fields = ((f.name, f.schema, value.get(f.name)) for f in schema.fields)
            return "Struct{" + ",".join(f"{n}={text_of(v, s)}" for n, s, v in fields if v is not None) + "}"
        of_key, of_value = (schema.key, schema.element) if schema else (None, None)
        return "{" + ", ".join(f"{text_of(k, of_key)}={text_of(value[k], of_value)}" for k in java_order(value)) + "}"
    if isinstance(value, list | tuple):
        return "[" + ", ".join(text_of(v, schema.element if schema else None) for v in value) + "]"
    if isinstance(value, datetime):
        return value.astimezone(UTC).strftime("%a %b %d %H:%M:%S UTC %Y")
    if isinstance(value, date):
        return value.strftime("%a %b %d 00:00:00 UTC %Y")
    if isinstance(value, time_of_day):
        return value.strftime("Thu Jan 01 %H:%M:%S UTC 1970")
    return str(value)


def header_text(value: Any, *, embedded: bool = False) -> str:
    """Format a header value: lists and maps as JSON, times in ISO 8601."""
    if isinstance(value, str):
        return json.dumps(value, ensure_ascii=False) if embedded else value[:]
    if isinstance(value, bytes):
        text = base64.b64encode(value).decode()
    elif isinstance(value, Mapping):
        pairs = (f"{header_text(k, embedded=True)}:{header_text(v, embedded=True)}" for k, v in value.items())
        return "{" + ",".join(pairs) + "}"
    elif isinstance(value, list | tuple):
        return "[" + ",".join(header_text(v, embedded=True) for v in value) + "]"
    elif isinstance(value, datetime):
        text = timestamp_text(value)
    elif isinstance(value, date):
        text = value.isoformat()
    elif isinstance(value, time_of_day):
        text = value.strftime("%H:%M:%S.") + f"{value.microsecond // 1000:03}Z"
    else:
        return text_of(value)
    return f'"{text}"' if embedded else text


_INTEGERS: Final = ((1 << 7, INT8), (1 << 15, INT16), (1 << 31, INT32), (1 << 63, INT64))
_NUMBER: Final = re.compile(r"[+-]?(\d++\.?\d*+|\.\d++)([eE][+-]?0*\d{1,4})?")
_DATE: Final = re.compile(r"\d{4}-\d\d-\d\d")
_TIME: Final = re.compile(r"\d\d:\d\d:\d\d\.\d{3}(Z|[+-]\d{4})")
_TIMESTAMP: Final = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}(Z|[+-]\d{4})")
FLOAT32_MAX: Final = 3.4028234663852886e38


def _parse_number(text: str) -> tuple[Schema, Any]:
    number = Decimal(text)
    if number == number.to_integral_value() and abs(number) < 1 << 64:
        whole = int(number)
        for bound, schema in _INTEGERS:
            if -bound <= whole < bound:
                return schema, whole
    if text.lstrip("+-").isdecimal():
        return DECIMAL(0), number
    value = float(number)
    if abs(value) <= FLOAT32_MAX:
        return FLOAT32, to_float32(value)
    if math.isfinite(value):
        return FLOAT64, value
    exponent = number.as_tuple().exponent
    return DECIMAL(-exponent if isinstance(exponent, int) else 0), number


def _parse_time(text: str) -> tuple[Schema, Any] | None:
    try:
        if _DATE.fullmatch(text):
            return DATE, date.fromisoformat(text)
        if _TIMESTAMP.fullmatch(text):
            return TIMESTAMP, datetime.fromisoformat(text).astimezone(UTC)
        if _TIME.fullmatch(text):
            moment = datetime.fromisoformat(f"1970-01-02T{text}").astimezone(UTC)
            return TIME, moment.time()
    except (ValueError, OverflowError):
        return None
    return None


def _schema_of_json(value: Any) -> Schema | None:
    """Infer the schema of a JSON value, or return None if it has none."""
    if isinstance(value, bool):
        return BOOLEAN
    if isinstance(value, str):
        return STRING
    if isinstance(value, int | float):
        return _parse_number(repr(value))[0]
    if isinstance(value, list):
        return _common(value, array)
    if isinstance(value, dict):
        return _common(list(value.values()), lambda element: map_of(STRING, element))
    return None


def _common(values: list[Any], make: Callable[[Schema | None], Schema]) -> Schema:
    found = {_schema_of_json(v) for v in values}
    integers = [schema for _, schema in _INTEGERS]
    if len(found) > 1 and found <= {*integers, FLOAT32, FLOAT64} and not found <= set(integers):
        found = {FLOAT64 if FLOAT64 in found else FLOAT32}
    if len(found) > 1 and found <= set(integers):
        found = {next(schema for schema in reversed(integers) if schema in found)}
    return make(found.pop() if len(found) == 1 else None)


def parse_header(text: str) -> tuple[Schema | None, Any]:
    """Parse a header as the narrowest type that fits: `5` is an int8, `[1,2]` a list, and the rest are strings."""
    stripped = text.strip()
    if not stripped:
        return STRING, text
    if stripped == "null":
        return None, None
    if stripped in ("true", "false"):
        return BOOLEAN, stripped == "true"
    if _NUMBER.fullmatch(stripped) and len(stripped) < 400:
        return _parse_number(stripped)
    if (found := _parse_time(stripped)) is not None:
        return found
    if stripped[0] in "[{":
        try:
            value = json.loads(stripped)
        except (ValueError, RecursionError):
            return STRING, text
        return _schema_of_json(value), value
    return STRING, text
