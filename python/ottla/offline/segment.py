"""The batches of a `.log` file with their positions, and where reading them had to stop."""

from __future__ import annotations

import os
import struct
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ottla._native import RecordBatch, decode_batches, find_batch

OVERHEAD_BYTES: Final = 12
"""Base offset and length: what stands before the bytes that the length counts."""
MAGIC: Final = 2
"""The format that is written today."""
MAGIC_POSITION: Final = 16
_LENGTH_MIN: Final = {0: 14, 1: 22, MAGIC: 49}
_LATER_MAGICS: Final = range(MAGIC + 1, 16)


@dataclass(frozen=True, slots=True)
class BatchAt:
    """One whole, intact batch at `position` bytes into its file. Messages of formats v0 and v1 are batches, too."""

    position: int
    size_bytes: int
    magic: int
    batch: RecordBatch


@dataclass(frozen=True, slots=True)
class Stop:
    """Bytes from `position` on are no intact batch. `next_position`: an intact batch follows there.

    Without one behind it, it is a torn tail, which an append cut short leaves; with one it is damage in the middle.
    `later_magic`: they look like a batch of a format that came after this was written, and are left alone.
    """

    position: int
    reason: str
    next_position: int | None
    later_magic: int | None = None

    @property
    def is_torn_tail(self) -> bool:
        return self.next_position is None and self.later_magic is None


def base_offset_of(path: Path) -> int:
    """The offset that a segment's file name says. Raises ValueError."""
    return int(path.name.split(".", 1)[0])


def walk(path: Path) -> Iterator[BatchAt | Stop]:
    """Yield the file's batches in order; after a `Stop` with a next position the walk goes on there. Raises OSError."""
    size = path.stat().st_size
    base_offset = base_offset_of(path) if path.suffix == ".log" and path.name[:20].isdigit() else 0
    with path.open("rb") as file:
        position = 0
        while position < size:
            found = _read(file.fileno(), position, size)
            if isinstance(found, BatchAt):
                yield found
                position += found.size_bytes
                continue
            reason, later_magic = found
            next_position = find_batch(path, position + 1, base_offset)
            yield Stop(position, reason, next_position, later_magic)
            if next_position is None:
                return
            position = next_position


def _read(fd: int, position: int, size: int) -> BatchAt | tuple[str, int | None]:
    """The batch at a position, or why there is none; and its format, if that is one to come."""
    header = os.pread(fd, MAGIC_POSITION + 1, position)
    if len(header) <= MAGIC_POSITION:
        return f"{len(header)} bytes are left, too few for a batch", None
    offset, length = struct.unpack_from(">qi", header)
    magic = header[MAGIC_POSITION]
    if magic in _LATER_MAGICS and offset >= 0 and length > 0:
        return f"format v{magic}, which this version of Ottla does not know", magic
    if magic not in _LENGTH_MIN:
        return f"magic {magic} where {MAGIC} is expected", None
    if length < _LENGTH_MIN[magic]:
        return f"a batch of length {length}, shorter than its own header", None
    whole = OVERHEAD_BYTES + length
    if position + whole > size:
        return f"a batch of {whole} bytes at offset {offset}, of which {size - position} are there", None
    try:
        (batch,) = decode_batches(os.pread(fd, whole, position))
    except ValueError as error:
        return str(error), None
    return BatchAt(position, whole, magic, batch)
