"""The mapping from MySQL columns to Connect schemas, as in Debezium.

A row comes either from a PyMySQL query or from the binary log, which `rows` decodes to the same values.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import date, datetime, timedelta
from decimal import Decimal
from functools import cached_property
from typing import Any, Final

from ottla.connect.api import (
    BOOLEAN,
    BYTES,
    FLOAT32,
    FLOAT64,
    INT8,
    INT16,
    INT32,
    INT64,
    STRING,
    DataError,
    Schema,
    array,
    optional,
)
from ottla.connect.connectors.changes import envelope
from ottla.connect.connectors.changes.envelope import Converter, Shortcut, named, source_schema
from ottla.connect.connectors.changes.types import (
    EPOCH,
    GEOMETRY,
    JSON,
    MICROSECOND,
    POINT,
    ZONED,
    Modes,
    clock_text,
    enum_schema,
    timestamp_unit_us,
    zero,
)
from ottla.connect.convert.json_values import encoder

SOURCE: Final = source_schema(
    "mysql",
    table=optional(STRING),
    server_id=INT64,
    gtid=optional(STRING),
    file=STRING,
    pos=INT64,
    row=INT32,
    thread=optional(INT64),
    query=optional(STRING),
)
_INTEGERS: Final[Mapping[str, tuple[Schema, Schema]]] = {  # signed, unsigned
    "tinyint": (INT8, INT16),
    "smallint": (INT16, INT32),
    "mediumint": (INT32, INT32),
    "int": (INT32, INT64),
    "bigint": (INT64, INT64),
}
_TEXTS: Final = frozenset({"char", "varchar", "tinytext", "text", "mediumtext", "longtext", "uuid", "inet4", "inet6"})
GEOMETRIES: Final = ("geometry", "point", "linestring", "polygon", "multipoint", "multilinestring", "multipolygon",
                     "geometrycollection", "geomcollection")  # fmt: skip
_DATES: Final = ("date", "datetime", "timestamp")
_BINARIES: Final = frozenset({"binary", "varbinary", "tinyblob", "blob", "mediumblob", "longblob"})
NOW: Final = "\0now"
"""The default CURRENT_TIMESTAMP."""


@dataclass(frozen=True)
class Column:
    """A column from `information_schema.columns`. `column_type` is the full type, such as `enum('a','b')`."""

    name: str
    data_type: str
    column_type: str
    nullable: bool
    charset: str | None = None
    modes: Modes = field(default_factory=Modes)
    default: str | None = None
    """The default as unquoted text, or `NOW`."""
    is_padded: bool = False
    """Whether a TIMESTAMP keeps the trailing zeros of its fraction, as in Debezium's streamed records."""
    is_auto_increment: bool = False
    is_row_end: bool = False
    """Whether this is the end of the period in a system-versioned table of MariaDB."""

    @property
    def unsigned(self) -> bool:
        return "unsigned" in self.column_type.rpartition(")")[2]

    @cached_property
    def members(self) -> tuple[str, ...]:
        """The values of an ENUM or SET, in their order."""
        found = re.findall(r"'((?:[^']|'')*)'", self.column_type)
        return tuple(text.replace("''", "'").replace("\\\\", "\\") for text in found)

    @cached_property
    def arguments(self) -> tuple[int, ...]:
        found = re.search(r"\(([\d,]+)\)", self.column_type)
        return tuple(int(part) for part in found[1].split(",")) if found else ()

    @property
    def selection(self) -> str:
        """The column's SELECT expression. The server rounds FLOAT to six digits unless it is used in arithmetic."""
        quoted = quote(self.name)
        return {"float": f"{quoted} + 0E0", "vector": f"CAST({quoted} AS BINARY)"}.get(self.data_type, quoted)

    @cached_property
    def schema(self) -> Schema:
        return replace(self._described[0], optional=self.nullable, default=self._default())

    def _default(self) -> Any:
        schema, convert = self._described
        if self.default is None or schema.type in ("struct", "array"):
            return None
        if self.data_type == "timestamp":
            if self.default == NOW and self.nullable:
                return None
            convert = ZONED[1]
        with suppress(
            ValueError, ArithmeticError, DataError
        ):  # the default is an expression or a zero date, or the column's type has changed since
            value = _parsed(self, self.default)
            value = convert(value) if convert else value
            encoder(schema)(value)
            return value
        return zero(schema) if self.data_type in _DATES and not self.nullable else None

    @cached_property
    def shortcut(self) -> Shortcut | None:
        unit: Any = timestamp_unit_us(self.schema) * MICROSECOND
        return (datetime, [EPOCH.__rsub__, unit.__rfloordiv__]) if unit else None  # type: ignore[attr-defined]

    @cached_property
    def convert(self) -> Converter | None:
        """The function from a driver value to a schema value. None if no conversion is needed."""
        plain = self._described[1]
        if plain is None:
            return None
        if self.data_type not in _DATES:
            return lambda value: None if value is None else plain(value)
        invalid = None if self.nullable else zero(self._described[0])  # a date such as 0000-00-00 arrives as a string
        return lambda value: invalid if value is None or type(value) is str else plain(value)

    @cached_property
    def _described(self) -> tuple[Schema, Converter | None]:
        kind = self.data_type
        if kind == "bigint" and self.unsigned and self.modes.is_unsigned_precise:
            return self.modes.decimal_type(20, 0)
        if kind in _INTEGERS:
            return _INTEGERS[kind][self.unsigned], None
        if kind in _TEXTS:
            return STRING, None
        if kind == "decimal":
            schema, convert = self.modes.decimal_type(*(*self.arguments, 0)[:2])
            return schema, None if self.modes.decimal == "precise" else convert
        if kind == "float" and len(self.arguments) < 2:
            return FLOAT32, shortest_single
        if kind in ("float", "double"):
            return FLOAT64, None
        if kind == "bit":
            bits = self.arguments[0] if self.arguments else 1
            if bits == 1:
                return BOOLEAN, any
            return named(BYTES, "data.Bits", length=str(bits)), lambda v: v[::-1]
        if kind in (*_DATES, "time", "year"):
            return self._time()
        if kind == "json":
            return JSON, None
        if kind in ("enum", "set"):
            return enum_schema("data.Enum" if kind == "enum" else "data.EnumSet", self.members), None
        if kind in GEOMETRIES:
            return (POINT, _point) if kind == "point" else (GEOMETRY, lambda v: _geometry(v) | {"extensions": None})
        if kind == "vector":
            return named(array(FLOAT32), "data.FloatVector"), _vector
        schema, convert = self.modes.binary_type()  # binary types, and any type that is not known here
        return schema, lambda value: convert(value if isinstance(value, bytes) else str(value).encode())

    def _time(self) -> tuple[Schema, Converter | None]:
        digits = (self.arguments or (0,))[0]
        match self.data_type:
            case "year":
                return named(INT32, "time.Year"), int
            case "timestamp" if self.is_padded and digits:
                schema = self.modes.zoned_schema(digits)
                return schema, lambda value: value.isoformat(timespec="microseconds")[: 20 + digits] + "Z"
            case "timestamp":  # the schema is that of the padded form, so that a table has only one
                return self.modes.zoned_schema(digits), ZONED[1]
            case "date":
                return self.modes.date_type()
            case "time":
                return self.modes.time_type(6)
        return self.modes.timestamp_type(digits)

    def key_value(self, text: Any) -> Any:
        """Invert `key_text`, for use in a query condition."""
        if self.data_type in _BINARIES:
            return bytes.fromhex(text)
        return Decimal(text) if self.data_type == "decimal" else text


