"""Syncing of files, and detection of changed certificates and passwords that are reloaded while a server runs."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

TLS_SECRET_FILES: Final = ("tls.key", "tls.crt")
"""The files of a key store that is a directory, as Kubernetes mounts a TLS secret."""


def file_versions(*paths: str | None) -> tuple[tuple[int, int, int] | None, ...]:
    """Return a value that changes when one of the files is written, replaced or deleted. Blocking."""
    return tuple(_version(file) for path in paths if path for file in _files(path))


def _files(path: str) -> list[str]:
    return [os.path.join(path, name) for name in TLS_SECRET_FILES] if os.path.isdir(path) else [path]


def _version(path: str) -> tuple[int, int, int] | None:
    try:
        found = os.stat(path)
    except OSError:
        return None
    return found.st_ino, found.st_size, found.st_mtime_ns


def sync_path(path: Path) -> None:
    """Make a file's contents or a directory's entries survive a power failure. Blocking. May raise `OSError`."""
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
