"""Conversion of Connect values to and from JSON. A function is built once per schema, to keep records cheap."""

from __future__ import annotations

import base64
import binascii
import json
import math
import re
import secrets
from collections.abc import Mapping
from contextlib import suppress
from datetime import date, datetime, timedelta
from datetime import time as time_of_day
from decimal import Decimal
from typing import Any, Final, Literal, NamedTuple

import msgspec

from ottla._schemas.logical import LOGICAL, nanoseconds_of, reader_of
from ottla._schemas.types import MS
from ottla._schemas.values import Convert, same
from ottla.connect.api import DataError
from ottla.connect.convert.logical import days_of, plain_form, scale_of
from ottla.connect.schema import DECIMAL_NAME, PRECISION, Schema, SchemaType

DEPTH_MAX: Final = 200
_INTERVAL: Final = "io.debezium.time.MicroDuration"
_BITS: Final = {SchemaType.INT8: 7, SchemaType.INT16: 15, SchemaType.INT32: 31, SchemaType.INT64: 63}
_PYTHON: Final[Mapping[SchemaType, type | tuple[type, ...]]] = {
    SchemaType.FLOAT32: (float, int),
    SchemaType.FLOAT64: (float, int),
    SchemaType.BOOLEAN: bool,
    SchemaType.STRING: str,
    SchemaType.BYTES: bytes,
    SchemaType.ARRAY: (list, tuple),
    SchemaType.MAP: Mapping,
    SchemaType.STRUCT: Mapping,
}


class Style(NamedTuple):
    """The options of `JsonConverter` for writing."""

    numeric: bool = False
    """Write decimals as numbers instead of base64."""
    keeps_null: bool = False
    """Write nulls even if the schema has a default."""
    plain: tuple[str, ...] = ()
    """`decimal`, `time` and `interval`: write these logical types so that a reader needs no schema."""
    rejects_nan: bool = False
    """Reject NaN and infinity instead of writing them as strings."""

    def is_plain(self, schema: Schema) -> bool:
        if schema.name == _INTERVAL:
            return "interval" in self.plain
        logical = LOGICAL.get(schema.name)
        if logical is None or not (logical.unit_ns or logical.kind == "decimal"):
            return False
        return ("time" if logical.unit_ns else "decimal") in self.plain

    def decimal_form(self, schema: Schema) -> Literal["base64", "number", "text"]:
        """Without a schema, most readers take a number with a fraction as a double, which holds 15 digits."""
        if "decimal" not in self.plain:
            return "number" if self.numeric else "base64"
        precision = schema.parameters.get(PRECISION, "")
        return "number" if precision.isdecimal() and int(precision) <= (15 if scale_of(schema) else 18) else "text"


def float_to_json(value: float) -> Any:
    """Convert a float for JSON. Infinities and NaN become strings."""
    if math.isfinite(value):
        return float(value)
    return "NaN" if math.isnan(value) else "Infinity" if value > 0 else "-Infinity"


def mismatch(value: Any, schema: Schema, name: str) -> DataError:
    """Return the error for a value that does not match its schema."""
    of = f"the field {name!r}" if name else "the value"
    shown = type(value).__name__ if value is not None else "null"
    return DataError(f"{of} is {shown}, but its schema requires {schema.name or schema.type}")


def checker(schema: Schema, name: str = "") -> Convert:
    """Return a function that returns a non-null value unchanged if it matches the schema, or raises DataError."""
    if (bits := _BITS.get(schema.type)) is not None:
        bound = 1 << bits

        def check_int(value: Any) -> Any:
            if type(value) is not int:
                raise mismatch(value, schema, name)
            if not -bound <= value < bound:
                raise DataError(f"the field {name!r} is {value}, which is out of range for {schema.type}")
            return value

        return check_int
    accepted = _PYTHON[schema.type]

    def check(value: Any) -> Any:
        if not isinstance(value, accepted):
            raise mismatch(value, schema, name)
        return value

    return check


def encoder(schema: Schema | None, style: Style = Style(), name: str = "") -> Convert:  # noqa: B008  immutable
    """Return a function that prepares a value for `write_json`, or raises DataError if it does not match the schema.

    `name` is the field's name, for error messages.
    """
    if schema is None:
        return same
    inner = _encoder(schema, style, name)
    default = None if style.keeps_null or schema.default is None else inner(schema.default)
    return _with_default(inner, default, schema, name)


