"""Window stores and session stores."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from struct import Struct
from typing import Any, Final, Generic, TypeVar

from ottla.streams.records import NO_HEADERS, Headers, ValueAndTimestamp, new_tuple
from ottla.streams.serdes import Serde
from ottla.streams.stores.aggregating import Aggregate, Reject, Tumbling, cached_aggregator
from ottla.streams.stores.cache import Cache, Entry, with_updates, without_absent_deletes
from ottla.streams.stores.changes import Changes
from ottla.streams.stores.engine import SessionEngine, WindowEngine
from ottla.streams.stores.timestamped import (
    decode_timestamped,
    encode_timestamped,
    join_timestamped,
    pack_time,
    split_timestamped,
    timestamped_changes,
)
from ottla.streams.stores.typed import CachingStore
from ottla.streams.windows import MAX_TIME, Window, Windowed

K = TypeVar("K")
V = TypeVar("V")

_START_AND_NUMBER: Final = Struct(">qi")
_END_AND_START: Final = Struct(">qq")


class _Windows(CachingStore[K], Generic[K, V]):
    """What window and session stores share. A cache key is (serialized key, start) or (that key, end, start)."""

    __slots__ = ("kept_from", "retention_ms", "value_serde")

    _engine: WindowEngine | SessionEngine

    _window_bytes = 20
    """The bytes that Kafka adds to a cache key: segment, window start and sequence number."""

    def __init__(
        self, name: str, key_serde: Serde[K], value_serde: Serde[V], *, retention_ms: int, **options: Any
    ) -> None:
        super().__init__(name, key_serde, **options)
        self.value_serde, self.retention_ms = value_serde, retention_ms
        self.kept_from = -MAX_TIME

    @property
    def expired_until(self) -> int | None:
        """The highest time that has expired, or `None` if there never was a row. For internal use."""
        return self._engine.expired_until()

    def keep_from(self, first: int, limit_ms: int) -> None:
        """Keep the rows from this time on for up to `limit_ms` beyond the retention. For internal use."""
        self.kept_from = first
        self._engine.keep_from(first, limit_ms)


class WindowStore(_Windows[K, V]):
    """A store of `ValueAndTimestamp`s by key and window start. Kafka's `TimestampedWindowStore`.

    Times are in milliseconds since the Unix epoch. If the store is on disk, any method may raise `StorageError`.
    """

    __slots__ = ("_engine", "_number", "keeps_headers", "size_ms")

    _engine: WindowEngine

    def __init__(
        self,
        name: str,
        engine: WindowEngine,
        key_serde: Serde[K],
        value_serde: Serde[V],
        *,
        size_ms: int,
        keeps_headers: bool = False,
        duplicates: bool = False,
        **options: Any,
    ) -> None:
        super().__init__(name, key_serde, value_serde, **options)
        self._engine = engine
        self._number = 0 if duplicates else None
        """A sequence number that distinguishes duplicates in the changelog."""
        self.size_ms = size_ms
        self.keeps_headers = keeps_headers

    def put(self, key: K, value: ValueAndTimestamp[V] | None, start: int) -> None:
        """Set the value of a key in a window.

        Args:
            key: The key.
            value: The value, or `None` to delete it.
            start: The start of the window.
        """
        context = self._context
        if value is None:
            self.update(key, start, None, 0, NO_HEADERS, context.timestamp, context.headers)
        else:
            self.update(key, start, value.value, value.timestamp, value.headers, context.timestamp, context.headers)

    def update(
        self,
        key: K,
        start: int,
        value: V | None,
        value_timestamp: int,
        value_headers: Headers,
        timestamp: int,
        headers: Headers,
    ) -> None:
        """Like `put`, with the current record's timestamp and headers given. For internal use."""
        data, new = self.key_serde.serialize(key), self.encode(value, value_timestamp, value_headers)
        if self.check_size is not None:
            self.check_size(data, new)
        self.put_serialized(data, start, new, timestamp, headers)

    def encode(self, value: V | None, timestamp: int, headers: Headers) -> bytes | None:
        """Serialize a value for `put_serialized`. For internal use."""
        if value is None:
            return None
        return encode_timestamped(self.value_serde, value, timestamp, headers if self.keeps_headers else None)

    def put_serialized(self, key: bytes, start: int, value: bytes | None, timestamp: int, headers: Headers) -> None:
        """Like `update`, with bytes. For internal use."""
        if self._cache is None:
            self._write(key, start, value, timestamp)
        else:
            size = len(key) + self._window_bytes
            self._cache.put((key, start), size, value, timestamp, headers, self._context.source)

    def append(self, key: K, timestamp: int, content: bytes | None, headers: Headers) -> None:
        """Add a serialized record to a join's store, which keeps duplicates and no headers. For internal use."""
        write_key = self.key_serde.serialize
        if content is None or self.keeps_headers:
            stored = None if content is None else join_timestamped(content, timestamp, NO_HEADERS)
            self.put_serialized(write_key(key), timestamp, stored, timestamp, headers)
            return
        self._engine.put(data := write_key(key), timestamp, pack_time(timestamp) + content)
        if self._log is not None:
            self._number = number = ((self._number or 0) + 1) & 0x7FFFFFFF
            self._log.append(data + _START_AND_NUMBER.pack(timestamp, number), content, timestamp, NO_HEADERS)

    def number_after(self, offset: int) -> None:
        """Number new duplicates from the changelog's end offset on, which no earlier one exceeds. For internal use.

        A repeated number would let compaction drop an earlier record with the same key and start.
        """
        if self._number is not None:
            self._number = max(self._number, offset) & 0x7FFFFFFF

    def cached_aggregator(
        self, initializer: Callable[[], V], aggregator: Callable[[K, Any, V], V], reject: Reject, windows: Tumbling
    ) -> Aggregate | None:
        """Create a fast path for `fetch_one`, `aggregator` and `update`, if this store has one. For internal use."""
        if self._cache is None or self.keeps_headers or self.check_size is not None:
            return None
        functions = initializer, aggregator, reject
        return cached_aggregator(
            self, self._cache, self._engine.get, self._context, *functions, windows, self._window_bytes
        )

    def fetch_values(self, key: K, first: int, last: int) -> list[tuple[int, V]]:
        """Like `fetch`, without timestamps and headers. For internal use."""
        if self._cache is not None or self.keeps_headers:
            return [(start, found.value) for start, found in self.fetch(key, first, last)]
        found = []
        for start, data in self._engine.fetch(self.key_serde.serialize(key), first, last):
            found.append((start, self.value_serde.deserialize(data[8:])))
        return found

    def fetch_one(self, key: K, start: int) -> ValueAndTimestamp[V] | None:
        """Return the value of a key in the window that starts at `start`, or `None` if there is none."""
        data = self.key_serde.serialize(key)
        if self._cache is not None and (entry := self._cache.get((data, start))) is not None:
            value = entry[0]
        else:
            value = self._engine.get(data, start)
        return None if value is None else decode_timestamped(self.value_serde, value, self.keeps_headers)

    def fetch(
        self, key: K, first: int, last: int, *, reverse: bool = False
    ) -> Iterator[tuple[int, ValueAndTimestamp[V]]]:
        """Iterate over the windows of one key, ordered by start.

        Args:
            key: The key.
            first: The earliest window start, inclusive.
            last: The latest window start, inclusive.
            reverse: Iterate from the latest window to the earliest.

        Returns:
            An iterator of `(window start, value)` pairs.
        """
        data = self.key_serde.serialize(key)
        found: Iterable[Any] = self._engine.fetch(data, first, last, reverse=reverse)
        if self._cache is not None and (cached := self._cache.windows_of(data)):
            entries, updates = self._cache.entries, {}
            for cache_key in cached[bisect_left(cached, (data, first)) : bisect_left(cached, (data, last + 1))]:
                updates[cache_key[1]] = entries[cache_key][0]
            found = with_updates(found, updates, reverse=reverse)
        serde, keeps_headers = self.value_serde, self.keeps_headers
        return ((start, decode_timestamped(serde, value, keeps_headers)) for start, value in found if value is not None)

    def fetch_all(self, first: int = 0, last: int = MAX_TIME) -> Iterator[tuple[Windowed[K], ValueAndTimestamp[V]]]:
        """Iterate over the windows of all keys, ordered by start and then by key.

        Args:
            first: The earliest window start, inclusive.
            last: The latest window start, inclusive.

        Returns:
            An iterator of `(windowed key, value)` pairs.
        """
        found: Iterable[Any] = self._engine.fetch_all(first, last)
        if self._cache is not None and self._cache.entries:
            cached = self._cache.entries.items()
            updates = {(start, key): entry[0] for (key, start), entry in cached if first <= start <= last}
            found = ((*at, value) for at, value in with_updates(((row[:2], row[2]) for row in found), updates))
        return (
            (self._windowed(key, start), decode_timestamped(self.value_serde, value, self.keeps_headers))
            for start, key, value in found
            if value is not None
        )

    all = fetch_all

    def _windowed(self, key: bytes, start: int) -> Windowed[K]:
        end = start + self.size_ms
        window = new_tuple(Window, (start, end if end < MAX_TIME else MAX_TIME))  # min() is slower
        windowed: Windowed[K] = new_tuple(Windowed, (self.key_serde.deserialize(key), window))
        return windowed

    def _write(self, key: bytes, start: int, value: bytes | None, timestamp: int) -> None:
        self._engine.put(key, start, value)
        if self._log is not None:
            if self._number is not None:
                self._number = (self._number + 1) & 0x7FFFFFFF
            logged = key + _START_AND_NUMBER.pack(start, self._number or 0)
            if value is None:
                self._log.append(logged, None, timestamp, NO_HEADERS)
            else:
                self._log.append(logged, *split_timestamped(value, self.keeps_headers))

    def restore(self, key: bytes, value: bytes | None, timestamp: int, headers: Headers) -> None:
        """Apply a changelog record. The task calls this before it processes records."""
        start, number = _START_AND_NUMBER.unpack(key[-12:])
        if self._number is not None and number > self._number:
            self._number = number
        kept = headers if self.keeps_headers else None
        self._engine.put(key[:-12], start, None if value is None else join_timestamped(value, timestamp, kept))

    def _flush_entries(self, cache_keys: list[tuple[bytes, int]], entries: list[Entry]) -> Changes | None:
        stored = [entry[0] for entry in entries]
        if not self._forwards:
            for (key, start), entry in zip(cache_keys, entries, strict=True):
                self._write(key, start, entry[0], entry[1])
            return None
        send_old, olds = self._send_old, list[bytes | None]()
        if one_by_one := send_old or not all(stored):  # a write may expire the next row
            for (key, start), data in zip(cache_keys, stored, strict=True):
                olds.append(old := self._engine.get(key, start) if send_old or data is None else None)
                if data is not None or old is not None:
                    self._engine.put(key, start, data)
            cache_keys, entries, _, olds = without_absent_deletes(cache_keys, entries, stored, olds)
        keys, starts = [each[0] for each in cache_keys], [each[1] for each in cache_keys]
        if not one_by_one:
            self._engine.put_all(keys, starts, stored)
        last_start = MAX_TIME - (size := self.size_ms)
        ends = [start + size if start < last_start else MAX_TIME for start in starts]
        changes, kept = timestamped_changes(self, keys, (starts, ends), entries, olds if send_old else None)
        if self._log is not None:
            pack = _START_AND_NUMBER.pack
            self._log.extend(
                [key + pack(start, 0) for key, start in cache_keys], changes.values, changes.timestamps, kept
            )
        return changes


