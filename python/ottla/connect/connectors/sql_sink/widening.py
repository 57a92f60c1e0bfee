"""Whether a column holds a value unchanged. Both databases round or truncate many values without an error."""

from __future__ import annotations

import struct
from decimal import Decimal
from typing import Final, NamedTuple

from ottla.connect.connectors.sql_sink.rows import Cell

_POSTGRESQL: Final = {21: "int16", 23: "int32", 20: "int64", 700: "float", 701: "double", 1700: "decimal", 1082: "date",
                      16: "boolean", 1560: "bits", 1562: "bits", 17: "bytes", 25: "string", 1043: "string"}  # fmt: skip
_MYSQL: Final = {1: "int8", 2: "int16", 9: "int32", 3: "int32", 8: "int64", 4: "float", 5: "double", 246: "decimal",
                 10: "date", 16: "bits"}  # fmt: skip
_NUMBERS: Final = ("int8", "int16", "int32", "int64", "float", "double", "decimal")

_WIDER: Final = (("float", "double"), ("date", "timestamp"), ("date", "zoned"), ("bytes", "string"))


class ColumnType(NamedTuple):
    """`kind` is that of a `Cell`, or empty for a type that needs no check. `scale` is None if it is unlimited."""

    kind: str
    scale: int | None = None


def column_type(code: int, scale: int | None, *, is_mysql: bool) -> ColumnType:
    """Convert the type code and scale in a cursor's description."""
    return ColumnType((_MYSQL if is_mysql else _POSTGRESQL).get(code, ""), scale)


def would_change(column: ColumnType, cell: Cell) -> bool:
    """Return whether the database would store another value without an error."""
    value = cell.value
    if value is None:
        return False
    if column.kind == "date":
        return cell.kind in ("timestamp", "zoned") and value != value.replace(hour=0, minute=0, second=0, microsecond=0)
    if column.kind not in _NUMBERS or cell.kind not in _NUMBERS or not (number := Decimal(str(value))).is_finite():
        return False
    if column.kind == "float":  # a number without a schema has no declared precision
        return cell.has_schema and (abs(value) > 3.4e38 or struct.unpack("f", struct.pack("f", value))[0] != value)
    if column.kind == "double":
        return cell.has_schema and Decimal(str(float(value))) != number
    if column.kind == "decimal" and (column.scale is None or not cell.has_schema):
        return False
    scale = (column.scale or 0) if column.kind == "decimal" else 0
    _, digits, exponent = number.as_tuple()
    return int(exponent) + scale < 0 and any(digits[int(exponent) + scale :])


def is_outdated(column: ColumnType, cell: Cell) -> bool:
    """Return whether the field has a wider type than the column, so that `auto.evolve` should alter the column."""
    # Widen an integer column only if the value does not fit, because widening rewrites the table.
    if column.kind.startswith("int") and cell.kind.startswith("int"):
        bound = 1 << int(column.kind[3:]) - 1
        return cell.value is not None and not -bound <= cell.value < bound and int(cell.kind[3:]) > int(column.kind[3:])
    if column.kind.startswith("int") and cell.kind == "string":
        return cell.value is not None and not (cell.value.isascii() and cell.value.isdigit() and cell.value[0] != "0")
    if column.kind.startswith("int") and cell.kind in ("decimal", "double"):
        return cell.value is not None and abs(cell.value) >= 1 << int(column.kind[3:]) - 1
    return (column.kind, cell.kind) in _WIDER


def as_text_or_bytes(column: ColumnType, cell: Cell) -> Cell:
    """Convert between text and bytes as UTF-8, or raise `UnicodeError`. PostgreSQL would read or write escapes."""
    if (column.kind, cell.kind) == ("string", "bytes") and cell.value is not None:
        return Cell("string", cell.value.decode())
    if (column.kind, cell.kind) == ("bytes", "string") and cell.value is not None and cell.has_schema:
        return Cell("bytes", cell.value.encode())
    return cell


def bit_text(cell: Cell) -> Cell:
    """Convert a value for a bit string of PostgreSQL, which takes text."""
    if cell.value is None or cell.kind not in ("bits", "boolean"):
        return cell
    if cell.kind == "boolean":
        return Cell("string", str(int(cell.value)))
    return Cell("string", f"{int.from_bytes(cell.value):b}".zfill(cell.scale if cell.scale < 2**31 - 1 else 0))
