"""PURE. MySQL's columns as Connect's schemas, in Debezium's terms.

A row comes in two ways: from a query, as PyMySQL returns it, and from the binary log, as mysql-replication decodes it.
`Column.convert` makes the same value of both.
"""

from __future__ import annotations

import json
import re
import struct
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from decimal import Decimal
from functools import cached_property
from typing import Any, Final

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
from ottla.connect.connectors.changes.types import JSON, ZONED, Modes, named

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
_TEXTS: Final = frozenset({"char", "varchar", "tinytext", "text", "mediumtext", "longtext"})
_BINARIES: Final = frozenset({"binary", "varbinary", "tinyblob", "blob", "mediumblob", "longblob"})


@dataclass(frozen=True)
class Column:
    """A column as `information_schema.columns` describes it: `column_type` is its whole type, `enum('a','b')`."""

    name: str
    data_type: str
    column_type: str
    nullable: bool
    charset: str | None = None
    modes: Modes = field(default_factory=Modes)

    @property
    def unsigned(self) -> bool:
        return "unsigned" in self.column_type

    @cached_property
    def members(self) -> tuple[str, ...]:
        """The values of an ENUM or SET, in their order."""
        found = re.findall(r"'((?:[^']|'')*)'", self.column_type)
        return tuple(text.replace("''", "'") for text in found)

    @cached_property
    def _arguments(self) -> tuple[int, ...]:
        found = re.search(r"\(([\d,]+)\)", self.column_type)
        return tuple(int(part) for part in found[1].split(",")) if found else ()

    @property
    def selection(self) -> str:
        """How a query asks for it. FLOAT comes with six digits only, unless it is computed with."""
        quoted = quote(self.name)
        return f"{quoted} + 0E0" if self.data_type == "float" else quoted

    @cached_property
    def schema(self) -> Schema:
        return optional(self._described[0]) if self.nullable else self._described[0]

    @cached_property
    def convert(self) -> Converter | None:
        """Makes the value of the schema; None: it is already."""
        plain = self._described[1]
        if plain is None:
            return None
        missing = None if self.nullable else _zero(self._described[0])
        if self.data_type in ("date", "datetime", "timestamp"):  # PyMySQL returns what is no date, 0000-00-00, as text
            return lambda value: missing if value is None or isinstance(value, str) else plain(value)
        return lambda value: missing if value is None else plain(value)

    @cached_property
    def _described(self) -> tuple[Schema, Converter | None]:
        kind = self.data_type
        if kind in _INTEGERS:
            return _INTEGERS[kind][self.unsigned], None
        if kind in _TEXTS:
            return STRING, None
        if kind == "binary":  # the log leaves out the zeros at the end
            size = self._arguments[0] if self._arguments else 1
            return BYTES, lambda value: _bytes(value).ljust(size, b"\0")
        if kind in _BINARIES:
            return BYTES, _bytes
        if kind == "decimal":
            return self.modes.decimal_type(*(*self._arguments, 0)[:2])
        if kind == "float":
            return FLOAT32, _single
        if kind == "double":
            return FLOAT64, float
        if kind == "bit":
            bits = self._arguments[0] if self._arguments else 1
            if bits == 1:
                return BOOLEAN, lambda value: _bits(value) != 0
            size = (bits + 7) // 8
            return named(BYTES, "data.Bits", length=str(bits)), lambda v: _bits(v).to_bytes(size, "little")
        if kind in ("date", "datetime", "timestamp", "time", "year"):
            return self._time()
        if kind == "json":
            return JSON, _json
        if kind == "enum":
            return named(STRING, "data.Enum", allowed=",".join(self.members)), str
        if kind == "set":
            order = {member: index for index, member in enumerate(self.members)}
            schema = named(STRING, "data.EnumSet", allowed=",".join(self.members))
            return schema, lambda v: v if isinstance(v, str) else ",".join(sorted(v, key=lambda m: order.get(m, 0)))
        return BYTES, _bytes  # geometries, and what is to come: as the server has them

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
        return self.modes.timestamp_type((self._arguments or (0,))[0])

    def key_text(self, value: Any) -> Any:
        """A value of a key, as a query returns it, in a form that JSON can hold; see `key_value`."""
        if isinstance(value, bytes):
            return value.hex()
        return value if isinstance(value, int | str) else str(value)

    def key_value(self, text: Any) -> Any:
        """What `key_text` was made of, for a query's condition."""
        if self.data_type in _BINARIES or self.data_type == "bit":
            return bytes.fromhex(text)
        return Decimal(text) if self.data_type == "decimal" else text


Table = envelope.Table[Column]


def quote(name: str) -> str:
    """A name as MySQL's SQL has it."""
    return "`" + name.replace("`", "``") + "`"


def _zero(schema: Schema) -> Any:
    """What a column that cannot be null has where the server has a value that is none, like 0000-00-00."""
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


def _single(value: Any) -> float:
    """The nearest single: a query returns a double."""
    return float(struct.unpack("f", struct.pack("f", value))[0])


def _bits(value: Any) -> int:
    return int(value, 2) if isinstance(value, str) else int.from_bytes(value, "big")


def _json(value: Any) -> str:
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False, default=_json_text)


def _json_text(value: Any) -> Any:
    return value.decode() if isinstance(value, bytes) else str(value)
