"""The mapping from PostgreSQL types to Debezium's. Snapshots and the slot both return text, so they share parsers."""

from __future__ import annotations

import json
import re
from contextlib import suppress
from dataclasses import replace
from decimal import Decimal
from typing import Any, Final, NamedTuple

from ottla.connect.api import (
    BOOLEAN,
    BYTES,
    FLOAT32,
    FLOAT64,
    INT16,
    INT32,
    INT64,
    STRING,
    DataError,
    Schema,
    array,
    map_of,
    optional,
)
from ottla.connect.connectors.changes.envelope import Converter, PlainColumn, named, source_schema
from ottla.connect.connectors.changes.types import (
    JSON,
    Modes,
    Type,
    enum_schema,
    timestamp_unit_us,
    unavailable,
    zero,
)
from ottla.connect.connectors.postgresql.config import PostgresConfig
from ottla.connect.connectors.postgresql.pgoutput import Unavailable
from ottla.connect.connectors.postgresql.shapes import SHAPES
from ottla.connect.connectors.postgresql.times import time_type
from ottla.connect.convert.json_values import encoder

SOURCE: Final = source_schema(
    "postgresql",
    schema=STRING,
    table=STRING,
    txId=optional(INT64),
    lsn=optional(INT64),
    xmin=optional(INT64),
    origin=optional(STRING),
    origin_lsn=optional(INT64),
)
_ELEMENT: Final = re.compile(r'"((?:[^"\\]|\\.)*)"|([^,]+)', re.DOTALL)
_PAIR: Final = re.compile(r'"((?:[^"\\]|\\.)*)"=>(NULL|"(?:[^"\\]|\\.)*")', re.DOTALL)
_LITERAL: Final = re.compile(r"""'((?:[^']|'')*)'(?:::[\w ."]+(?:\([\d,]+\)[\w ]*)?)?|([\d.]+|true|false)""")
_FUNCTION: Final = re.compile(r"[\w.]+\(.*\)|CURRENT_\w+|LOCALTIME\w*", re.DOTALL)
_NOT_FINITE: Final = {"NaN": "NAN", "Infinity": "POSITIVE_INFINITY", "-Infinity": "NEGATIVE_INFINITY"}
_TEXTS: Final = """text varchar bpchar char name citext inet cidr macaddr macaddr8 int4range int8range numrange
    daterange tsrange tstzrange"""
_PLAIN: Final[dict[str, Type]] = {
    "bool": (BOOLEAN, ("t", "true").__contains__),
    "int2": (INT16, int),
    "int4": (INT32, int),
    "int8": (INT64, int),
    "oid": (INT64, int),
    "float4": (FLOAT32, float),
    "float8": (FLOAT64, float),
    "json": (JSON, str),
    "jsonb": (JSON, str),
    **{name: (named(STRING, "data." + name.capitalize()), str) for name in ("uuid", "xml", "ltree", "tsvector")},
    **dict.fromkeys(_TEXTS.split(), (STRING, str)),
    **SHAPES,
}
_GENERATED: Final = {
    **dict.fromkeys(("timestamp", "timestamptz"), "1970-01-01 00:00:00"),
    **dict.fromkeys(("time", "timetz", "interval"), "00:00:00"),
    **dict.fromkeys(("json", "jsonb"), "{}"),
    "date": "1970-01-01",
    "uuid": "00000000-0000-0000-0000-000000000000",
}
"""What Debezium declares as the default of a column whose default is a function call, if not 0 or an empty string."""


class SqlType(NamedTuple):
    """A base type, or an array of it. `labels` is set for an enum."""

    name: str
    modifier: int
    is_array: bool = False
    labels: list[str] | None = None


def _unescaped(text: str) -> str:
    return re.sub(r"\\(.)", r"\1", text, flags=re.DOTALL)


def _hstore(text: str) -> dict[str, str | None]:
    return {_unescaped(key): None if value == "NULL" else _unescaped(value[1:-1]) for key, value in _PAIR.findall(text)}


