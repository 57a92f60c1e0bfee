"""What a file's name says: whether `files` selects it, and in which order it is read.

Names never decide which file is which. A selection is needed all the same: a file that was created and rotated between
two scans has no known content, and its folder may hold other applications' files.
"""

from __future__ import annotations

import re
from fnmatch import fnmatchcase
from functools import lru_cache
from typing import Final

COMPRESSED: Final = (".gz", ".bz2", ".xz", ".zst", ".zip")
_UNREADABLE: Final = (".lz4", ".Z")
_YEAR: Final = r"(?:19|20)\d\d"
_DATE: Final = rf"(?:{_YEAR}[._-]?W?[0-5]\d|\d\d[._-]?\d\d[._-]?{_YEAR}|\d\d-\d\d-\d\d|1\d{{9}})[\d._T:-]*"
_SUFFIX: Final = re.compile(rf"(?:\.\d[\d._T:-]*|[._-]?{_DATE})(?:\.old|\.bak)?|\.old|\.bak|\.tmp")
_SUFFIX_AFTER_EXTENSION: Final = re.compile(r"[_-]\d[\d._T:-]*")
_INFIX: Final = re.compile(rf"(?:[._-]?{_DATE}|\.\d{{1,3}})(\.[A-Za-z]+)")
_INFIX_IF_COMPRESSED: Final = re.compile(r"[_-]\d{1,3}(\.[A-Za-z]+)")
_CACHED_NAMES: Final = 1 << 16


def name_of(path: str) -> str:
    return path.rpartition("/")[2]


def uncompressed(path: str) -> str:
    return path.rpartition(".")[0] if path.endswith(COMPRESSED) else path


@lru_cache(maxsize=_CACHED_NAMES)
def origins(path: str) -> tuple[str, ...]:
    """Return the paths that a file may have had before rotation: `a.log` for `a.log.2.gz` or `a.2026-12-25.log`."""
    directory, name = path.removesuffix(name_of(path)), uncompressed(name_of(path))
    found = [name] if (is_compressed := path.endswith(COMPRESSED)) else []
    for separator in re.finditer(r"(?<=.)[._-]|(?<=[A-Za-z])\d", name):
        head, rest = name[: separator.start()], name[separator.start() :]
        if _SUFFIX.fullmatch(rest) or ("." in head and _SUFFIX_AFTER_EXTENSION.fullmatch(rest)):
            found.append(head)
        elif infix := _INFIX.fullmatch(rest) or (is_compressed and _INFIX_IF_COMPRESSED.fullmatch(rest)):
            found.append(head + infix[1])
    return tuple(directory + origin for origin in found)


@lru_cache(maxsize=_CACHED_NAMES)
def log_of(path: str) -> str:
    """Return a file's path without any part that rotation adds."""
    return log_of(min(found, key=len)) if (found := origins(path)) else path


def widest_log(path: str) -> str:
    """Like `log_of`, but take `a-2.log` for a rotated `a.log`. Without other evidence, it is a log by itself."""
    return log_of(f"{uncompressed(path)}.gz")


def shape(path: str) -> str:
    """Return what the rotated files of one log have in common."""
    return re.sub(r"\d+", "0", uncompressed(path))


def numbers(path: str) -> tuple[int, ...]:
    """Return the counter or the date in a file's name, with the year first."""
    name = re.sub(rf"(?<!\d)(\d\d-\d\d)-({_YEAR})(?!\d)", r"\2-\1", uncompressed(name_of(path)))
    return tuple(map(int, re.findall(r"\d+", name)))


def counter(path: str) -> int | None:
    """Return N if rotation has added only `.N` to a name. Such a counter may ascend or descend with the age."""
    found = re.search(r"\.(\d{1,3})(\.[A-Za-z]+)?$", uncompressed(path))
    return int(found[1]) if found and len(numbers(path)) == len(numbers(log_of(path))) + 1 else None


@lru_cache(maxsize=_CACHED_NAMES)
def selection(name: str, pattern: str) -> bool | None:
    """Return True if a name matches, False if only an origin does, and None if the file is not selected."""
    if name.endswith(_UNREADABLE) or (name.startswith(".") and not pattern.startswith(".")):
        return None
    if fnmatchcase(name, pattern):
        return True
    return False if any(fnmatchcase(origin, pattern) for origin in origins(name)) else None


@lru_cache(maxsize=_CACHED_NAMES)
def precedes(name: str, target: str) -> bool:
    """Return whether a file next to a link's target is an earlier file of the same log.

    These are the target's rotated forms, and those of an earlier target: `0.log` before `1.log`, or an earlier date.
    """
    is_series = re.fullmatch(r"\d+\.log", target) or re.search(_DATE, target)
    return target in origins(name) or any(
        is_series
        and shape(other) == shape(target)
        and numbers(other) < numbers(target)
        and re.sub(rf"{_DATE}|^\d+", "", other) == re.sub(rf"{_DATE}|^\d+", "", target)
        for other in (name, *origins(name))
    )
