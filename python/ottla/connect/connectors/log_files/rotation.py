"""Following files through rotation, by their content. See docs/decisions/log-file-identity.md.

Every selected file has a position. A position moves with its content when a file is renamed, copied or compressed, and
a file that no position fits is read from the beginning. A log's source offset holds the positions of all its files.
"""

from __future__ import annotations

import logging
import os
import re
import time
import zlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final

import msgspec

from ottla.connect.access import path_problem
from ottla.connect.api import Json
from ottla.connect.connectors.log_files.links import link_problem
from ottla.connect.connectors.log_files.log_file import LogFile, Moved, is_complete, is_recent
from ottla.connect.connectors.log_files.names import COMPRESSED, FileId, Listed, age_rank, list_files, log_of, origins

log = logging.getLogger("ottla.connect.log_files")

_PLACE: Final = re.compile(r"(\d{1,20}):(\d{1,18}):([0-9a-f]{16}):(\d{1,10}):([acz]*)")


def checksum(text: str) -> int:
    return zlib.crc32(text.encode(errors="surrogateescape"))


class Place(msgspec.Struct, frozen=True, kw_only=True):
    """A stored position.

    Attributes:
        log: The source partition.
        inode: The file's inode, which is only a hint.
        extent: The position to which `digest` belongs.
        position: The position at which to resume. It is lower after a poll that was written only in part.
        digest: The file's fingerprint.
        family: The checksum of `log_of` the file's path.
        flags: `a` if the file may have unread lines, `c` for `may_be_copy`, and `z` for `is_done`.
    """

    log: str
    inode: int
    extent: int
    position: int
    digest: str
    family: int
    flags: str

    def __str__(self) -> str:
        return f"{self.inode}:{self.extent}:{self.digest}:{self.family}:{self.flags}"

    def fits(self, file: LogFile) -> bool:
        if "z" in self.flags:
            is_same_size = file.is_compressed and file.listed.size == self.extent
            return is_same_size and file.fingerprint(self.extent, is_raw=True) == self.digest
        return not file.is_done and file.fingerprint(self.extent) == self.digest


def places_of(name: str, offset: Json) -> Iterator[Place]:
    """Yield the positions in a log's source offset."""
    for key in ("current", "others"):
        for inode, extent, digest, family, flags in _PLACE.findall(str(offset.get(key, ""))):
            position = offset.get("position") if key == "current" else None
            yield Place(
                log=name,
                inode=int(inode),
                extent=int(extent),
                position=position if isinstance(position, int) and 0 <= position < 1 << 62 else int(extent),
                digest=digest,
                family=int(family),
                flags=flags,
            )


def _family(file: LogFile) -> int:
    return checksum(log_of(file.listed.path))


