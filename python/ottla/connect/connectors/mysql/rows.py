"""Decoders for binary log row images, which produce the values that a query would return.

mysql-replication parses the protocol and the table maps. Its row decoding alters values (negative times, UTF-16, the
year 0, JSON null: see findings/), so the images are decoded here. Source: MySQL's rows_event.h.
"""

from __future__ import annotations

import codecs
import json
import struct
from collections.abc import Callable, Sequence
from dataclasses import replace
from datetime import date, datetime, timedelta
from decimal import Decimal
from ipaddress import IPv4Address, IPv6Address
from typing import Any, Final
from uuid import UUID

from pymysqlreplication.json_binary import parse_json
from pymysqlreplication.util.bytes import parse_decimal_from_bytes

from ottla.connect.api import ConnectError
from ottla.connect.connectors.changes.envelope import Row
from ottla.connect.connectors.changes.reader import Reader
from ottla.connect.connectors.changes.types import EPOCH, Modes
from ottla.connect.connectors.mysql.columns import GEOMETRIES, Column

Read = Callable[[Reader], Any]
Logged = Any
"""A table map column, as mysql-replication represents it."""

_TYPES: Final = {
    1: "tinyint", 2: "smallint", 3: "int", 4: "float", 5: "double", 8: "bigint", 9: "mediumint", 10: "date",
    13: "year", 15: "varchar", 16: "bit", 17: "timestamp", 18: "datetime", 19: "time", 245: "json", 246: "decimal",
    247: "enum", 248: "set", 252: "text", 254: "char", 255: "geometry",
}  # fmt: skip
_SIZES: Final = {"tinyint": 1, "smallint": 2, "mediumint": 3, "int": 4, "bigint": 8}
_BINARY: Final = {"varchar": "varbinary", "char": "binary", "text": "blob"}
_PACKED: Final[dict[str, Callable[[bytes], object]]] = {
    "uuid": lambda data: UUID(bytes=data.ljust(16, b"\0")),
    "inet4": lambda data: IPv4Address(data.ljust(4, b"\0")),
    "inet6": lambda data: IPv6Address(data.ljust(16, b"\0")),
}
_CODECS: Final = {
    "utf8mb3": "utf8", "utf8mb4": "utf8", "ucs2": "utf-16-be", "utf16": "utf-16-be", "utf16le": "utf-16-le",
    "utf32": "utf-32-be", "koi8r": "koi8-r", "koi8u": "koi8-u", "eucjpms": "euc-jp", "macce": "mac-latin2",
}  # fmt: skip
_LATIN1: Final = "".join(bytes([n]).decode("cp1252", "ignore") or chr(n) for n in range(256))


def _arguments(logged: Logged) -> tuple[int, ...]:
    return tuple(getattr(logged, name) for name in ("precision", "decimals", "fsp", "bits") if hasattr(logged, name))


def is_stored_as(column: Column, logged: Logged) -> bool:
    """Return whether a column of the current table has the type recorded in the log."""
    kind, stored = column.data_type, _TYPES.get(logged.type)
    if stored in _BINARY:
        return kind.endswith(("char", "binary", "text", "blob")) or kind in _PACKED
    if stored == "geometry":
        return kind in GEOMETRIES
    return kind == stored and _arguments(logged) in ((), column.arguments or (0,))


def column_of(logged: Logged, present: Column | None, modes: Modes) -> Column:
    """Return the column as of the logged change, from a table map with binlog_row_metadata=FULL."""
    kind, arguments = _TYPES.get(logged.type, "unknown"), [*map(str, _arguments(logged))]
    charset = (logged.collation_name or (present and present.charset) or "utf8mb4").partition("_")[0]
    if charset == "binary" and kind in _BINARY:
        if present is not None and present.data_type in _PACKED and kind == "char":
            return replace(present, name=logged.name)
        kind, arguments = _BINARY[kind], [str(getattr(logged, "max_length", 0))]
    elif kind == "geometry" and present is not None and present.data_type in GEOMETRIES:
        kind = present.data_type
    elif kind in ("enum", "set"):
        members = logged.set_values or logged.enum_values[1:]
        arguments = ["'" + member.replace("'", "''").replace("\\", "\\\\") + "'" for member in members]
    whole = f"{kind}({','.join(arguments)}){' unsigned' * logged.unsigned}"
    return Column(logged.name, kind, whole, True, None if charset == "binary" else charset, modes)


