"""Time to live: an index of a store's keys by the stream time at which they expire.

The index has a separate engine, and a restore rebuilds it from the changelog's timestamps.
"""

from __future__ import annotations

from struct import Struct
from typing import Final

from ottla.streams.stores.engine import KeyValueEngine
from ottla.streams.windows import MAX_TIME

_TIME: Final = Struct(">q")
_BY_TIME: Final = b"\0"
"""The prefix of (time, key) -> empty. These entries sort first."""
_BY_KEY: Final = b"\1"
"""The prefix of key -> time."""


class ExpiryIndex:
    """The keys of one store by the stream time at which they expire."""

    __slots__ = ("_engine", "_ttl_ms", "next_ms")

    def __init__(self, engine: KeyValueEngine, ttl_ms: int) -> None:
        self._engine = engine
        self._ttl_ms = ttl_ms
        self.next_ms = 0
        """No key expires before this stream time."""

    def touch(self, key: bytes, timestamp: int | None) -> None:
        """Record the timestamp of a key's new value. None means that the key was deleted."""
        engine = self._engine
        before = engine.get(_BY_KEY + key)
        now = None if timestamp is None else _TIME.pack(max(timestamp, 0))
        if now == before:
            return
        engine.put(_BY_KEY + key, now)
        if before is not None:
            engine.put(_BY_TIME + before + key, None)
        if now is not None and timestamp is not None:
            engine.put(_BY_TIME + now + key, b"")
            self.next_ms = min(self.next_ms, timestamp + self._ttl_ms)

    def pop(self, stream_time: int) -> tuple[bytes, int] | None:
        """Remove the oldest key if it has expired. Returns the key and the time at which it expired."""
        first = self._engine.first_key()
        self.next_ms = MAX_TIME if first is None else _TIME.unpack_from(first, 1)[0] + self._ttl_ms
        if first is None or self.next_ms > stream_time:
            return None
        self.touch(first[9:], None)
        return first[9:], self.next_ms
