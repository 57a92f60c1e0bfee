"""The messages of pgoutput, version 1. See "Logical Replication Message Formats" in the PostgreSQL manual."""

from __future__ import annotations

from typing import Final, NamedTuple

from ottla.connect.api import ConnectError
from ottla.connect.connectors.changes.envelope import UNAVAILABLE, Operation, TableId
from ottla.connect.connectors.changes.reader import Reader

_EPOCH_MS: Final = 946_684_800_000
_OPERATIONS: Final[dict[bytes, Operation]] = {b"I": "c", b"U": "u", b"D": "d"}


class Begin(NamedTuple):
    final_lsn: int
    time_ms: int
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


class RowChanged(NamedTuple):
    """A row change. Values are text, in the order of the relation's attributes."""

    oid: int
    operation: Operation
    before: list[str | None] | None = None
    after: list[str | None] | None = None


def decode(data: bytes) -> list[Begin | Commit | Relation | RowChanged]:
    """Decode a message. A truncation gives one change per table.

    Raises:
        ConnectError: The message type is unknown.
    """
    reader = Reader(data)
    match kind := reader.take(1):
        case b"B":
            return [Begin(reader.big(8), reader.big(8, signed=True) // 1000 + _EPOCH_MS, reader.big(4))]
        case b"C":
            reader.take(9)
            return [Commit(reader.big(8))]
        case b"R":
            oid, table, is_full = reader.big(4), TableId(reader.c_string(), reader.c_string()), reader.take(1) == b"f"
            attributes = [
                Attribute(bool(reader.big(1)), reader.c_string(), reader.big(4), reader.big(4, signed=True))
                for _ in range(reader.big(2))
            ]
            return [Relation(oid, table, is_full, attributes)]
        case b"I" | b"U" | b"D":
            oid, tuples = reader.big(4), {}
            while reader.left:
                which = reader.take(1)
                tuples[which] = [_value(reader) for _ in range(reader.big(2))]
            before, after = tuples.get(b"O") or tuples.get(b"K"), tuples.get(b"N")
            if before and after:
                after = [old or new if new is UNAVAILABLE else new for old, new in zip(before, after, strict=True)]
            return [RowChanged(oid, _OPERATIONS[kind], before, after)]
        case b"T":
            count, _options = reader.big(4), reader.take(1)
            return [RowChanged(reader.big(4), "t") for _ in range(count)]
        case b"O" | b"Y":  # origins and names of types
            return []
    raise ConnectError(f"pgoutput sent a message of the unknown type {kind!r}")


def _value(reader: Reader) -> str | None:
    kind = reader.take(1)
    if kind == b"t":
        return reader.take(reader.big(4)).decode()
    return UNAVAILABLE if kind == b"u" else None
