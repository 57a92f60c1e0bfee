"""Which file has the content of a position, and which file is a copy. See docs/decisions/log-file-identity.md."""

from __future__ import annotations

import math
import zlib
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import cached_property
from itertools import combinations
from typing import Final

from ottla.connect.connectors.log_files.core.files import WINDOW_BYTES, Copy, File, Moved, Place, checksum, head_bytes
from ottla.connect.connectors.log_files.core.names import (
    counter,
    log_of,
    name_of,
    numbers,
    origins,
    shape,
    uncompressed,
    widest_log,
)

_SAMPLE_BYTES: Final = 64 * 1024


def oldest_first(new: Iterable[File], known: Iterable[File] = ()) -> list[File]:
    """Sort new files by the dates or counters in their names. `known` are older files, oldest first."""
    files = sorted(new, key=lambda file: file.listed.modified_ns)
    counters = defaultdict[str, list[int]](list)
    compressed = {file.log for file in files if file.is_compressed}  # compression may set the modification time
    for file in [*known, *files]:
        is_dated = not file.is_new or file.is_compressed or file.log not in compressed
        if is_dated and file.is_listed and (number := counter(file.listed.path)) is not None:
            counters[file.log].append(number)
    # logrotate gives the oldest file the highest counter. Log4j gives it the lowest, by default.
    ascending = {log for log, found in counters.items() if found[0] == min(found) < max(found)}

    def key(file: File) -> tuple[int, ...]:
        if (number := counter(file.listed.path)) is not None:
            return 1, number if file.log in ascending else -number
        return (2,) if file.listed.path == file.log else (0, *numbers(file.listed.path))

    return sorted(files, key=key)


