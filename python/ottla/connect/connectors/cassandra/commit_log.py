"""A parser for the commit log of Cassandra 4 and 5.0: sections, entries and mutations.

The format has no specification. It is defined by Cassandra's CommitLogSegment, UnfilteredRowIteratorSerializer,
UnfilteredSerializer and Cell.Serializer.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple
from zlib import crc32

from ottla.connect.api import ConnectError
from ottla.connect.connectors.changes.envelope import TableId
from ottla.connect.connectors.changes.reader import Reader

MARKER_BYTES: Final = 8
_EPOCH_US: Final = 1_442_880_000_000_000
_NOT_DELETED: Final = -(2**63)
_SIZES: Final = {
    "boolean": 1,
    "int": 4,
    "float": 4,
    "bigint": 8,
    "double": 8,
    "timestamp": 8,
    "uuid": 16,
    "timeuuid": 16,
}
_SINGLE_CELL: Final = {*_SIZES, "ascii", "blob", "counter", "date", "decimal", "duration", "frozen", "inet", "smallint",
                       "text", "time", "tinyint", "tuple", "varint", "vector"}  # fmt: skip
_END, _MARKER, _TIMESTAMP, _TTL, _DELETION, _ALL_COLUMNS, _COMPLEX_DELETION, _EXTENDED = (1 << bit for bit in range(8))


class CorruptSegment(ConnectError):
    """A commit log segment is corrupt or truncated."""


@dataclass(frozen=True)
class Layout:
    """The schema of a table. `types` has the CQL type of each column, including dropped ones."""

    table: TableId
    partition_key: Sequence[str]
    clustering: Sequence[str]
    types: Mapping[str, str]


class Elements(NamedTuple):
    """The cells of a non-frozen collection or user type, by path. None marks a removed element."""

    replaces: bool
    cells: dict[bytes, bytes | None]


class Bound(NamedTuple):
    clustering: dict[str, bytes | None]
    is_inclusive: bool


@dataclass
class Write:
    """One write to a table.

    `operation` is c, u, d or range_delete. For a whole partition or its static columns, `key` has no clustering
    columns.
    """

    layout: Layout
    operation: str
    key: dict[str, bytes | None]
    time_us: int
    ttl_s: int | None = None
    cells: dict[str, bytes | Elements | None] = field(default_factory=dict)
    bounds: tuple[Bound, ...] = ()


def first_section(head: bytes) -> int:
    """Return the position after the segment header."""
    data = Reader(head)
    version, _id, parameters = data.big(4), data.big(8), data.take(data.big(2))
    if version not in (7, 8) or parameters != b"{}":
        raise ConnectError(
            f"The commit log has version {version}, or is compressed or encrypted. This connector reads plain logs of "
            "Cassandra 4 and 5.0: remove commitlog_compression from cassandra.yaml."
        )
    return len(head) - data.left + 4


def section_end(marker: bytes, segment_id: int, position: int) -> int | None:
    """Return the end of the section at `position`, or None if there are no more sections.

    Raises:
        CorruptSegment: The sync marker is corrupt.
    """
    if len(marker) < MARKER_BYTES or not any(marker):
        return None
    end, checksum = struct.unpack(">II", marker)
    if end <= position or checksum != crc32(struct.pack(">III", segment_id & 0xFFFFFFFF, segment_id >> 32, position)):
        raise CorruptSegment("the checksum of a sync marker is wrong")
    return int(end)


def entries(section: bytes) -> Iterator[bytes]:
    """Yield the mutations of a section, which is given without its sync marker.

    Raises:
        CorruptSegment: A checksum does not match.
    """
    data = Reader(section)
    while data.left >= 12 and any(size := data.take(4)):
        if data.big(4) != crc32(size) or crc32(size + (mutation := data.take(int.from_bytes(size)))) != data.big(4):
            raise CorruptSegment("the checksum of a mutation is wrong")
        yield mutation


def _size(kind: str) -> int:
    """Return the fixed size of a type in bytes, or 0 if its values are length-prefixed."""
    vector = re.fullmatch(r"vector<(.*), (\d+)>", kind)
    return _size(vector[1]) * int(vector[2]) if vector else _SIZES.get(kind, 0)


class Mutation(Reader):
    """The updates of one partition key, in one or more tables of a keyspace."""

    def writes(self, layout_of: Callable[[bytes], Layout | None]) -> Iterator[Write]:
        """Yield the writes. Stop at the first table without a layout, since the length of its update is unknown."""
        for _ in range(self._vint()):
            if (layout := layout_of(self.take(16))) is None:
                return
            self._layout = layout
            yield from self._partition()
        if self.left:
            raise ConnectError(
                f"A mutation of {self._layout.table} has {self.left} bytes more than its schema explains"
            )

    def _vint(self) -> int:
        first = self.big(1)
        more = 8 - (first ^ 0xFF).bit_length()
        return (first & 0xFF >> more) << 8 * more | self.big(more)

    def _value(self, kind: str = "blob") -> bytes:
        return self.take(_size(kind) or self._vint())

    def _time(self) -> int:
        return (self._vint() + self._time_base + 2**63) % 2**64 - 2**63

    def _deletion(self) -> int:
        time_us, _local = self._time(), self._vint()
        return time_us

    def _names(self) -> list[str]:
        return [self._value().decode() for _ in range(self._vint())]

    def _partition(self) -> Iterator[Write]:
        packed, names = Reader(self._value()), self._layout.partition_key
        self._key: dict[str, bytes | None] = {
            name: packed.take(packed.big(2) + 1)[:-1] if len(names) > 1 else packed.take(packed.left) for name in names
        }
        flags = self.big(1)
        is_empty, _reversed, is_deleted, has_static, has_estimate = (flags >> bit & 1 for bit in range(5))
        if is_empty:
            return
        self._time_base, _local, self._ttl_base = self._vint() + _EPOCH_US, self._vint(), self._vint()
        static, regular = self._names() if has_static else [], self._names()
        if is_deleted:
            yield Write(self._layout, "d", self._key, self._deletion())
        if has_static:
            yield from self._row(self.big(1), static)
        if has_estimate:
            self._vint()
        while not (flags := self.big(1)) & _END:
            yield from self._range_marker() if flags & _MARKER else self._row(flags, regular)

    def _clustering(self, count: int | None = None) -> dict[str, bytes | None]:
        found, header = {}, 0
        for at, name in enumerate(self._layout.clustering[:count]):
            header = header >> 2 if at % 32 else self._vint()
            found[name] = None if header & 2 else b"" if header & 1 else self._value(self._layout.types[name])
        return found

    def _range_marker(self) -> Iterator[Write]:
        """Read a range tombstone marker. Kinds 0 and 6 end a range, 1 and 7 start one, 2 and 5 do both."""
        kind, values = self.big(1), self._clustering(self.big(2))
        if kind not in (1, 7):
            bounds = self._range_start, Bound(values, kind in (5, 6))
            yield Write(self._layout, "range_delete", self._key, self._deletion(), bounds=bounds)
        if kind not in (0, 6):
            self._range_start: Bound = Bound(values, kind in (1, 2))
            self._deletion()

    def _row(self, flags: int, columns: list[str]) -> Iterator[Write]:
        is_static = flags & _EXTENDED and self.big(1) & 1
        write = Write(self._layout, "u", self._key | ({} if is_static else self._clustering()), _NOT_DELETED)
        if flags & _TIMESTAMP:
            write.operation, write.time_us = "c", self._time()
        if flags & _TTL:
            write.ttl_s, _expiry = self._vint() + self._ttl_base, self._vint()
        if flags & _DELETION:
            yield Write(self._layout, "d", write.key, self._deletion())
        for name in columns if flags & _ALL_COLUMNS else self._subset(columns):
            kind = self._layout.types[name]
            if kind.partition("<")[0] in _SINGLE_CELL:
                write.cells[name] = self._cell(write, kind)[1]
                continue
            deleted_us = self._deletion() if flags & _COMPLEX_DELETION else _NOT_DELETED
            write.time_us = max(write.time_us, deleted_us)
            cells = dict(self._cell(write, None) for _ in range(self._vint()))
            write.cells[name] = Elements(deleted_us != _NOT_DELETED, cells)
        if write.cells or write.operation == "c":
            yield write

    def _subset(self, columns: list[str]) -> list[str]:
        missing = self._vint()
        if len(columns) < 64:
            return [name for at, name in enumerate(columns) if not missing >> at & 1]
        if len(columns) - missing < len(columns) // 2:
            return [columns[self._vint()] for _ in range(len(columns) - missing)]
        absent = {self._vint() for _ in range(missing)}
        return [name for at, name in enumerate(columns) if at not in absent]

    def _cell(self, write: Write, kind: str | None) -> tuple[bytes, bytes | None]:
        """Read a cell and return its path and value. `kind` is None for a collection element."""
        flags = self.big(1)
        is_deleted, expires, is_empty, has_row_time, has_row_ttl = (flags >> bit & 1 for bit in range(5))
        if not has_row_time:
            write.time_us = max(write.time_us, self._time())
        if (is_deleted or expires) and not has_row_ttl:
            self._vint()
            if expires:
                write.ttl_s = self._vint() + self._ttl_base
        path = b"" if kind else self._value()
        value = b"" if is_empty else self._value(kind or "blob")
        return path, None if is_deleted else value
