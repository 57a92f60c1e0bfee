"""The interfaces of storage engines, which hold the bytes of stores.

An engine serves one store of one task, from one thread. Iterators are snapshots that later writes do not affect.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Protocol


class KeyValueEngine(Protocol):
    def get(self, key: bytes) -> bytes | None: ...

    def put(self, key: bytes, value: bytes | None) -> None:
        """A value of None deletes the key."""

    def put_all(self, keys: list[bytes], values: list[bytes | None]) -> None:
        """Like `put` for each row of these columns."""

    def prefetch(self, keys: Iterable[bytes | None]) -> None:
        """A hint that these keys will be read soon."""

    def range(self, first: bytes | None, last: bytes | None, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        """The entries from `first` to `last` inclusive, in byte order."""

    def first_key(self) -> bytes | None:
        """The lowest key."""

    def __len__(self) -> int: ...


def expired_until(latest: int, retention_ms: int, kept: tuple[int, int]) -> int:
    """The highest time that has expired. `kept` has the arguments of `keep_from`."""
    return max(min(latest - retention_ms, kept[0] - 1), latest - retention_ms - kept[1], -(1 << 63))


class _Expiring(Protocol):
    def expired_until(self) -> int | None:
        """The highest time that has expired, or None if there never was a row."""

    def keep_from(self, first: int, limit_ms: int) -> None:
        """Keep the rows from this time on for up to `limit_ms` beyond the retention."""


class WindowEngine(_Expiring, Protocol):
    """Values by (key, window start). A window expires once it starts `retention_ms` before the latest start."""

    def get(self, key: bytes, start: int) -> bytes | None: ...

    def put(self, key: bytes, start: int, value: bytes | None) -> None:
        """A value of None deletes the window. An engine that keeps duplicates appends the value."""

    def put_all(self, keys: list[bytes], starts: list[int], values: list[bytes | None]) -> None:
        """Like `put` for each row of these columns. No window of a key occurs twice."""

    def fetch(self, key: bytes, first: int, last: int, *, reverse: bool = False) -> Iterator[tuple[int, bytes]]:
        """(start, value) for one key's windows that start from `first` to `last` inclusive, by start."""

    def fetch_all(self, first: int, last: int) -> Iterator[tuple[int, bytes, bytes]]:
        """(start, key, value) for all windows that start from `first` to `last` inclusive, by start and key."""


class SessionEngine(_Expiring, Protocol):
    """Values by (key, start, end). A session expires once it ends `retention_ms` before the latest end."""

    def get(self, key: bytes, start: int, end: int) -> bytes | None: ...

    def put(self, key: bytes, start: int, end: int, value: bytes | None) -> None: ...

    def find(self, key: bytes, earliest_end: int, latest_start: int) -> list[tuple[int, int, bytes]]:
        """One key's sessions as sorted (end, start, value)."""

    def find_ended(self, first: int, last: int) -> Iterator[tuple[bytes, int, int, bytes]]:
        """(key, start, end, value) for all sessions that end from `first` to `last` inclusive, by end."""


class VersionedEngine(Protocol):
    """The history of each key. A version expires once it was replaced `retention_ms` before the latest timestamp."""

    def get(self, key: bytes) -> tuple[int, bytes] | None:
        """The latest version: (timestamp, value)."""

    def newest(self, key: bytes) -> tuple[int, bytes | None]:
        """Like `get` for a key that has versions, but the result may be a delete."""

    def get_as_of(self, key: bytes, timestamp: int) -> tuple[int, bytes, int | None] | None:
        """The version that was valid at that time: (timestamp, value, timestamp of the next version)."""

    def put(self, key: bytes, value: bytes | None, timestamp: int) -> int | None:
        """Returns the timestamp of the next version, LATEST if there is none, or None if the write is too old."""

    def history(self, key: bytes) -> list[tuple[int, bytes | None]]:
        """(timestamp, value) for all retained versions of a key, including deletes, newest first."""

    def latest(self) -> Iterator[tuple[bytes, int, bytes]]:
        """The latest versions, by key: (key, timestamp, value)."""


class Engines(Protocol):
    """Creates the engines of a task's stores. `memory` documents the arguments."""

    def key_values(self, name: str) -> KeyValueEngine: ...

    def windows(
        self,
        name: str,
        retention_ms: int,
        *,
        duplicates: bool = False,
        counts_deletes: bool = True,
        size_ms: int = 0,
        aligned: bool = False,
    ) -> WindowEngine:
        """`size_ms` and `aligned` (all keys have the same window starts) are hints for the layout in memory."""

    def sessions(
        self, name: str, retention_ms: int, *, ended_by_key: bool = False, segment_ms: int = 0
    ) -> SessionEngine: ...

    def versions(self, name: str, retention_ms: int, *, loses_deletes: bool = False) -> VersionedEngine: ...


LATEST = -1
