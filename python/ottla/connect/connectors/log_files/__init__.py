"""The log file source: tails and parses log files, and follows them through rotation."""

from __future__ import annotations

import logging
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Annotated, Any

from ottla._common.expressions import InvalidExpression, Pattern
from ottla.connect.api import ConfigError, ConnectError, Connector, Json, Setting, SourceRecord, SourceTask
from ottla.connect.connectors.log_files.formats import FORMATS, LogFormat, regex_format
from ottla.connect.connectors.log_files.lines import character_boundary, record_ends
from ottla.connect.connectors.log_files.log_file import LogFile, Moved, is_recent
from ottla.connect.connectors.log_files.names import origins
from ottla.connect.connectors.log_files.rotation import Place, Tracker, checksum, places_of
from ottla.connect.connectors.record_size import CONTINUED, MessageSplitter, record_bytes_max
from ottla.connect.paths import local_path

log = logging.getLogger("ottla.connect.log_files")

READ_BYTES = 256 * 1024
LINE_BYTES_MAX = 8 * 1024 * 1024
"""Longer lines are split even if the topic would accept them."""
POLL_BYTES_MAX = 4 * 1024 * 1024
"""After this many bytes a poll ends, and the next one continues with the next log."""
PAUSE_S = 0.2
GRACE_S = 2.0
"""How long a server may keep writing to a renamed log after it has opened the new one."""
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


@contextmanager
def _explained() -> Iterator[None]:
    try:
        yield
    except PermissionError as error:
        raise ConfigError("files", f"{error.filename} (files) cannot be read: let the worker's user read it") from error


