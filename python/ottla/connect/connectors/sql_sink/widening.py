"""Whether a column holds a value unchanged, and which wider type would. These decisions need no database.

Both databases round, truncate or reinterpret many values without an error.
"""

from __future__ import annotations

import re
import struct
from contextlib import suppress
from decimal import Decimal
from math import isfinite
from typing import Any, Final, NamedTuple

from ottla._schemas.logical import nanos_of
from ottla._schemas.types import Kind, Type
from ottla._schemas.values import Converter, parse_json_text
from ottla.connect.connectors.sql_sink.rows import SCALE_MAX, Cell, cell_of, json_of, moment_for_driver

_POSTGRESQL: Final = {
    16: "boolean", 17: "bytes", 20: "int64", 21: "int16", 23: "int32", 25: "string", 114: "json", 700: "float",
    701: "double", 1043: "string", 1082: "date", 1083: "time", 1114: "timestamp", 1184: "zoned", 1560: "bits",
    1562: "bits", 1700: "decimal", 2950: "uuid", 3802: "json",
}  # fmt: skip
_MYSQL: Final = {
    "tinyint": "int8", "smallint": "int16", "mediumint": "int24", "int": "int32", "bigint": "int64", "float": "float",
    "double": "double", "decimal": "decimal", "date": "date", "time": "time", "datetime": "timestamp",
    "timestamp": "timestamp", "bit": "bits", "json": "json",
    **dict.fromkeys(("char", "varchar", "tinytext", "text", "mediumtext", "longtext"), "text"),
    **dict.fromkeys(("binary", "varbinary", "tinyblob", "blob", "mediumblob", "longblob"), "blob"),
}  # fmt: skip
"""`text` and `blob` differ from PostgreSQL's `string` and `bytes`: MySQL converts between them by itself."""
_INTEGER_BITS: Final = {"int8": 8, "int16": 16, "int24": 24, "int32": 32, "int64": 64}
_NUMBERS: Final = (*_INTEGER_BITS, "float", "double", "decimal")
_ANNOTATED: Final[dict[str, Kind]] = {
    "blob": "bytes",
    "bytes": "bytes",
    "date": "date",
    "time": "time",
    "timestamp": "local-timestamp",
    "uuid": "uuid",
    "zoned": "timestamp",
}
"""The columns for text that a JSON Schema annotates, and the types of such text."""
_MOMENTS: Final = ("date", "timestamp", "zoned")
_ACCEPTED: Final = {
    **dict.fromkeys(("blob", "bytes"), ("bits", "bytes", "uuid")),
    **dict.fromkeys(_MOMENTS, _MOMENTS),
    "boolean": ("bits", "boolean"),
    "time": ("time",),
    "uuid": ("uuid",),
}
"""The kinds of cells with a schema that a column takes, apart from text."""
_WIDER: Final = (("float", "double"), ("date", "timestamp"), ("date", "zoned"), ("bytes", "string"))
_MYSQL_DIGITS_MAX: Final = 65
_UUID_TEXT: Final = re.compile(r"\{?[0-9A-Fa-f]{4}(-?[0-9A-Fa-f]{4}){7}\}?")
_NUMBER_TEXT: Final = re.compile(r"-?(0|[1-9][0-9]{0,999})(\.[0-9]+)?")


class ColumnType(NamedTuple):
    """A column's type.

    Attributes:
        kind: Like that of a `Cell`, or empty for a type that the sink leaves to the database.
        scale: The places of a decimal, or None if they are unlimited.
        precision: The digits of a decimal, or None if they are unlimited.
        is_unsigned: Whether MySQL's integer has no sign.
    """

    kind: str
    scale: int | None = None
    precision: int | None = None
    is_unsigned: bool = False


def postgresql_type(code: int, precision: int | None, scale: int | None) -> ColumnType:
    """Convert the type code, precision and scale in a cursor's description."""
    return ColumnType(_POSTGRESQL.get(code, ""), scale, precision)


