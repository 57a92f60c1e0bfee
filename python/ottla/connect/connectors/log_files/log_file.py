"""Reading one plain or compressed log file."""

from __future__ import annotations

import logging
import math
import os
import time
from typing import IO, Final

from ottla._common.platform import inode_generation
from ottla.connect.connectors.log_files.core.files import WINDOW_BYTES, File, FileId, Listed, Moved, digest_of
from ottla.connect.connectors.log_files.decompression import CORRUPT, open_stream
from ottla.connect.paths import open_regular

log = logging.getLogger("ottla.connect.log_files")

OPEN_FILES_MAX = 512
"""Beyond this number, the files that were opened first are closed."""
_SKIP_BYTES: Final = 1 << 20
RECENT_NS: Final = 60 * 10**9
EXPANSION_MAX = 200
"""A file that expands by more than this factor, and to more than `MEASURED_BYTES_MIN`, is not tested to its end."""
MEASURED_BYTES_MIN = 32 << 20


def is_recent(listed: Listed) -> bool:
    """Return whether a file was modified within the last minute."""
    return abs(time.time_ns() - listed.modified_ns) < RECENT_NS


class _Decompressed:
    """Random access to a compressed file. It is fast for reads that do not begin before the previous one."""

    def __init__(self, path: str, file: IO[bytes]) -> None:
        self._path, self._file = path, file
        self._rewind()
        self._head = self._read(0, WINDOW_BYTES)

    def _rewind(self) -> None:
        self._stream = open_stream(self._path, self._file)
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
                data = self._stream.read1(min(_SKIP_BYTES, position + count - self._start))
            except CORRUPT as error:
                log.warning("%s cannot be decompressed to its end, so lines may be lost: %s", self._path, error)
                data = b""
            self._buffer, self._has_ended = self._buffer + data, not data


class LogFile(File):
    """A file on disk. `opened` has the open files of its task, in the order in which they were opened."""

    def __init__(self, file_id: FileId, listed: Listed, now: float, opened: dict[LogFile, None]) -> None:
        super().__init__(file_id, listed, now)
        self._opened = opened
        self._file: IO[bytes] | None = None
        self._decompressed: _Decompressed | None = None
        self._end: tuple[int, bytes, bool] | None = None
        """Of a compressed file: the length, the last bytes, and whether the stream is complete."""
        self._head = self._window = b""
        self.inode ^= inode_generation(self.open().fileno()) << 32

    def open(self) -> IO[bytes]:
        if self._file is None:
            if len(self._opened) >= OPEN_FILES_MAX:
                next((file for file in self._opened if file.is_listed), self).close()
            try:
                self._file = open_regular(self.listed.path)
            except FileNotFoundError:
                raise Moved from None
            if self._file is None:
                raise Moved
            self._opened[self] = None
            if ((status := self.status()).st_dev, status.st_ino) != self.id:
                self.close()
                raise Moved
        return self._file

    def status(self) -> os.stat_result:
        return os.fstat(self.open().fileno())

    def close(self) -> None:
        if self._file is not None:
            self._file.close()
            del self._opened[self]
        self._file = self._decompressed = None

    def read(self, position: int, count: int, *, is_raw: bool = False) -> bytes:
        if is_raw or not self.is_compressed:
            return os.pread(self.open().fileno(), count, position)
        if self._end and (start := position - self._end[0] + len(self._end[1])) >= 0:
            return self._end[1][start : start + count]
        self._decompressed = self._decompressed or _Decompressed(self.listed.path, self.open())
        return self._decompressed.read(position, count)

    def length(self, limit: float = math.inf) -> int:
        return self._measure(limit)[0] if self.is_compressed else self.listed.size

    def is_complete(self) -> bool:
        """Return whether a compressed file is known to be readable to its end."""
        return self.listed.size > 0 and self._measure(EXPANSION_MAX * self.listed.size)[2]

    def _measure(self, limit: float) -> tuple[int, bytes, bool]:
        """Decompress the file once. Its last bytes are kept, because the position is usually there.

        All logs wait for this, and kilobytes can expand to gigabytes, so it fails beyond `limit` bytes.
        """
        if self._end is None:
            length, tail, self._decompressed = 0, b"", None
            stream = open_stream(self.listed.path, self.open())
            try:
                while data := stream.read1(_SKIP_BYTES):
                    length, tail = length + len(data), (tail + data[-WINDOW_BYTES:])[-WINDOW_BYTES:]
                    if length > max(limit, MEASURED_BYTES_MIN):
                        return length, tail, False
            except CORRUPT:
                self._end = length, tail, False
            else:
                self._end = length, tail, True
        return self._end

    def skip(self) -> None:
        super().skip()
        self._end = self._decompressed = None

    def skip_complete_lines(self, line_bytes_max: int) -> None:
        start = max(0, self.listed.size - line_bytes_max)
        self.seek(start + self.read(start, self.listed.size - start).rfind(b"\n") + 1)

    def peek(self, count: int) -> bytes:
        """Return up to `count` bytes from the position, but none that were written after the listing."""
        if not self.is_compressed:
            count = min(count, self.listed.size - self.position)
        before = min(self.position, WINDOW_BYTES)
        self._window = self.read(self.position - before, before + count)
        self._head = self._window[:WINDOW_BYTES] if before < WINDOW_BYTES else self.read(0, WINDOW_BYTES)
        if digest_of(self._head[:before], self._window[:before]) != self.digest:
            raise Moved
        return self._window[before:]

    def consume(self, count: int) -> None:
        """Advance by `count` bytes of the last `peek`."""
        end, size = min(self.position, WINDOW_BYTES) + count, min(self.position + count, WINDOW_BYTES)
        self.mark(self.position + count, self._head[:size], self._window[end - size : end])
        self._head = self._window = b""
