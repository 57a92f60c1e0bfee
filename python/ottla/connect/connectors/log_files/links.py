"""The symbolic links that a log's path may have. The writer of a log can usually create links next to it."""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from typing import Final

from ottla.connect.connectors.log_files.core.files import FileId, Listed
from ottla.connect.connectors.log_files.core.names import name_of, precedes

_LINKS_MAX: Final = 40
_DIRECTORY: Final = getattr(os, "O_PATH", os.O_RDONLY) | os.O_DIRECTORY | os.O_NOFOLLOW


def target_of(path: str) -> str:
    """Return the path at which a chain of links ends. No file needs to be there."""
    with suppress(OSError):
        for _ in range(_LINKS_MAX):
            path = os.path.join(os.path.dirname(path), os.readlink(path))
    return path


def _resolve(path: str, sibling: str) -> tuple[os.stat_result, set[int]]:
    """Return the status of a file, and the owners of the links on the way. Descriptors rule out a swap in between.

    Args:
        path: The path to follow.
        sibling: The name of an earlier file in the folder where `path` ends. If given, that file is meant.
    """
    names, owners = list(reversed(path.split("/"))), list[int]()
    directory = os.open("/" if path.startswith("/") else ".", _DIRECTORY)
    try:
        while len(owners) <= _LINKS_MAX:
            name = names.pop() or "."
            if sibling and not names and not _is_link(name, directory) and precedes(sibling, name):
                return os.lstat(sibling, dir_fd=directory), set(owners)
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


def _is_link(name: str, directory: int) -> bool:
    with suppress(FileNotFoundError):
        return stat.S_ISLNK(os.lstat(name, dir_fd=directory).st_mode)
    return False


def link_problem(listed: Listed, file_id: FileId) -> str | None:
    """Return why a listed file must not be read, or None if it may. A file next to a target counts as a target.

    Raises:
        OSError: The path no longer leads to that file.
    """
    with suppress(OSError):
        status, owners = _resolve(listed.link or listed.path, listed.link and name_of(listed.path))
        if (status.st_dev, status.st_ino) == file_id:
            if other_owners := owners - {0, os.geteuid(), status.st_uid}:
                return (
                    f"user {min(other_owners)} owns a symbolic link in its path, but not the file: list the file itself"
                )
            return None
    if ((status := os.stat(listed.path)).st_dev, status.st_ino) != file_id:
        raise FileNotFoundError(listed.path)
    if listed.link and not precedes(name_of(listed.path), name_of(target_of(listed.link))):
        raise FileNotFoundError(listed.link)
    return "a symbolic link in its path, such as one in /proc, does not name its target: list the file itself"
