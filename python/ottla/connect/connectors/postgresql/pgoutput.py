"""The messages of pgoutput, version 1. See "Logical Replication Message Formats" in the PostgreSQL manual."""

from __future__ import annotations

import struct
from typing import Final, NamedTuple

from ottla._native import pgoutput_row
from ottla.connect.api import ConnectError
from ottla.connect.connectors.changes.envelope import Operation, TableId
from ottla.connect.connectors.changes.reader import Reader

START: Final = 25
"""The index of a message in the replication protocol's XLogData."""
FIRST_ROW: Final = START + 6
INSERT: Final = ord("I")
OPERATIONS: Final[dict[int, Operation]] = {INSERT: "c", ord("U"): "u", ord("D"): "d"}
_EPOCH_US: Final = 946_684_800_000_000
_NEW, _FULL = b"NO"
Values = list[str | None]
"""The text of each of a relation's attributes."""


class Unavailable(str):
    """The placeholder for a large value that an update did not change, and which the slot therefore omits."""

    __slots__ = ()


class Begin(NamedTuple):
    final_lsn: int
    time_us: int
    xid: int


class Commit(NamedTuple):
    end_lsn: int


class Attribute(NamedTuple):
    is_identity: bool
    name: str
    type_oid: int
    modifier: int


class Relation(NamedTuple):
    """A table as it was at the time of the changes that follow."""

    oid: int
    table: TableId
    has_full_identity: bool
    attributes: list[Attribute]


class Truncate(NamedTuple):
    oid: int


class TypeName(NamedTuple):
    oid: int
    name: str


class Origin(NamedTuple):
    lsn: int
    name: str


class Message(NamedTuple):
    """The arguments of `pg_logical_emit_message`."""

    is_transactional: bool
    lsn: int
    prefix: str
    content: bytes


def decode(data: bytes) -> list[Begin | Commit | Relation | Truncate | TypeName | Origin | Message]:
    """Decode a message that is no row change. A truncation gives one item per table.

    Raises:
        ConnectError: The message type is unknown.
    """
    if (kind := data[:1]) == b"B":
        final_lsn, time_us, xid = struct.unpack_from(">QqI", data, 1)
        return [Begin(final_lsn, time_us + _EPOCH_US, xid)]
    if kind == b"C":
        return [Commit(int.from_bytes(data[10:18]))]
    reader = Reader(data[1:])
    match kind:
        case b"R":
            oid, table, is_full = reader.big(4), TableId(reader.c_string(), reader.c_string()), reader.take(1) == b"f"
            attributes = [
                Attribute(bool(reader.big(1)), reader.c_string(), reader.big(4), reader.big(4, signed=True))
                for _ in range(reader.big(2))
            ]
            return [Relation(oid, table, is_full, attributes)]
        case b"T":
            count, _options = reader.big(4), reader.take(1)
            return [Truncate(reader.big(4)) for _ in range(count)]
        case b"Y":
            oid, _schema = reader.big(4), reader.c_string()
            return [TypeName(oid, reader.c_string())]
        case b"O":
            return [Origin(reader.big(8), reader.c_string())]
        case b"M":
            return [Message(bool(reader.big(1)), reader.big(8), reader.c_string(), reader.take(reader.big(4)))]
    raise ConnectError(f"pgoutput sent a message of the unknown type {kind!r}")


def rows(data: bytes, unavailable: Unavailable) -> tuple[Values | None, Values | None, bool]:
    """Decode the XLogData of a row change. Return the old and new row, and whether the old one is only a key."""
    first, at = pgoutput_row(data, FIRST_ROW, unavailable)
    if (which := data[FIRST_ROW - 1]) == _NEW:
        return None, first, False
    if at == len(data):
        return first, None, which != _FULL
    pairs = zip(first, pgoutput_row(data, at + 1, unavailable)[0], strict=True)
    return first, [old or new if new is unavailable else new for old, new in pairs], which != _FULL
