"""A cursor over the bytes of a database log."""

from __future__ import annotations

from ottla.connect.api import ConnectError


class Reader:
    """A byte cursor. Reading past the end raises ConnectError."""

    def __init__(self, data: bytes) -> None:
        self._data, self._at = data, 0

    @property
    def left(self) -> int:
        return len(self._data) - self._at

    def take(self, size: int) -> bytes:
        found = self._data[self._at : self._at + size]
        if len(found) != size:
            raise ConnectError(f"A log entry has {self.left} bytes left, but its format needs {size}")
        self._at += size
        return found

    def big(self, size: int, *, signed: bool = False) -> int:
        return int.from_bytes(self.take(size), "big", signed=signed)

    def little(self, size: int, *, signed: bool = False) -> int:
        return int.from_bytes(self.take(size), "little", signed=signed)

    def packed(self) -> int:
        """Read MySQL's length-encoded integer."""
        first = self.big(1)
        return first if first < 251 else self.little({252: 2, 253: 3}.get(first, 8))

    def c_string(self) -> str:
        return self.take(self._data.find(0, self._at) + 1 - self._at)[:-1].decode()