def _with_default(convert: Convert, default: Any, schema: Schema, name: str) -> Convert:
    def converted(value: Any) -> Any:
        if value is not None:
            return convert(value)
        if default is None and not schema.optional:
            raise mismatch(value, schema, name)
        return default

    return converted


def _encoder(schema: Schema, style: Style, name: str) -> Convert:
    check = checker(schema, name)

    if (logical := plain_form(schema)) is not None:
        python_type, to_stored, _ = logical
        form = style.decimal_form(schema) if schema.name == DECIMAL_NAME else "iso" if style.is_plain(schema) else ""

        def encode_logical(value: Any) -> Any:
            if not isinstance(value, python_type):
                raise mismatch(value, schema, name)
            try:
                stored = to_stored(value)
            except DataError as error:
                raise DataError(f"the field {name!r}: {error}") from None
            if form in ("base64", ""):
                return base64.b64encode(stored).decode() if form else stored
            return _number(value) if form == "number" else _text(value)

        return encode_logical
    if style.is_plain(schema):
        read = _interval if schema.name == _INTERVAL else reader_of(LOGICAL[schema.name])

        def encode_plain(value: Any) -> Any:
            check(value)
            with suppress(ValueError):  # an infinite time, or one that ISO 8601 lacks, stays a number
                return _text(read(value))
            return value

        return encode_plain
    if schema.type in (SchemaType.FLOAT32, SchemaType.FLOAT64):

        def encode_float(value: Any) -> Any:
            if isinstance(made := float_to_json(check(value)), str) and style.rejects_nan:
                raise DataError(
                    f"the field {name!r} is {value}, which is no number in JSON. AvroConverter can write it"
                )
            return made

        return encode_float
    if schema.type is SchemaType.BYTES:
        return lambda value: base64.b64encode(check(value)).decode()
    if schema.type is SchemaType.ARRAY:
        element = encoder(schema.element, style, name)
        return lambda value: [element(v) for v in check(value)]
    if schema.type is SchemaType.MAP:
        key, element = encoder(schema.key, style, name), encoder(schema.element, style, name)
        if schema.key is not None and schema.key.type is SchemaType.STRING and not schema.key.optional:
            return lambda value: {key(k): element(v) for k, v in check(value).items()}
        return lambda value: [[key(k), element(v)] for k, v in check(value).items()]
    if schema.type is SchemaType.STRUCT:
        fields = [(f.name, encoder(f.schema, style, f.name)) for f in schema.fields]
        return lambda value: {n: convert(check(value).get(n)) for n, convert in fields}
    return check


def _interval(microseconds: int) -> timedelta:
    if abs(microseconds) >= 2**63 - 1:
        raise ValueError("the interval is infinite")
    return timedelta(microseconds=microseconds)


def _text(value: Any) -> str:
    if isinstance(value, timedelta):
        return str(msgspec.to_builtins(value))
    return f"{value:f}" if isinstance(value, Decimal) else str(value.isoformat())


def _number(value: Decimal) -> str:
    """Wrap a decimal as a marked string that `write_json` unwraps, since `json` writes at most 17 digits."""
    return f"{_MARK}{value:f}" if value.is_finite() else str(value)


_MARK: Final = secrets.token_hex()
"""A prefix that no string in a record has."""
_WRAPPED_NUMBER: Final = re.compile(f'"{_MARK}([^"]+)"')


def decoder(schema: Schema | None, name: str = "", *, keep_null: bool = False) -> Convert:
    """Return a function that converts parsed JSON to a value of the schema, or raises DataError on a mismatch."""
    if schema is None:
        return same
    return _with_default(_decoder(schema, name, keep_null), None if keep_null else schema.default, schema, name)


