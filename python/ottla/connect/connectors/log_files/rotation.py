"""Following files through rotation, by their content. See docs/decisions/log-file-identity.md.

Every selected file has a position. A position moves with its content when a file is renamed, copied or compressed, and
a file that no position fits is read from the beginning. A log's source offset holds the positions of all its files.
"""

from __future__ import annotations

import heapq
import logging
import os
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final

from ottla.connect.access import path_problem
from ottla.connect.connectors.log_files import log_file
from ottla.connect.connectors.log_files.core.files import File, FileId, Listed, Moved, Place, checksum, packed
from ottla.connect.connectors.log_files.core.matching import Copies, Matching, inherit, oldest_first, restore
from ottla.connect.connectors.log_files.core.names import name_of, origins, shape, widest_log
from ottla.connect.connectors.log_files.links import link_problem
from ottla.connect.connectors.log_files.listing import list_files
from ottla.connect.connectors.log_files.log_file import LogFile, is_recent

log = logging.getLogger("ottla.connect.log_files")

CROWDED_ENTRIES = 1000
"""Folders with more entries are scanned less often, so that scans take a constant share of the time."""
_PAUSE_PER_ENTRY_S: Final = 200e-6
_SMALL_BYTES: Final = 16 * 1024
_MOVED_AWAY: Final = (
    "%s was moved to a path that `files` does not select. Add that path, or lines are lost if the log is rotated twice "
    "between two scans, or while the connector is stopped"
)


