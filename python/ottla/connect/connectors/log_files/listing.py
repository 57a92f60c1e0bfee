"""The files that `files` selects: those that match a pattern, and their rotated forms, also next to a link's target.

Only the configuration decides this. An offset never names a file to read, because REST clients can set offsets.
"""

from __future__ import annotations

import errno
import glob
import os
import stat
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress

from ottla.connect.connectors.log_files.core.files import FileId, Listed, Moved
from ottla.connect.connectors.log_files.core.names import name_of, origins, precedes, selection
from ottla.connect.connectors.log_files.links import link_problem, target_of


@contextmanager
def _unless_missing() -> Iterator[None]:
    """Ignore a path that leads nowhere. Other errors, such as those of a disk, do not mean a missing file."""
    try:
        yield
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.EACCES, errno.EPERM, errno.ELOOP, errno.ENOTDIR, errno.ENAMETOOLONG):
            raise


def _entries(directory: str) -> list[os.DirEntry[str]]:
    with _unless_missing(), os.scandir(directory or ".") as entries:
        return list(entries)
    return []


def _paths(patterns: Sequence[str]) -> tuple[dict[tuple[str, str], tuple[int, int]], int]:
    """Return the precedence and the inode by path and link, and the number of entries that were inspected."""
    found, links, count = dict[tuple[str, str], tuple[int, int]](), list[str](), 0
    for pattern in patterns:
        head, separator, wanted = pattern.rpartition("/")
        for directory in glob.glob(head + separator) if separator else [""]:
            count += len(entries := _entries(directory))
            for entry in entries:
                if (is_matched := selection(entry.name, wanted)) is not None:
                    key = directory + entry.name, ""
                    found[key] = min(int(not is_matched), found.get(key, (1,))[0]), entry.inode()
                    if is_matched and entry.is_symlink():
                        links.append(key[0])
    folders: dict[str, list[os.DirEntry[str]]] = {}
    for link in links:
        directory = (target := target_of(link)).removesuffix(name := name_of(target))
        count += len(entries := folders.get(directory) or folders.setdefault(directory, _entries(directory)))
        for entry in entries:
            if entry.name == name:
                found[link, ""] = 0, entry.inode()
            elif precedes(entry.name, name):
                found[directory + entry.name, link] = 2 if name in origins(entry.name) else 3, entry.inode()
    return found, count


def list_files(patterns: Sequence[str]) -> tuple[dict[FileId, Listed], int]:
    """Return the selected files, each under one name, and the number of entries in their folders.

    Raises:
        Moved: A rotation interfered with the listing.
    """
    (paths, count), found = _paths(patterns), dict[FileId, Listed]()
    # Stat the current file (the shortest name) first, so that the sizes of the rotated files include everything that
    # was written before the current file's lines.
    for path, link in sorted(paths, key=lambda key: (paths[key][0], len(key[0]), key)):
        with _unless_missing():
            if stat.S_ISREG((status := os.lstat(path) if link else os.stat(path)).st_mode):
                other = found.get(file_id := (status.st_dev, status.st_ino))
                if other is None or _hides(other, file_id):
                    found[file_id] = Listed(path, status.st_size, status.st_mtime_ns, not paths[path, link][0], link)
    if _paths(patterns)[0] != paths:
        raise Moved
    return found, count


def _hides(listed: Listed, file_id: FileId) -> bool:
    """Return whether a file must not be read under this name. Another user's link must not hide a log."""
    with suppress(OSError):
        return link_problem(listed, file_id) is not None
    raise Moved
