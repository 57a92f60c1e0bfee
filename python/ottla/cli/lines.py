"""Sans-I/O parsing of a byte stream into lines, and of lines into keys and values."""

from __future__ import annotations

from dataclasses import dataclass, field

LINE_BYTES_MAX = 64 * 1024 * 1024
"""The maximum line length, which bounds the memory use for input without newlines."""


class UnusableLine(ValueError):
    """A line that cannot be converted to a record with the given options."""


@dataclass(slots=True)
class LineSplitter:
    """A splitter of byte chunks into complete lines, without their LF or CRLF terminators."""

    _rest: bytearray = field(default_factory=bytearray)

    def feed(self, data: bytes) -> list[bytes]:
        """Return the lines that this chunk completes. A line that is too long raises `UnusableLine`."""
        if b"\n" not in data:
            self._rest += data
            if len(self._rest) > LINE_BYTES_MAX:
                raise UnusableLine(f"is longer than {LINE_BYTES_MAX} bytes")
            return []
        lines = data.split(b"\n")
        lines[0] = bytes(self._rest) + lines[0]
        self._rest = bytearray(lines.pop())
        return [line.removesuffix(b"\r") for line in lines]

    def finish(self) -> list[bytes]:
        """Return the last line if it has no terminator."""
        last, self._rest = bytes(self._rest), bytearray()
        return [last] if last else []


@dataclass(slots=True, kw_only=True)
class LineParser:
    """A parser of lines into records. `key` is the default for lines without a key."""

    key: bytes | None = None
    key_separator: bytes | None = None
    key_is_optional: bool = False
    null_marker: bytes | None = None

    def parse(self, line: bytes) -> tuple[bytes | None, bytes | None]:
        """Return the key and the value, or raise `UnusableLine`."""
        key, value = self.key, line
        if self.key_separator is not None:
            before, found, after = line.partition(self.key_separator)
            if found:
                key, value = before, after
            elif not self.key_is_optional:
                shown = self.key_separator.decode(errors="backslashreplace")
                start = line[:60].decode(errors="backslashreplace") + ("..." if len(line) > 60 else "")
                raise UnusableLine(f"has no {shown!r} between key and value: {start!r}")
        return key, None if value == self.null_marker else value