def decoder(logged: Logged, column: Column) -> Read:
    """Return the decoder for a column.

    Raises:
        ConnectError: The storage type is not supported.
    """
    match kind := _TYPES.get(logged.type):
        case "tinyint" | "smallint" | "mediumint" | "int" | "bigint":
            size, signed = _SIZES[kind], not column.unsigned
            return lambda data: data.little(size, signed=signed)
        case "float" | "double":
            return lambda data: struct.unpack("<f" if logged.size == 4 else "<d", data.take(logged.size))[0]
        case "decimal":
            size = sum(n // 9 * 4 + (n % 9 + 1) // 2 for n in (logged.precision - logged.decimals, logged.decimals))
            return lambda data: parse_decimal_from_bytes(data.take(size), logged.precision, logged.decimals)
        case "bit":
            return lambda data: data.take(logged.bytes)
        case "year":
            return lambda data: year + 1900 if (year := data.big(1)) else 0
        case "date" | "datetime" | "timestamp" | "time":
            read = {"date": _date, "datetime": _datetime, "timestamp": _timestamp, "time": _time}[kind]
            size = (getattr(logged, "fsp", 0) + 1) // 2
            return lambda data: read(data, size)
        case "enum":
            return lambda data: ("", *column.members)[data.little(logged.size)]
        case "set":
            return lambda data: _members(data.little(logged.size), column.members)
        case None:
            raise ConnectError(
                f"The column {column.name} has the storage type {logged.type}, which this connector cannot read. "
                "ALTER TABLE ... FORCE upgrades pre-5.6 time columns; otherwise put the table in table.exclude.list."
            )
    size, decode = getattr(logged, "length_size", 0) or 1 + (logged.max_length > 255), _content(column)
    return lambda data: decode(data.take(data.little(size)))


def _content(column: Column) -> Callable[[bytes], Any]:
    if column.data_type == "json":
        return lambda data: _json(parse_json(data[0], data[1:])) if data else "null"
    if column.data_type in _PACKED:
        return lambda data: str(_PACKED[column.data_type](data))
    if column.data_type == "binary":  # the log omits trailing zeros
        return lambda data: data.ljust((column.arguments or (1,))[0], b"\0")
    if column.charset is None or not column.data_type.endswith(("char", "text")):
        return bytes
    if column.charset == "latin1":
        return lambda data: codecs.charmap_decode(data, "strict", _LATIN1)[0]
    codec = _CODECS.get(column.charset, column.charset)

    def decode(data: bytes) -> str | bytes:
        try:
            return data.decode(codec)
        except (UnicodeError, LookupError):
            return data  # the converter rejects only this record

    return decode


def _json(value: Any) -> str:
    if isinstance(value, dict):
        return "{" + ", ".join(f"{_json(name)}: {_json(item)}" for name, item in value.items()) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(_json, value)) + "]"
    if isinstance(value, Decimal):
        return format(value, "f")
    return json.dumps(value.decode() if isinstance(value, bytes) else value, ensure_ascii=False, default=str)


def _members(mask: int, members: Sequence[str]) -> str:
    return ",".join(member for bit, member in enumerate(members) if mask >> bit & 1)


def _valid(kind: Any, *parts: int) -> Any:
    """Build a date or datetime. Invalid ones are strings as in a query, since a snapshot compares keys from both."""
    try:
        return kind(*parts)
    except ValueError:
        return ("{:04}-{:02}-{:02}" + " {:02}:{:02}:{:02}.{:06}" * (kind is datetime)).format(*parts)


def _date(data: Reader, _: int) -> Any:
    packed = data.little(3)
    return _valid(date, packed >> 9, packed >> 5 & 15, packed & 31)


def _datetime(data: Reader, size: int) -> Any:
    packed = data.big(5) - (1 << 39)
    clock = packed >> 12 & 31, packed >> 6 & 63, packed & 63, data.big(size) * 100 ** (3 - size)
    return _valid(datetime, *divmod(packed >> 22, 13), packed >> 17 & 31, *clock)


def _timestamp(data: Reader, size: int) -> Any:
    since = timedelta(seconds=data.big(4), microseconds=data.big(size) * 100 ** (3 - size))
    return EPOCH + since if since else _valid(datetime, *[0] * 7)


def _time(data: Reader, size: int) -> Any:
    signed = data.big(3 + size) - (1 << 23 + 8 * size)
    packed, fraction = divmod(abs(signed), 1 << 8 * size)
    found = timedelta(
        hours=packed >> 12, minutes=packed >> 6 & 63, seconds=packed & 63, microseconds=fraction * 100 ** (3 - size)
    )
    return -found if signed < 0 else found


def images(payload: bytes, decoders: Sequence[tuple[str, Read]]) -> list[Row]:
    """Decode the full row images of an event. An update has two per row: before and after."""
    data, found = Reader(payload), list[Row]()
    while data.left:
        nulls = data.little((len(decoders) + 7) // 8)
        found.append({name: None if nulls >> at & 1 else read(data) for at, (name, read) in enumerate(decoders)})
    return found
