"""What a store needs from whatever keeps its bytes. One engine serves one store of one task, from one thread.

Iterators give a snapshot: writes that happen meanwhile change nothing in them.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Protocol


class KeyValueEngine(Protocol):
    def get(self, key: bytes) -> bytes | None: ...

    def put(self, key: bytes, value: bytes | None) -> None:
        """None deletes."""

    def range(self, first: bytes | None, last: bytes | None, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """From `first` to `last`, both included, in the order of the keys' bytes."""

    def first_key(self) -> bytes | None:
        """The lowest key."""

    def __len__(self) -> int: ...


class WindowEngine(Protocol):
    """Values under (key, start of a window). Forgets what began `retention_ms` before the latest start or earlier."""

    def get(self, key: bytes, start: int) -> bytes | None: ...

    def put(self, key: bytes, start: int, value: bytes | None) -> None:
        """None deletes. An engine that keeps duplicates adds the value to those that are there."""

    def fetch(self, key: bytes, first: int, last: int, *, reverse: bool = False) -> Iterator[tuple[int, bytes]]:
        """One key's windows that start from `first` to `last`, both included, in the order of time."""

    def fetch_all(self, first: int, last: int) -> Iterator[tuple[int, bytes, bytes]]:
        """All keys' windows that start from `first` to `last`: (start, key, value), by start, then by key."""


class SessionEngine(Protocol):
    """Values under (key, start, end). Forgets what ended `retention_ms` before the latest end or earlier."""

    def get(self, key: bytes, start: int, end: int) -> bytes | None: ...

    def put(self, key: bytes, start: int, end: int, value: bytes | None) -> None: ...

    def find(self, key: bytes, earliest_end: int, latest_start: int) -> Iterator[tuple[int, int, bytes]]:
        """One key's sessions as (start, end, value), by end, then by start."""

    def find_ended(self, first: int, last: int) -> Iterator[tuple[bytes, int, int, bytes]]:
        """All sessions that ended from `first` to `last`, both included: (key, start, end, value), by end."""


class VersionedEngine(Protocol):
    """The history of each key. Forgets versions that were replaced `retention_ms` before the latest timestamp."""

    def get(self, key: bytes) -> tuple[int, bytes] | None:
        """The latest version: (timestamp, value)."""

    def get_as_of(self, key: bytes, timestamp: int) -> tuple[int, bytes, int | None] | None:
        """What was valid then: (timestamp, value, timestamp of the next version)."""

    def put(self, key: bytes, value: bytes | None, timestamp: int) -> int | None:
        """Returns when the next version begins, LATEST if there is none, or None: too old to be kept."""

    def history(self, key: bytes) -> list[tuple[int, bytes | None]]:
        """All kept versions of a key, deletes included, the latest first: (timestamp, value)."""

    def latest(self) -> Iterator[tuple[bytes, int, bytes]]:
        """The latest versions, by key: (key, timestamp, value)."""


class Engines(Protocol):
    """Makes the engines of a task's stores. The arguments are those of the engines in memory."""

    def key_values(self, name: str) -> KeyValueEngine: ...

    def windows(
        self, name: str, retention_ms: int, *, duplicates: bool = False, counts_deletes: bool = True
    ) -> WindowEngine: ...

    def sessions(
        self, name: str, retention_ms: int, *, ended_by_key: bool = False, segment_ms: int = 0
    ) -> SessionEngine: ...

    def versions(self, name: str, retention_ms: int, *, loses_deletes: bool = False) -> VersionedEngine: ...


LATEST = -1
