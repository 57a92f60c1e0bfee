"""A key-value store with a limited number of keys. Source: Kafka's MemoryLRUCache."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from ottla.streams.records import Headers, SourceRecord
from ottla.streams.stores.typed import K, KeyValueStore, V


class LruStore(KeyValueStore[K, V]):
    """When full, deletes its least recently used key, and writes a tombstone to the changelog."""

    __slots__ = ("_max_entries", "_used")

    def __init__(self, *arguments: Any, max_entries: int, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._max_entries = max_entries
        self._used: OrderedDict[bytes, None] = OrderedDict()

    def _read(self, key: K) -> bytes | None:
        data = self.key_serde.serialize(key)
        with suppress(KeyError):
            self._used.move_to_end(data)
        return self._engine.get(data)

    def _write(self, key: bytes, value: bytes | None, timestamp: int) -> None:
        # Log the evicted key's tombstone first. A restore does not replay reads, so it would otherwise evict a
        # different key.
        if (evicted := self._use(key, value)) is not None:
            super()._write(evicted, None, timestamp)
        super()._write(key, value, timestamp)

    def restore_all(self, records: Sequence[SourceRecord]) -> bool:
        return False

    def restore(self, key: bytes, value: bytes | None, timestamp: int, headers: Headers) -> None:
        if (evicted := self._use(key, value)) is not None:
            self._engine.put(evicted, None)
        self._engine.put(key, value)

    def _use(self, key: bytes, value: bytes | None) -> bytes | None:
        """Record a write. Returns the key to evict, if any."""
        self._used.pop(key, None)
        if value is not None:
            self._used[key] = None
        return self._used.popitem(last=False)[0] if len(self._used) > self._max_entries else None
