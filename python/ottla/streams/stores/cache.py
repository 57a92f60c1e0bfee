"""Record caches. Updates are buffered until the next commit, so only the last one per key is written and forwarded.

All caches of a thread share one budget. The cache that exceeds it evicts its least recently used entry, and flushes if
that entry is dirty. Source: Kafka's ThreadCache and NamedCache.
"""

from __future__ import annotations

import sys
from collections import OrderedDict
from collections.abc import Callable
from typing import Any, Final, TypeAlias

import msgspec

from ottla.streams.records import NO_HEADERS, NO_TIMESTAMP, Headers

CacheKey: TypeAlias = Any
"""A serialized key, with its window if the store has windows."""

_ENTRY_BYTES: Final = 45
"""The size that Kafka counts for an entry, excluding key, value, topic and headers."""
_SOURCE_BYTES: Final = 256
"""An entry references the input record that caused it. Records above this size count towards the entry's size."""
ENTRY_MEMORY_BYTES: Final = 512 + _SOURCE_BYTES
"""Python's memory overhead for an entry, in addition to its counted size."""


class Entry(msgspec.Struct, gc=False):
    value: bytes | None
    """None is a pending delete."""
    timestamp: int
    headers: Headers
    source: Any
    """The input record that caused the update."""
    size: int


class CacheBudget:
    """The combined size and limits of one thread's caches."""

    __slots__ = ("entries", "flushes", "is_frozen", "max_bytes", "max_entries", "used_bytes")

    def __init__(self, max_bytes: int) -> None:
        self.max_bytes = max_bytes
        self.max_entries = sys.maxsize
        self.used_bytes = self.entries = 0
        self.flushes = 0
        """The number of cache flushes so far."""
        self.is_frozen = False
        """Set during a query: its reads must not evict, since an eviction forwards records."""


class Cache:
    """The cache of one store.

    Args:
        write: Writes an entry to the store and forwards it. Called in update order.
        on_remove: Called with the key of each removed entry, for stores that index the cache.
    """

    __slots__ = ("_budget", "_bytes", "_dirty", "_on_remove", "_write", "entries")

    def __init__(
        self,
        budget: CacheBudget,
        write: Callable[[CacheKey, Entry], None],
        on_remove: Callable[[CacheKey], None] | None = None,
    ) -> None:
        self._budget = budget
        self._write = write
        self._on_remove = on_remove
        self._bytes = 0
        self._dirty: dict[CacheKey, None] = {}
        self.entries: OrderedDict[CacheKey, Entry] = OrderedDict()
        """Ordered from least to most recently used."""

    def get(self, cache_key: CacheKey) -> Entry | None:
        entry = self.entries.get(cache_key)
        if entry is not None:
            self.entries.move_to_end(cache_key)
        return entry

    def put(
        self, cache_key: CacheKey, key_bytes: int, value: bytes | None, timestamp: int, headers: Headers, source: Any
    ) -> None:
        """Buffer an update until the next flush."""
        size = _ENTRY_BYTES + key_bytes + len(source.topic or "")
        if value is not None:
            size += len(value)
        if (input_bytes := len(source.value or b"")) > _SOURCE_BYTES:
            size += input_bytes
        if headers:
            for name, content in headers:
                size += len(name) + len(content or b"")
        dirty = self._dirty
        dirty.pop(cache_key, None)
        dirty[cache_key] = None  # move it to the end
        entries, budget = self.entries, self._budget
        if (entry := entries.get(cache_key)) is None:
            entries[cache_key] = Entry(value, timestamp, headers, source, size)
            budget.entries += 1
        else:
            entries.move_to_end(cache_key)
            if entry.size == size:
                entry.value, entry.timestamp = value, timestamp
                entry.headers, entry.source = headers, source
                return
            entries[cache_key] = Entry(value, timestamp, headers, source, size)
            size -= entry.size
        self._bytes += size
        budget.used_bytes += size
        while (budget.used_bytes > budget.max_bytes or budget.entries > budget.max_entries) and entries:
            self._evict()

    def put_clean(self, cache_key: CacheKey, key_bytes: int, value: bytes) -> None:
        """Cache a value that was read from the store."""
        if not self._budget.is_frozen:
            self._keep(cache_key, Entry(value, NO_TIMESTAMP, NO_HEADERS, None, _ENTRY_BYTES + key_bytes + len(value)))

    @property
    def dirty_entries(self) -> int:
        """The number of entries that the next flush writes."""
        return len(self._dirty)

    def flush(self) -> None:
        if self._dirty:
            self._write_all()

    def clear(self) -> None:
        """Discard all entries, including dirty ones, when the store closes."""
        self._budget.used_bytes -= self._bytes
        self._budget.entries -= len(self.entries)
        self._bytes = 0
        self._dirty.clear()
        self.entries.clear()

    def _keep(self, cache_key: CacheKey, entry: Entry) -> None:
        entries, budget = self.entries, self._budget
        old = entries.get(cache_key)
        entries[cache_key] = entry
        grown = entry.size
        if old is not None:
            entries.move_to_end(cache_key)
            grown -= old.size
        else:
            budget.entries += 1
        self._bytes += grown
        budget.used_bytes += grown
        while (budget.used_bytes > budget.max_bytes or budget.entries > budget.max_entries) and entries:
            self._evict()

    def _evict(self) -> None:
        cache_key = next(iter(self.entries))
        entry = self._remove(cache_key)
        if cache_key in self._dirty:
            del self._dirty[cache_key]
            self._write_all((cache_key, entry))

    def _write_all(self, *evicted: tuple[CacheKey, Entry]) -> None:
        """Write the evicted entries, then all dirty ones."""
        self._budget.flushes += 1
        dirty, self._dirty = self._dirty, {}
        cached, write = self.entries, self._write
        for cache_key, entry in [*evicted, *zip(dirty, map(cached.__getitem__, dirty), strict=True)]:
            write(cache_key, entry)
        for cache_key, kept in zip(dirty, map(cached.get, dirty), strict=True):
            if kept is not None and kept.value is None and cache_key not in self._dirty:
                self._remove(cache_key)

    def _remove(self, cache_key: CacheKey) -> Entry:
        entry = self.entries.pop(cache_key)
        self._bytes -= entry.size
        self._budget.used_bytes -= entry.size
        self._budget.entries -= 1
        if self._on_remove is not None:
            self._on_remove(cache_key)
        return entry
