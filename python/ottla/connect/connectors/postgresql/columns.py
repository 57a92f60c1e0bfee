"""The mapping from PostgreSQL types to Debezium's. Snapshots and the slot both return text, so they share parsers."""

from __future__ import annotations

import re
from datetime import date, datetime, timedelta
from typing import Any, Final

from ottla.connect.api import BOOLEAN, BYTES, FLOAT32, FLOAT64, INT16, INT32, INT64, STRING, SchemaType, array, optional
from ottla.connect.connectors.changes.envelope import UNAVAILABLE, Converter, PlainColumn, source_schema
from ottla.connect.connectors.changes.types import JSON, MICROSECOND, ZONED, Modes, Type, named

SOURCE: Final = source_schema(
    "postgresql", schema=STRING, table=STRING, txId=optional(INT64), lsn=optional(INT64), xmin=optional(INT64)
)
_INFINITE: Final = {
    SchemaType.INT64: {"infinity": 9223372036825200000, "-infinity": -9223372036832400000},
    SchemaType.INT32: {"infinity": 2**31 - 1, "-infinity": -(2**31)},
}
_DAYS: Final = {"year": 365.25, "mon": 365.25 / 12, "day": 1}
_ELEMENT: Final = re.compile(r'"((?:[^"\\]|\\.)*)"|([^,]+)', re.DOTALL)


def _clock(text: str) -> timedelta:
    hours, minutes, seconds = map(float, text.lstrip("+-").split(":"))
    return timedelta(hours=hours, minutes=minutes, seconds=seconds) * (-1 if text[0] == "-" else 1)


def _interval(text: str) -> int:
    days = sum(int(count) * _DAYS[unit] for count, unit in re.findall(r"(\S+) (year|mon|day)", text))
    last = text.rpartition(" ")[2]
    return (timedelta(days=days) + (timedelta() if last.rstrip("s") in _DAYS else _clock(last))) // MICROSECOND


def _zoned_time(text: str) -> str:
    return str(ZONED[1](datetime.fromisoformat("2000-01-01 " + text)).partition("T")[2])


def _finite(text: str) -> str:
    if text[-1].isalpha():
        raise ValueError(text)
    return text


_PLAIN: Final[dict[str, Type]] = {
    "bool": (BOOLEAN, "t".__eq__),
    "int2": (INT16, int),
    "int4": (INT32, int),
    "int8": (INT64, int),
    "oid": (INT64, int),
    "float4": (FLOAT32, float),
    "float8": (FLOAT64, float),
    "bytea": (BYTES, lambda text: text.encode() if text == UNAVAILABLE else bytes.fromhex(text[2:])),
    "json": (JSON, str),
    "jsonb": (JSON, str),
    "uuid": (named(STRING, "data.Uuid"), str),
    "xml": (named(STRING, "data.Xml"), str),
    "interval": (named(INT64, "time.MicroDuration"), _interval),
    "timetz": (named(STRING, "time.ZonedTime"), _zoned_time),
}


def _parsed(parse: Converter, kind: Type) -> Type:
    return kind[0], lambda text: kind[1](parse(text))


def _type(name: str, modifier: int, modes: Modes) -> Type:
    digits = 6 if modifier < 0 else modifier
    match name:
        case "numeric":
            precision, scale = (modifier - 4) >> 16, (((modifier - 4) & 0x7FF) ^ 1024) - 1024
            return _parsed(
                _finite if modes.decimal == "precise" else str,
                modes.decimal_type(precision, None if modifier < 0 else scale),
            )
        case "date":
            return _parsed(date.fromisoformat, modes.date_type())
        case "time":
            return _parsed(_clock, modes.time_type(digits))
        case "timestamp":
            return _parsed(datetime.fromisoformat, modes.timestamp_type(digits))
        case "timestamptz":
            return ZONED[0], lambda text: datetime.fromisoformat(text).isoformat(timespec="microseconds")[:-6] + "Z"
    return _PLAIN.get(name, (STRING, str))


def column(name: str, type_name: str, modifier: int, *, is_array: bool, is_key: bool, modes: Modes) -> PlainColumn:
    """Create a column. All non-key columns are optional, since the log does not record nullability.

    A value that its schema cannot represent (NaN, a year BC) stays a string, so the converter rejects only that record.
    """
    schema, parse = _type(type_name, modifier, modes)
    special = _INFINITE.get(schema.type, {})
    unavailable: list[Any] = [UNAVAILABLE] if schema.type is SchemaType.STRING else list(UNAVAILABLE.encode())

    def convert(text: str | None) -> Any:
        if text is None:
            return None
        try:
            return parse(text)
        except (ValueError, ArithmeticError):
            return special.get(text, text)

    def convert_array(text: str | None) -> Any:
        if text is UNAVAILABLE:
            return unavailable
        if text is None or (inside := text.partition("{")[2][:-1]).startswith("{"):
            return text
        found = _ELEMENT.findall(inside)
        return [None if bare == "NULL" else convert(bare or re.sub(r"\\(.)", r"\1", quoted)) for quoted, bare in found]

    whole = array(optional(schema)) if is_array else schema
    return PlainColumn(name, whole if is_key else optional(whole), convert_array if is_array else convert)
