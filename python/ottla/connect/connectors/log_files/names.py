"""The files that `files` selects: those that match a pattern, and their rotated forms.

Only the configuration decides this. An offset never names a file to read, because REST clients can set offsets.
"""

from __future__ import annotations

import errno
import glob
import os
import re
import stat
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from fnmatch import fnmatchcase
from functools import lru_cache
from typing import Final, NamedTuple

from ottla.connect.connectors.log_files.links import link_problem

COMPRESSED: Final = (".gz", ".bz2", ".xz")
_UNREADABLE: Final = (".zst", ".lz4", ".zip", ".Z")
_DATE: Final = r"(?:19|20)\d\d[._-]?[01]\d[\d._T:-]*"
_SUFFIX: Final = re.compile(rf"\.(?:\d[\d._T:-]*|old)|[_-]{_DATE}")
_SUFFIX_AFTER_EXTENSION: Final = re.compile(r"[_-]\d[\d._T:-]*")
_INFIX: Final = re.compile(rf"(?:[._-]{_DATE}|\.\d{{1,3}})(\.[A-Za-z]+)")
_CACHED_NAMES: Final = 1 << 16

FileId = tuple[int, int]
"""The device and the inode."""


class Listed(NamedTuple):
    """A file as a directory listing found it. `is_matched` is False if only its name before rotation matches."""

    path: str
    size: int
    modified_ns: int
    is_matched: bool


@lru_cache(maxsize=_CACHED_NAMES)
def origins(path: str) -> tuple[str, ...]:
    """Return the paths that a file may have had before rotation: `a.log` for `a.log.2.gz` or `a.2026-12-25.log`."""
    name = path.rpartition("/")[2]
    directory, found = path.removesuffix(name), []
    if name.endswith(COMPRESSED):
        found.append(name := name.rpartition(".")[0])
    for separator in re.finditer(r"(?<=.)[._-]", name):
        head, rest = name[: separator.start()], name[separator.start() :]
        if _SUFFIX.fullmatch(rest) or ("." in head and _SUFFIX_AFTER_EXTENSION.fullmatch(rest)):
            found.append(head)
        elif infix := _INFIX.fullmatch(rest):
            found.append(head + infix[1])
    return tuple(directory + origin for origin in found)


def log_of(path: str) -> str:
    """Return a file's path without any part that rotation adds."""
    return log_of(min(found, key=len)) if (found := origins(path)) else path


@lru_cache(maxsize=_CACHED_NAMES)
def age_rank(path: str) -> tuple[int, ...]:
    """Return a key that sorts the files of a log from the oldest: dates and `-N` ascend, and `.N` descends."""
    if path == (log := log_of(path)):
        return (2,)
    stem, extension = os.path.splitext(log)
    added = path.removeprefix(stem).replace(extension, "", 1)
    numbers = [int(digits) for digits in re.findall(r"\d+", added)]
    if path.endswith(".bz2"):
        numbers.pop()
    return (1, -numbers[0]) if len(numbers) == 1 and numbers[0] < 1000 and added[0] == "." else (0, *numbers)


@lru_cache(maxsize=_CACHED_NAMES)
def _selection(name: str, pattern: str) -> bool | None:
    """Return True if a name matches, False if only an origin does, and None if the file is not selected."""
    if name.endswith(_UNREADABLE) or (name.startswith(".") and not pattern.startswith(".")):
        return None
    if fnmatchcase(name, pattern):
        return True
    return False if any(fnmatchcase(origin, pattern) for origin in origins(name)) else None


@contextmanager
def _unless_bad_link() -> Iterator[None]:
    """Ignore a symbolic link that leads nowhere. Other errors, such as those of a disk, do not mean a missing file."""
    try:
        yield
    except OSError as error:
        if error.errno not in (errno.ELOOP, errno.ENOTDIR, errno.ENAMETOOLONG):
            raise


def _paths(patterns: Sequence[str]) -> dict[str, tuple[bool, int]]:
    found: dict[str, tuple[bool, int]] = {}
    for pattern in patterns:
        head, separator, wanted = pattern.rpartition("/")
        for directory in glob.glob(head + separator) if separator else [""]:
            with (
                suppress(FileNotFoundError, PermissionError),
                _unless_bad_link(),
                os.scandir(directory or ".") as entries,
            ):
                for entry in entries:
                    if (is_matched := _selection(entry.name, wanted)) is not None:
                        path = directory + entry.name
                        found[path] = is_matched or found.get(path, (False,))[0], entry.inode()
    return found


def list_files(patterns: Sequence[str]) -> dict[FileId, Listed] | None:
    """List the selected files, each under one name. Return None if a rotation interfered with the listing."""
    paths, found = _paths(patterns), dict[FileId, Listed]()
    # Stat the current file (the shortest name) first, so that the sizes of the rotated files include everything that
    # was written before the current file's lines.
    for path in sorted(paths, key=len):
        with suppress(FileNotFoundError, PermissionError), _unless_bad_link():
            if stat.S_ISREG((status := os.stat(path)).st_mode):
                listed = Listed(path, status.st_size, status.st_mtime_ns, paths[path][0])
                file_id = status.st_dev, status.st_ino
                if file_id not in found or link_problem(found[file_id].path, file_id):  # a link must not hide a log
                    found[file_id] = listed
    return found if _paths(patterns) == paths else None
