"""Positions in a Redis stream, and detection of entries that were lost after a position.

Ids have gaps, and trimming leaves no trace of the removed ids. A position therefore also counts entries, and is
compared with `entries-added` and `length` of XINFO STREAM (Redis 7).
"""

from __future__ import annotations

import zlib
from collections.abc import Mapping
from itertools import chain
from typing import NamedTuple


class Stream(NamedTuple):
    """The result of XINFO STREAM. The defaults describe a stream that does not exist."""

    added: int = 0
    length: int = 0
    first_id: str | None = None
    last_id: str = "0-0"
    deleted_id: str = "0-0"
    """The highest id that XDEL has removed."""


class Position(NamedTuple):
    """The position after the entry `id`. `entries` counts all entries ever added, up to and including that one.

    `checksum` is that of the entry's fields, or None if it was not read.
    """

    id: str
    entries: int
    checksum: int | None = None


def checksum_of(fields: Mapping[bytes, bytes]) -> int:
    return zlib.crc32(b"\0".join(chain.from_iterable(fields.items())))


def _order(entry_id: str) -> list[int]:
    return [int(part) for part in entry_id.split("-")]


def beginning(stream: Stream, start: str) -> Position:
    """Return the initial position. `start` is an id, or `$` for the end."""
    if start == "$" or _order(start) >= _order(stream.last_id):
        return Position(stream.last_id, stream.added)
    return Position(start, stream.added - stream.length)


def loss(position: Position, stream: Stream, checksum: int | None) -> str | None:
    """Describe what was lost after the position, or return None. `checksum` is that of its entry, if it exists."""
    at, missed = _order(position.id), stream.added - stream.length - position.entries
    is_trimmed = stream.first_id is None or _order(stream.first_id) > at
    if is_trimmed:
        is_replaced = missed < 0  # fewer entries were removed than have been read
    else:
        is_deleted = checksum is None and _order(stream.deleted_id) >= at
        is_replaced = position.checksum not in (None, checksum) and not is_deleted
    if is_replaced or stream.added < position.entries or _order(stream.last_id) < at:
        return f"it was deleted or set back after {position.id} was read"
    if missed > 0 and is_trimmed:
        return f"{missed} entries after {position.id} were removed before they were read"
    return None


def advance(position: Position, entry_id: str, stream: Stream, checksum: int) -> Position:
    """Return the position after the next entry. At the stream's end, correct the count for entries removed by XDEL."""
    return Position(entry_id, stream.added if entry_id == stream.last_id else position.entries + 1, checksum)