def mysql_type(declaration: str) -> ColumnType:
    """Convert a type as `SHOW COLUMNS` writes it, such as `decimal(8,2)` or `int unsigned`."""
    name, *sizes = re.findall(r"\w+", declaration.lower())
    if name == "decimal":
        return ColumnType("decimal", int(sizes[1]), int(sizes[0]))
    return ColumnType(_MYSQL.get(name, ""), is_unsigned="unsigned" in sizes)


def stored_form(column: ColumnType, cell: Cell) -> Cell | None:
    """Return a cell in the form in which a column keeps its value exactly, or None if there is no such form."""
    if cell.is_too_fine and column.kind not in ("json", "string", "text"):
        return None
    if cell.value is None or not column.kind:
        return cell
    if column.kind == "json":
        is_json = cell.kind in ("json", "untyped") or (cell.kind == "string" and _is_declared(cell))
        return cell if is_json else Cell("json", json_of(cell))
    if column.kind in ("string", "text"):
        if cell.kind == "bytes" and not _is_text(cell.value, allows_nul=column.kind == "text"):
            return None
        return cell if _is_declared(cell) or isinstance(cell.value, str) else Cell("string", json_of(cell))
    cell = _parsed(cell)
    if cell.kind == "json":
        return None
    if column.kind in _NUMBERS:
        return _as_number(column, cell)
    if column.kind == "boolean":
        return cell if cell.kind == "boolean" or (_is_declared(cell) and _is_accepted(column, cell)) else None
    if column.kind in _ANNOTATED:
        return _as_annotated(column, cell)
    return cell


def wider_type(column: ColumnType, cell: Cell, *, is_mysql: bool) -> Cell | None:
    """Return a cell of the type to which `auto.evolve` should alter a column, or None.

    That type holds the given cell, and everything that the column can have now. So a `BIGINT` never becomes a double.
    """
    if _is_declared(cell) and (column.kind, cell.kind) in _WIDER:
        return cell
    if column.kind not in _NUMBERS or stored_form(column, cell) is not None:
        return None  # an integer column is widened only if a value needs it, because that rewrites the table
    if cell.kind == "string" and _is_declared(cell) and column.kind in _INTEGER_BITS:
        return cell
    if (cell := _parsed(cell)).kind not in _NUMBERS:
        return None
    candidates = (wider for wider in _wider_numbers(column, cell, is_mysql=is_mysql) if stored_form(wider, cell))
    found = next(candidates, None)
    return None if found is None else Cell(found.kind, None, SCALE_MAX if found.scale is None else found.scale)


def _wider_numbers(column: ColumnType, cell: Cell, *, is_mysql: bool) -> list[ColumnType]:
    """Return the types that hold all values of a column, with the nearest to the cell's own type first."""
    if column.kind == "double":
        return []
    if column.kind == "float":
        return [ColumnType("double")]
    scale = max(column.scale or 0, cell.scale) if cell.kind == "decimal" else SCALE_MAX
    decimal = ColumnType("decimal", min(scale, SCALE_MAX), _MYSQL_DIGITS_MAX) if is_mysql else ColumnType("decimal")
    if column.kind == "decimal":
        return [decimal]
    bits = _INTEGER_BITS[column.kind] + column.is_unsigned
    if _INTEGER_BITS.get(cell.kind, 0) > bits:
        return [ColumnType(cell.kind)]
    if cell.kind in ("float", "double") and bits < 53:
        return [ColumnType("double")]
    return [decimal]


def _is_declared(cell: Cell) -> bool:
    """Return whether a schema has given a cell its type, and not its value or the widening of another type."""
    return cell.has_schema and not cell.is_widened and cell.kind != "untyped"


def _is_accepted(column: ColumnType, cell: Cell) -> bool:
    """Return whether a column can take a cell with a schema. A version of that may add or remove a logical type."""
    if cell.kind == "string":
        return column.kind != "uuid" or _UUID_TEXT.fullmatch(cell.value) is not None
    return cell.kind in _ACCEPTED[column.kind]


