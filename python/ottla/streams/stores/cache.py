"""Record caches. Updates are buffered until the next commit, so only the last one per key is written and forwarded.

All caches of a thread share one budget. Source: Kafka's ThreadCache and NamedCache.
"""

from __future__ import annotations

import sys
from bisect import bisect_left, insort
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import compress
from typing import Any, Final, TypeAlias, cast

from ottla._native import CacheEntries
from ottla.streams.records import NO_HEADERS, NO_SOURCE, Headers
from ottla.streams.stores.changes import Changes, FlushListener

CacheKey: TypeAlias = Any
"""A serialized key, or a tuple of that key and the bounds of its window."""
Entry: TypeAlias = tuple[bytes | None, int, Headers, Any, int]
"""The value (None is a pending delete), the timestamp, headers and source of the update, and the entry's size."""
Write: TypeAlias = Callable[[list[CacheKey], list[Entry]], Changes | None]
"""Writes entries to the store, in the order of their last updates. Returns them for the listener, if there is one."""

ENTRY_BYTES: Final = 45
"""The size that Kafka counts for an entry, excluding key, value, topic and headers."""
_SOURCE_BYTES: Final = 256
"""An entry references the input record that caused it. Records above this size count towards the entry's size."""
ENTRY_MEMORY_BYTES: Final = 512 + _SOURCE_BYTES
"""Python's memory overhead for an entry, in addition to its counted size."""
_STEP_ENTRIES: Final = 256
"""A flush passes over its entries many times. This many of them stay in the CPU's cache."""


class CacheBudget:
    """The combined size and limits of one thread's caches."""

    __slots__ = ("entries", "flushes", "max_bytes", "max_entries", "used_bytes")

    def __init__(self, max_bytes: int) -> None:
        self.max_bytes = max_bytes
        self.max_entries = sys.maxsize
        self.used_bytes = self.entries = 0
        self.flushes = 0
        """The number of cache flushes so far."""


