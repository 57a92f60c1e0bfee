"""Detection of changed files, for certificates and passwords that are reloaded while a server runs."""

from __future__ import annotations

import os


def file_versions(*paths: str | None) -> tuple[tuple[int, int, int] | None, ...]:
    """Return a value that changes when one of the files is written, replaced or deleted. Blocking."""
    return tuple(_version(path) for path in paths if path)


def _version(path: str) -> tuple[int, int, int] | None:
    try:
        found = os.stat(path)
    except OSError:
        return None
    return found.st_ino, found.st_size, found.st_mtime_ns
