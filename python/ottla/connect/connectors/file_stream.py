"""Kafka's FileStream connectors, which copy lines from a file to a topic and from topics to a file."""

from __future__ import annotations

import logging
import os
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import accumulate
from typing import IO, Annotated

from ottla._common.files import sync_path
from ottla.connect.access import current
from ottla.connect.api import (
    STRING,
    ConnectError,
    Connector,
    Guarantee,
    Json,
    Setting,
    SinkRecord,
    SinkTask,
    SourceRecord,
    SourceTask,
    SourceValues,
)
from ottla.connect.convert.text import text_of
from ottla.connect.paths import allowed_path, local_path
from ottla.connect.settings import ConfigType
from ottla.connect.transform.headers import not_empty

log = logging.getLogger("ottla.connect.file")

READ_BYTES = 256 * 1024
PAUSE_S = 0.2
FILENAME, POSITION = "filename", "position"


@dataclass(frozen=True, kw_only=True)
class FileStreamSourceConfig:
    file: Annotated[
        str | None,
        Setting("The file to read; standard input if not set.", importance="HIGH", paths=local_path),
    ] = None
    topic: Annotated[str, Setting("The topic to write to.", check=not_empty)]
    batch_size: Annotated[int, Setting("Maximum number of lines per poll.", importance="LOW", kind=ConfigType.INT)] = (
        2000
    )


class FileStreamSourceTask(SourceTask[FileStreamSourceConfig]):
    """A task that tails one file. It waits for an incomplete last line to end, and for a missing file to appear."""

    _file: IO[bytes] | None = None
    _has_warned = False
    _rest = b""
    """The bytes read after the last complete line."""
    _position = 0
    """The byte position after the last line returned."""

    def poll(self) -> Sequence[SourceRecord]:
        path = self.config.file
        if self._file is None and not self._open(path):
            time.sleep(PAUSE_S)
            return []
        assert self._file is not None
        lines = self._lines()
        if not lines:
            time.sleep(PAUSE_S)
            return []
        ends = list(accumulate(map(len, lines), initial=self._position))[1:]
        self._position = ends[-1]
        return SourceValues(
            topic=self.config.topic,
            values=[line.rstrip(b"\r\n").decode("utf-8", "replace") for line in lines],
            value_schema=STRING,
            timestamp_ms=time.time_ns() // 1_000_000,
            source_partition={FILENAME: path} if path is not None else {},
            source_offset=lambda index: {POSITION: ends[index]} if path is not None else None,
        )

    def _open(self, path: str | None) -> bool:
        self._ahead: list[bytes] = []
        if path is None:
            self._file = sys.stdin.buffer
            return True
        try:
            self._file = allowed_path(path).open("rb", buffering=0)
        except FileNotFoundError:
            if not self._has_warned:
                log.warning("%s: file %s does not exist; waiting for it", self.context.connector, os.path.abspath(path))
                self._has_warned = True
            return False
        except OSError as error:
            raise ConnectError(f"{path} cannot be read: {error.strerror}") from error
        self._position = int(self.context.offset({FILENAME: path}).get(POSITION, 0))
        self._file.seek(self._position)
        return True

    def _lines(self) -> list[bytes]:
        """Return complete lines with their terminators: LF, CR LF or CR, as in Kafka.

        Raises:
            ConnectError: The file was truncated.
        """
        assert self._file is not None
        size = self.config.batch_size
        while len(self._ahead) < size and (data := os.read(self._file.fileno(), READ_BYTES)):
            self._ahead += (self._rest + data).splitlines(keepends=True)
            self._rest = b"" if data.endswith(b"\n") else self._ahead.pop()
            if self._ahead:
                break
        lines, self._ahead = self._ahead[:size], self._ahead[size:]
        if not lines and self.config.file and os.fstat(self._file.fileno()).st_size < self._position:
            raise ConnectError(
                f"file {self.config.file} was truncated below position {self._position}: "
                "reset the connector's offsets, or follow rotating logs with ottla.LogFileSource"
            )
        return lines

    def stop(self) -> None:
        if self._file is not None and self.config.file is not None:
            self._file.close()


class FileStreamSource(Connector[FileStreamSourceConfig]):
    """Reads the lines of a file into a topic."""

    config_type = FileStreamSourceConfig
    task_type = FileStreamSourceTask
    exactly_once = True

    def check_offset(self, partition: Json, offset: Json | None) -> None:
        if self.config.file is None:
            raise ConnectError("standard input has no offsets")
        if not isinstance(partition.get(FILENAME), str):
            raise ConnectError(f"a partition must be {{{FILENAME!r}: ...}}, not {dict(partition)}")
        position = offset.get(POSITION) if offset is not None else 0
        if not isinstance(position, int) or isinstance(position, bool) or position < 0:
            raise ConnectError(f"an offset must be {{{POSITION!r}: ...}} with a non-negative integer, not {offset}")


@dataclass(frozen=True, kw_only=True)
class FileStreamSinkConfig:
    file: Annotated[
        str | None,
        Setting("The file to append to; standard output if not set.", importance="HIGH", paths=local_path),
    ] = None


class FileStreamSinkTask(SinkTask[FileStreamSinkConfig]):
    """A task that appends one line per record."""

    def start(self) -> None:
        path = self.config.file
        if path is None and not current().is_operator:  # as in Kafka, the configuration itself is valid
            raise ConnectError("file is not set, and only `ottla connect run` may write to standard output: set file")
        try:
            self._file = sys.stdout.buffer if path is None else allowed_path(path).open("ab")
            self._is_regular = path is not None and os.path.isfile(path)
            if path is not None and self._is_regular:  # a new file's name must be as durable as its lines' offsets
                sync_path(allowed_path(path).parent)
        except OSError as error:
            raise ConnectError(f"{path} cannot be written: {error.strerror}") from error

    def put(self, records: Sequence[SinkRecord]) -> None:
        lines = [r.value if type(r.value) is str else text_of(r.value, r.value_schema) for r in records]
        try:
            self._file.write("\n".join([*lines, ""]).encode(errors="replace"))  # a lone surrogate becomes ?, as in Java
            self._file.flush()  # a reader that follows the file sees the lines at once
            if records and self._is_regular:  # their offsets are committed next
                os.fsync(self._file.fileno())
        except OSError as error:
            text = f"file {self.config.file} cannot be written: {error.strerror}; free space there, or set another file"
            raise ConnectError(text) from error

    def stop(self) -> None:
        if self.config.file is not None and hasattr(self, "_file"):
            self._file.close()


class FileStreamSink(Connector[FileStreamSinkConfig]):
    """Writes records as lines to a file."""

    config_type = FileStreamSinkConfig
    task_type = FileStreamSinkTask
    guarantees = (
        Guarantee("at least once", cannot_prevent="a frozen task appends its batch after newer lines", is_fenced=False),
    )
