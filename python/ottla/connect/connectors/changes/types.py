"""Debezium's logical types for decimals, dates and times, each as a schema and a converter from Python values."""

from __future__ import annotations

import json
from base64 import b64encode, urlsafe_b64encode
from binascii import hexlify
from collections.abc import Iterable
from dataclasses import dataclass, replace
from datetime import UTC, date, datetime, time, timedelta
from decimal import Context, Decimal
from hashlib import md5
from typing import Any, Final
from uuid import UUID

from ottla._schemas.logical import DIGITS, LOGICAL
from ottla._schemas.types import US
from ottla.connect.api import (
    BYTES,
    DATE,
    DECIMAL,
    FLOAT64,
    INT32,
    INT64,
    STRING,
    TIME,
    TIMESTAMP,
    Schema,
    SchemaType,
    map_of,
    optional,
    struct,
)
from ottla.connect.connectors.changes.envelope import Converter, named
from ottla.connect.convert.logical import days_of, decimal_of, plain_form, scale_of, time_of, unscaled
from ottla.connect.schema import DATE_NAME, DECIMAL_NAME, PRECISION, TIME_NAME, TIMESTAMP_NAME

Type = tuple[Schema, Converter]

EPOCH: Final = datetime(1970, 1, 1)
MICROSECOND: Final = timedelta(microseconds=1)
MILLISECOND: Final = timedelta(milliseconds=1)
_EXACT: Final = Context(prec=200_000)


def timestamp_unit_us(schema: Schema) -> int:
    """Return the unit of a timestamp without a time zone. It is 0 for nanoseconds and for other schemas."""
    logical = LOGICAL.get(schema.name)
    return logical.unit_ns // US if logical and logical.kind == "local-timestamp" else 0


def iso(value: datetime) -> str:
    """Format a time as ISO 8601 in UTC, without trailing zeros. A naive datetime is treated as UTC."""
    text = (value.astimezone(UTC).replace(tzinfo=None) if value.tzinfo else value).isoformat()
    return (text.rstrip("0") if value.microsecond else text) + "Z"


def clock_text(microseconds: int) -> str:
    """Format an SQL time, which may be negative or longer than a day."""
    seconds, fraction = divmod(abs(microseconds), 1_000_000)
    return f"{'-' * (microseconds < 0)}{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}.{fraction:06}"


JSON: Final = named(STRING, "data.Json")
ZONED: Final[Type] = named(STRING, "time.ZonedTimestamp"), iso
POINT: Final = replace(
    named(struct({"x": FLOAT64, "y": FLOAT64, "wkb": optional(BYTES), "srid": optional(INT32)}), "data.geometry.Point"),
    doc="Geometry (POINT)",
)
GEOMETRY: Final = replace(
    struct({"wkb": BYTES, "srid": optional(INT32), "extensions": optional(map_of(STRING, STRING))}),
    name="io.debezium.data.geometry.Geometry",
    version=2,
    doc="Geometry",
)
_VARIABLE_SCALE: Final = replace(
    named(struct({"scale": INT32, "value": BYTES}), "data.VariableScaleDecimal"), doc="Variable scaled decimal"
)
_ZEROS: Final = {
    DECIMAL_NAME: Decimal(0),
    DATE_NAME: date(1970, 1, 1),
    TIME_NAME: time(),
    TIMESTAMP_NAME: EPOCH.replace(tzinfo=UTC),
    "io.debezium.time.ZonedTimestamp": "1970-01-01T00:00:00Z",
    "io.debezium.time.IsoTimestamp": "1970-01-01T00:00:00Z",
    "io.debezium.time.IsoDate": "1970-01-01Z",
    "io.debezium.time.IsoTime": "00:00:00Z",
    "io.debezium.time.ZonedTime": "00:00:00Z",
}


def _variable_scale(value: Any) -> dict[str, Any]:
    number = Decimal(value).normalize(_EXACT)
    scale = max(0, -int(number.as_tuple().exponent))
    return {"scale": scale, "value": unscaled(number, scale)}


