"""The log file source: tails and parses log files, and follows them through rotation."""

from __future__ import annotations

import glob
import logging
import os
import re
import time
import zlib
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path
from typing import IO, Annotated, Any

from ottla._common.expressions import InvalidExpression, Pattern
from ottla.connect.access import path_problem
from ottla.connect.api import ConfigError, ConnectError, Connector, Json, Setting, SourceRecord, SourceTask
from ottla.connect.connectors.log_files.formats import FORMATS, LogFormat, regex_format
from ottla.connect.connectors.log_files.rotation import HEAD_BYTES, FoundFile, Place, is_rotation, place_of, plan
from ottla.connect.paths import allowed_path, local_path

log = logging.getLogger("ottla.connect.log_files")

COMPRESSED = (".gz", ".xz", ".zst", ".bz2")
READ_BYTES = 256 * 1024
LINE_BYTES_MAX = 1024 * 1024
PAUSE_S = 0.2
SCAN_INTERVAL_S = 1.0
GRACE_S = 2.0
"""How long a server may keep writing to a renamed log before it opens the new one."""
MULTILINE_TIMEOUT_S = 1.0
"""How long the last record waits for continuation lines."""


@dataclass(frozen=True, kw_only=True)
class LogFileConfig:
    files: Annotated[tuple[str, ...], Setting("The log files; `*` matches any text.", paths=local_path)]
    topic: Annotated[str, Setting("The topic to write to.")]
    format: Annotated[str, Setting("The format of the lines.", choices=(*FORMATS, "regex"))] = "text"
    pattern: Annotated[str, Setting("For format=regex: named groups become fields.")] = ""
    begins: Annotated[
        str, Setting("Pattern for the first line of a multi-line record. Error log formats have a default.")
    ] = ""
    start: Annotated[
        str,
        Setting(
            "Where to read from at the first startup. Logs that appear later are read in full.",
            choices=("beginning", "end"),
        ),
    ] = "beginning"
    on_data_loss: Annotated[
        str, Setting("What to do if the file that was read last is missing or truncated.", choices=("warn", "fail"))
    ] = "warn"

    def __post_init__(self) -> None:
        for name in ("pattern", "begins"):
            try:
                Pattern(getattr(self, name))
            except InvalidExpression as error:
                raise ConfigError(name, f"{name} is not a valid regular expression: {error}") from None
        if self.format == "regex" and not self.pattern:
            raise ConfigError("pattern", "format=regex needs a pattern")