def _decoder(schema: Schema, name: str, keep_null: bool) -> Convert:
    check = checker(schema, name)
    if (logical := plain_form(schema)) is not None:
        _, _, from_plain = logical
        if schema.name == DECIMAL_NAME:
            return _decimal_decoder(schema, from_plain, name)
        return lambda value: from_plain(check(value))
    if schema.type in (SchemaType.FLOAT32, SchemaType.FLOAT64):
        return lambda value: float(value) if value in ("NaN", "Infinity", "-Infinity") else float(check(value))
    if schema.type is SchemaType.BYTES:
        return lambda value: _from_base64(value, schema, name)
    if schema.type is SchemaType.ARRAY:
        element = decoder(schema.element, name, keep_null=keep_null)
        return lambda value: [element(v) for v in check(value)]
    if schema.type is SchemaType.MAP:
        key = decoder(schema.key, name, keep_null=keep_null)
        element = decoder(schema.element, name, keep_null=keep_null)

        def decode_map(value: Any) -> Any:
            if isinstance(value, list) and all(isinstance(pair, list) and len(pair) == 2 for pair in value):
                return {key(k): element(v) for k, v in value}
            return {key(k): element(v) for k, v in check(value).items()}

        return decode_map
    if schema.type is SchemaType.STRUCT:
        fields = [(f.name, decoder(f.schema, f.name, keep_null=keep_null)) for f in schema.fields]
        return lambda value: {n: convert(check(value).get(n)) for n, convert in fields}
    return check


def _from_base64(value: Any, schema: Schema, name: str) -> bytes:
    try:
        return base64.b64decode(value, validate=True)
    except (TypeError, ValueError, binascii.Error):
        raise mismatch(value, schema, name) from None


class Number(float):
    """A JSON number that keeps its text, for a field that turns out to be a decimal."""

    def __init__(self, text: str) -> None:
        self.text = text


def _decimal_decoder(schema: Schema, from_bytes: Convert, name: str) -> Convert:
    def decode(value: Any) -> Decimal:
        if isinstance(value, str):
            found: Decimal = from_bytes(_from_base64(value, schema, name))
            return found
        if isinstance(value, int | float) and not isinstance(value, bool):
            return Decimal(value.text if isinstance(value, Number) else repr(value))
        raise mismatch(value, schema, name)

    return decode


def _plain(value: Any) -> Any:
    """Convert a type that `json` cannot serialize."""
    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    if isinstance(value, datetime | time_of_day):
        ms, rest = divmod(nanoseconds := nanoseconds_of(value), MS)
        return _number(Decimal(nanoseconds) / MS) if rest else ms
    if isinstance(value, date):
        return days_of(value)
    if isinstance(value, Decimal):
        return _number(value)
    raise DataError(f"a value without a schema has {type(value).__name__}, which JSON cannot represent")


def _without_infinity(value: Any) -> Any:
    if isinstance(value, float):
        return float_to_json(value)
    if isinstance(value, Mapping):
        return {k: _without_infinity(v) for k, v in value.items()}
    return [_without_infinity(v) for v in value] if isinstance(value, list | tuple) else value


_encode = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False, allow_nan=False, default=_plain).encode


def write_json(value: Any) -> bytes:
    """Serialize a value as compact JSON in UTF-8.

    Raises:
        DataError: The value cannot be represented.
    """
    try:
        text = _encode(value)
    except ValueError:
        text = json.dumps(_without_infinity(value), separators=(",", ":"), ensure_ascii=False, default=_plain)
    except (TypeError, RecursionError) as error:
        raise DataError(f"a value cannot be represented in JSON: {error}") from None
    if _MARK in text:
        text = _WRAPPED_NUMBER.sub(r"\1", text)
    try:
        return text.encode()
    except UnicodeEncodeError as error:
        raise DataError(f"a string cannot be encoded as UTF-8: {error.reason}") from None


def read_json(data: bytes, parse_float: type[float] | None = None) -> Any:
    """Parse JSON.

    Raises:
        DataError: The JSON is malformed, or nested deeper than `DEPTH_MAX`: transforms and sinks walk values
            recursively.
    """
    try:
        found = json.loads(data, parse_float=parse_float)
    except (ValueError, RecursionError) as error:
        raise DataError(f"the bytes are not valid JSON: {error}") from None
    if len(data) > 2 * DEPTH_MAX and data.count(b"[") + data.count(b"{") > DEPTH_MAX and _is_too_deep(found):
        raise DataError(f"the JSON has more than {DEPTH_MAX} levels")
    return found


def _is_too_deep(value: Any) -> bool:
    level: list[Any] = [[value]]
    for _ in range(DEPTH_MAX + 1):
        parts = (part.values() if isinstance(part, dict) else part for part in level)
        if not (level := [inner for part in parts for inner in part if isinstance(inner, (dict, list))]):
            return False
    return True