def _is_text(data: bytes, *, allows_nul: bool) -> bool:
    try:
        return "\0" not in data.decode() or allows_nul
    except UnicodeError:
        return False


def _parsed(cell: Cell) -> Cell:
    return cell_of(parse_json_text(cell.value))._replace(is_widened=cell.is_widened) if cell.kind == "untyped" else cell


def _as_number(column: ColumnType, cell: Cell) -> Cell | None:
    if cell.kind == "boolean":
        is_held = column.kind == "int8" or _is_declared(cell)  # MySQL's BOOLEAN is a TINYINT
        return Cell("int8", int(cell.value)) if is_held else None
    if cell.kind == "string":  # JSON often has decimals as text
        is_number = _NUMBER_TEXT.fullmatch(cell.value) and _holds_number(column, Decimal(cell.value), cell)
        return cell if is_number else None
    if cell.kind not in _NUMBERS:
        return cell if cell.kind == "bits" else None
    if type(cell.value) is int and column.kind in _INTEGER_BITS:
        return cell if cell.value in _integer_range(column) else None
    if not (number := Decimal(str(cell.value))).is_finite():
        return cell if column.kind not in _INTEGER_BITS else None
    if not _holds_number(column, number, cell):
        return None
    if column.kind == "decimal" and isinstance(cell.value, float):  # PostgreSQL would keep 15 digits of a double
        return cell._replace(kind="decimal", value=number)
    return cell


def _holds_number(column: ColumnType, number: Decimal, cell: Cell) -> bool:
    if column.kind == "double":
        return isfinite(double := float(number)) and number in (Decimal(repr(double)), double)
    if column.kind == "float":
        single = _single(float(number))
        # A number without a schema only has to read the same. Both databases print at least six digits.
        return single == float(number) or (not _is_declared(cell) and Decimal(f"{single:.6g}") == number)
    if column.kind == "decimal":
        if column.scale is None or column.precision is None:
            return True
        is_in_range = number.is_zero() or number.adjusted() < column.precision - column.scale
        return is_in_range and _has_places(number, column.scale)
    bounds = _integer_range(column)
    return bounds.start <= number < bounds.stop and _has_places(number, 0)


def _integer_range(column: ColumnType) -> range:
    bits = _INTEGER_BITS[column.kind]
    return range(2**bits) if column.is_unsigned else range(-(2 ** (bits - 1)), 2 ** (bits - 1))


def _single(value: float) -> float:
    return float(struct.unpack("f", struct.pack("f", value))[0]) if abs(value) < 3.4e38 else 0.0


def _has_places(number: Decimal, places: int) -> bool:
    """Return whether a number has at most so many decimal places, apart from zeros."""
    _, digits, exponent = number.as_tuple()
    excess = -int(exponent) - places
    return excess <= 0 or not any(digits[-excess:])


def _as_annotated(column: ColumnType, cell: Cell) -> Cell | None:
    if cell.is_widened:
        return _converted_text(column, cell.value) if cell.kind == "string" else None
    if not cell.has_schema:
        # A column of this type for text without a schema is the user's choice, so the database parses that text.
        return cell if cell.kind in ("string", "bytes") else None
    if not _is_accepted(column, cell):
        return None
    if column.kind == "date" and cell.kind in ("timestamp", "zoned"):
        return cell if cell.value == cell.value.replace(hour=0, minute=0, second=0, microsecond=0) else None
    return cell


def _converted_text(column: ColumnType, text: str) -> Cell | None:
    """Convert text as its annotation says. PostgreSQL would also take "yesterday" for a date."""
    type_ = Type(_ANNOTATED[column.kind])
    with suppress(ValueError):
        value: Any = Converter(type_)(text)
        if type_.kind == "bytes":
            return Cell("bytes", value)
        if type_.kind == "uuid":
            return Cell("uuid", text)
        if nanos_of(value) is None:
            return Cell(column.kind, moment_for_driver(type_, value))
    return None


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