class Matching:
    """An assignment of positions to the files that have their content. It changes neither.

    A file gets at most one position, so files with equal content stay distinct. A position that fits several files may
    go to any of them, because all have the lines that it stands for. The longest goes first: it has the fewest choices.
    """

    def __init__(self, places: Sequence[Place], files: Collection[File]) -> None:
        self.found: dict[File, Place] = {}
        self._candidates = [file for file in files if file.is_listed and self._is_candidate(file)]
        self._by_head: dict[tuple[int, bool], dict[int, list[File]]] = {}
        self._by_path = {file.listed.path: file for file in files if file.is_listed}
        self._current: dict[str, File] = {}
        self._owners = defaultdict[int, set[str]](set)
        """By family: the logs that have had a file in it."""
        known = [(file.family, file.log) for file in files if not file.is_new]
        for family, log in known + [(place.family, place.log) for place in places]:
            self._owners[family].add(log)
            self._owners[checksum(log)].add(log)
        by_inode = {file.inode: file for file in self._candidates if file.is_new}
        rest = []
        for place in sorted(places, key=lambda place: "c" not in place.flags):
            file = by_inode.get(place.inode)
            is_settled = place.extent or (file and "u" not in place.flags and place.stamp == file.stamp)
            if is_settled and file and self._is_free(place, file) and self._has_stayed(place, file):
                self._assign(place, file)
            else:
                rest.append(place)
        stayed = set(self.found)
        rest.sort(key=lambda place: (-place.extent, "r" in place.flags))
        for is_copy, is_own_log in ((False, True), (False, False), (True, True)):
            rest = [
                place
                for place in rest
                if not place.extent or is_copy != ("c" in place.flags) or not self._search(place, is_own_log=is_own_log)
            ]
        self.ranks = self._ranks(self.found.keys() - stayed)
        """The ranks that replace those of the positions."""
        self.lost: list[Place] = []
        for place in rest:  # the inode is all that is known of an empty file
            file = None if place.extent else by_inode.get(place.inode)
            if file and file not in self.found and self._may_be_same(place, file):
                self._assign(place, file)
            else:
                self.lost.append(place)

    def _ranks(self, moved: Collection[File]) -> dict[File, int]:
        """Order two files by their names if a position fits both, because its rank then says nothing about either."""
        ranks = {file: self.found[file].rank for file in moved if "a" in self.found[file].flags}
        for older, newer in combinations([file for file in self._ordered if file in ranks] if ranks else [], 2):
            first, second = self.found[older], self.found[newer]
            is_reversed = first.log == second.log and ranks[older] > ranks[newer]
            if is_reversed and (self._fits(first, newer) or self._fits(second, older)):
                ranks[older], ranks[newer] = ranks[newer], ranks[older]
        return ranks

    @staticmethod
    def _is_candidate(file: File) -> bool:
        return bool(file.is_new or file.copy or (file.is_undecided and origins(file.listed.path)))

    @staticmethod
    def _may_be_same(place: Place, file: File) -> bool:
        is_rotated = not file.listed.is_matched and not file.is_compressed
        return place.stamp == file.stamp or place.home == checksum(file.listed.path) or is_rotated

    def _assign(self, place: Place, file: File) -> None:
        self.found[file] = place
        if "r" not in place.flags and "c" not in place.flags:
            self._current[place.log] = file

    def _is_free(self, place: Place, file: File) -> bool:
        """Return whether a file has no position, or is only a copy of this position's file."""
        if taken := self.found.get(file):
            return "c" in taken.flags and (
                taken.of == place.inode or (taken.inode, taken.stamp) == (place.inode, place.stamp)
            )
        return file.copy is None or file.copy.of == place.inode

    def _has_stayed(self, place: Place, file: File) -> bool:
        """Return whether the file with a position's inode is unmodified, or still the log that is being written."""
        if place.stamp != file.stamp:
            is_written = "r" not in place.flags and "l" not in place.flags and place.home == checksum(file.listed.path)
            return is_written and self._fits(place, file)
        if file.is_compressed and "z" not in place.flags:  # no need to decompress it up to the position
            return zlib.crc32(file.read(0, head_bytes(place.extent))) == place.head
        return self._fits(place, file)

    @staticmethod
    def _fits(place: Place, file: File) -> bool:
        is_raw = "z" in place.flags
        if is_raw and not (file.is_compressed and file.listed.size == place.extent):
            return False
        return file.fingerprint(place.extent, is_raw=is_raw) == place.digest

    @cached_property
    def _ordered(self) -> list[File]:
        return oldest_first(self._candidates)

    def _with_head(self, place: Place) -> list[File]:
        count, is_raw = key = head_bytes(place.extent), "z" in place.flags
        if key not in self._by_head:
            self._by_head[key] = defaultdict(list)
            for file in self._ordered:
                if file not in self.found or "c" in self.found[file].flags:
                    self._by_head[key][zlib.crc32(file.read(0, count, is_raw=is_raw))].append(file)
        return self._by_head[key].get(place.head, [])

    def _search(self, place: Place, *, is_own_log: bool) -> bool:
        def is_eligible(file: File) -> bool:
            if file.log == place.log or place.family in (file.family, checksum(uncompressed(file.listed.path))):
                return True
            if file.copy or file in self.found:  # a copy of this position's file
                return not is_own_log
            owners = self._owners[file.family] | self._owners[checksum(file.log)]
            is_foreign = (
                owners and place.log not in owners and name_of(widest_log(file.listed.path)) != name_of(place.log)
            )
            # `app-3.log` is a log by itself until Log4j has compressed it. It may then be renamed to `app-2.log.gz`.
            is_renumbered = file.is_compressed and shape(file.listed.path) == shape(place.log)
            may_have_moved = (is_renumbered or not is_foreign) and ("d" not in place.flags or file.stamp == place.stamp)
            return may_have_moved and (not is_own_log or file.inode == place.inode)

        def preference(file: File) -> tuple[int, ...]:
            taken = self.found.get(file)
            is_likely = "l" in taken.flags if taken else file.copy.is_likely if file.copy else None
            copied = {True: -1 - file.listed.size, None: 0, False: 1}[is_likely]
            return copied, file.stamp != place.stamp, file.inode != place.inode or file.listed.path == place.log

        files = [file for file in self._with_head(place) if self._is_free(place, file) and is_eligible(file)]
        for file in sorted(files, key=preference):
            is_possible = (
                file.length(place.extent) == place.extent
                if "c" in place.flags
                else not self._is_next_to_source(place, file)
            )
            if is_possible and not self._is_later(place, file) and self._fits(place, file):
                self._assign(place, file)
                return True
        return False

    def _is_next_to_source(self, place: Place, file: File) -> bool:
        """Return whether a file was compressed from one that is still there, and so takes only that one's position."""
        source = self._by_path.get(uncompressed(file.listed.path), file)
        return source is not file and "z" not in place.flags and _begins_with(source, file)

    def _is_later(self, place: Place, file: File) -> bool:
        """Return whether a file only begins like a rotated one: it is the log, or was written after the next one."""
        if place.home == checksum(file.listed.path) and not file.is_compressed:
            return "o" in place.flags or ("r" in place.flags and place.stamp != file.stamp)
        following = self._current.get(place.log)
        if "r" not in place.flags or "a" in place.flags or place.stamp == file.stamp or following is None:
            return False
        if following.listed.path == place.log or file.listed.modified_ns <= following.listed.modified_ns:
            return False
        if following in self._ordered and self._ordered.index(file) < self._ordered.index(following):
            return False
        if "z" in place.flags:
            return place.extent < WINDOW_BYTES
        return self._fits(place, following) and bool(file.read(place.extent, 1))


