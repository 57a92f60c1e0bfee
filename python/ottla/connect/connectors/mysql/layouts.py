"""Tables as they were when a change was logged, and the changes in their row events."""

from __future__ import annotations

import logging
import re
import struct
import zlib
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cache
from typing import Any, Final

from ottla.connect.api import ConnectError
from ottla.connect.connectors.changes.envelope import Operation, TableId
from ottla.connect.connectors.changes.reader import Reader
from ottla.connect.connectors.mysql import charsets, json_binary
from ottla.connect.connectors.mysql.columns import GEOMETRIES, SOURCE, Column, Table
from ottla.connect.connectors.mysql.config import MySqlConfig
from ottla.connect.connectors.mysql.database import Database
from ottla.connect.connectors.mysql.ddl import Defaults, TableChange
from ottla.connect.connectors.mysql.rows import PACKED, Field, ReadImage, field_of, image_reader
from ottla.connect.connectors.mysql.table_map import Logged, columns_of, table_of

log = logging.getLogger("ottla.connect.mysql")

RowChange = tuple[Operation, Any, Any]
"""The operation, and the values of the captured columns before and after it."""
READ_AGAIN: Final = "and read all rows again (snapshot.mode=always for one start)."
ROW_EVENTS: Final[dict[int, Operation]] = {
    **{first + at: kind for first in (23, 30, 166, 169) for at, kind in enumerate(("c", "u", "d"))},  # type: ignore[misc]
    39: "u",
}
"""The types of row events: versions 1 and 2, MariaDB's compressed forms of both, and MySQL's partial update."""
_WITH_EXTRA_DATA: Final = frozenset({30, 31, 32, 39, 169, 170, 171})
_INSERTS: Final = frozenset({23, 30})
_PARTIAL_UPDATE: Final = 39
UNDECODABLE: Final = (ValueError, LookupError, struct.error, zlib.error)
_BINARY: Final = {"varchar": "varbinary", "char": "binary", "text": "blob"}
_HIDDEN: Final = re.compile(r"!hidden!.*|DB_ROW_HASH_\d+|[0-9a-f]{32}")
_ROW_END: Final = "\0row_end"


def inflated(data: bytes) -> bytes:
    """Decompress the tail of an event that MariaDB wrote with log_bin_compress."""
    return zlib.decompress(data[1 + (data[0] & 7) :])


