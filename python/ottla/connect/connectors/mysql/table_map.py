"""The table map event, which describes the rows that follow it. Source: the comments of MySQL's rows_event.h."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final

from ottla.connect.connectors.changes.envelope import TableId
from ottla.connect.connectors.changes.reader import Reader

_TYPES: Final = {
    1: "tinyint", 2: "smallint", 3: "int", 4: "float", 5: "double", 8: "bigint", 9: "mediumint", 10: "date",
    13: "year", 15: "varchar", 16: "bit", 17: "timestamp", 18: "datetime", 19: "time", 20: "array", 140: "text",
    141: "varchar", 242: "vector", 245: "json", 246: "decimal", 247: "enum", 248: "set", 252: "text", 254: "char",
    255: "geometry",
}  # fmt: skip
_METADATA_SIZES: Final = {4: 1, 5: 1, 15: 2, 16: 2, 17: 1, 18: 1, 19: 1, 140: 1, 141: 2, 242: 1, 245: 1, 246: 2, 252: 1,
                          253: 2, 254: 2, 255: 1}  # fmt: skip
_NUMERIC: Final = ("tinyint", "smallint", "mediumint", "int", "bigint", "float", "double", "decimal", "year")
_GEOMETRIES: Final = ("geometry", "point", "linestring", "polygon", "multipoint", "multilinestring", "multipolygon",
                      "geometrycollection")  # fmt: skip


@dataclass(slots=True)
class Logged:
    """A column of a table map. The fields from `name` on need binlog_row_metadata=FULL."""

    kind: str
    """The storage type, or its number if it is unknown."""
    size: int
    """The maximum length of a string in bytes, the size of a BLOB's length, or the size of an ENUM or SET."""
    arguments: tuple[int, ...]
    is_compressed: bool = False
    """Whether this is a COMPRESSED column of MariaDB. The `size` of such a VARCHAR includes a header byte."""
    nullable: bool = True
    name: str = ""
    unsigned: bool = False
    collation: int | None = None
    members: Sequence[bytes] = field(default_factory=list)
    shape: str = "geometry"


def table_of(body: bytes) -> tuple[TableId, Reader]:
    """Return the table that an event names, and a reader of the rest for `columns_of`."""
    data = Reader(body[8:])
    database, table = (data.take(data.packed() + 1)[:-1].decode() for _ in range(2))
    return TableId(database, table), data


def columns_of(data: Reader, *, is_mariadb: bool) -> tuple[list[Logged], list[int]]:
    """Return the columns, and the indexes of those in the primary key."""
    types = data.take(data.packed())
    metadata = Reader(data.take(data.packed()))
    columns = [_column(number, metadata) for number in types]
    nullable, key = data.little((len(columns) + 7) // 8), []
    for at, column in enumerate(columns):
        column.nullable = bool(nullable >> at & 1)

    def of_kind(*kinds: str) -> list[Logged]:
        return [column for column in columns if column.kind in kinds]

    texts = of_kind("char", "varchar", "text", "vector", *["geometry"] * is_mariadb)
    while data.left:
        kind, part = data.big(1), Reader(data.take(data.packed()))
        if kind == 1:
            bits = "".join(f"{byte:08b}" for byte in part.take(part.left))
            for column, bit in zip(of_kind(*_NUMERIC), bits, strict=False):
                column.unsigned = bit == "1"
        elif kind in (2, 3, 10, 11):
            _set_collations(texts if kind < 10 else of_kind("enum", "set"), list(_numbers(part)), kind % 2 == 0)
        elif kind == 4:
            for column in columns:
                column.name = part.take(part.packed()).decode() if part.left else "!hidden!"
        elif kind in (5, 6):
            for column in of_kind("set" if kind == 5 else "enum"):
                column.members = [part.take(part.packed()) for _ in range(part.packed())]
        elif kind == 7:
            for column, shape in zip(of_kind("geometry"), _numbers(part), strict=False):
                column.shape = _GEOMETRIES[shape]
        elif kind in (8, 9):  # primary key columns; in kind 9, each column index is followed by a prefix length
            key = list(_numbers(part))[:: kind - 7]
    return columns, key


def _numbers(data: Reader) -> Iterator[int]:
    while data.left:
        yield data.packed()


def _set_collations(columns: list[Logged], numbers: list[int], has_default: bool) -> None:
    """The numbers are one collation per column, or a default and then pairs of an index and a collation."""
    others = dict(zip(numbers[1::2], numbers[2::2], strict=True) if has_default else enumerate(numbers))
    for at, column in enumerate(columns):
        column.collation = others.get(at, numbers[0])


def _column(number: int, metadata: Reader) -> Logged:
    kind = _TYPES.get(number, str(number))
    if kind == "array":  # the hidden column of a multi-valued index, stored as JSON
        element = metadata.big(1)
        metadata.take(3 if element == 15 else _METADATA_SIZES.get(element, 0) * (element not in (4, 5)))
        return Logged(kind, 4, ())
    first, second, *_ = *metadata.take(_METADATA_SIZES.get(number, 0)), 0, 0
    if kind == "char":  # two bits of the real type hold the high bits of the length
        return Logged(_TYPES.get(first | 0x30, kind), second | (~first & 0x30) << 4, ())
    if kind in ("timestamp", "datetime", "time"):
        return Logged(kind, 0, (first,))
    arguments = {"decimal": (first, second), "bit": (second * 8 + first,)}.get(kind, ())
    return Logged(kind, first | second << 8, arguments, number in (140, 141))