class LogFileTask(SourceTask[LogFileConfig]):
    """A task that tails all matching logs."""

    _next_log = 0
    _polled_bytes = 0

    def start(self) -> None:
        config = self.config
        self._format: LogFormat = regex_format(config.pattern) if config.format == "regex" else FORMATS[config.format]
        self._begins = Pattern(config.begins) if config.begins else self._format.begins
        bytes_max = record_bytes_max(self.context.client_settings, config.topic)
        self._splitter = MessageSplitter(config.topic, self._format.schema, bytes_max)
        self._line_bytes_max = max(READ_BYTES, min(bytes_max, LINE_BYTES_MAX))
        offsets = {str(p["file"]): offset for p, offset in self.context.offsets() if "file" in p}
        places = [place for name, offset in offsets.items() for place in places_of(name, offset)]
        self._tracker = Tracker(config.files, places, self._on_loss)
        with _explained():
            while True:
                with suppress(Moved):
                    self._tracker.scan()
                    self._begin(offsets)
                    break
                time.sleep(PAUSE_S)
        self._started_at = time.monotonic()
        self._stored = {name: self._tracker.offset(name) for name in self._tracker.logs}
        """By log: the state that its last offset stands for."""
        for name, offset in self._stored.items():
            if offset != offsets.get(name):
                self.context.begin_at({"file": name}, offset)
        if not self._stored:
            log.warning("no file matches %s yet", ", ".join(config.files))
            self.context.begin_at({"start": config.start}, {"patterns": checksum(",".join(config.files))})

    def _begin(self, offsets: dict[str, Json]) -> None:
        """Set the positions in logs that no earlier task can have seen, or for which a user has set `position`."""
        known = self.context.offsets()
        has_seen = any(offset.get("patterns") == checksum(",".join(self.config.files)) for _, offset in known)
        for name, files in self._tracker.logs.items():
            offset = offsets.get(name, {})
            if "others" in offset or (has_seen and not offset):
                continue
            for file in files:
                if file.is_compressed or not file.listed.is_matched or (offset and file is not files[-1]):
                    file.skip()
                elif isinstance(position := offset.get("position"), int) and 0 <= position <= file.listed.size:
                    file.seek(position)
                elif self.config.start == "end" and not known:
                    file.skip_complete_lines(self._line_bytes_max)
                file.close()

    def _on_loss(self, place: Place) -> None:
        lost = f"a file of {place.log} was truncated or removed: lines after byte {place.position} may be lost"
        if self.config.on_data_loss == "fail":
            raise ConnectError(f"{lost}. Restore the file to the log's directory, or set on.data.loss=warn.")
        log.warning("%s", lost)

    @_explained()
    def poll(self) -> list[SourceRecord]:
        records: list[SourceRecord] = []
        has_more = False
        try:
            self._tracker.scan()
            logs, self._polled_bytes = list(self._tracker.logs.values()), 0
            for _ in logs:
                files, self._next_log = logs[self._next_log % len(logs)], (self._next_log + 1) % len(logs)
                has_more |= self._read_log(files, records)
                if self._polled_bytes >= POLL_BYTES_MAX:
                    break
        except Moved:
            self._tracker.on_moved()
            time.sleep(PAUSE_S)
            return records
        if not records:
            self._store_changes()
            time.sleep(0 if has_more else PAUSE_S)
        return records

    def _store_changes(self) -> None:
        """Advance the offsets that changed without a record, as they do in a rotation."""
        for name in self._stored.keys() | self._tracker.logs.keys():
            if (offset := self._tracker.offset(name)) != self._stored.get(name):
                self._stored[name] = offset
                self.context.advance({"file": name}, offset)
            if name not in self._tracker.logs:
                del self._stored[name]

    def _read_log(self, files: list[LogFile], records: list[SourceRecord]) -> bool:
        """Read a log's files from the oldest. Return whether more can be read at once."""
        now, follows_plain = time.monotonic(), False
        for file in list(files):
            is_replaced = self._tracker.is_replaced(file)
            is_final = file.is_compressed or (is_replaced and now - file.changed_at >= GRACE_S)
            if file.has_unread and not file.is_copy:
                if follows_plain and file.position == 0 and max(self._started_at, now - GRACE_S) < file.data_at:
                    return False
                if self._read_file(file, records, is_final=is_final):
                    return True
                if is_replaced and file.has_unread:  # its last line comes before those of the next file
                    return False
            elif not file.is_listed:
                if is_final:
                    self._tracker.remove(file)
            elif not origins(file.listed.path):
                file.open()  # the descriptor follows the file even if it is deleted or moved elsewhere
            elif is_final or not is_recent(file.listed):
                file.close()
            follows_plain |= not file.is_compressed
        return False

    def _read_file(self, file: LogFile, records: list[SourceRecord], *, is_final: bool) -> bool:
        """Read the next complete records of a file. Return whether the file has more bytes than were inspected."""
        is_idle = is_final or time.monotonic() - file.changed_at >= MULTILINE_TIMEOUT_S
        for count in (READ_BYTES, self._line_bytes_max):
            data = file.peek(count)
            is_full = len(data) == count
            # After a copytruncate rotation, a writer without O_APPEND leaves a run of zero bytes at the start.
            if hole := len(data) - len(data.lstrip(b"\0")):
                file.consume(hole)
                return True
            ends = record_ends(
                data, self._begins, ends_line=is_final and not is_full, ends_record=is_idle and not is_full
            )
            if ends or not is_full:
                break
        is_cut = is_full and not ends and b"\n" not in data
        if is_full and not ends:
            ends = [data.rfind(b"\n") + 1 or character_boundary(data)]
        if ends:
            position = file.position
            file.consume(ends[-1])
            self._polled_bytes += ends[-1]
            records += self._records(file, data, position, ends, is_cut=is_cut)
        if file.is_compressed and not is_full:
            file.skip()
        return is_full

    def _records(
        self, file: LogFile, data: bytes, position: int, ends: list[int], *, is_cut: bool
    ) -> list[SourceRecord]:
        records, partition, offset = [], {"file": file.log}, self._tracker.offset(file.log, file)
        self._stored[file.log] = self._tracker.offset(file.log)

        def add(value: Any, end: int, headers: Any = ()) -> None:
            record = SourceRecord(
                topic=self.config.topic,
                value=value,
                value_schema=self._format.schema,
                headers=headers,
                source_partition=partition,
                source_offset=offset | {"position": position + end},
            )
            records.append(record)

        for start, end in zip([0, *ends], ends, strict=False):
            text = data[start:end].lstrip(b"\0").decode(errors="replace").rstrip("\r\n")
            if is_cut or not self._splitter.fits(value := self._format.parse(text), text):
                *parts, value = self._splitter.split(text)
                for part in parts:
                    add(part, start, CONTINUED)
            add(value, end, CONTINUED if is_cut else ())
        return records

    def stop(self) -> None:
        if hasattr(self, "_tracker"):
            self._tracker.close()


class LogFileSource(Connector[LogFileConfig]):
    """Tails log files through rotation, as plain text or in the formats of Apache, nginx and Tomcat."""

    config_type = LogFileConfig
    task_type = LogFileTask
    exactly_once = True
