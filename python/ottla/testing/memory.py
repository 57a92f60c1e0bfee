"""In-memory data directories for embedded brokers, and cleanup of those that dead processes left."""

from __future__ import annotations

import os
import shutil
import tempfile
import time
import uuid
from pathlib import Path
from typing import Final

from ottla._common.platform import SHARED_MEMORY
from ottla.broker.storage.data_dirs import InvalidDataDirectory, lock_directory

FREE_BYTES_MIN: Final = 256 * 1024 * 1024
"""Minimum free space in shared memory (containers default to 64 MiB). With less, the temporary directory is used."""
PREFIX: Final = "ottla-embedded-"
ORPHAN_AGE_S: Final = 60.0
"""A younger directory may belong to a broker that is about to lock it."""


def new_directory() -> Path:
    """Return an unused path for a data directory, in shared memory if it has enough free space."""
    parent = SHARED_MEMORY if SHARED_MEMORY and _has_free_space(SHARED_MEMORY) else Path(tempfile.gettempdir())
    _remove_orphans(parent)
    return parent / f"{PREFIX}{uuid.uuid4().hex}"


def _has_free_space(parent: Path) -> bool:
    try:
        found = os.statvfs(parent)
    except OSError:
        return False
    return os.access(parent, os.W_OK) and found.f_bavail * found.f_frsize >= FREE_BYTES_MIN


def _remove_orphans(parent: Path) -> None:
    """Remove the directories of killed processes, which would otherwise occupy memory forever."""
    for path in parent.glob(f"{PREFIX}*"):
        try:
            if time.time() - path.stat().st_mtime > ORPHAN_AGE_S:
                with lock_directory(str(path)):
                    shutil.rmtree(path, ignore_errors=True)
        except (OSError, InvalidDataDirectory):
            continue  # in use, owned by another user, or already removed
