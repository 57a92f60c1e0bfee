"""The mapping from MySQL columns to Connect schemas, as in Debezium.

A row comes either from a PyMySQL query or from the binary log, which `rows` decodes to the same values.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from functools import cached_property
from typing import Any, Final

from ottla.connect import api
from ottla.connect.api import (
    BOOLEAN,
    BYTES,
    DATE,
    FLOAT32,
    FLOAT64,
    INT16,
    INT32,
    INT64,
    STRING,
    TIMESTAMP,
    Schema,
    SchemaType,
    optional,
)
from ottla.connect.connectors.changes import envelope
from ottla.connect.connectors.changes.envelope import Converter, source_schema
from ottla.connect.connectors.changes.types import JSON, MICROSECOND, ZONED, Modes, clock_text, named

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
    "tinyint": (INT16, INT16),
    "smallint": (INT16, INT32),
    "mediumint": (INT32, INT32),
    "int": (INT32, INT64),
    "bigint": (INT64, INT64),
}
_TEXTS: Final = frozenset({"char", "varchar", "tinytext", "text", "mediumtext", "longtext", "uuid", "inet4", "inet6"})
GEOMETRIES: Final = ("geometry", "point", "linestring", "polygon", "multipoint", "multilinestring", "multipolygon",
                     "geometrycollection", "geomcollection")  # fmt: skip
_BINARIES: Final = frozenset({"binary", "varbinary", "tinyblob", "blob", "mediumblob", "longblob"})


@dataclass(frozen=True)
class Column:
    """A column from `information_schema.columns`. `column_type` is the full type, such as `enum('a','b')`."""

    name: str
    data_type: str
    column_type: str
    nullable: bool
    charset: str | None = None
    modes: Modes = field(default_factory=Modes)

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
        return f"{quoted} + 0E0" if self.data_type == "float" else quoted

    @cached_property
    def schema(self) -> Schema:
        return optional(self._described[0]) if self.nullable else self._described[0]

    @cached_property
    def convert(self) -> Converter | None:
        """The function from a driver value to a schema value. None if no conversion is needed."""
        plain = self._described[1]
        if plain is None:
            return None
        missing = None if self.nullable else _zero(self._described[0])
        # PyMySQL returns invalid dates such as 0000-00-00 as strings
        if self.data_type in ("date", "datetime", "timestamp"):
            return lambda value: missing if value is None or isinstance(value, str) else plain(value)
        return lambda value: missing if value is None else plain(value)

    @cached_property
    def _described(self) -> tuple[Schema, Converter | None]:
        kind = self.data_type
        if kind == "bigint" and self.unsigned and self.modes.is_unsigned_precise:
            return self.modes.decimal_type(20, 0)
        if kind in _INTEGERS:
            return _INTEGERS[kind][self.unsigned], None
        if kind in _TEXTS:
            return STRING, None
        if kind in _BINARIES:
            return BYTES, _bytes
        if kind == "decimal":
            schema, convert = self.modes.decimal_type(*(*self.arguments, 0)[:2])
            return schema, None if self.modes.decimal == "precise" else convert
        if kind == "float":
            return FLOAT32, _single
        if kind == "double":
            return FLOAT64, None
        if kind == "bit":
            bits = self.arguments[0] if self.arguments else 1
            if bits == 1:
                return BOOLEAN, any
            return named(BYTES, "data.Bits", length=str(bits)), lambda v: v[::-1]
        if kind in ("date", "datetime", "timestamp", "time", "year"):
            return self._time()
        if kind == "json":
            return JSON, None
        if kind == "enum":
            return named(STRING, "data.Enum", allowed=",".join(self.members)), None
        if kind == "set":
            return named(STRING, "data.EnumSet", allowed=",".join(self.members)), None
        if kind in GEOMETRIES:
            point = {"x": FLOAT64, "y": FLOAT64} if kind == "point" else {}
            schema = api.struct({**point, "wkb": BYTES, "srid": optional(INT32)})
            return (
                (named(schema, "data.geometry.Point"), _point)
                if point
                else (named(schema, "data.geometry.Geometry"), _geometry)
            )
        return BYTES, _bytes  # newer types, as raw bytes

    def _time(self) -> tuple[Schema, Converter | None]:
        match self.data_type:
            case "year":
                return named(INT32, "time.Year"), int
            case "timestamp":
                return ZONED
            case "date":
                return self.modes.date_type()
            case "time":
                return self.modes.time_type(6)
        return self.modes.timestamp_type((self.arguments or (0,))[0])

    def key_value(self, text: Any) -> Any:
        """Invert `key_text`, for use in a query condition."""
        if self.data_type in _BINARIES:
            return bytes.fromhex(text)
        return Decimal(text) if self.data_type == "decimal" else text


Table = envelope.Table[Column]


def quote(name: str) -> str:
    """Quote an identifier for MySQL."""
    return "`" + name.replace("`", "``") + "`"


def _zero(schema: Schema) -> Any:
    """Return the substitute for an invalid value, such as 0000-00-00, in a NOT NULL column."""
    if schema == DATE:
        return date(1970, 1, 1)
    if schema == TIMESTAMP:
        return datetime(1970, 1, 1, tzinfo=UTC)
    if schema.name in ("io.debezium.time.ZonedTimestamp", "io.debezium.time.IsoTimestamp"):
        return "1970-01-01T00:00:00Z"
    if schema.name == "io.debezium.time.IsoDate":
        return "1970-01-01Z"
    return {SchemaType.STRING: "", SchemaType.BYTES: b"", SchemaType.BOOLEAN: False}.get(schema.type, 0)


def _bytes(value: Any) -> bytes:
    return value if isinstance(value, bytes) else str(value).encode()


def _geometry(value: bytes) -> dict[str, Any]:
    return {"wkb": value[4:], "srid": int.from_bytes(value[:4], "little") or None}


def _point(value: bytes) -> dict[str, Any]:
    x, y = struct.unpack_from("<dd", value, 9)
    return {"x": x, "y": y, **_geometry(value)}


def _single(value: Any) -> float:
    """Round to single precision, since a query returns a double."""
    return float(struct.unpack("f", struct.pack("f", value))[0])


def key_text(value: Any) -> Any:
    """Convert a key value to a JSON-compatible form. See `Column.key_value`."""
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, timedelta):
        return clock_text(value // MICROSECOND)
    return value if isinstance(value, int | str) else str(value)