Table = envelope.Table[Column]


def quote(name: str) -> str:
    """Quote an identifier for MySQL."""
    return "`" + name.replace("`", "``") + "`"


def _parsed(column: Column, text: str) -> Any:
    """Convert the text of a default to the value that a query would return."""
    kind, data = column.data_type, None
    if found := re.fullmatch(r"b'([01]*)'|0x([0-9a-fA-F]*)", text):
        data = bytes.fromhex(found[2]) if found[1] is None else int("0" + found[1], 2).to_bytes(8)
    if kind == "bit":
        return (int(text) if data is None else int.from_bytes(data)).to_bytes(((column.arguments or (1,))[0] + 7) // 8)
    if kind in _BINARIES:
        size = (column.arguments or (1,))[0] if kind == "binary" else 0
        return (text.encode() if data is None else data).ljust(size, b"\0")
    if kind in _DATES:
        moment = EPOCH if text == NOW else datetime.fromisoformat(text)
        return date(moment.year, moment.month, moment.day) if kind == "date" else moment
    if kind == "time":
        hours, minutes, seconds = map(float, [*text.lstrip("-").split(":"), "0", "0"][:3])
        return timedelta(hours=hours, minutes=minutes, seconds=seconds) * (-1 if text.startswith("-") else 1)
    if kind == "decimal":
        return Modes().decimal_type(*(*column.arguments, 0)[:2])[1](text)
    if kind in _INTEGERS or kind == "year":
        return int(Decimal(text))
    return float(text) if kind in ("float", "double") else text


def _vector(value: bytes) -> list[float]:
    return [shortest_single(number) for (number,) in struct.iter_unpack("<f", value)]


def _geometry(value: bytes) -> dict[str, Any]:
    return {"wkb": value[4:], "srid": int.from_bytes(value[:4], "little") or None}


def _point(value: bytes) -> dict[str, Any]:
    x, y = struct.unpack_from("<dd", value, 9)
    return {"x": x, "y": y, **_geometry(value)}


def shortest_single(value: float) -> float:
    """Return the shortest decimal number that rounds to the same single-precision value."""
    single = struct.pack("f", value)
    for digits in (6, 7, 8):
        with suppress(OverflowError):
            if struct.pack("f", short := float(f"{value:.{digits}g}")) == single:
                return short
    return float(f"{value:.9g}")


def key_text(value: Any) -> Any:
    """Convert a key value to a JSON-compatible form. See `Column.key_value`."""
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, timedelta):
        return clock_text(value // MICROSECOND)
    return value if isinstance(value, int | str) else str(value)
