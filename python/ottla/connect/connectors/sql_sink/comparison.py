"""Comparison of the rows that a sink would write with those in its tables, for `ottla connect verify`."""

from __future__ import annotations

import json
import struct
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any, Final

from ottla.connect.connectors.changes.types import MICROSECOND, clock_text
from ottla.connect.connectors.sql_sink.columns import companions_of
from ottla.connect.connectors.sql_sink.rows import Cell, Write, json_of
from ottla.connect.connectors.sql_sink.target import Target

_CHUNK_ROWS: Final = 1000
Found = tuple[str, dict[str, Any], str, tuple[str, ...]]
"""A table, a key, the problem (`missing`, `different` or `extra`), and the columns that differ."""


def _canonical(kind: str, value: Any) -> Any:
    """Convert a cell's value, or what a driver returns for it, so that equal values compare equal."""
    if value is None:
        return None
    if kind == "json":
        return json.loads(value, parse_float=Decimal)
    if kind in ("bits", "boolean"):
        return int.from_bytes(value) if isinstance(value, bytes) else int(value, 2) if isinstance(value, str) else value
    if kind == "time":
        text = clock_text(value // MICROSECOND) if isinstance(value, timedelta) else str(value)
        return text.rstrip("0").rstrip(".") if "." in text else text
    if isinstance(value, datetime):
        return value.astimezone(UTC).replace(tzinfo=None) if value.tzinfo else value
    if isinstance(value, int | float | Decimal) and kind != "string":
        number = Decimal(str(struct.unpack("f", struct.pack("f", value))[0] if kind == "float" else value))
        return number if number.is_finite() else str(number)
    return value if isinstance(value, bytes) else str(value)


def _has(row: dict[str, Any], name: str, write: Write) -> bool:
    """Return whether a row has a value of a write, in its own column or in the companion."""
    cell = write.values[name]
    for companion in companions_of(name, write.values):
        if (text := row.get(companion)) is not None:
            return bool(_canonical("json", text) == _canonical("json", json_of(cell)))
    try:
        return bool(_canonical(cell.kind, cell.value) == _canonical(cell.kind, row.get(name)))
    except (TypeError, ValueError):  # the column has a value of another type
        return False


class Comparison:
    """Compares chunks of writes with a database. It remembers their keys, to find the rows that no write has."""

    def __init__(self, target: Target) -> None:
        self._target = target
        self._seen: dict[str, tuple[dict[str, Cell], set[tuple[Any, ...]]]] = {}

    def _selected(self, name: str, cell: Cell) -> str:
        dialect = self._target.dialect
        casts = {"float": " + 0E0"} if dialect.is_mysql else {"json": "::text", "time": "::text"}
        return dialect.quote(name) + casts.get(cell.kind, "")

    def _rows(self, table: str, cells: dict[str, Cell], rest: str, *parameters: Any) -> Sequence[Sequence[Any]]:
        columns = ", ".join(self._selected(name, cell) for name, cell in cells.items())
        return self._target.execute(f"SELECT {columns} FROM {self._target.dialect.table(table)} {rest}", *parameters)

    def _key_terms(self, key: dict[str, Cell]) -> tuple[str, str]:
        return ", ".join(map(self._target.dialect.quote, key)), "(" + ", ".join(["%s"] * len(key)) + ")"

    def compare(self, writes: Sequence[Write]) -> Iterator[Found]:
        """Yield the differences of writes that have the same `shape`, and a key."""
        table, key = writes[0].table, writes[0].key
        seen, columns = self._seen.setdefault(table, (key, set()))[1], self._target.columns(table) or {}
        cells = key | {name: cell for name, cell in writes[0].values.items() if self._target.folded(name) in columns}
        possible = (companion for name in writes[0].values for companion in companions_of(name, writes[0].values))
        companions = [name for name in possible if self._target.folded(name) in columns]
        cells |= dict.fromkeys(companions, Cell("json", None))
        names, marks = self._key_terms(key)
        for at in range(0, len(writes), _CHUNK_ROWS):
            chunk = writes[at : at + _CHUNK_ROWS]
            where = f"WHERE ({names}) IN ({', '.join([marks] * len(chunk))})"
            keys = [cell.value for write in chunk for cell in write.key.values()]
            rows = self._rows(table, cells, where, *keys) if columns else ()
            stored = {_key(key, row): dict(zip(cells, row, strict=True)) for row in rows}
            for write in chunk:
                shown = {name: cell.value for name, cell in write.key.items()}
                seen.add(place := _key(key, list(shown.values())))
                if (row := stored.get(place)) is None:
                    yield table, shown, "missing", ()
                elif different := tuple(name for name in write.values if not _has(row, name, write)):
                    yield table, shown, "different", different

    def extra_rows(self, tables: Sequence[str] = ()) -> Iterator[Found]:
        """Yield the rows that no write had, in the compared tables and in `tables`, whose source may be empty."""
        for table in dict.fromkeys([*self._seen, *tables]):
            if self._target.columns(table) is None:
                continue
            if table not in self._seen:
                if count := self._target.execute(f"SELECT count(*) FROM {self._target.dialect.table(table)}")[0][0]:
                    yield table, {"rows": count}, "extra", ()
                continue
            key, seen = self._seen[table]
            names, marks = self._key_terms(key)
            order = f"ORDER BY {names} LIMIT {_CHUNK_ROWS}"
            rows = self._rows(table, key, order)
            while rows:
                for row in rows:
                    if _key(key, row) not in seen:
                        yield table, dict(zip(key, row, strict=True)), "extra", ()
                rows = self._rows(table, key, f"WHERE ({names}) > {marks} {order}", *rows[-1])


def _key(key: dict[str, Cell], row: Sequence[Any]) -> tuple[Any, ...]:
    return tuple(_canonical(cell.kind, value) for cell, value in zip(key.values(), row, strict=False))