def _bits(text: str) -> bytes:
    number = int("0" + text, 2)
    return number.to_bytes((number.bit_length() + 7) // 8, "little")


def _numeric(modifier: int, modes: Modes) -> Type:
    precision, scale = (modifier - 4) >> 16, (((modifier - 4) & 0x7FF) ^ 1024) - 1024
    schema, convert = modes.decimal_type(precision, None if modifier < 0 else scale)
    if modes.decimal == "string":
        return schema, lambda text: _NOT_FINITE.get(text, text)
    if modes.decimal == "double":
        return schema, convert
    if modifier >= 0:
        return schema, Decimal  # the text has the column's scale
    return schema, lambda text: text if text in _NOT_FINITE else convert(text)


def _type(kind: SqlType, modes: Modes) -> Type:
    name, modifier = kind.name, kind.modifier
    binary, encode = modes.binary_type()
    if kind.labels is not None:
        return enum_schema("data.Enum", kind.labels), str
    match name:
        case "numeric":
            return _numeric(modifier, modes)
        case "money":
            schema, convert = modes.decimal_type(None, modes.money_scale)
            return schema, lambda text: convert(Decimal(re.sub(r"[^-\d]", "", text)).scaleb(-modes.money_scale))
        case "bytea":
            return binary, lambda text: encode(bytes.fromhex(text[2:]))
        case "bit" | "varbit" if modifier == 1:
            return BOOLEAN, "1".__eq__
        case "bit" | "varbit":
            return named(BYTES, "data.Bits", length=str(2**31 - 1 if modifier < 0 else modifier)), _bits
        case "hstore" if modes.hstore == "map":
            return map_of(STRING, optional(STRING)), _hstore
        case "hstore":
            return JSON, lambda text: json.dumps(_hstore(text), ensure_ascii=False, separators=(",", ":"))
    unknown: Type = (binary, lambda text: encode(text.encode())) if modes.is_unknown_binary else (STRING, str)
    return time_type(name, 6 if modifier < 0 else modifier, modes) or _PLAIN.get(name, unknown)


def _default(expression: str | None, kind: SqlType, schema: Schema, parse: Converter) -> Any:
    if expression is None or kind.is_array or kind.name == "bytea" or schema.type in ("struct", "map"):
        return None
    if found := _LITERAL.fullmatch(expression):
        text = found[2] or found[1].replace("''", "'")
    elif _FUNCTION.fullmatch(expression):
        text = _GENERATED.get(kind.name, "" if schema.type == "string" and kind.name != "numeric" else "0")
    else:
        return None
    with suppress(ValueError, ArithmeticError, DataError):  # the column's type has changed since the logged row
        value = parse(text)
        encoder(schema)(value)
        return value
    return None


def _array_parser(parse: Converter) -> Converter:
    def parse_array(text: str) -> Any:
        if (inside := text.partition("{")[2][:-1]).startswith("{"):
            raise ValueError("a schema has arrays of one dimension only")
        found = _ELEMENT.findall(inside)
        return [None if bare == "NULL" else parse(bare or _unescaped(quoted)) for quoted, bare in found]

    return parse_array


def column(
    name: str, kind: SqlType, config: PostgresConfig, *, is_required: bool, default: str | None, has_nulls: bool
) -> PlainColumn:
    """Create a column.

    A value that its schema cannot represent, such as NaN, is kept as it is, so the converter rejects only that record.
    A null in a required column becomes a zero: the old row of a deletion may have only its key.

    Args:
        name: The column's name.
        kind: Its type.
        config: The connector's configuration.
        is_required: Whether it is NOT NULL.
        default: The SQL expression of its default.
        has_nulls: Whether the column, or the elements of an array of an enum, have to be optional nevertheless.
    """
    schema, parse = _type(kind, config.modes)
    schema = replace(schema, default=_default(default, kind, schema, parse))
    if kind.is_array:
        schema, parse = array(schema if kind.labels and not has_nulls else optional(schema)), _array_parser(parse)
    schema = replace(schema, optional=has_nulls or not is_required)
    null = None if schema.optional else zero(schema)
    if parse is str:
        return PlainColumn(
            name, schema, None if null is None else lambda text: null if text is None else text, (str, ())
        )
    omitted = unavailable(schema, config.unavailable_value_placeholder)

    def convert(text: str | None) -> Any:
        if type(text) is not str:
            return omitted if isinstance(text, Unavailable) else null
        try:
            return parse(text)
        except (ValueError, ArithmeticError):
            return text

    return PlainColumn(name, schema, convert, (str, [timestamp_unit_us(schema) or parse]))
