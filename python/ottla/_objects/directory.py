"""The store for `file://`: a directory, with synced writes and with conditions that hold across processes."""

from __future__ import annotations

import fcntl
import hashlib
import os
import re
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from ottla._common.platform import write_uncached
from ottla._objects.buffers import RANGE_BYTES, take_buffer
from ottla._objects.store import ConditionFailed, Fetched, Listed, ObjectMissing, StoreError

_PARTIAL: Final = ".partial"
"""The suffix of a file that is being written. Listings omit it."""
_ABANDONED_S: Final = 300
"""The age at which a partial file counts as left by a killed process. A write that is this slow fails, harmlessly."""


def _tag_of(content: bytes | memoryview) -> str:
    return hashlib.blake2b(content, digest_size=16).hexdigest()


@contextmanager
def _opened(directory: Path) -> Iterator[int]:
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _create_directory(directory: Path) -> None:
    if not directory.is_dir():
        _create_directory(directory.parent)
        directory.mkdir(exist_ok=True)
        with _opened(directory.parent) as parent:
            os.fsync(parent)


class DirectoryStore:
    """A `Store` whose keys are paths below a directory. The first write creates the directory.

    Once a store has written, it also deletes the abandoned partial files in the folders that it lists.
    """

    def __init__(self, root: Path) -> None:
        self._root = root
        self._has_written = False
        self.url = f"file://{root}"

    @contextmanager
    def _path(self, key: str, doing: str) -> Iterator[Path]:
        if key.startswith("/") or ".." in key.split("/"):
            raise StoreError(f"{key!r} is not a key below {self.url}")
        try:
            yield self._root / key
        except StoreError:
            raise
        except OSError as error:
            kind = ObjectMissing if doing == "read" and isinstance(error, FileNotFoundError) else StoreError
            raise kind(f"cannot {doing} {self.url}/{key}: {error.strerror}") from error

    def get(self, key: str, span: tuple[int, int] | None = None) -> Fetched:
        with self._path(key, "read") as path, path.open("rb") as file:
            if span is not None:
                size_bytes = os.fstat(file.fileno()).st_size  # a manifest may claim any range
                start, end = (min(position, size_bytes) for position in span)
                file.seek(start)
                if end - start in RANGE_BYTES:
                    buffer = take_buffer(end - start)
                    return Fetched(buffer[: file.readinto(buffer)].toreadonly(), "")
                return Fetched(memoryview(file.read(end - start)), "")
            content = file.read()
            return Fetched(memoryview(content), _tag_of(content))

    @contextmanager
    def _staged(self, path: Path, content: bytes | memoryview) -> Iterator[tuple[Path, int]]:
        """Write a temporary file, and yield it with its directory, which is synced afterwards."""
        self._has_written = True
        _create_directory(path.parent)
        partial = path.with_name(f"{uuid.uuid4().hex}{_PARTIAL}")
        try:
            with partial.open("xb", buffering=0) as file:
                write_uncached(file.fileno(), content)
                os.fsync(file.fileno())
            with _opened(path.parent) as directory:
                yield partial, directory
                os.fsync(directory)
        finally:
            partial.unlink(missing_ok=True)

    def put(self, key: str, content: bytes | memoryview) -> None:
        with self._path(key, "write") as path, self._staged(path, content) as (partial, _):
            partial.rename(path)

    def replace(self, key: str, content: bytes | memoryview, tag: str | None) -> str:
        with self._path(key, "write") as path, self._staged(path, content) as (partial, directory):
            fcntl.flock(directory, fcntl.LOCK_EX)  # released when the descriptor is closed
            if tag != (_tag_of(path.read_bytes()) if path.exists() else None):
                raise ConditionFailed(f"{self.url}/{key} has changed")
            partial.rename(path)
        return _tag_of(content)

    def list(self, folder: str) -> list[Listed]:
        def fail(error: OSError) -> None:
            if not isinstance(error, FileNotFoundError):
                raise error

        found = []
        with self._path(folder, "list") as top:
            for directory, _, names in os.walk(top, onerror=fail):
                for path in (Path(directory, name) for name in names):
                    if path.suffix == _PARTIAL:
                        self._delete_if_abandoned(path)
                        continue
                    with suppress(FileNotFoundError):
                        status = path.stat()
                        key = str(path.relative_to(self._root))
                        found.append(Listed(key, status.st_size, status.st_mtime_ns // 1_000_000))
        return sorted(found)

    def _delete_if_abandoned(self, path: Path) -> None:
        with suppress(OSError):
            is_ours = self._has_written and re.fullmatch("[0-9a-f]{32}", path.stem)
            if is_ours and path.stat().st_mtime < time.time() - _ABANDONED_S:
                path.unlink()

    def delete(self, key: str) -> None:
        with self._path(key, "delete") as path:
            path.unlink(missing_ok=True)