class Tracker:
    """The selected files and their positions.

    Attributes:
        logs: The files of each source partition, oldest first.
    """

    def __init__(self, patterns: Sequence[str], places: Sequence[Place], on_loss: Callable[[Place], None]) -> None:
        self._patterns, self._on_loss = patterns, on_loss
        self._files: dict[FileId, LogFile] = {}
        self._by_path: dict[str, LogFile] = {}
        self._orphans = list(places)
        """The positions without a file. They are kept while their log has no file, as on an unmounted volume."""
        self._changed: set[LogFile] = set()
        """The files whose consumed part must be verified."""
        self._needs_matching = True
        self._skipped: set[str] = set()
        self.logs: dict[str, list[LogFile]] = {}

    def close(self) -> None:
        for file in self._files.values():
            file.close()

    def place(self, file: LogFile) -> Place:
        is_active = file.has_unread or self.logs.get(file.log, [None])[-1] is file
        return Place(
            log=file.log,
            inode=file.id[1],
            extent=file.position,
            position=file.position,
            digest=file.digest,
            family=_family(file),
            flags="a" * is_active + "c" * file.may_be_copy + "z" * file.is_done,
        )

    def offset(self, name: str, current: LogFile | None = None) -> dict[str, Any]:
        """Return a log's source offset. Its `position` is that of `current`, by default the newest file."""
        files = self.logs.get(name, [])
        current = current or (files[-1] if files else None)
        others = [self.place(file) for file in files if file is not current]
        others += [place for place in self._orphans if place.log == name]
        offset: dict[str, Any] = {"patterns": checksum(",".join(self._patterns)), "others": " ".join(map(str, others))}
        return offset | {"position": current.position, "current": str(self.place(current))} if current else offset

    def is_replaced(self, file: LogFile) -> bool:
        """Return whether a file's writer has switched to another file."""
        if not file.is_listed:
            current = self._by_path.get(file.listed.path)
            return file.status().st_nlink == 0 or bool(current and current.listed.size)
        return file.is_compressed or any(current.listed.size for current in self._current_files(file))

    def _current_files(self, file: LogFile) -> list[LogFile]:
        return [self._by_path[origin] for origin in origins(file.listed.path) if origin in self._by_path]

    def on_moved(self) -> None:
        """Verify the open files in the next scan. A rewrite may have kept a file's size and modification time."""
        self._changed.update(file for file in self._files.values() if file.is_open)

    def remove(self, file: LogFile) -> None:
        """Stop following a file that is no longer listed."""
        self._files.pop(file.id).close()
        self._changed.discard(file)
        self.logs[file.log].remove(file)

    def scan(self) -> None:
        """Update the files and move the positions to where their content is now.

        Raises:
            Moved: A rotation is in progress. Scan again before reading.
            PermissionError: A matching file cannot be read.
        """
        if (listed := list_files(self._patterns)) is None:
            raise Moved
        self._update(self._usable(listed))
        files = list(self._files.values())
        self._by_path = {file.listed.path: file for file in files if file.is_listed}
        # Find copies before verifying the originals, so that a truncation in between is seen by the verification.
        copies = {file: original for file in files if (original := self._original(file))}
        for file in files:
            if (file in self._changed or file in copies.values()) and not file.is_unchanged():
                self._orphan(file)
                raise Moved
        self._changed.clear()
        if self._needs_matching:
            self._match()
        for file in files:
            file.is_copy = file in copies and file.may_be_copy
            if file.is_copy:
                file.seek(max(file.position, min(copies[file].position, file.listed.size)))
        self.logs = {}
        for file in sorted(self._files.values(), key=self._order):
            self.logs.setdefault(file.log, []).append(file)

    @staticmethod
    def _order(file: LogFile) -> tuple[Any, ...]:
        return file.is_listed, age_rank(file.listed.path), file.listed.modified_ns

    def _usable(self, listed: Mapping[FileId, Listed]) -> dict[FileId, Listed]:
        """Leave out forbidden files, and compressed ones that are still being written."""
        usable, by_path = {}, {found.path: found for found in listed.values()}
        for file_id, found in listed.items():
            if file_id not in self._files or self._files[file_id].listed.path != found.path:
                source = by_path.get(found.path.rpartition(".")[0]) if found.path.endswith(COMPRESSED) else None
                if source is not None and found.modified_ns // 10**9 >= source.modified_ns // 10**9:
                    continue
                is_readable = found.is_matched or os.access(found.path, os.R_OK)
                try:
                    problem = path_problem(found.path) or link_problem(found.path, file_id)
                except OSError:
                    raise Moved from None
                if problem := problem or (None if is_readable else "the worker's user cannot read it"):
                    if found.path not in self._skipped:
                        log.warning("%s is skipped: %s", found.path, problem)
                    self._skipped.add(found.path)
                    continue
                # Logback compresses a file from a temporary name. Wait until the compressed file is complete, because
                # only then can it be matched to a stored read position.
                if found.path.endswith(COMPRESSED) and is_recent(found) and not is_complete(found):
                    raise Moved
            usable[file_id] = found
        return usable

    def _update(self, listed: Mapping[FileId, Listed]) -> None:
        for file in list(self._files.values()):
            found = listed.get(file.id)
            if found is None and file.is_open and not file.is_compressed:
                status, file.is_listed = file.status(), False
                found = file.listed._replace(size=status.st_size, modified_ns=status.st_mtime_ns)
            elif found is None or found.path != file.listed.path or not file.is_listed:
                self._orphan(file)
                continue
            if found != file.listed:
                file.changed_at = time.monotonic()
                file.data_at = file.data_at if file.listed.size else file.changed_at
                file.listed = found
                self._changed.add(file)
        for file_id in listed.keys() - self._files.keys():
            self._files[file_id] = LogFile(file_id, listed[file_id])
            self._needs_matching = True

    def _orphan(self, file: LogFile) -> None:
        if not file.is_new:
            self._orphans.append(self.place(file))
        self._files.pop(file.id).close()
        self._changed.discard(file)
        self._needs_matching = True

    def _original(self, file: LogFile) -> LogFile | None:
        """Return the current log if a rotated file is a copy of its beginning, as it is during copytruncate."""
        if file.may_be_copy and file.has_unread and not file.is_compressed:
            for current in self._current_files(file):
                if (found := current.fingerprint(file.listed.size)) and found == file.fingerprint(file.listed.size):
                    return current
        return None

    def _match(self) -> None:
        """Give each position without a file to the file that has its content."""
        families: dict[int, list[LogFile]] = {}
        for file in sorted((file for file in self._files.values() if file.is_listed), key=self._order):
            families.setdefault(_family(file), []).append(file)
        for file in [file for file in self._files.values() if not file.is_listed and file.listed.size]:
            size, new = file.listed.size, (other for other in families.get(_family(file), ()) if other.is_new)
            if any(other.fingerprint(size) == file.fingerprint(size) for other in new):  # it was compressed
                self._orphan(file)
        by_inode = {file.id[1]: file for file in self._files.values() if file.is_new}
        for place in list(self._orphans):
            same = by_inode.get(place.inode)
            if same and same.is_new and (place.extent or place.family == _family(same)) and place.fits(same):
                self._assign(place, same)
        for place in sorted(self._orphans, key=lambda place: -place.extent):
            if files := families.get(place.family):
                self._match_by_content(place, files)
        for file in self._files.values():
            file.is_new = False
        self._needs_matching = False

    def _match_by_content(self, place: Place, files: Sequence[LogFile]) -> None:
        candidates = (file for file in files if file.is_new or (file.may_be_copy and file.position <= place.extent))
        if place.extent and (found := next(filter(place.fits, candidates), None)):
            self._assign(place, found)
            return
        # Lines that were read between the copy and the truncation put the position beyond the end of the copy.
        copies = [file for file in files if file.may_be_copy and 0 < file.position == file.listed.size]
        if place.extent and "a" in place.flags and "c" not in place.flags and not copies:
            self._on_loss(place)
        for file in copies:
            file.may_be_copy = False
        self._orphans.remove(place)

    def _assign(self, place: Place, file: LogFile) -> None:
        file.open()
        file.is_done = "z" in place.flags
        if place.position <= place.extent or file.fingerprint(place.position) is not None:
            file.seek(max(place.position, file.position))
        file.log, file.is_new, file.may_be_copy = place.log, False, "c" in place.flags
        self._orphans.remove(place)
        if not file.has_unread and origins(file.listed.path):
            file.close()
