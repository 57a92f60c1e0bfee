"""Keeps the columns of the target's tables in step with the records.

A value goes to its column if that keeps it exactly. Otherwise `auto.evolve` widens the column, or adds the companion
column `NAME__json`. Without `auto.evolve` no table is altered, but a companion column that exists is used.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Container
from functools import lru_cache
from typing import Final

from ottla._columns.column_names import COMPANION, substitute_name
from ottla.connect.api import DataError
from ottla.connect.connectors.sql_sink.rows import NAME_BYTES_MAX, Cell, Write, json_of
from ottla.connect.connectors.sql_sink.target import DuplicateColumn, Target
from ottla.connect.connectors.sql_sink.widening import ColumnType, bit_text, stored_form, wider_type

log = logging.getLogger("ottla.connect.sql_sink")

_ESCAPED_NUL: Final = re.compile(r"(?<!\\)(?:\\\\)*+\\u0000")


def typed_names(write: Write) -> list[str]:
    return [name for name, cell in (write.key | write.values).items() if cell.kind]


@lru_cache(maxsize=4096)
def _companion_names(name: str) -> tuple[str, ...]:
    """Return the names that a column's companion can have, with the usual one first."""
    bytes_max = NAME_BYTES_MAX - len(COMPANION)
    substitute = substitute_name(name, bytes_max) + COMPANION
    return (name + COMPANION, substitute) if len(name.encode()) <= bytes_max else (substitute,)


def companions_of(name: str, fields: Container[str]) -> list[str]:
    """Return the names for a column's companion that no field of the record has. A value goes to the first."""
    return [companion for companion in _companion_names(name) if companion not in fields]


class TableColumns:
    """The columns of one table that exists. Its methods alter the table, so call them outside a transaction.

    Attributes:
        types: The type of each column by its `folded` name, as of the last `refresh`.
    """

    def __init__(self, target: Target, table: str, *, may_alter: bool) -> None:
        self._target = target
        self._table = table
        self._may_alter = may_alter
        self._rejected_types: set[tuple[str, str]] = set()
        """The columns and the kinds to which their stored values could not be converted. An attempt reads the table."""
        self.refresh()

    def refresh(self) -> None:
        """Read the columns again, which another task or a user may have altered."""
        self.types = self._target.columns(self._table) or {}
        self._has_companions = any(name.endswith(COMPANION) for name in self.types)

    def _type_of(self, name: str) -> ColumnType | None:
        return self.types.get(self._target.folded(name))

    def fit(self, write: Write) -> None:
        """Change the table and the write so that each value is stored exactly, or raise `DataError`."""
        fields = write.key | write.values
        for name, cell in fields.items():
            if not cell.kind and self._type_of(name) is None:  # a null without a schema has no type
                del write.values[name]
                continue
            if self._type_of(name) is None:
                self._add(write, name, cell)
            if self._has_companions and name in write.values:
                for companion in filter(self._type_of, companions_of(name, fields)):
                    write.values.setdefault(companion, Cell("", None))  # an upsert replaces the earlier value
            self._fit_cell(write, name, cell, fields)

    def _fit_cell(self, write: Write, name: str, cell: Cell, fields: Container[str]) -> None:
        column = self._type_of(name) or ColumnType("")
        is_usual = cell.kind == column.kind and cell.kind not in ("bits", "decimal") and not column.is_unsigned
        if is_usual and not cell.is_too_fine and not self._has_rejected_nul(cell):
            return
        cells = write.key if name in write.key else write.values
        if column.kind == "bits":
            cells[name] = cell if self._target.dialect.is_mysql else bit_text(cell)
            return
        if self._may_alter and self._wider_type(name, cell) is not None:
            self._widen(write, name, cell)
        stored = self._stored_form(name, cell)
        if stored is None and not any(map(self._type_of, companions_of(name, fields))):
            self.refresh()
            stored = self._stored_form(name, cell)
        if stored is None:
            self._set_aside(write, name, cell, fields)
        else:
            cells[name] = stored

    def _stored_form(self, name: str, cell: Cell) -> Cell | None:
        column = self._type_of(name) or ColumnType("")
        if column.kind in ("json", "string") and self._has_rejected_nul(cell):
            return None
        return stored_form(column, cell)

    def _has_rejected_nul(self, cell: Cell) -> bool:
        """PostgreSQL has no NUL in text or in JSONB."""
        if self._target.dialect.is_mysql or type(cell.value) is not str:
            return False
        return "\0" in cell.value or (cell.kind == "json" and _ESCAPED_NUL.search(cell.value) is not None)

    def _wider_type(self, name: str, cell: Cell) -> Cell | None:
        wider = wider_type(self._type_of(name) or ColumnType(""), cell, is_mysql=self._target.dialect.is_mysql)
        return None if wider is None or (name, wider.kind) in self._rejected_types else wider

    def _widen(self, write: Write, name: str, cell: Cell) -> None:
        self.refresh()
        if (wider := self._wider_type(name, cell)) is not None:
            was_bytes = self.types[self._target.folded(name)].kind == "bytes"
            sql = self._target.dialect.retype(self._table, name, wider, is_key=name in write.key, was_bytes=was_bytes)
            try:
                self._target.execute(sql)
            except DataError as error:  # a stored value is at fault, such as bytes that are not UTF-8
                self._rejected_types.add((name, wider.kind))
                log.warning("%s: the column %r cannot become %s: %s", self._table, name, wider.kind, error)
            self.refresh()

    def _set_aside(self, write: Write, name: str, cell: Cell, fields: Container[str]) -> None:
        """Move a value to its companion column."""
        text = Cell("companion", json_of(cell))
        kind = self.types[self._target.folded(name)].kind
        problem = f"{self._table}.{name} is of the type {kind}, which cannot hold {text.value[:100]}"
        companion = next(iter(companions_of(name, fields)), None)
        if name in write.key or companion is None:
            raise DataError(f"{problem}: ALTER its type")
        is_missing = self._type_of(companion) is None
        if is_missing and not self._may_alter:
            raise DataError(f"{problem}: ALTER its type, add a JSON column {companion}, or set auto.evolve=true")
        write.values |= {name: Cell("", None), companion: text}
        if is_missing:
            self._add(write, companion, text)
            problem = "%s: the column %r cannot hold some values of its field exactly. They are in %r, as JSON"
            log.warning(problem, self._table, name, companion)

    def _add(self, write: Write, name: str, cell: Cell) -> None:
        target, table = self._target, self._table
        self.refresh()
        if self._type_of(name) is not None:
            return
        if not self._may_alter or name in write.key:
            raise DataError(f"{table} has no column {name}: add it, or check auto.evolve and fields.whitelist")
        target.check_new_columns(typed_names(write), self.types)
        try:
            target.execute(f"ALTER TABLE {target.dialect.table(table)} ADD {target.dialect.column(name, cell)}")
        except DuplicateColumn as error:
            if target.folded(name) not in (target.columns(table) or {}):
                raise DataError(f"the database rejected the row's columns: {error}") from error
        self.refresh()