class _Log:
    """One log, followed through its rotations."""

    def __init__(self, path: str, begins: Pattern | re.Pattern[str] | None, *, may_lose: bool) -> None:
        self.path, self._may_lose = path, may_lose
        self._moved_at: float | None = None
        self._begins = begins
        self._file: IO[bytes] | None = None
        self._next: deque[tuple[IO[bytes], int]] = deque()
        """The files to read next. They are already open, since another rotation may rename them first."""
        self._position = self._read_to = 0
        self._head = (0, 0)
        self._rest = b""
        self._held = b""
        """A record that the next line may continue."""
        self._held_since = self._data_at = 0.0

    # files

    def family(self) -> dict[str, int]:
        """Return the inodes of the log and its rotated files, by path."""
        found = {}
        for path in glob.glob(glob.escape(self.path) + "*"):
            with suppress(FileNotFoundError):
                if Path(path).is_file() and not path.endswith(COMPRESSED) and not path_problem(path):
                    found[path] = Path(path).stat().st_ino
        return found

    def _seen(self, path: str, head_bytes: int) -> FoundFile:
        with allowed_path(path).open("rb") as file:
            status, head = os.fstat(file.fileno()), file.read(head_bytes)
        return FoundFile(
            path=path,
            inode=status.st_ino,
            size=status.st_size,
            modified_ns=status.st_mtime_ns,
            head=zlib.crc32(head),
            is_current=path == self.path,
        )

    def resume(self, place: Place, *, is_read: bool = False) -> None:
        """Open the file where reading stopped, and all newer ones. `is_read` means that file was read to its end."""
        while True:  # retry if the log is rotated meanwhile
            self.close()
            with suppress(FileNotFoundError):
                family = self.family()
                made = plan(place, [self._seen(path, place.head_bytes) for path in sorted(family)])
                self._next.extend((allowed_path(path).open("rb"), position) for path, position in made.files)
                if self.family() == family:
                    break
        if made.is_lost and not is_read:
            lost = f"{self.path} was truncated, removed or compressed: lines after byte {place.position} may be lost"
            if not self._may_lose:
                raise ConnectError(f"{lost}. Restore the file to the log's directory, or set on.data.loss=warn.")
            log.warning("%s", lost)
        if is_read and made.files and made.files[0][0] != self.path:
            self._next.popleft()[0].close()

    def begin(self, *, at_end: bool) -> Place | None:
        """Open the log at its beginning or after its last complete line. Return None if it no longer exists."""
        with suppress(FileNotFoundError):
            self._next.append((allowed_path(self.path).open("rb"), 0))
        if not self._open():
            return None
        assert self._file is not None
        if at_end:
            tail = self._file.seek(max(0, os.fstat(self._file.fileno()).st_size - LINE_BYTES_MAX))
            self._position = self._read_to = self._file.seek(tail + self._file.read().rfind(b"\n") + 1)
        return self.place

    @property
    def is_gone(self) -> bool:
        return self._file is None and not self._next

    def _open(self) -> bool:
        if self._file is None and self._next:
            self._file, position = self._next.popleft()
            self._moved_at = None
            self._position = self._read_to = position
            self._head = (0, 0)
            self._file.seek(position)
        return self._file is not None

    def _close(self) -> None:
        if self._file is not None:
            self._file.close()
        self._file = None

    def close(self) -> None:
        self._close()
        while self._next:
            self._next.pop()[0].close()

    @property
    def place(self) -> Place:
        assert self._file is not None
        if self._head[0] < HEAD_BYTES:
            data = os.pread(self._file.fileno(), HEAD_BYTES, 0)
            # Extend the checksum only if the old one still matches. A mismatch means that the file was truncated.
            if zlib.crc32(data[: self._head[0]]) == self._head[1]:
                self._head = len(data), zlib.crc32(data)
        length, head = self._head
        inode = os.fstat(self._file.fileno()).st_ino
        return Place(position=self._position, inode=inode, head=head, head_bytes=length)

    def _was_truncated(self) -> bool:
        assert self._file is not None
        (length, head), file = self._head, self._file.fileno()
        return os.fstat(file).st_size < self._read_to or zlib.crc32(os.pread(file, length, 0)) != head

    def _has_moved_on(self) -> bool:
        """Return whether the server switched to a newer file at least `GRACE_S` ago. An empty file does not count."""
        assert self._file is not None
        own = os.fstat(self._file.fileno())
        if self._moved_at is None:
            with suppress(FileNotFoundError):  # the new file may not exist yet
                if (
                    own.st_nlink == 0
                    or any(os.fstat(file.fileno()).st_size for file, _ in self._next)
                    or ((new := Path(self.path).stat()).st_ino != own.st_ino and new.st_size)
                ):
                    self._moved_at = time.monotonic()
        return self._moved_at is not None and time.monotonic() - max(self._moved_at, self._data_at) > GRACE_S

    # records

    def read(self) -> list[tuple[str, dict[str, Any]]]:
        """Return complete records, each with the offset after it."""
        if not self._open():
            return []
        assert self._file is not None
        data = self._file.read(READ_BYTES)
        if self._was_truncated():  # the unread lines are in a copy, if there is one
            self._rest = self._held = b""
            self.resume(self.place)
            return []
        self._read_to += len(data)
        lines = (self._rest + data).split(b"\n")
        self._rest = lines.pop()
        place = self.place
        found = self._join([line + b"\n" for line in lines], place)
        if len(self._rest) > LINE_BYTES_MAX:
            found += self._join([self._rest], place)
            self._rest = b""
        if data:
            self._data_at = time.monotonic()
        elif self._has_moved_on():
            found += self._finish(place)
        elif self._held and time.monotonic() - self._held_since > MULTILINE_TIMEOUT_S:
            found.append(self._take_held(place))
        return found

    def _finish(self, place: Place) -> list[tuple[str, dict[str, Any]]]:
        """Flush the incomplete line and record of a file that no longer grows, and move to the next file."""
        found = self._join([self._rest], place) if self._rest else []
        self._rest = b""
        if self._held:
            found.append(self._take_held(place))
        if self._next:
            self._close()
        else:
            self.resume(self.place, is_read=True)
        return found

    def _join(self, lines: list[bytes], place: Place) -> list[tuple[str, dict[str, Any]]]:
        found = []
        for line in lines:
            if self._begins is None:
                self._held = line
                found.append(self._take_held(place))
                continue
            if self._held and (self._begins.match(line.decode(errors="replace")) or len(self._held) > LINE_BYTES_MAX):
                found.append(self._take_held(place))
            self._held += line
            self._held_since = time.monotonic()
        return found

    def _take_held(self, place: Place) -> tuple[str, dict[str, Any]]:
        self._position += len(self._held)
        text = self._held.decode(errors="replace").rstrip("\r\n")
        self._held = b""
        return text, place.to_offset() | {"position": self._position}


