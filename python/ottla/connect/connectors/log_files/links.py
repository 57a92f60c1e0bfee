"""The symbolic links that a log's path may have. Whoever writes a log can usually create links next to it."""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from typing import Final

_LINKS_MAX: Final = 40
_DIRECTORY: Final = getattr(os, "O_PATH", os.O_RDONLY) | os.O_DIRECTORY | os.O_NOFOLLOW


def _resolve(path: str) -> tuple[os.stat_result, set[int]]:
    """Return the status of a file, and the owners of the links on the way. Descriptors rule out a swap in between."""
    names, owners = list(reversed(path.split("/"))), list[int]()
    directory = os.open("/" if path.startswith("/") else ".", _DIRECTORY)
    try:
        while len(owners) <= _LINKS_MAX:
            name = names.pop() or "."
            status = os.lstat(name, dir_fd=directory)
            if stat.S_ISLNK(status.st_mode):
                owners.append(status.st_uid)
                target = os.readlink(name, dir_fd=directory)
                if os.lstat(name, dir_fd=directory)[:6] != status[:6]:
                    break
                names += reversed(target.split("/"))
                name = "/" if target.startswith("/") else "."
            elif not names:
                return status, set(owners)
            parent, directory = directory, os.open(name, _DIRECTORY, dir_fd=directory)
            os.close(parent)
    finally:
        os.close(directory)
    raise FileNotFoundError(path)


def link_problem(path: str, file_id: tuple[int, int]) -> str | None:
    """Return why a listed file must not be read through this path, or None if it may.

    Raises:
        OSError: The path no longer leads to that file.
    """
    with suppress(OSError):
        status, owners = _resolve(path)
        if (status.st_dev, status.st_ino) == file_id:
            if strangers := owners - {0, os.geteuid(), status.st_uid}:
                return f"user {min(strangers)} owns a symbolic link in its path, but not the file: list the file itself"
            return None
    if ((status := os.stat(path)).st_dev, status.st_ino) != file_id:
        raise FileNotFoundError(path)
    return "a symbolic link in its path, such as one in /proc, does not name its target: list the file itself"
