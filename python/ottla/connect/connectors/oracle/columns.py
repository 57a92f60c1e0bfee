"""The mapping from Oracle types to Debezium's. Queries and SQL_REDO return text in the formats set by `SESSION`."""

from __future__ import annotations

import re
from datetime import datetime
from typing import Any, Final, NamedTuple

from ottla.connect.api import BYTES, FLOAT32, FLOAT64, INT8, INT16, INT32, INT64, STRING, Schema, optional
from ottla.connect.connectors.changes.envelope import Converter, source_schema
from ottla.connect.connectors.changes.types import Modes, Type, iso

SESSION: Final = (
    "ALTER SESSION SET NLS_DATE_FORMAT = 'YYYY-MM-DD HH24:MI:SS' NLS_TIMESTAMP_FORMAT = 'YYYY-MM-DD HH24:MI:SS.FF9' "
    "NLS_TIMESTAMP_TZ_FORMAT = 'YYYY-MM-DD HH24:MI:SS.FF9 TZH:TZM' NLS_NUMERIC_CHARACTERS = '.,' "
    "NLS_SORT = BINARY NLS_COMP = BINARY",
    "ALTER SESSION SET TIME_ZONE = '+00:00'",
)
SOURCE: Final = source_schema(
    "oracle", schema=STRING, table=STRING, txId=optional(STRING), scn=optional(STRING), commit_scn=optional(STRING)
)
LOBS: Final = ("CLOB", "NCLOB", "BLOB")
_TEXTS: Final = ("CHAR", "NCHAR", "VARCHAR2", "NVARCHAR2", "CLOB", "NCLOB", "ROWID")


def quote(*names: str) -> str:
    return ".".join('"' + name.replace('"', '""') + '"' for name in names)


class Column(NamedTuple):
    name: str
    schema: Schema
    convert: Converter
    data_type: str
    shortcut: None = None

    @property
    def selection(self) -> str:
        """The SELECT expression, which returns text: the driver would round numbers to floats and drop time zones."""
        if self.data_type in (*_TEXTS, "BLOB"):
            return quote(self.name)
        return f"{'RAWTOHEX' if self.data_type == 'RAW' else 'TO_CHAR'}({quote(self.name)})"


def _moment(text: str) -> datetime:
    return datetime.fromisoformat(re.sub(r"\.(?!\d)| (?=[+-])", "", text.strip()))


def _type(kind: str, precision: int | None, scale: int | None, modes: Modes) -> Type | None:
    if kind == "NUMBER" and precision is not None and scale is not None and scale <= 0:
        for digits, schema in ((3, INT8), (5, INT16), (10, INT32), (19, INT64)):
            if precision - scale < digits:
                return schema, int
    if kind in ("NUMBER", "FLOAT"):
        return modes.decimal_type(precision or 38, scale)
    if kind in ("BINARY_FLOAT", "BINARY_DOUBLE"):
        return FLOAT32 if kind == "BINARY_FLOAT" else FLOAT64, float
    if kind.endswith("TIME ZONE"):
        return modes.zoned_schema(0), lambda text: iso(_moment(text))
    if kind == "DATE" or kind.startswith("TIMESTAMP"):
        schema, convert = modes.timestamp_type(scale or 0)
        return schema, lambda text: convert(_moment(text))
    if kind in ("RAW", "BLOB"):
        return BYTES, bytes.fromhex if kind == "RAW" else bytes
    return (STRING, str) if kind in _TEXTS or kind.startswith("INTERVAL") else None


def column(
    name: str, kind: str, precision: int | None, scale: int | None, nullable: str, *, modes: Modes
) -> Column | None:
    """Create a column from a row of ALL_TAB_COLS. Return None if the type is not supported."""
    if (found := _type(kind, precision, scale, modes)) is None:
        return None
    schema, parse = found

    def convert(text: Any) -> Any:
        try:
            return None if text is None else parse(text)
        except (ValueError, ArithmeticError):
            return text  # the converter rejects only this record

    return Column(name, optional(schema) if nullable == "Y" else schema, convert, kind)
