"""Write-ahead objects: the size of a directory (four bytes), the directory, and then the batches of each entry."""

from __future__ import annotations

import uuid
from collections.abc import Iterable, Sequence
from typing import Final, Generic, NamedTuple, TypeVar

from msgspec import Struct

from ottla.broker.remote.core.layout import seal, unseal

T = TypeVar("T")

HEAD_BYTES: Final = 256 << 10
"""How much of an object a reader requests first. That is all of a small object."""
_SIZE_BYTES: Final = 4


class Entry(Struct, frozen=True, array_like=True, kw_only=True):
    """Consecutive batches of one partition."""

    topic_id: uuid.UUID
    partition: int
    claim: int
    base_offset: int
    end_offset: int
    committed_offset: int
    """The partition's high watermark at the time. A reader that cannot reach it knows that an object is missing."""
    position: int
    """Counted from the end of the directory."""
    size_bytes: int
    crc: int


class Piece(NamedTuple, Generic[T]):
    """An entry with its content."""

    entry: Entry
    content: T


class MissingRecords(OSError):
    """A write-ahead log lacks records that were acknowledged."""


def encode_directory(entries: Sequence[Entry]) -> bytes:
    """Return the start of an object, up to the batches."""
    directory = seal(entries)
    return len(directory).to_bytes(_SIZE_BYTES) + directory


def directory_bytes_max(count: int) -> int:
    """Return an upper bound for the length of `encode_directory` with this many entries."""
    return 256 * (count + 1)


def directory_end(head: memoryview) -> int:
    """Return the position after the directory, given the first bytes of an object."""
    return _SIZE_BYTES + int.from_bytes(head[:_SIZE_BYTES])


def decode_directory(head: memoryview) -> list[Entry]:
    """Decode the directory at the start of `head`. Raises `ValueError` if it is corrupt or incomplete."""
    return unseal(list[Entry], head[_SIZE_BYTES : directory_end(head)])


def continuation(pieces: Iterable[Piece[T]], offset: int, where: str) -> tuple[list[T], int]:
    """Return the contents that continue a log at `offset` up to the first gap, and their end offset.

    What follows the gap was never acknowledged.

    Raises:
        MissingRecords: The gap is below an offset that was acknowledged.
    """
    found, committed_offset = [], offset
    for entry, content in sorted(pieces, key=lambda piece: piece.entry.base_offset):
        committed_offset = max(committed_offset, entry.committed_offset)
        if entry.base_offset <= offset < entry.end_offset:
            found.append(content)
            offset = entry.end_offset
    if offset < committed_offset:
        raise MissingRecords(
            f"{where} lacks an object with the acknowledged records from offset {offset} on: restore that object, or "
            "accept the loss by deleting all later objects of that folder"
        )
    return found, offset
