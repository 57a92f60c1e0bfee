"""Iterators over SQLite queries that are snapshots, and that keep only one page of rows in memory."""

from __future__ import annotations

import marshal
import sqlite3
from collections.abc import Callable
from pathlib import Path
from tempfile import SpooledTemporaryFile
from typing import IO, Any, Final, NoReturn

PAGE_ROWS: Final = 256
PAGE_BYTES: Final = 1 << 20
"""A page ends once its values reach this size."""
_STEP_ROWS: Final = 16
_SIZE_BYTES: Final = 8


def read_page(cursor: sqlite3.Cursor) -> tuple[list[Any], bool]:
    """The next rows, whose last column is the value, and whether more may follow."""
    rows: list[Any] = []
    size = 0
    while len(rows) < PAGE_ROWS and size < PAGE_BYTES:
        rows += (step := cursor.fetchmany(_STEP_ROWS))
        if len(step) < _STEP_ROWS:
            return rows, False
        size += sum([len(row[-1]) for row in step])
    return rows, True


class Pages:
    """The remaining pages of a query. An open cursor would see later writes, so `detach` must precede them."""

    __slots__ = ("__weakref__", "_cursor", "_fail", "_file")

    def __init__(self, cursor: sqlite3.Cursor, fail: Callable[[Exception], NoReturn]) -> None:
        self._cursor: sqlite3.Cursor | None = cursor
        self._file: IO[bytes] | None = None
        self._fail = fail

    def __iter__(self) -> Pages:
        return self

    def __next__(self) -> list[Any]:
        try:
            if self._cursor is not None:
                return self._read(self._cursor)
            if self._file is not None and (size := int.from_bytes(self._file.read(_SIZE_BYTES))):
                page: list[Any] = marshal.loads(self._file.read(size))
                return page
        except (sqlite3.Error, OSError) as error:
            self._fail(error)
        raise StopIteration

    def __del__(self) -> None:
        if self._file is not None:
            self._file.close()

    def _read(self, cursor: sqlite3.Cursor) -> list[Any]:
        rows, has_more = read_page(cursor)
        if not has_more:
            self._cursor = None
        return rows

    def detach(self, directory: Path) -> None:
        """Copy the rest to a temporary file, which has no name. Raises sqlite3.Error, OSError."""
        if self._cursor is not None:
            file = self._file = SpooledTemporaryFile(PAGE_BYTES, dir=str(directory))  # noqa: SIM115  # see `__del__`
            while self._cursor is not None:
                data = marshal.dumps(self._read(self._cursor))
                file.write(len(data).to_bytes(_SIZE_BYTES) + data)
            file.seek(0)
