"""Positions in a Redis stream, and detection of entries that were lost after a position.

Ids have gaps, and trimming leaves no trace of the removed ids. A position therefore also counts entries, and is
compared with `entries-added` and `length` of XINFO STREAM (Redis 7).
"""

from __future__ import annotations

from typing import NamedTuple


class Stream(NamedTuple):
    """The result of XINFO STREAM. The defaults describe a stream that does not exist."""

    added: int = 0
    length: int = 0
    first_id: str | None = None
    last_id: str = "0-0"


class Position(NamedTuple):
    """The position after the entry `id`. `entries` counts all entries ever added, up to and including that one."""

    id: str
    entries: int


def _order(entry_id: str) -> list[int]:
    return [int(part) for part in entry_id.split("-")]


def beginning(stream: Stream, start: str) -> Position:
    """Return the initial position. `start` is an id, or `$` for the end."""
    if start == "$" or _order(start) >= _order(stream.last_id):
        return Position(stream.last_id, stream.added)
    return Position(start, stream.added - stream.length)


def loss(position: Position, stream: Stream) -> str | None:
    """Describe what was lost after the position, or return None if nothing was."""
    if stream.added < position.entries or _order(stream.last_id) < _order(position.id):
        return f"it was deleted or set back after {position.id} was read"
    missed = stream.added - stream.length - position.entries
    if missed > 0 and (stream.first_id is None or _order(stream.first_id) > _order(position.id)):
        return f"{missed} entries after {position.id} were removed before they were read"
    return None


def advance(position: Position, entry_id: str, stream: Stream) -> Position:
    """Return the position after the next entry. At the stream's end, correct the count for entries removed by XDEL."""
    return Position(entry_id, stream.added if entry_id == stream.last_id else position.entries + 1)