def restore(file: File, place: Place, due: float) -> None:
    """Give a file the position that `Matching` found for it."""
    was_live = file.copy is not None and not file.copy.is_likely and file.listed.is_matched
    if place.position != place.extent and "z" not in place.flags:
        file.seek(place.extent if file.windows(place.position) is None else place.position)
    else:
        first = file.read(0, min(64, place.extent), is_raw="z" in place.flags) if place.extent else b""
        file.position, file.digest, file.head, file.first = place.extent, place.digest, place.head, first
    file.log, file.rank, file.line, file.home = place.log, place.rank, place.line, file.home if was_live else place.home
    file.is_new, file.is_done = False, "z" in place.flags
    file.data_at = -math.inf if place.extent else file.data_at
    file.is_undecided = (
        not place.extent and "c" not in place.flags and ("u" in place.flags or place.stamp != file.stamp)
    )
    file.copy = Copy(place.of, "l" in place.flags, place.extent, due) if "c" in place.flags else None


def inherit(copy: File, lost: Place) -> bool:
    """Settle a copy whose original is gone. Return whether the original was read beyond the copy's end."""
    assert copy.copy is not None
    is_shorter = lost.extent > copy.position
    copy.seek(is_shorter * min(lost.position, copy.length() if copy.copy.is_likely else copy.position))
    return is_shorter


def _begins_with(original: File, file: File) -> bool:
    """Return whether `file` equals the beginning of `original`.

    Raises:
        Moved: The original has just been truncated, so its position may belong to `file`.
    """
    sample = file.read(0, _SAMPLE_BYTES)
    if sample and sample == original.read(0, len(sample)):
        length = file.length(2 * original.listed.size)  # the original may have grown since it was listed
        if (found := original.fingerprint(length)) and found == file.fingerprint(length):
            return True
    if not original.is_unchanged():
        raise Moved
    return False


