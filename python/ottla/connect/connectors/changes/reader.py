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

    def c_string(self) -> str:
        return self.take(self._data.find(0, self._at) + 1 - self._at)[:-1].decode()
