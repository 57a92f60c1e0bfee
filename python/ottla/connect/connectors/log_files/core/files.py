"""A followed file, and its position as an offset stores it."""

from __future__ import annotations

import base64
import hashlib
import math
import re
import zlib
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping
from functools import lru_cache
from typing import Any, Final, NamedTuple

from ottla.connect.connectors.log_files.core.names import COMPRESSED, log_of

WINDOW_BYTES: Final = 4096
REPLACED_BYTES_MIN: Final = 16 * 1024
PLAIN_OFFSET_CHARS_MAX: Final = 16 * 1024
_UNPACKED_BYTES_MAX: Final = 32 << 20
_HEX: Final = r"([0-9a-f]{1,16})"
_PLACE: Final = re.compile(rf"([0-9a-f]{{16}}):{':'.join([_HEX] * 9)}:([a-z]*):([0-9a-f]{{16}}-\d{{1,9}}|)")

FileId = tuple[int, int]
"""The device and the inode."""


class Moved(Exception):
    """A file was renamed, deleted or truncated after it was listed."""


def checksum(text: str) -> int:
    return zlib.crc32(text.encode(errors="surrogateescape"))


def digest_of(head: bytes, tail: bytes) -> str:
    return hashlib.blake2b(head + tail, digest_size=8).hexdigest()


def head_bytes(extent: int) -> int:
    """Return how many bytes `head` covers. There are few such lengths, so candidates can be indexed by each."""
    return min(WINDOW_BYTES, 1 << extent.bit_length() >> 1)


class Listed(NamedTuple):
    """A file as a directory listing found it.

    Attributes:
        is_matched: False if it is selected only as a rotated file.
        link: The matching link that selects it, if it lies next to that link's target.
    """

    path: str
    size: int
    modified_ns: int
    is_matched: bool
    link: str


class Copy(NamedTuple):
    """The state of a file that equals the beginning of another, and is not read while it may be a copy.

    Attributes:
        of: The inode of the other file.
        is_likely: Whether it appeared as rotation's copies do. Otherwise it is read at `due`.
        limit: The size of the other file when this one appeared.
        due: The time by which rotation would have truncated the other file.
    """

    of: int
    is_likely: bool
    limit: int
    due: float


class Place(NamedTuple):
    """A stored position. Only `digest` identifies a file. The other fields choose among files with equal content.

    Attributes:
        log: The source partition.
        position: The position at which to resume. It is below `extent` after a poll that was written only in part.
        digest: The file's fingerprint.
        extent: The position to which `digest` belongs.
        head: The checksum of the first `head_bytes`.
        stamp: The low bits of the modification time.
        family: The checksum of the file's path without the parts that rotation adds.
        of: For a copy, the inode of the original.
        flags: `a` if the file may have unread lines, `r` if it has left its `home`, `z` for `is_done`, `u` for
            `is_undecided`, `c` for a copy, `l` for a likely one, `d` if its whole family has disappeared,
            and `o` if it is still open, so that the new file at its `home` is another one.
    """

    log: str
    position: int
    digest: str
    extent: int
    inode: int
    head: int
    stamp: int
    home: int
    family: int
    rank: int
    of: int
    flags: str
    line: str

    def __str__(self) -> str:
        numbers = *self[3:11], max(0, self.extent - self.position)
        return ":".join([self.digest, *(f"{number:x}" for number in numbers), self.flags, self.line])


def packed(places: str) -> str:
    """Return the positions of many files compressed, because an offset must fit a record."""
    return places if len(places) <= PLAIN_OFFSET_CHARS_MAX else _compressed(places)


@lru_cache(maxsize=8)
def _compressed(places: str) -> str:
    return "zlib:" + base64.b64encode(zlib.compress(places.encode(), 1)).decode()


def _unpacked(text: str) -> str:
    if not text.startswith("zlib:"):
        return text
    try:
        return zlib.decompressobj().decompress(base64.b64decode(text[5:]), _UNPACKED_BYTES_MAX).decode()
    except (ValueError, zlib.error):
        return ""


def places_of(name: str, offset: Mapping[str, Any]) -> Iterator[Place]:
    """Yield the positions in a log's source offset."""
    for key in ("current", "rest"):
        for digest, *numbers, flags, line in _PLACE.findall(_unpacked(str(offset.get(key, "")))):
            extent, inode, head, stamp, home, family, rank, of, unsent = (int(number, 16) for number in numbers)
            position = offset.get("position") if key == "current" else None
            if not isinstance(position, int) or not 0 <= position < 1 << 62:
                position = max(0, extent - unsent)
            if extent < 1 << 62:
                yield Place(name, position, digest, extent, inode, head, stamp, home, family, rank, of, flags, line)