class Layout:
    """A captured table with the decoders for its row events. `row_end` is set for a system-versioned table."""

    def __init__(self, table: Table, logged: Sequence[Logged], fields: Sequence[Field], row_end: str | None) -> None:
        self.table, self._fields, self._row_end = table, fields, row_end
        self._json = [at for at, column in enumerate(logged) if column.kind == "json"]
        self.is_versioned = row_end is not None
        self._names = [name for name, *_ in fields if name]
        self._count_size = 1 if len(fields) < 251 else 3
        self._bitmap_size = (len(fields) + 7) // 8
        self._readers: dict[tuple[bytes, int], ReadImage] = {}
        self._bitmap, self._read = b"", image_reader(fields)
        self.last_insert: tuple[int, bytes, ReadImage] = 0, b"", self._read
        """The type of the last uncompressed insert event, its bytes from index 27 up to its rows, and their decoder."""

    def changes(self, kind: int, event: bytes, end: int) -> list[RowChange]:
        """Decode a row event whose checksum starts at `end`.

        Raises:
            ConnectError: The event lacks captured columns, or a value is corrupt.
        """
        operation, size = ROW_EVENTS[kind], self._bitmap_size
        at = 27 + self._count_size + (event[27] | event[28] << 8 if kind in _WITH_EXTRA_DATA else 0)
        bitmap = event[at : at + size]
        if bitmap != self._bitmap:
            self._bitmap, self._read = bitmap, self._reader(bitmap)
        read = self._read
        found: list[RowChange] = []
        at += size
        if operation == "u":
            bitmap, at = event[at : at + size], at + size
            read_after = read if bitmap == self._bitmap else self._reader(bitmap)
        elif kind in _INSERTS:
            self.last_insert = kind, event[27:at], read
        try:
            if kind > 165:
                event = inflated(event[at:end])
                at, end = 0, len(event)
            while at < end:
                row, at = read(event, at)
                if operation != "u":
                    found.append((operation, None, row) if operation == "c" else (operation, row, None))
                    continue
                after, at = self._patched(row, bitmap, event, at) if kind == _PARTIAL_UPDATE else read_after(event, at)
                found.append((operation, row, after))
            if at != end:
                raise ValueError(f"the rows end {at - end} bytes after the event")
        except UNDECODABLE as error:
            raise ConnectError(
                f"A logged row of {self.table.id} cannot be decoded: {error}. Correct the row or put its column in "
                "column.exclude.list. If the table was altered, SET GLOBAL binlog_row_metadata = 'FULL', " + READ_AGAIN
            ) from error
        return found if self._row_end is None else self._current(found, self._row_end)

    def _reader(self, bitmap: bytes, partial: int = 0) -> ReadImage:
        """`partial` has a bit for each JSON column that holds changes instead of a value."""
        if (bitmap, partial) not in self._readers:
            present, fields = int.from_bytes(bitmap, "little"), list(self._fields)
            if any(field[0] and not present >> at & 1 for at, field in enumerate(fields)):
                raise ConnectError(
                    f"A session logged only parts of the rows of {self.table.id}. Keep binlog_row_image at FULL, "
                    + READ_AGAIN
                )
            for bit, at in enumerate(self._json):
                if partial >> bit & 1:
                    fields[at] = *fields[at][:2], "bytes", bytearray
            self._readers[bitmap, partial] = image_reader([f for at, f in enumerate(fields) if present >> at & 1])
        return self._readers[bitmap, partial]

    def _patched(self, before: tuple[Any, ...], bitmap: bytes, event: bytes, at: int) -> tuple[tuple[Any, ...], int]:
        size = (len(self._json) + 7) // 8 * (event[at] & 1)
        partial = Reader(event[at + 1 : at + 1 + size]).little(size)
        after, at = self._reader(bitmap, partial)(event, at + 1 + size)
        pairs = zip(before, after, strict=True)
        return tuple(json_binary.patched(old, bytes(new)) if type(new) is bytearray else new for old, new in pairs), at

    def _current(self, changes: list[RowChange], row_end: str) -> list[RowChange]:
        """Drop history rows. MariaDB logs a deletion as an update of the row's end, which is otherwise the maximum."""
        at = self._names.index(row_end)

        def current(row: Any) -> Any:
            if row is None:
                return None
            end, row = row[at], row[:at] + row[at + 1 :] if row_end == _ROW_END else row
            return row if end.year >= 2038 and (end.second, end.microsecond) in ((7, 999_999), (15, 999_999)) else None

        pairs = ((current(before), current(after)) for _, before, after in changes)
        return [
            ("c" if before is None else "d" if after is None else "u", before, after)
            for before, after in pairs
            if before is not None or after is not None
        ]


