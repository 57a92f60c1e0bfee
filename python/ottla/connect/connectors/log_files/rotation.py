"""PURE. Where to go on in a log that was rotated: which files, in which order, from which byte.

A file is known again by its inode and by a checksum of its beginning. A log that was copied and cut off (copytruncate)
is found in its copy.
"""

from __future__ import annotations

import re
from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

HEAD_BYTES: Final = 256


@dataclass(frozen=True, slots=True, kw_only=True)
class Place:
    """Where reading has come to. `head` is the checksum of the file's first `head_bytes`."""

    position: int
    inode: int
    head: int
    head_bytes: int

    def to_offset(self) -> dict[str, int]:
        return {"position": self.position, "inode": self.inode, "head": self.head, "head_bytes": self.head_bytes}


def place_of(offset: Mapping[str, Any]) -> Place | None:
    """What was committed; None: nothing."""
    if not isinstance(offset.get("position"), int):
        return None
    values = {name: int(offset.get(name) or 0) for name in ("position", "inode", "head", "head_bytes")}
    return Place(**values)


@dataclass(frozen=True, slots=True, kw_only=True)
class FoundFile:
    """A file that may be the log, or was it. `head` is of as many bytes as the place that is looked for has."""

    path: str
    inode: int
    size: int
    modified_ns: int
    head: int
    is_current: bool


@dataclass(frozen=True, slots=True)
class Plan:
    """Files with the byte to begin at, the present log last. `is_lost`: where reading stopped is not to be found."""

    files: tuple[tuple[str, int], ...]
    is_lost: bool = False


def is_rotation(path: str, logs: Container[str]) -> bool:
    """Whether a file is an older part of one of the logs, like `access.log.1`. It is read as part of that log."""
    return any(path[: found.start()] in logs for found in re.finditer(r"[._-](?=\d)", path))


def plan(place: Place, files: Sequence[FoundFile]) -> Plan:
    """Args: files: The log, if it is there, and the files beside it whose names begin with its name."""
    current = [f for f in files if f.is_current]
    same = [f for f in files if f.size >= place.position and f.size >= place.head_bytes and f.head == place.head]
    if place.head_bytes == 0 and place.inode:  # an empty beginning matches every file
        same = [f for f in same if f.inode == place.inode]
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