class Cache:
    """Holds only the pending updates of one store, whose engine keeps recent rows in memory anyway.

    The cache that exceeds the budget is flushed.
    """

    __slots__ = ("_budget", "_by_key", "_write", "entries", "keeps_sources", "listener")

    def __init__(self, budget: CacheBudget, write: Write) -> None:
        self._budget, self._write = budget, write
        self.listener: FlushListener | None = None
        self.keeps_sources = True
        """Cleared if nothing can query which input record caused an entry, so that those records are freed early."""
        self.entries: dict[CacheKey, Entry] = {}
        """In the order of their last updates."""
        self._by_key: dict[bytes, list[CacheKey]] | None = None
        """The index of `windows_of`, once that has been called."""

    def get(self, cache_key: CacheKey) -> Entry | None:
        return self.entries.get(cache_key)

    def windows_of(self, key: bytes) -> Sequence[CacheKey]:
        """The sorted cache keys of one key's windows."""
        if (by_key := self._by_key) is None:
            by_key = self._by_key = {}
            for cache_key in self.entries:
                insort(by_key.setdefault(cache_key[0], []), cache_key)
        return by_key.get(key, ())

    def put(
        self, cache_key: CacheKey, key_bytes: int, value: bytes | None, timestamp: int, headers: Headers, source: Any
    ) -> None:
        """Buffer an update until the next flush."""
        size = ENTRY_BYTES + key_bytes + len(value or b"")
        if self.keeps_sources:
            size += len(source.topic or "")
            if (input_bytes := len(source.value or b"")) > _SOURCE_BYTES:
                size += input_bytes
        else:
            source = NO_SOURCE
        if headers:
            for name, content in headers:
                size += len(name) + len(content or b"")
        old = self.entries.pop(cache_key, None)
        self.entries[cache_key] = (value, timestamp, headers, source, size)
        if old is None:
            self.on_resized(cache_key, size)
        elif size != old[4]:
            self.on_resized(None, size - old[4])

    def on_resized(self, added: CacheKey | None, grown_bytes: int) -> None:
        """Count a change of `entries`, and flush if that exceeds the budget. `added` is the key of a new entry."""
        budget = self._budget
        if added is not None:
            budget.entries += 1
            if self._by_key is not None:
                insort(self._by_key.setdefault(added[0], []), added)
        budget.used_bytes += grown_bytes
        if budget.used_bytes > budget.max_bytes or budget.entries > budget.max_entries:
            self.flush()

    def pack(self) -> CacheEntries:
        """Move the entries to a native table, which an aggregation updates faster. Sessions cannot use one."""
        if isinstance(entries := cast("object", self.entries), CacheEntries):
            return entries  # the aggregations of a cogroup share their store
        packed = CacheEntries(NO_SOURCE)
        for cache_key, entry in self.entries.items():
            packed[cache_key] = entry
        self.entries = cast("dict[CacheKey, Entry]", packed)
        return packed

    def extend_last_window(self, old_key: CacheKey, new_key: CacheKey, value: bytes, timestamp: int) -> None:
        """Give a key's last window a later end, and a value of the same size. The entry has no headers or source."""
        assert self._by_key is not None
        self.entries[new_key] = (value, timestamp, NO_HEADERS, NO_SOURCE, self.entries.pop(old_key)[4])
        self._by_key[new_key[0]][-1] = new_key

    def remove(self, cache_key: CacheKey) -> Entry:
        """Discard an entry without writing it."""
        entry, budget = self.entries.pop(cache_key), self._budget
        budget.used_bytes -= entry[4]
        budget.entries -= 1
        if self._by_key is not None:
            windows = self._by_key[cache_key[0]]
            del windows[bisect_left(windows, cache_key)]
            if not windows:
                del self._by_key[cache_key[0]]
        return entry

    def flush(self) -> None:
        """Write all entries before forwarding any, because a downstream node may read the store."""
        if self.entries:
            cache_keys, entries = list(self.entries), list(self.entries.values())
            self._discard(entries)
            self._budget.flushes += 1
            steps = [slice(first, first + _STEP_ENTRIES) for first in range(0, len(entries), _STEP_ENTRIES)]
            for changes in [self._write(cache_keys[step], entries[step]) for step in steps]:
                if changes is not None and self.listener is not None:
                    self.listener(changes)

    def clear(self) -> None:
        """Discard all entries without writing them."""
        self._discard(self.entries.values())

    def _discard(self, entries: Iterable[Entry]) -> None:
        self._budget.used_bytes -= sum([entry[4] for entry in entries])
        self._budget.entries -= len(self.entries)
        self.entries.clear()
        self._by_key = None


def with_updates(
    rows: Iterable[tuple[Any, bytes]], updates: dict[Any, bytes | None], *, reverse: bool = False
) -> Iterator[tuple[Any, bytes | None]]:
    """Merge a copy of cached updates into the sorted (position, value) pairs of an engine, without collecting those."""
    pending = sorted(updates.items(), reverse=not reverse)
    for row in rows:
        if (position := row[0]) not in updates:
            while pending and (pending[-1][0] > position) is reverse:
                yield pending.pop()
            yield row
    yield from reversed(pending)


def without_absent_deletes(
    keys: list[Any], entries: list[Entry], stored: list[bytes | None], olds: list[bytes | None]
) -> tuple[list[Any], list[Entry], list[bytes | None], list[bytes | None]]:
    """Remove the rows that have neither a new nor an old value. They are not logged or forwarded."""
    is_kept = [new is not None or old is not None for new, old in zip(stored, olds, strict=True)]
    if all(is_kept):
        return keys, entries, stored, olds
    keys, entries = list(compress(keys, is_kept)), list(compress(entries, is_kept))
    return keys, entries, list(compress(stored, is_kept)), list(compress(olds, is_kept))