class Layouts:
    """The layouts of table maps. `describe` returns a table's cached definition from the server's catalog."""

    def __init__(self, config: MySqlConfig, database: Database, describe: Callable[[TableId], Table | None]) -> None:
        self._config, self._database, self._describe = config, database, describe
        self._charset = cache(lambda name: charsets.decoder(name, database.decoded))
        self._defaults: dict[TableId, Defaults] = {}
        """Defaults as of the log position, for the tables whose DDL was read. The catalog may be ahead of the log."""
        self.by_table_map: dict[bytes, Layout | None] = {}
        """A cache of `parse`. Servers repeat a table map in every transaction."""

    def on_ddl(self, changes: Sequence[TableChange]) -> None:
        """Handle a DDL statement, before the cached definitions of its tables are replaced."""
        self.by_table_map.clear()
        for change in changes:
            origin = change.origin
            if change.kind == "TRUNCATE" or (change.is_conditional and self._describe(change.table)):
                continue
            if origin is not None and origin not in self._defaults and (table := self._describe(origin)):
                self._defaults[origin] = {column.name.lower(): column.default for column in table.layout}
            earlier = self._defaults.get(origin, {}) if origin else {}
            if change.kind != "CREATE":
                self._defaults.pop(origin or change.table, None)
            if change.kind != "DROP" and self._config.wants(change.table):
                self._defaults[change.table] = change.applied(earlier)

    def parse(self, body: bytes) -> Layout | None:
        """Return the layout for a table map, or None if the table is not captured. Only its name is parsed then."""
        if body in self.by_table_map:
            return self.by_table_map[body]
        if len(self.by_table_map) >= 10_000:
            self.by_table_map.clear()
        table_id, rest = table_of(body)
        layout = self.by_table_map[body] = self._layout(table_id, rest) if self._config.wants(table_id) else None
        return layout

    def _layout(self, table_id: TableId, rest: Reader) -> Layout | None:
        """The log names columns only with binlog_row_metadata=FULL. Otherwise the current table must match the log."""
        logged, key_indexes = columns_of(rest, is_mariadb=self._database.is_mariadb)
        present = self._describe(table_id)
        known = {column.name: column for column in present.layout} if present else {}
        key = tuple(logged[at].name for at in key_indexes)
        is_versioned = table_id in self._database.versioned or (present is None and "row_end" in key)
        if logged[0].name:
            implicit = ("row_start", "row_end") * is_versioned
            columns = [
                self._column(each, known.get(each.name))
                for each in logged
                if each.name in known or not (each.name in implicit or _HIDDEN.fullmatch(each.name))
            ]
        elif present is None:
            text = "changes of %s are skipped: the table no longer exists, and binlog_row_metadata is not FULL"
            log.warning(text, table_id)
            return None
        else:
            columns = self._matched(present, logged, is_versioned)
        defaults, by_name = self._defaults.get(table_id, {}), {each.name: each for each in logged}
        columns = [
            replace(
                c, nullable=by_name[c.name].nullable, default=defaults.get(c.name.lower(), c.default), is_padded=True
            )
            for c in columns
        ]
        row_end = next((c.name for c in columns if c.is_row_end), "row_end") if is_versioned else None
        key = tuple(name for name in key if name != row_end)
        if present and set(present.identity) <= by_name.keys() and set(key) in (set(), set(present.identity)):
            key = present.identity
        table = self._config.table(table_id, columns, key, SOURCE)
        fields = [field_of(each, table.by_name.get(each.name), self._charset) for each in logged]
        if row_end not in by_name:
            row_end = None
        elif row_end not in table.by_name:
            at, row_end = list(by_name).index(row_end), _ROW_END
            fields[at] = row_end, *fields[at][1:]
        return Layout(table, logged, fields, row_end)

    def _matched(self, present: Table, logged: list[Logged], is_versioned: bool) -> list[Column]:
        """Name the logged columns after those of the current table. Hidden columns come last."""
        columns = list(present.layout)
        if len(logged) - len(columns) not in (0, self._database.hidden_columns[present.id]) or not all(
            map(_is_stored_as, columns, logged)
        ):
            raise ConnectError(
                f"{present.id} had other columns or types when this change was logged, and the log does not name them: "
                f"SET GLOBAL binlog_row_metadata = 'FULL', {READ_AGAIN}"
            )
        names = [column.name for column in columns]
        names += ("row_start", "row_end") * (is_versioned and not any(column.is_row_end for column in columns))
        for at, each in enumerate(logged):
            each.name = names[at] if at < len(names) else f"!hidden!{at}"
        return columns

    def _column(self, logged: Logged, present: Column | None) -> Column:
        """Return the column as of the logged change, from a table map with binlog_row_metadata=FULL."""
        kind, arguments = logged.kind, [*map(str, logged.arguments)]
        charset = self._database.charsets.get(logged.collation or 0) or (present and present.charset) or "utf8mb4"
        if charset == "binary" and kind in _BINARY:
            if present is not None and present.data_type in (*PACKED, "vector"):
                return present
            kind, arguments = _BINARY[kind], [str(logged.size - (logged.is_compressed and kind == "varchar"))]
        elif kind == "geometry":
            kind = logged.shape
        elif kind == "float" and present is not None and present.data_type == kind:
            arguments = [*map(str, present.arguments)]
        elif kind in ("enum", "set"):
            members = map(self._charset("utf8" if charset == "binary" else charset), logged.members)
            arguments = ["'" + member.replace("'", "''").replace("\\", "\\\\") + "'" for member in members]
        return Column(
            logged.name,
            kind,
            f"{kind}({','.join(arguments)}){' unsigned' * logged.unsigned}",
            logged.nullable,
            None if charset == "binary" else charset,
            self._config.modes,
            default=present.default if present else None,
            is_row_end=bool(present and present.is_row_end),
        )


def _is_stored_as(column: Column, logged: Logged) -> bool:
    """Return whether a column of the current table has the type recorded in the log."""
    kind = column.data_type
    if logged.kind in _BINARY:
        return kind.endswith(("char", "binary", "text", "blob", "vector")) or kind in PACKED
    if logged.kind == "geometry":
        return kind in GEOMETRIES
    return kind == logged.kind and logged.arguments in ((), column.arguments or (0,))