class SessionStore(_Windows[K, V]):
    """A store of values by key and session. Kafka's `SessionStore` (KIP-94).

    Times are in milliseconds since the Unix epoch. If the store is on disk, any method may raise `StorageError`.
    """

    __slots__ = ("_engine",)

    _engine: SessionEngine

    _window_bytes = 24

    def __init__(
        self, name: str, engine: SessionEngine, key_serde: Serde[K], value_serde: Serde[V], **options: Any
    ) -> None:
        super().__init__(name, key_serde, value_serde, **options)
        self._engine = engine

    def put(self, key: Windowed[K], value: V | None) -> None:
        """Set the value of a session. A value of `None` removes the session."""
        self.update(key.key, key.window, value, self._context.timestamp, self._context.headers)

    def remove(self, key: Windowed[K]) -> None:
        """Remove a session."""
        self.put(key, None)

    def update(self, key: K, window: Window, value: V | None, timestamp: int, headers: Headers) -> None:
        """Like `put`, with the current record's timestamp and headers given. For internal use."""
        data = self.key_serde.serialize(key)
        new = None if value is None else self.value_serde.serialize(value)
        if self.check_size is not None:
            self.check_size(data, new)
        self.put_serialized(data, window.start, window.end, new, timestamp, headers)

    def fetch_session(self, key: K, start: int, end: int) -> V | None:
        """Return the value of the session with exactly these bounds, or `None` if there is none."""
        data = self.key_serde.serialize(key)
        if self._cache is not None and (entry := self._cache.get((data, end, start))) is not None:
            return self._decode(entry[0])
        return self._decode(self._engine.get(data, start, end))

    def find_sessions(self, key: K, earliest_end: int, latest_start: int) -> Iterator[tuple[Windowed[K], V]]:
        """Iterate over the sessions of one key that overlap a time range, ordered by end.

        Args:
            key: The key.
            earliest_end: Omit sessions that end before this time.
            latest_start: Omit sessions that start after this time.

        Returns:
            An iterator of `(windowed key, value)` pairs.
        """
        found = self.find_serialized(self.key_serde.serialize(key), earliest_end, latest_start)
        return ((Windowed(key, Window(start, end)), self.value_serde.deserialize(value)) for end, start, value in found)

    def find_serialized(self, key: bytes, earliest_end: int, latest_start: int) -> list[tuple[int, int, bytes]]:
        """Like `find_sessions`, with bytes, as `(end, start, value)`. For internal use."""
        stored = self._engine.find(key, earliest_end, latest_start)
        if (cache := self._cache) is None or not (cached := cache.windows_of(key)):
            return stored
        entries, found = cache.entries, []
        for row in stored:
            if (key, row[0], row[1]) not in entries:
                found.append(row)  # before Python 3.12, a comprehension costs a function call
        for cache_key in reversed(cached):
            _, end, start = cache_key
            if end < earliest_end:
                break
            if start <= latest_start and (value := entries[cache_key][0]) is not None:
                found.append((end, start, value))
        found.sort()
        return found

    def put_serialized(
        self, key: bytes, start: int, end: int, value: bytes | None, timestamp: int, headers: Headers
    ) -> None:
        """Like `update`, with bytes. For internal use."""
        if (cache := self._cache) is None:
            self._write(key, start, end, value, timestamp)
            return
        cache_key = (key, end, start)
        is_buffered = value is None and cache_key in cache.entries
        if is_buffered and self._forwards and self._engine.get(key, start, end) is None:
            cache.remove(cache_key)  # the session never left the cache, so the flush would skip its delete
        else:
            cache.put(cache_key, len(key) + self._window_bytes, value, timestamp, headers, self._context.source)

    def light_cache(self) -> Cache | None:
        """Return the cache, if it does not keep the sources of its updates. For internal use."""
        return None if self._cache is None or self._cache.keeps_sources else self._cache

    def is_last(self, key: bytes, start: int, end: int) -> bool:
        """Whether only the cache has this session, and the key has no later one. For internal use."""
        cached = () if self._cache is None else self._cache.windows_of(key)
        return bool(cached) and cached[-1] == (key, end, start) and not self._engine.find(key, end, MAX_TIME)

    def fetch(self, key: K) -> Iterator[tuple[Windowed[K], V]]:
        """Iterate over all sessions of a key as `(windowed key, value)` pairs, ordered by end."""
        return self.find_sessions(key, 0, MAX_TIME)

    def find_ended(self, first: int, last: int) -> Iterator[tuple[Windowed[K], V]]:
        """Iterate over the sessions of all keys that end in a time range, ordered by end.

        Args:
            first: The earliest session end, inclusive.
            last: The latest session end, inclusive.

        Returns:
            An iterator of `(windowed key, value)` pairs.
        """
        rows = self._engine.find_ended(first, last)
        found: Iterable[Any] = (((end, start, key), value) for key, start, end, value in rows)
        if self._cache is not None and self._cache.entries:
            cached = self._cache.entries.items()
            updates = {(end, start, key): entry[0] for (key, end, start), entry in cached if first <= end <= last}
            found = with_updates(found, updates)
        return (
            (Windowed(self.key_serde.deserialize(key), Window(start, end)), self.value_serde.deserialize(value))
            for (end, start, key), value in found
            if value is not None
        )

    def _write(self, key: bytes, start: int, end: int, value: bytes | None, timestamp: int) -> None:
        self._engine.put(key, start, end, value)
        if self._log is not None:
            self._log.append(key + _END_AND_START.pack(end, start), value, timestamp, NO_HEADERS)

    def restore(self, key: bytes, value: bytes | None, timestamp: int, headers: Headers) -> None:
        """Apply a changelog record. The task calls this before it processes records."""
        end, start = _END_AND_START.unpack(key[-16:])
        self._engine.put(key[:-16], start, end, value)

    def _flush_entries(self, cache_keys: list[tuple[bytes, int, int]], entries: list[Entry]) -> Changes | None:
        if not self._forwards:
            for (key, end, start), entry in zip(cache_keys, entries, strict=True):
                self._write(key, start, end, entry[0], entry[1])
            return None
        get, put, send_old, olds = self._engine.get, self._engine.put, self._send_old, list[bytes | None]()
        values = [entry[0] for entry in entries]
        for (key, end, start), value in zip(cache_keys, values, strict=True):
            olds.append(old := get(key, start, end) if send_old or value is None else None)
            if value is not None or old is not None:
                put(key, start, end, value)
        cache_keys, entries, values, olds = without_absent_deletes(cache_keys, entries, values, olds)
        if self._log is not None:
            pack = _END_AND_START.pack
            logged = [key + pack(end, start) for key, end, start in cache_keys]
            self._log.extend(logged, values, [entry[1] for entry in entries], [NO_HEADERS] * len(entries))
        keys, headers, sources = [each[0] for each in cache_keys], [e[2] for e in entries], [e[3] for e in entries]
        starts, ends = [each[2] for each in cache_keys], [each[1] for each in cache_keys]
        serdes, old_values = (self.key_serde, self.value_serde), olds if send_old else None
        return Changes(*serdes, keys, (starts, ends), values, old_values, ends, headers, sources)

    def _decode(self, data: bytes | None) -> V | None:
        return None if data is None else self.value_serde.deserialize(data)
