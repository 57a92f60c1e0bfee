"""Decoders for the row images of the binary log, which produce the values that a query would return.

The native reader steps over the columns that are not captured without decoding them.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Callable, Sequence
from ipaddress import IPv4Address, IPv6Address
from typing import Any, Final
from uuid import UUID

from ottla._native import MySqlRows
from ottla.connect.api import ConnectError
from ottla.connect.connectors.mysql import json_binary
from ottla.connect.connectors.mysql.charsets import Decode
from ottla.connect.connectors.mysql.columns import Column
from ottla.connect.connectors.mysql.numbers import decimal_decoder, time_decoder
from ottla.connect.connectors.mysql.table_map import Logged

ReadImage = Callable[[bytes, int], tuple[tuple[Any, ...], int]]
"""Decodes the image at an index of an event, and returns its captured values with the index after it."""
Field = tuple[str | None, int, str, Any]
"""A column's name if it is captured, and its `Decoder`. A negative size is that of the value's length."""

_INTEGERS: Final = {"tinyint": 1, "smallint": 2, "mediumint": 3, "int": 4, "bigint": 8}
PACKED: Final[dict[str, Callable[[bytes], object]]] = {
    "uuid": lambda data: UUID(bytes=data.ljust(16, b"\0")),
    "inet4": lambda data: IPv4Address(data.ljust(4, b"\0")),
    "inet6": lambda data: IPv6Address(data.ljust(16, b"\0")),
}
"""MariaDB's types that the log stores as BINARY."""


def field_of(logged: Logged, column: Column | None, charset: Callable[[str], Decode]) -> Field:
    """Return how to read a column. `column` is None if it is not captured.

    Raises:
        ConnectError: The storage type is not supported.
    """
    name, kind, unsigned = column.name if column else None, logged.kind, bool(column and column.unsigned)
    members = column.members if column and kind in ("enum", "set") else ()
    if kind in _INTEGERS:
        return name, _INTEGERS[kind], "unsigned" if unsigned else "signed", None
    match kind:
        case "float" | "double":
            layout = struct.Struct("<" + kind[0])
            return name, layout.size, "bytes", lambda data: layout.unpack(data)[0]
        case "decimal":
            return name, *decimal_decoder(*logged.arguments)
        case "bit":
            return name, (logged.arguments[0] + 7) // 8, "bytes", None
        case "year":
            return name, 1, "bytes", lambda data: data[0] and data[0] + 1900
        case "date" | "datetime" | "timestamp" | "time":
            return name, *time_decoder(kind, (*logged.arguments, 0)[0])
        case "enum":
            labels = "", *members
            return name, logged.size, "bytes", lambda data: labels[int.from_bytes(data, "little")]
        case "set":
            return name, logged.size, "bytes", lambda data: _chosen(int.from_bytes(data, "little"), members)
        case "char" | "varchar" | "text" | "json" | "geometry" | "vector" | "array":
            size = -1 - (logged.size > 255) if kind.endswith("char") else -logged.size
            decode = _content(column, charset)
            if logged.is_compressed:
                return name, size, "bytes", lambda data: decode(_decompressed(data))
            return (name, size, "text", None) if decode is bytes.decode else (name, size, "bytes", decode)
    raise ConnectError(
        f"The column {name or logged.name} has the storage type {kind}, which this connector cannot read. "
        "ALTER TABLE ... FORCE upgrades pre-5.6 time columns; otherwise put the table in table.exclude.list."
    )


def _decompressed(data: bytes) -> bytes:
    """Unpack a COMPRESSED value. Its header is 0, or has the size of a length and a flag for deflate without zlib."""
    if not data or not data[0]:
        return data[1:]
    return zlib.decompress(data[1 + (data[0] & 7) :], -zlib.MAX_WBITS if data[0] & 8 else zlib.MAX_WBITS)


def _chosen(mask: int, members: Sequence[str]) -> str:
    return ",".join(member for bit, member in enumerate(members) if mask >> bit & 1)


def _content(column: Column | None, charset: Callable[[str], Decode]) -> Callable[[bytes], Any]:
    if column is None:
        return bytes
    if column.data_type == "json":
        return json_binary.decode
    if unpack := PACKED.get(column.data_type):
        return lambda data: str(unpack(data))
    if column.data_type == "binary":  # the log omits trailing zeros
        return lambda data: data.ljust((column.arguments or (1,))[0], b"\0")
    return charset(column.charset) if column.charset and column.data_type.endswith(("char", "text")) else bytes


def image_reader(fields: Sequence[Field]) -> ReadImage:
    """Return the decoder for images with these columns."""
    return MySqlRows([(size, "skip" if name is None else kind, detail) for name, size, kind, detail in fields]).image
