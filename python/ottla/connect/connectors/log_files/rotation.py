"""Resuming a rotated log: which files to read, in which order and from which byte.

A file is identified by its inode and a checksum of its first bytes. After copytruncate, the checksum finds the copy.
"""

from __future__ import annotations

import re
from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

HEAD_BYTES: Final = 256


@dataclass(frozen=True, slots=True, kw_only=True)
class Place:
    """A read position in a file. `head` is the checksum of the file's first `head_bytes`."""

    position: int
    inode: int
    head: int
    head_bytes: int

    def to_offset(self) -> dict[str, int]:
        return {"position": self.position, "inode": self.inode, "head": self.head, "head_bytes": self.head_bytes}


def place_of(offset: Mapping[str, Any]) -> Place | None:
    """Return the position in a committed offset, or None if it has none."""
    if not isinstance(offset.get("position"), int):
        return None
    values = {name: int(offset.get(name) or 0) for name in ("position", "inode", "head", "head_bytes")}
    return Place(**values)


@dataclass(frozen=True, slots=True, kw_only=True)
class FoundFile:
    """The current log or a rotated file. `head` covers the `head_bytes` of the `Place` being searched for."""

    path: str
    inode: int
    size: int
    modified_ns: int
    head: int
    is_current: bool


@dataclass(frozen=True, slots=True)
class Plan:
    """Files with their start positions, the current log last. `is_lost` means the last position was not found."""

    files: tuple[tuple[str, int], ...]
    is_lost: bool = False


def is_rotation(path: str, logs: Container[str]) -> bool:
    """Return whether a file is a rotated part of one of the logs, such as `access.log.1`."""
    return any(path[: found.start()] in logs for found in re.finditer(r"[._-](?=\d)", path))


def plan(place: Place, files: Sequence[FoundFile]) -> Plan:
    """Decide which files to read in order to resume at `place`.

    Args:
        place: Where reading stopped.
        files: The log, if it exists, and the files in its directory whose names begin with its name.
    """
    current = [f for f in files if f.is_current]
    same = [f for f in files if f.size >= place.position and f.size >= place.head_bytes and f.head == place.head]
    if place.head_bytes == 0:  # the checksum of zero bytes matches every file
        same = [f for f in same if (f.inode == place.inode if place.inode else f.is_current)]
    same.sort(key=lambda f: (f.inode != place.inode, not f.is_current, -f.modified_ns))
    if not same:
        return Plan(tuple((f.path, 0) for f in current), is_lost=place.position > 0)
    old = same[0]
    if old.is_current:
        return Plan(((old.path, place.position),))
    between = sorted(
        (f for f in files if not f.is_current and f not in same and f.modified_ns > old.modified_ns),
        key=lambda f: f.modified_ns,
    )
    return Plan(((old.path, place.position), *((f.path, 0) for f in (*between, *current))))
