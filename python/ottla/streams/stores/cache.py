"""Record caches: updates wait here for the next commit, so that of many for one key only the last is written and
forwarded.

Source: Kafka's ThreadCache and NamedCache. All caches of a thread share one budget; which one is full gives up its
    oldest entry, and then writes all that waits in it.
"""

from __future__ import annotations

import sys
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final, TypeAlias

from ottla.streams.records import NO_HEADERS, NO_TIMESTAMP, Headers

Place: TypeAlias = Any
"""A key, or a key with its window: whatever the store looks entries up by."""

_ENTRY_BYTES: Final = 45
"""What Kafka reckons for an entry besides key, value, topic and headers."""
_SOURCE_BYTES: Final = 256
"""An update keeps the record that caused it. A larger record counts for the entry's size."""
ENTRY_MEMORY_BYTES: Final = 512 + _SOURCE_BYTES
"""What Python needs for an entry besides its counted size."""


@dataclass(slots=True)
class Entry:
    value: bytes | None
    """None is a delete that still has to be written."""
    timestamp: int
    headers: Headers
    source: Any
    """Which record was being processed."""
    size: int


class CacheBudget:
    """What the caches of one thread hold together."""

    __slots__ = ("entries", "flushes", "is_frozen", "max_bytes", "max_entries", "used_bytes")

    def __init__(self, max_bytes: int) -> None:
        self.max_bytes = max_bytes
        self.max_entries = sys.maxsize
        self.used_bytes = self.entries = 0
        self.flushes = 0
        """How often a cache has written its updates."""
        self.is_frozen = False
        """Set during a query: its reads must not evict, since an eviction forwards records."""


class Cache:
    """The cache of one store.

    Args:
        write: Writes an entry to the store and forwards it. Called in the order of the updates.
        forget: Told which entries are gone, for a store that keeps an index of them.
    """

    __slots__ = ("_budget", "_bytes", "_dirty", "_forget", "_write", "entries")

    def __init__(
        self, budget: CacheBudget, write: Callable[[Place, Entry], None], forget: Callable[[Place], None] | None = None
    ) -> None:
        self._budget = budget
        self._write = write
        self._forget = forget
        self._bytes = 0
        self._dirty: dict[Place, None] = {}
        self.entries: OrderedDict[Place, Entry] = OrderedDict()
        """The one that was used last is the last."""

    def get(self, place: Place) -> Entry | None:
        entry = self.entries.get(place)
        if entry is not None:
            self.entries.move_to_end(place)
        return entry

    def put(
        self, place: Place, key_bytes: int, value: bytes | None, timestamp: int, headers: Headers, source: Any
    ) -> None:
        """Keep an update until the next flush."""
        size = _ENTRY_BYTES + key_bytes + len(source.topic or "")
        if value is not None:
            size += len(value)
        if source.value is not None and len(source.value) > _SOURCE_BYTES:
            size += len(source.value)
        if headers:
            for name, content in headers:
                size += len(name) + len(content or b"")
        dirty = self._dirty
        dirty.pop(place, None)
        dirty[place] = None  # last, as the youngest
        entry = self.entries.get(place)
        if entry is None or entry.size != size:
            self._keep(place, Entry(value, timestamp, headers, source, size))
            return
        entry.value, entry.timestamp = value, timestamp
        entry.headers, entry.source = headers, source
        self.entries.move_to_end(place)

    def remember(self, place: Place, key_bytes: int, value: bytes) -> None:
        """Keep what was read from the store."""
        if not self._budget.is_frozen:
            self._keep(place, Entry(value, NO_TIMESTAMP, NO_HEADERS, None, _ENTRY_BYTES + key_bytes + len(value)))

    def flush(self) -> None:
        if self._dirty:
            self._write_all()

    def clear(self) -> None:
        """Forget all, also what was not written: the store ends."""
        self._budget.used_bytes -= self._bytes
        self._budget.entries -= len(self.entries)
        self._bytes = 0
        self._dirty.clear()
        self.entries.clear()

    def _keep(self, place: Place, entry: Entry) -> None:
        entries, budget = self.entries, self._budget
        old = entries.get(place)
        entries[place] = entry
        grown = entry.size
        if old is not None:
            entries.move_to_end(place)
            grown -= old.size
        else:
            budget.entries += 1
        self._bytes += grown
        budget.used_bytes += grown
        while (budget.used_bytes > budget.max_bytes or budget.entries > budget.max_entries) and entries:
            self._evict()

    def _evict(self) -> None:
        place = next(iter(self.entries))
        entry = self._remove(place)
        if place in self._dirty:
            del self._dirty[place]
            self._write_all((place, entry))

    def _write_all(self, *evicted: tuple[Place, Entry]) -> None:
        """Write what waits, behind what had to go."""
        self._budget.flushes += 1
        waiting, self._dirty = self._dirty, {}
        entries = [*evicted, *((place, self.entries[place]) for place in waiting)]
        for place, entry in entries:
            self._write(place, entry)
        for place in waiting:
            if place not in self._dirty and (kept := self.entries.get(place)) is not None and kept.value is None:
                self._remove(place)

    def _remove(self, place: Place) -> Entry:
        entry = self.entries.pop(place)
        self._bytes -= entry.size
        self._budget.used_bytes -= entry.size
        self._budget.entries -= 1
        if self._forget is not None:
            self._forget(place)
        return entry
