"""Iteration over the batches of a `.log` file, with their positions and any unreadable ranges."""

from __future__ import annotations

import os
import struct
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ottla._native import RecordBatch, decode_batches, find_batch

OVERHEAD_BYTES: Final = 12
"""The size of the base offset and length fields, which the length does not count."""
MAGIC: Final = 2
"""The current record batch format."""
MAGIC_POSITION: Final = 16
_LENGTH_MIN: Final = {0: 14, 1: 22, MAGIC: 49}
_LATER_MAGICS: Final = range(MAGIC + 1, 16)


@dataclass(frozen=True, slots=True)
class BatchAt:
    """A complete, intact batch at byte `position` of its file. Messages in formats v0 and v1 count as batches."""

    position: int
    size_bytes: int
    magic: int
    batch: RecordBatch


@dataclass(frozen=True, slots=True)
class Stop:
    """Bytes at `position` that are not an intact batch.

    `next_position` is where the next intact batch starts. With one, this is corruption in the middle of the file.
    Without one, it is a torn tail, left by an interrupted append. `later_magic` is set if the bytes look like a batch
    in a newer format, which is left untouched.
    """

    position: int
    reason: str
    next_position: int | None
    later_magic: int | None = None

    @property
    def is_torn_tail(self) -> bool:
        return self.next_position is None and self.later_magic is None


def base_offset_of(path: Path) -> int:
    """Return the base offset in a segment's file name, or raise `ValueError`."""
    return int(path.name.split(".", 1)[0])


def walk(path: Path) -> Iterator[BatchAt | Stop]:
    """Yield the file's batches in order, resuming after a `Stop` if it has a next position. May raise `OSError`."""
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
    """Return the batch at a position, or the reason why there is none and the magic of a newer format, if any."""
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