def _matches(path: str, pattern: str) -> bool:
    """Return whether `glob` could return this path. An offset set through the REST API can name any file."""
    parts, wanted = Path(path).parts, Path(pattern).parts
    return len(parts) == len(wanted) and all(
        part == want or (part not in ("..", "/") and fnmatchcase(part, want))
        for part, want in zip(parts, wanted, strict=True)
    )


@contextmanager
def _explained() -> Iterator[None]:
    try:
        yield
    except PermissionError as error:
        raise ConfigError("files", f"{error.filename} (files) cannot be read: let the worker's user read it") from error


class LogFileTask(SourceTask[LogFileConfig]):
    """A task that tails all matching logs."""

    def start(self) -> None:
        config = self.config
        self._format: LogFormat = regex_format(config.pattern) if config.format == "regex" else FORMATS[config.format]
        self._begins = Pattern(config.begins) if config.begins else self._format.begins
        self._logs: dict[str, _Log] = {}
        self._skipped: set[str] = set()
        at_end = config.start == "end" and not self.context.offsets()
        with _explained():
            self._resume_renamed()
            for path, place in self._scan(at_end=at_end):
                self.context.begin_at({"file": path}, place.to_offset())
        if not self._logs:
            log.warning("no file matches %s yet", ", ".join(config.files))
            if at_end:  # record that the first startup has happened
                self.context.begin_at({"start": "end"}, {"done": True})

    def _resume_renamed(self) -> None:
        """Resume logs that were renamed and have no new file yet, so their old files are not mistaken for new logs."""
        for partition, offset in self.context.offsets():
            path, place = partition.get("file"), place_of(offset)
            if path and place and not Path(path).exists() and any(_matches(path, p) for p in self.config.files):
                made = _Log(path, self._begins, may_lose=self.config.on_data_loss == "warn")
                if any(is_rotation(found, [path]) for found in made.family()):
                    self._logs[path] = made
                    made.resume(place)

    def _scan(self, *, at_end: bool = False) -> list[tuple[str, Place]]:
        """Scan for new logs. Return those without a stored offset, each with its start position."""
        self._scan_at, begun = time.monotonic() + SCAN_INTERVAL_S, []
        self._logs = {path: followed for path, followed in self._logs.items() if not followed.is_gone}
        paths = {path for pattern in self.config.files for path in glob.glob(pattern)} | self._logs.keys()
        for path in sorted(paths - self._logs.keys()):
            if not Path(path).is_file() or path.endswith(COMPRESSED) or is_rotation(path, paths):
                continue
            if problem := path_problem(path):
                if path not in self._skipped:
                    log.warning("%s is skipped: %s", path, problem)
                self._skipped.add(path)
                continue
            self._logs[path] = made = _Log(path, self._begins, may_lose=self.config.on_data_loss == "warn")
            if place := place_of(self.context.offset({"file": path})):
                made.resume(place)
            elif place := made.begin(at_end=at_end):
                begun.append((path, place))
        return begun

    @_explained()
    def poll(self) -> list[SourceRecord]:
        if time.monotonic() >= self._scan_at:
            self._scan()
        records: list[SourceRecord] = []
        for path, followed in self._logs.items():
            partition: Json = {"file": path}
            for text, offset in followed.read():
                record = SourceRecord(
                    topic=self.config.topic,
                    value=self._format.parse(text),
                    value_schema=self._format.schema,
                    source_partition=partition,
                    source_offset=offset,
                )
                records.append(record)
        if not records:
            time.sleep(PAUSE_S)
        return records

    def stop(self) -> None:
        for followed in getattr(self, "_logs", {}).values():
            followed.close()


class LogFileSource(Connector[LogFileConfig]):
    """Tails log files through rotation, as plain text or in the formats of Apache, nginx and Tomcat."""

    config_type = LogFileConfig
    task_type = LogFileTask
    exactly_once = True
