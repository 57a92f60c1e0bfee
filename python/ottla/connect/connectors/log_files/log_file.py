"""One plain or compressed log file, with a read position that is tied to its content."""

from __future__ import annotations

import bz2
import gzip
import hashlib
import logging
import lzma
import os
import time
import zlib
from collections.abc import Callable
from typing import IO, Any, Final

from ottla.connect.connectors.log_files.names import COMPRESSED, FileId, Listed, log_of
from ottla.connect.paths import allowed_path

log = logging.getLogger("ottla.connect.log_files")

WINDOW_BYTES: Final = 4096
_DECOMPRESSORS: Final[dict[str, Callable[[IO[bytes]], Any]]] = {"gz": gzip.open, "bz2": bz2.open, "xz": lzma.open}
_SKIP_BYTES: Final = 1 << 20
_CORRUPT: Final = (EOFError, OSError, zlib.error, lzma.LZMAError)
_RECENT_NS: Final = 60 * 10**9


class Moved(Exception):
    """A file was renamed, deleted or truncated after it was listed."""


def _digest(head: bytes, tail: bytes) -> str:
    return hashlib.blake2b(head + tail, digest_size=8).hexdigest()


def is_recent(listed: Listed) -> bool:
    """Return whether a file was modified within the last minute."""
    return abs(time.time_ns() - listed.modified_ns) < _RECENT_NS


def is_complete(listed: Listed) -> bool:
    """Return whether a compressed file can be read to its end."""
    try:
        with (
            allowed_path(listed.path).open("rb") as file,
            _DECOMPRESSORS[listed.path.rpartition(".")[2]](file) as stream,
        ):
            stream.seek(0, os.SEEK_END)
    except _CORRUPT:
        return False
    return listed.size > 0


class _Decompressed:
    """Random access to a compressed file. It is fast for reads that do not begin before the previous one."""

    def __init__(self, path: str, file: IO[bytes]) -> None:
        self._path, self._file = path, file
        self._rewind()
        self._head = self._read(0, WINDOW_BYTES)

    def _rewind(self) -> None:
        self._file.seek(0)
        self._stream = _DECOMPRESSORS[self._path.rpartition(".")[2]](self._file)
        self._start, self._buffer, self._has_ended = 0, b"", False

    def read(self, position: int, count: int) -> bytes:
        return (
            self._head[position : position + count] if position + count <= WINDOW_BYTES else self._read(position, count)
        )

    def _read(self, position: int, count: int) -> bytes:
        if position < self._start:
            self._rewind()
        while True:
            skipped = min(position - self._start, len(self._buffer))
            self._start, self._buffer = self._start + skipped, self._buffer[skipped:]
            if self._has_ended or (self._start == position and len(self._buffer) >= count):
                return self._buffer[:count]
            try:
                data = self._stream.read1(_SKIP_BYTES)
            except _CORRUPT as error:
                log.warning("%s cannot be decompressed to its end, so lines may be lost: %s", self._path, error)
                data = b""
            self._buffer, self._has_ended = self._buffer + data, not data


class LogFile:
    """A file and its read position. Methods that read can raise `Moved` and `PermissionError`.

    Attributes:
        log: The source partition that stores the position. It stays the same when the file is renamed.
        position: The number of bytes that have been consumed, after decompression.
        digest: The `fingerprint` at `position`.
        is_done: Whether a compressed file has been consumed. `position` and `digest` then refer to its raw bytes.
        is_new: Whether the stored positions have yet to be compared with it.
        is_listed: False once it can be reached only through the open descriptor.
        may_be_copy: Whether it may be a copy of the current log, which rotation is about to truncate.
        is_copy: Whether it is such a copy now, and must not be read.
        changed_at: The monotonic time at which it was last seen to change.
        data_at: The monotonic time at which it was first seen with content.
    """

    def __init__(self, file_id: FileId, listed: Listed) -> None:
        self.id, self.listed, self.log = file_id, listed, log_of(listed.path)
        self.is_compressed = listed.path.endswith(COMPRESSED)
        self.position, self.digest, self.is_done = 0, _digest(b"", b""), False
        self.is_new = self.is_listed = self.may_be_copy = True
        self.is_copy = False
        self.changed_at = self.data_at = time.monotonic()
        self._file: IO[bytes] | None = None
        self._decompressed: _Decompressed | None = None
        self._head = self._window = b""

    @property
    def has_unread(self) -> bool:
        return not self.is_done if self.is_compressed else self.position < self.listed.size

    @property
    def is_open(self) -> bool:
        return self._file is not None

    def open(self) -> IO[bytes]:
        if self._file is None:
            try:
                self._file = allowed_path(self.listed.path).open("rb", buffering=0)
            except FileNotFoundError:
                raise Moved from None
            if ((status := self.status()).st_dev, status.st_ino) != self.id:
                self.close()
                raise Moved
        return self._file

    def status(self) -> os.stat_result:
        return os.fstat(self.open().fileno())

    def close(self) -> None:
        if self._file is not None:
            self._file.close()
        self._file = self._decompressed = None

    def _read(self, position: int, count: int, *, is_raw: bool = False) -> bytes:
        if is_raw or not self.is_compressed:
            return os.pread(self.open().fileno(), count, position)
        self._decompressed = self._decompressed or _Decompressed(self.listed.path, self.open())
        return self._decompressed.read(position, count)

    def fingerprint(self, position: int, *, is_raw: bool = False) -> str | None:
        """Return a hash of the first bytes and of those just before `position`, or None if the file is shorter."""
        count = min(position, WINDOW_BYTES)
        head, tail = self._read(0, count, is_raw=is_raw), self._read(position - count, count, is_raw=is_raw)
        return _digest(head, tail) if len(tail) == count else None

    def is_unchanged(self) -> bool:
        """Return whether the consumed part is still there."""
        return self.position == 0 or self.fingerprint(self.position, is_raw=self.is_done) == self.digest

    def seek(self, position: int) -> None:
        if (digest := self.fingerprint(position, is_raw=self.is_done)) is None:
            raise Moved
        self.position, self.digest = position, digest

    def skip(self) -> None:
        """Consume the whole file without reading it."""
        self.open()
        self.is_done, self.may_be_copy = self.is_compressed, False
        self.seek(self.listed.size)

    def skip_complete_lines(self, line_bytes_max: int) -> None:
        start = max(0, self.listed.size - line_bytes_max)
        self.seek(start + self._read(start, self.listed.size - start).rfind(b"\n") + 1)

    def peek(self, count: int) -> bytes:
        """Return up to `count` bytes from the position, but none that were written after the listing."""
        if not self.is_compressed:
            count = min(count, self.listed.size - self.position)
        before = min(self.position, WINDOW_BYTES)
        self._window = self._read(self.position - before, before + count)
        self._head = self._window[:WINDOW_BYTES] if before < WINDOW_BYTES else self._read(0, WINDOW_BYTES)
        if _digest(self._head[:before], self._window[:before]) != self.digest:
            raise Moved
        return self._window[before:]

    def consume(self, count: int) -> None:
        """Advance by `count` bytes of the last `peek`."""
        end = min(self.position, WINDOW_BYTES) + count
        self.position, self.may_be_copy = self.position + count, False
        size = min(self.position, WINDOW_BYTES)
        self.digest, self._window = _digest(self._head[:size], self._window[end - size : end]), b""
