"""The formats of compressed logs. Each is read as a stream, so memory does not grow with what a file expands to."""

from __future__ import annotations

import bz2
import gzip
import lzma
import os
import zipfile
import zlib
from collections.abc import Callable, Iterator
from typing import IO, Final, Protocol

from ottla._native import ZstdDecoder

CORRUPT: Final = (EOFError, OSError, zlib.error, lzma.LZMAError)
"""What `Stream.read1` raises for a file that is incomplete or corrupt."""
_CHUNK_BYTES: Final = 64 * 1024


class Stream(Protocol):
    def read1(self, size: int, /) -> bytes:
        """Return up to `size` decompressed bytes, or none at the end."""


class _Chunks:
    """A stream of an iterator's chunks, which may be empty."""

    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks, self._rest = filter(None, chunks), b""

    def read1(self, size: int, /) -> bytes:
        data = self._rest or next(self._chunks, b"")
        self._rest = data[size:]
        return data[:size]


def _zstd_chunks(file: IO[bytes]) -> Iterator[bytes]:
    decoder, rest, is_complete = ZstdDecoder(), b"", True
    while (rest := rest or file.read(_CHUNK_BYTES)) or not is_complete:
        data, used, is_complete = decoder.decompress(rest, _CHUNK_BYTES)
        if not (data or rest or is_complete):
            raise EOFError("the file ends within a frame")
        rest = rest[used:]
        yield data


def _zip_chunks(file: IO[bytes]) -> Iterator[bytes]:
    """Yield the members in order. Each begins a new line."""
    last = b"\n"
    try:
        with zipfile.ZipFile(file) as archive:
            for member in archive.infolist():
                if member.compress_type not in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED):  # others have no size limit
                    raise OSError(f"it uses zip's compression method {member.compress_type}: use deflate")
                if member.file_size and last != b"\n":
                    yield (last := b"\n")
                with archive.open(member) as stream:
                    while data := stream.read(_CHUNK_BYTES):
                        last = data[-1:]
                        yield data
    except (zipfile.BadZipFile, RuntimeError, ValueError, OverflowError) as error:  # RuntimeError: it is encrypted
        raise OSError(str(error)) from error


DECOMPRESSORS: Final[dict[str, Callable[[IO[bytes]], Stream]]] = {
    "gz": lambda file: gzip.GzipFile(fileobj=file),
    "bz2": bz2.BZ2File,
    "xz": lzma.LZMAFile,
    "zst": lambda file: _Chunks(_zstd_chunks(file)),
    "zip": lambda file: _Chunks(_zip_chunks(file)),
}
_SIGNATURES: Final = {
    b"\x1f\x8b": "gz",
    b"BZ": "bz2",
    b"\xfd7": "xz",
    b"\x28\xb5": "zst",
    b"P*": "zst",  # a skippable frame, as pzstd writes
    b"PK": "zip",
}


def open_stream(path: str, file: IO[bytes]) -> Stream:
    """Begin to decompress a file. Its first bytes decide the format: without `compressext`, logrotate may say `.gz`."""
    file.seek(0)
    return DECOMPRESSORS[_SIGNATURES.get(os.pread(file.fileno(), 2, 0), path.rpartition(".")[2])](file)
