"""The messages of pgoutput, version 1. See "Logical Replication Message Formats" in the PostgreSQL manual."""

from __future__ import annotations

import struct
from typing import Final, NamedTuple

from ottla.connect.api import ConnectError
from ottla.connect.connectors.changes.envelope import Operation, TableId
from ottla.connect.connectors.changes.reader import Reader

START: Final = 25
"""The index of a message in the replication protocol's XLogData."""
OPERATIONS: Final[dict[int, Operation]] = {ord("I"): "c", ord("U"): "u", ord("D"): "d"}
_EPOCH_US: Final = 946_684_800_000_000
_NEW, _FULL, _TEXT, _NULL = b"NOtn"
_INT32: Final = struct.Struct(">I").unpack_from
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
    at, end, before, is_key = START + 5, len(data), None, False
    while at < end:
        which = data[at]
        values: Values = []
        count, at = data[at + 1] << 8 | data[at + 2], at + 3
        for _ in range(count):
            if data[at] == _TEXT:
                start = at + 5
                at = start + _INT32(data, at + 1)[0]
                values.append(data[start:at].decode())
            else:
                values.append(None if data[at] == _NULL else unavailable)
                at += 1
        if which == _NEW:
            if before is not None:
                values = [old or new if new is unavailable else new for old, new in zip(before, values, strict=True)]
            return before, values, is_key
        before, is_key = values, which != _FULL
    return before, None, is_key
