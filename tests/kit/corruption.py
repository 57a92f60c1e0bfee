"""What a failing disk or a careless operator does to one file. The simulation and tests of real brokers share it."""

from __future__ import annotations

import enum
from pathlib import Path
from random import Random
from typing import Final

BLOCK_BYTES: Final = 512
WITHOUT_SCRUB: Final = {"ottla.scrub.bytes.per.second": "0"}
"""For a test that must find its damage first. The scrub reloads a damaged log, and requests fail briefly."""


class Corruption(enum.Enum):
    FLIP = "flipped bit"
    ZERO = "zeroed block"
    HALVE = "halved"
    EMPTY = "emptied"
    REMOVE = "removed"
    REVERT = "older copy"


def corrupted(content: bytes, kind: Corruption, random: Random, *, older: bytes | None = None) -> bytes | None:
    """Return a file's content after a corruption, or `None` if the file is gone.

    Args:
        content: What the file holds.
        kind: What happens to it.
        random: Chooses the bit or the block.
        older: What the file held earlier, for `REVERT`. `None` means that it did not exist yet.
    """
    changed = bytearray(content)
    match kind:
        case Corruption.FLIP if content:
            changed[random.randrange(len(content))] ^= 1 << random.randrange(8)
        case Corruption.ZERO if content:
            start = random.randrange(0, len(content), BLOCK_BYTES)
            block = slice(start, start + BLOCK_BYTES)
            changed[block] = bytes(len(content[block]))
        case Corruption.HALVE:
            del changed[len(content) // 2 :]
        case Corruption.EMPTY:
            changed.clear()
        case Corruption.REMOVE:
            return None
        case Corruption.REVERT:
            return older
    return bytes(changed)


def corrupt(path: Path, kind: Corruption, random: Random, *, older: bytes | None = None) -> None:
    """Corrupt a real file in place, so that a process which has it open sees the change."""
    content = corrupted(path.read_bytes(), kind, random, older=older)
    if content is None:
        path.unlink()
        return
    with path.open("r+b") as file:
        file.write(content)
        file.truncate()