class Tracker:
    """The selected files and their positions.

    Attributes:
        logs: The files of each source partition, oldest first.
    """

    def __init__(
        self, patterns: Sequence[str], places: Sequence[Place], on_loss: Callable[[Place], None], hold_s: float
    ) -> None:
        """`hold_s` is how long a file that may be a copy waits for the truncation of its original."""
        self._patterns, self._on_loss, self._hold_s = patterns, on_loss, hold_s
        self._files: dict[FileId, LogFile] = {}
        self._opened: dict[LogFile, None] = {}
        self._by_path: dict[int, LogFile] = {}
        self._orphans = list(places)
        """The positions without a file. They are kept while their family has no file, as on an unmounted volume."""
        self._changed: dict[LogFile, None] = {}
        """The files whose consumed part must be verified."""
        self._incomplete: dict[FileId, tuple[Listed, bool]] = {}
        """The compressed files that are being written, and whether each was tested in that state."""
        self._needs_matching, self._scan_due = True, 0.0
        self._skipped: set[str] = set()
        self.logs: dict[str, list[LogFile]] = {}

    def close(self) -> None:
        for file in list(self._opened):
            file.close()

    def offset(self, name: str, current: LogFile | None = None) -> dict[str, Any]:
        """Return a log's source offset. Its `position` is that of `current`, by default the newest file."""
        last = files[-1] if (files := self.logs.get(name, [])) else None
        current = current or last
        others = [file.stored(is_last=file is last) for file in files if file is not current]
        others += [str(place) for place in self._orphans if place.log == name]
        offset: dict[str, Any] = {"patterns": checksum(",".join(self._patterns)), "rest": packed(" ".join(others))}
        if current:
            offset |= {"position": current.position, "current": current.stored(is_last=current is last)}
        return offset

    def successor(self, file: LogFile) -> LogFile | None:
        """Return the file that has taken this one's path, once it has content."""
        found = self._by_path.get(file.home)
        return found if found and found is not file and found.listed.size else None

    def on_moved(self) -> None:
        """Verify the open files in the next scan. A rewrite may have kept a file's size and modification time."""
        self._changed |= {file: None for file in self._opened if file.is_done or not file.is_compressed}
        self._scan_due = 0.0

    def remove(self, file: LogFile) -> None:
        """Stop following a file that is no longer listed, unless it is still being compressed or copied."""
        copies = [other for other in self._files.values() if other.copy and other.copy.of == file.inode]
        if not self._incomplete and all(time.monotonic() - copy.changed_at >= self._hold_s for copy in copies):
            for copy in copies:
                copy.seek(copy.position if copy.copy and copy.copy.is_likely else 0)
            if file.status().st_nlink and file.log not in self._skipped:
                self._skipped.add(file.log)
                log.warning(_MOVED_AWAY, file.listed.path)
            self._drop(file)
            self.logs[file.log].remove(file)

    def scan(self) -> bool:
        """Update the files and move the positions to where their content is now. Return False if no scan is due.

        Raises:
            Moved: A rotation is in progress. Scan again before reading.
            PermissionError: A matching file cannot be read.
        """
        if (now := time.monotonic()) < self._scan_due:
            return False
        listed, entries = list_files(self._patterns)
        self._update(listed, now)
        for file in list(self._changed):
            if not file.is_unchanged():
                file.listed = file.listed._replace(modified_ns=0)  # the time is that of the new content
                self._orphan(file)
                raise Moved
            del self._changed[file]
        self._by_path = {checksum(file.listed.path): file for file in self._files.values() if file.is_listed}
        if self._needs_matching:
            self._match(now)
        awaited = {place.inode for place in self._orphans} if self._incomplete else set()
        Copies(self._files.values(), self._opened, now, self._hold_s).update(awaited)
        self._order()
        self._keep_open()
        self._scan_due = now + entries * _PAUSE_PER_ENTRY_S if entries > CROWDED_ENTRIES else 0.0
        return True

    def _is_allowed(self, file_id: FileId, found: Listed) -> bool:
        is_readable = found.is_matched or os.access(found.path, os.R_OK)
        try:
            problem = path_problem(found.path) or link_problem(found, file_id)
        except OSError:
            raise Moved from None
        if problem := problem or (None if is_readable else "the worker's user cannot read it"):
            if found.path not in self._skipped:
                log.warning("%s is skipped: %s", found.path, problem)
            self._skipped.add(found.path)
        return not problem

    def _update(self, listed: Mapping[FileId, Listed], now: float) -> None:
        for file in list(self._files.values()):
            if (found := listed.get(file.id)) == file.listed and file.is_listed:
                continue
            if found and (found.path, found.link) != (file.listed.path, file.listed.link):
                found = found if self._is_allowed(file.id, found) else None
            # Only an open descriptor keeps an inode from being reused.
            is_held, is_listed = file in self._opened and not file.is_compressed, found is not None
            # Another file's position may yet belong to this one, as it does to a copy that was first seen empty.
            is_unclaimed = file.is_new or (file.is_undecided and bool(origins(file.listed.path)))
            if found is None and is_held and not file.is_new and (not is_unclaimed or file.status().st_nlink):
                found = file.listed._replace(size=(status := file.status()).st_size, modified_ns=status.st_mtime_ns)
            is_modified = not found or (found.size, found.modified_ns) != (file.listed.size, file.listed.modified_ns)
            if not found or (not is_held and (is_modified or found.path != file.listed.path)):
                self._orphan(file)
                continue
            if is_modified or is_listed != file.is_listed:
                file.changed_at, file.data_at = now, file.data_at if file.listed.size else now
                file.has_grown |= is_modified
                file.has_grown_as_copy = file.copy is not None
                self._changed[file] = None
            self._needs_matching |= is_listed != file.is_listed or (is_modified and file.is_undecided)
            file.is_undecided &= is_unclaimed or found.path == file.listed.path
            file.listed, file.is_listed = found, is_listed
        incomplete = {}
        for file_id, found in listed.items():
            if file_id not in self._files and self._is_allowed(file_id, found):
                file = LogFile(file_id, found, now, self._opened)
                if file.is_compressed and is_recent(found) and (state := self._if_incomplete(file)):
                    incomplete[file_id] = state
                else:
                    self._files[file_id], self._needs_matching = file, True
        self._needs_matching |= bool(self._incomplete) and not incomplete
        self._incomplete = incomplete

    def _if_incomplete(self, file: LogFile) -> tuple[Listed, bool] | None:
        """Test a compressed file. One that is large is not decompressed again until it has stopped growing."""
        before, was_tested = self._incomplete.get(file.id, (None, False))
        try:
            if before == file.listed and was_tested:
                return before, True
            if before and before != file.listed and file.listed.size > _SMALL_BYTES:
                return file.listed, False
            return None if file.is_complete() else (file.listed, True)
        finally:
            file.close()

    def _orphan(self, file: LogFile) -> None:
        if not file.is_new:
            self._orphans.append(file.place(is_last=self.logs.get(file.log, [None])[-1] is file))
        self._drop(file)
        self._needs_matching = True

    def _drop(self, file: LogFile) -> None:
        self._files.pop(file.id).close()
        self._changed.pop(file, None)

    def _match(self, now: float) -> None:
        """Give each position without a file to the file that has its content."""
        self._adopt(file for file in self._files.values() if file.is_new and file.is_listed)
        unlisted = {
            file.whole_place(is_deleted=file.status().st_nlink == 0): file
            for file in list(self._opened)
            if not file.is_listed and file.listed.size
        }
        matching = Matching([*self._orphans, *unlisted], self._files.values())
        inodes = {place.inode: file.inode for file, place in matching.found.items()}
        for file in self._files.values():
            if file.copy and file not in matching.found:
                file.copy = file.copy._replace(of=inodes.get(file.copy.of, file.copy.of))
        for found, place in matching.found.items():
            updated = place._replace(of=inodes.get(place.of, place.of), rank=matching.ranks.get(found, place.rank))
            restore(found, updated, now + self._hold_s)
            if place in unlisted:  # it was compressed, or copied to another folder
                self._drop(unlisted[place])
            else:
                self._orphans.remove(place)
        self._orphans = [place for place in matching.lost if place not in unlisted]
        if not self._incomplete:  # their content may be in a file that is being compressed
            self._abandon()
        self._needs_matching = False

    def _adopt(self, new: Iterable[LogFile]) -> None:
        """Count a rotated file in another folder, as with `olddir`, to the only log that has its name."""
        logs = defaultdict[str, set[str]](set)
        for name in {file.log for file in self._files.values() if not file.is_new or file.listed.path == file.log}:
            logs[name_of(name)].add(name)
        for place in self._orphans:
            logs[name_of(place.log)].add(place.log)
        for file in new:
            if file.listed.path != file.log and not file.listed.link and len(found := logs[name_of(file.log)]) == 1:
                (file.log,) = found

    def _abandon(self) -> None:
        """Drop the positions that fit no file, and report those that had more to read."""
        families, copies = {file.family for file in self._files.values() if file.is_listed}, defaultdict(list)
        for file in self._files.values():
            if file.copy:
                copies[file.copy.of].append(file)
        kept = []
        for place in self._orphans:
            # Lines that were read between the copy and the truncation put the position beyond the end of the copy.
            if "d" not in place.flags and sum(inherit(copy, place) for copy in copies.pop(place.inode, ())):
                continue
            if place.extent and place.family not in families:
                kept.append(place if "d" in place.flags else place._replace(flags=place.flags + "d"))
            elif place.extent and "a" in place.flags:
                self._on_loss(place)
        self._orphans = kept

    def _order(self) -> None:
        """Rank the new files, and note which of them were rotated before they were first seen."""
        if new := [file for file in self._files.values() if file.is_new]:
            known = sorted((file for file in self._files.values() if not file.is_new), key=lambda file: file.rank)
            rotated = {(file.log, shape(file.listed.path)) for file in known if not file.is_at_home}
            for file in new:
                if not file.listed.is_matched:
                    file.home = self._origin(file)
                    continue
                for name in (file.log, widest_log(file.listed.path)):
                    if file.listed.path != name and (name, shape(file.listed.path)) in rotated:
                        file.log = name
                        file.home = self._origin(file)
            ranks = {file.log: file.rank for file in known}
            logs = {file.log for file in new}
            begun = {file.log: file.rank for file in known if file.position and not file.is_current}
            unread = [
                file
                for file in known
                if file.log in logs and file.is_listed and not file.position and file.rank > begun.get(file.log, 0)
            ]
            for found in oldest_first([*new, *unread], known):
                found.is_new, found.rank = False, ranks.get(found.log, 0) + 1
                ranks[found.log] = found.rank
        self.logs = {}
        for file in sorted(self._files.values(), key=lambda file: (file.log, file.is_current, file.rank)):
            files = self.logs.setdefault(file.log, [])
            # After a truncation, a position within a header or a run of zero bytes stays with the current file, and
            # the copy is new. The rank must keep the two in order when the current file is rotated as well.
            if files and files[-1].rank > file.rank and any(old.has_unread and old.rank > file.rank for old in files):
                file.rank = files[-1].rank + 1
            files.append(file)

    def _origin(self, file: File) -> int:
        paths = [file.listed.link] if file.listed.link else origins(file.listed.path)
        return next((found for path in paths if (found := checksum(path)) in self._by_path), checksum(file.log))

    def _keep_open(self) -> None:
        """Hold the files that may still be written. A descriptor follows a file that is deleted or moved elsewhere."""
        recent_ns = time.time_ns() - log_file.RECENT_NS
        active = (
            file
            for files in self.logs.values()
            for file in files
            if file.is_listed and not file.is_compressed and (file is files[-1] or file.listed.modified_ns > recent_ns)
        )
        held = heapq.nlargest(
            log_file.OPEN_FILES_MAX // 2, active, key=lambda file: (file.is_at_home, file.listed.modified_ns)
        )
        for file in self._opened.keys() - held:
            if file.is_listed and not (file.has_unread and file.position):
                file.close()
        for file in held:
            file.open()