class File(ABC):
    """A file and its read position. Methods that read can raise `Moved` and `PermissionError`.

    Attributes:
        log: The source partition that stores the position. It stays the same when the file is renamed.
        inode: The inode, with its generation if the file system has one. It is only a hint.
        home: The checksum of the path at which it was written.
        rank: Its place in the order in which the files of its log are read.
        position: The number of bytes that have been consumed, after decompression. For a `copy`, those compared.
        digest: The `fingerprint` at `position`.
        first: The first consumed bytes.
        line: Within a line that is split, its key and the number of its next part.
        is_done: Whether a compressed file has been consumed. `position` and `digest` then refer to its raw bytes.
        is_new: Whether no position is known to be its own.
        is_undecided: Whether it has yet to be compared with the files that it could be a copy of.
        is_listed: False once it can be reached only through the open descriptor.
        has_grown: Whether it has been seen to change.
        has_grown_as_copy: Whether it was a `copy` at its last change, which is then no sign of a writer.
        seen_at: The monotonic time at which it was first seen.
        changed_at: The time at which it was last seen to change.
        data_at: The time at which it was first seen with content.
    """

    def __init__(self, file_id: FileId, listed: Listed, now: float) -> None:
        self.id, self.listed, self.log = file_id, listed, log_of(listed.link or listed.path)
        self.inode, self.home, self.rank = file_id[1], checksum(listed.path), 0
        self.is_compressed = listed.path.endswith(COMPRESSED)
        self.is_new = self.is_undecided = self.is_listed = True
        self.is_done, self.has_grown, self.has_grown_as_copy, self.line = False, False, False, ""
        self.copy: Copy | None = None
        self.seen_at = self.changed_at = self.data_at = now
        self.mark(0, b"", b"")
        self._stored: tuple[object, str] = None, ""

    @abstractmethod
    def read(self, position: int, count: int, *, is_raw: bool = False) -> bytes:
        """Return up to `count` bytes, which are decompressed unless `is_raw`."""

    @abstractmethod
    def length(self, limit: float = math.inf) -> int:
        """Return the size after decompression. If that exceeds `limit`, any size between the two may be returned."""

    @property
    def has_unread(self) -> bool:
        return not self.copy and (not self.is_done if self.is_compressed else self.position < self.listed.size)

    @property
    def is_at_home(self) -> bool:
        return self.home == checksum(self.listed.path)

    @property
    def is_current(self) -> bool:
        """Whether it has the path of its log. It is then read after all other files of that log."""
        return self.is_listed and self.listed.path == self.log

    @property
    def family(self) -> int:
        return checksum(log_of(self.listed.link or self.listed.path))

    @property
    def stamp(self) -> int:
        return self.listed.modified_ns // 1000 & 0xFFFF_FFFF

    def windows(self, position: int, *, is_raw: bool = False) -> tuple[bytes, bytes] | None:
        """Return the first bytes and those just before `position`, or None if the file is shorter."""
        count = min(position, WINDOW_BYTES)
        head = self.read(0, count, is_raw=is_raw) if count else b""
        tail = self.read(position - count, count, is_raw=is_raw) if position > count else head
        return (head, tail) if len(tail) == count else None

    def fingerprint(self, position: int, *, is_raw: bool = False) -> str | None:
        return (found := self.windows(position, is_raw=is_raw)) and digest_of(*found)

    def is_unchanged(self) -> bool:
        """Return whether the consumed part is still there."""
        return self.fingerprint(self.position, is_raw=self.is_done) == self.digest

    def mark(self, position: int, head: bytes, tail: bytes) -> None:
        self.position, self.digest = position, digest_of(head, tail)
        self.head, self.first = zlib.crc32(head[: head_bytes(position)]), head[:64]

    def seek(self, position: int) -> None:
        if (found := self.windows(position)) is None:
            raise Moved
        self.copy, self.is_undecided = None, False
        self.mark(position, *found)

    def skip(self) -> None:
        """Consume the whole file without reading it."""
        if (found := self.windows(self.listed.size, is_raw=True)) is None:
            raise Moved
        self.is_done, self.copy, self.is_undecided = self.is_compressed, None, False
        self.mark(self.listed.size, *found)

    def place(self, *, is_last: bool) -> Place:
        flags = {
            "a": self.has_unread or (is_last and not self.copy),
            "r": not self.is_at_home,
            "z": self.is_done,
            "u": self.is_undecided,
            "c": self.copy,
            "l": self.copy and self.copy.is_likely,
        }
        return Place(
            log=self.log,
            position=self.position,
            digest=self.digest,
            extent=self.position,
            inode=self.inode,
            head=self.head,
            stamp=self.stamp,
            home=self.home,
            family=self.family,
            rank=self.rank,
            of=self.copy.of if self.copy else 0,
            flags="".join(flag for flag, is_set in flags.items() if is_set),
            line=self.line,
        )

    def whole_place(self, *, is_deleted: bool) -> Place:
        """Return `place` for a file that is no longer listed. Only a complete copy fits it.

        A large file that was deleted may also have been replaced by a longer version of itself, as rsync does.
        """
        if (found := self.windows(size := self.listed.size)) is None:
            raise Moved
        place, head = self.place(is_last=False), zlib.crc32(found[0][: head_bytes(size)])
        flags = place.flags + "o" * (not is_deleted or size < REPLACED_BYTES_MIN)
        return place._replace(extent=size, digest=digest_of(*found), head=head, flags=flags)

    def stored(self, *, is_last: bool) -> str:
        """Return `place` as text. It is cached, because a log may have thousands of files."""
        state = self.digest, self.position, self.listed, self.home, self.rank, self.copy, self.is_undecided, self.line
        if self._stored[0] != (key := (state, self.is_done, is_last)):
            self._stored = key, str(self.place(is_last=is_last))
        return self._stored[1]