@dataclass(frozen=True)
class Modes:
    """`time.precision.mode` and the settings named `*.handling.mode`."""

    decimal: str = "precise"
    time: str = "adaptive"
    binary: str = "bytes"
    interval: str = "numeric"
    hstore: str = "json"
    is_unsigned_precise: bool = False
    is_unknown_binary: bool = False
    money_scale: int = 2
    names_digits: bool = False

    def zoned_schema(self, digits: int) -> Schema:
        """Return the schema for text whose fraction is padded to `digits`. Streams needs them to hash such a key."""
        return replace(ZONED[0], parameters={DIGITS: str(digits)}) if self.names_digits and digits != 6 else ZONED[0]

    def decimal_type(self, precision: int | None, scale: int | None) -> Type:
        """Return the type for a `Decimal` or a decimal string. Without `scale`, the scale varies by value."""
        if self.decimal == "double":
            return FLOAT64, float
        if self.decimal == "string":
            return STRING, lambda value: format(Decimal(value), "f")
        if scale is None:
            return _VARIABLE_SCALE, _variable_scale
        parameters, unit = {"scale": str(scale)}, Decimal(1).scaleb(-scale)
        if precision is not None:
            parameters[PRECISION] = str(precision)
        return replace(DECIMAL(scale), parameters=parameters), lambda value: _EXACT.quantize(Decimal(value), unit)

    def date_type(self) -> Type:
        """Return the type for a `date`."""
        if self.time == "isostring":
            return named(STRING, "time.IsoDate"), lambda value: f"{value}Z"
        return (DATE, lambda value: value) if self.time == "connect" else (named(INT32, "time.Date"), days_of)

    def time_type(self, digits: int) -> Type:
        """Return the type for a `timedelta` since midnight with `digits` fractional digits."""
        if self.time == "isostring":
            return named(STRING, "time.IsoTime"), lambda value: iso(EPOCH + value).partition("T")[2]
        if self.time == "connect":  # the converter rejects a time outside one day
            return TIME, lambda value: time_of(value // MILLISECOND) if value.days == 0 else value
        if self.time == "nanoseconds":
            return named(INT64, "time.NanoTime"), lambda value: value // MICROSECOND * 1000
        if digits <= 3 and self.time == "adaptive":
            return named(INT32, "time.Time"), lambda value: value // MILLISECOND
        return named(INT64, "time.MicroTime"), lambda value: value // MICROSECOND

    def timestamp_type(self, digits: int) -> Type:
        """Return the type for a naive `datetime` with `digits` fractional digits."""
        if self.time == "isostring":
            return named(STRING, "time.IsoTimestamp"), iso
        if self.time == "connect":
            return TIMESTAMP, lambda value: value.replace(tzinfo=UTC)
        if self.time == "nanoseconds":
            return named(INT64, "time.NanoTimestamp"), lambda value: (value - EPOCH) // MICROSECOND * 1000
        if digits <= 3 and self.time != "microseconds":
            return named(INT64, "time.Timestamp"), lambda value: (value - EPOCH) // MILLISECOND
        return named(INT64, "time.MicroTimestamp"), lambda value: (value - EPOCH) // MICROSECOND

    def binary_type(self) -> Type:
        """Return the type for `bytes`."""
        if self.binary == "bytes":
            return BYTES, bytes
        encoders: dict[str, Converter] = {"base64": b64encode, "base64-url-safe": urlsafe_b64encode, "hex": hexlify}
        encode = encoders[self.binary]
        return STRING, lambda value: encode(value).decode()


def enum_schema(name: str, members: Iterable[str]) -> Schema:
    """Return the schema `data.Enum` or `data.EnumSet`."""
    return named(STRING, name, allowed=",".join(member.replace(",", "\\,") for member in members))


def zero(schema: Schema) -> Any:
    """Return Debezium's substitute for a missing or invalid value in a required field."""
    if schema.default is not None:
        return schema.default
    if schema.type is SchemaType.STRUCT:
        return {field.name: None if field.schema.optional else zero(field.schema) for field in schema.fields} | (
            {"value": b"\0"} if schema.name == _VARIABLE_SCALE.name else {}
        )
    by_type = {"string": "", "bytes": b"", "boolean": False, "float": 0.0, "double": 0.0, "array": [], "map": {}}
    return _ZEROS.get(schema.name or "", by_type.get(schema.type, 0))


def unavailable_json(placeholder: str) -> str:
    """Return the form of `unavailable` for a JSON column that readers can parse. Debezium writes the bare text."""
    return json.dumps(unavailable(map_of(STRING, STRING), placeholder))


def unavailable(schema: Schema, placeholder: str) -> Any:
    """Return the value of a schema that stands for an unchanged large value, which the log omits.

    A `placeholder` that starts with `hex:` is a byte string. Arrays of numbers have one element for each byte.
    """
    data = bytes.fromhex(placeholder[4:]) if placeholder.startswith("hex:") else placeholder.encode()
    text, element = data.decode(errors="replace"), schema.element
    if schema.type is SchemaType.ARRAY and element is not None:
        if element.name == "io.debezium.data.Uuid":
            return [str(UUID(bytes=md5(data, usedforsecurity=False).digest(), version=3))]
        if element.type is SchemaType.BOOLEAN:
            return [bool(byte >> bit & 1) for byte in data for bit in range(8)]
        if element.type in (SchemaType.STRING, SchemaType.BYTES, SchemaType.STRUCT, SchemaType.MAP):
            return [unavailable(element, placeholder)]
        logical = plain_form(element)
        return [logical[2](byte) if logical else byte for byte in data]
    if schema.type is SchemaType.STRUCT:
        return zero(schema) | {name: data for name in ("value", "wkb") if name in schema.field_schemas}
    if schema.name == DECIMAL_NAME:
        return decimal_of(data, scale_of(schema))
    return {"string": text, "bytes": data, "map": {text: text}}.get(schema.type)