class Copies:
    """The search for copies among the files that no position fits.

    Content cannot tell a copy from a second log with the same lines, but time can. `copytruncate` truncates the
    original within `hold_s`, and a copy never changes after it is complete. In doubt, a file is read.
    """

    def __init__(self, files: Iterable[File], written: Iterable[File], now: float, hold_s: float) -> None:
        """`written` are the files that have changed recently."""
        self._files, self._now, self._hold_s = list(files), now, hold_s
        self._written = [file for file in written if file.position and (file.is_at_home or not file.is_listed)]

    @cached_property
    def _by_name(self) -> Mapping[tuple[str, str], File]:
        """The files by log and name, and by an empty log and path."""
        listed_last = sorted(self._files, key=lambda file: (file.is_listed, file.is_at_home))
        found = {(file.log, name_of(file.listed.path)): file for file in listed_last}
        return found | {("", file.listed.path): file for file in listed_last}

    @cached_property
    def _by_inode(self) -> Mapping[int, File]:
        return {file.inode: file for file in self._files}

    @cached_property
    def _known_logs(self) -> set[str]:
        return {file.log for file in self._files if not file.is_new}

    def update(self, awaited: set[int]) -> None:
        """Hold back new copies and release others. `awaited` are the inodes of positions that may yet find a file."""
        for file in self._files:
            if file.copy and file.copy.of not in awaited:
                self._review(file, file.copy)
        for file in sorted((file for file in self._files if file.is_undecided), key=lambda file: file.is_compressed):
            if file.listed.size:
                self._decide(file)

    def _decide(self, file: File) -> None:
        names = [log_of(file.listed.link)] if file.listed.link else []
        keys = [key for path in (*origins(file.listed.path), *names) for key in (("", path), (file.log, name_of(path)))]
        named = [self._by_name[key] for key in keys if key in self._by_name]
        # Under any other name, a copy is a new file that no other log accounts for.
        others = [other for other in self._written if other.log == file.log or file.log not in self._known_logs]
        first = file.read(0, 64) if others and file.is_new else None
        others = [other for other in others if first and other.first[: len(first)] == first[: len(other.first)]]
        for original in dict.fromkeys([*named, *others]):
            is_likely = original in named and self._is_likely(file, original)
            if (
                original is not file
                and not original.is_compressed
                and original.home != checksum(file.listed.path)
                and (is_likely or not (original.copy or (file.is_compressed and original.is_new)))
                and _begins_with(original, file)
            ):
                file.seek(file.length())
                file.copy = Copy(original.inode, is_likely, original.listed.size, self._now + self._hold_s)
                return
        file.is_undecided = False

    def _is_likely(self, file: File, original: File) -> bool:
        """Return whether a file with a rotated name appeared next to a log that has not been replaced."""
        if uncompressed(file.listed.path) == original.listed.path:
            return True
        if original.is_new or not original.is_at_home:
            return False
        if original.listed.modified_ns > file.listed.modified_ns and original.listed.size == file.listed.size:
            return False
        if file.listed.is_matched and not file.is_new:  # it was empty, as a log is before its first line
            return False
        path = file.listed.path
        if (
            file.listed.is_matched
            and path.endswith(f".{counter(path)}.{original.listed.path.rpartition('.')[2]}")
            and original.listed.path in origins(path)
        ):
            # `worker.1.log` is a second log if it begins at about the same time as `worker.log`.
            return original.position > 0 and self._now - original.data_at > self._hold_s / 2
        return True

    def _review(self, file: File, copy: Copy) -> None:
        original = self._by_inode.get(copy.of)
        if original is None or original is file:
            file.seek(file.position * copy.is_likely)
            return
        if (length := file.length()) != file.position:  # it may have grown just before it was compressed
            if not _begins_with(original, file):
                file.seek(0)
                return
            is_copying = self._now < copy.due and length <= copy.limit
            file.seek(length)
            file.copy = copy = copy._replace(
                is_likely=copy.is_likely and (is_copying or not file.listed.is_matched),
                due=self._now + self._hold_s if is_copying else copy.due,
            )
        elif original.fingerprint(file.position) != file.digest:
            if not original.is_unchanged():
                raise Moved
            file.seek(0)
            return
        # A copy that is gone was compressed, and the result has taken the position of the truncated original.
        if original.is_compressed and (copy.is_likely or not file.is_listed):
            file.skip()
        elif not copy.is_likely and (self._now >= copy.due or original.is_compressed):
            file.seek(0)
