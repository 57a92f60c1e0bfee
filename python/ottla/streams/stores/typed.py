"""Key-value stores as processors use them, and the interfaces that all stores share.

Every iterator of every store is a snapshot as of the call that returns it, so no such method may be a generator.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final, Generic, Protocol, TypeVar

from ottla.streams.records import NO_HEADERS, Headers, SourceRecord, ValueAndTimestamp, VersionedRecord, new_tuple
from ottla.streams.serdes import Serde
from ottla.streams.stores.aggregating import Aggregate, Reject, cached_aggregator
from ottla.streams.stores.cache import Cache, CacheBudget, CacheKey, Entry, with_updates, without_absent_deletes
from ottla.streams.stores.changes import ChangeLog, Changes, CheckSize, FlushListener
from ottla.streams.stores.engine import LATEST, KeyValueEngine, VersionedEngine
from ottla.streams.stores.expiry import ExpiryIndex
from ottla.streams.stores.timestamped import (
    decode_timestamped,
    encode_timestamped,
    join_timestamped,
    pack_time,
    split_timestamped,
    timestamped_changes,
    unpack_time,
)

K = TypeVar("K")
V = TypeVar("V")


class StoreContext(Protocol):
    """The record that the store's task is currently processing."""

    timestamp: int
    headers: Headers
    source: Any


class StateStore(Protocol):
    """The operations that a task needs from every store."""

    @property
    def name(self) -> str:
        """The name of the store."""

    def flush(self) -> None:
        """Write cached updates. This may forward records downstream."""

    def restore(self, key: bytes, value: bytes | None, timestamp: int, headers: Headers) -> None:
        """Apply a changelog record. The task calls this before it processes records."""


def _serialize(serde: Serde[Any], value: Any) -> bytes | None:
    return None if value is None else serde.serialize(value)


class CachingStore(Generic[K]):
    """What the stores share that may have a record cache."""

    __slots__ = ("_cache", "_context", "_forwards", "_log", "_send_old", "check_size", "key_serde", "name")

    def __init__(
        self,
        name: str,
        key_serde: Serde[K],
        *,
        context: StoreContext,
        log: ChangeLog | None = None,
        budget: CacheBudget | None = None,
    ) -> None:
        self.name = name
        self.key_serde = key_serde
        self._context = context
        self._log = log
        self._cache = None if budget is None else Cache(budget, self._flush_entries)
        self._forwards = False
        self._send_old = False
        self.check_size: CheckSize | None = None
        """For internal use."""

    def on_flush(self, listener: FlushListener, *, send_old: bool) -> bool:
        """Register a listener for cache flushes. Returns False if there is no cache, so the caller must forward."""
        if self._cache is not None:
            self._cache.listener, self._forwards, self._send_old = listener, True, send_old
        return self._cache is not None

    def flush(self) -> None:
        """Write cached updates. This may forward records downstream."""
        if self._cache is not None:
            self._cache.flush()

    def is_cached(self, cache_key: CacheKey) -> bool:
        """Whether the cache holds an update that it has not forwarded yet. For internal use."""
        return self._cache is not None and cache_key in self._cache.entries

    def close(self) -> None:
        """Discard the cache. The task calls this when it closes."""
        if self._cache is not None:
            self._cache.clear()

    def _flush_entries(self, cache_keys: list[Any], entries: list[Entry], /) -> Changes | None:
        raise NotImplementedError


class _KeyValues(CachingStore[K], Generic[K, V]):
    """The part of a key-value store that does not depend on how values are encoded."""

    __slots__ = ("_engine", "expiry", "on_expired")

    def __init__(
        self, name: str, engine: KeyValueEngine, key_serde: Serde[K], expiry: ExpiryIndex | None = None, **options: Any
    ) -> None:
        super().__init__(name, key_serde, **options)
        self.expiry = expiry
        self.on_expired: Callable[[K, int], None] | None = None
        """If set, called instead of deleting an expired key, so that a table can forward the tombstone."""
        self._engine = engine

    def approximate_num_entries(self) -> int:
        """Return the number of keys, ignoring updates that are still in the cache."""
        return len(self._engine)

    def restore(self, key: bytes, value: bytes | None, timestamp: int, headers: Headers) -> None:
        """Apply a changelog record. The task calls this before it processes records."""
        self._engine.put(key, None if value is None else self._restored(value, timestamp, headers))
        if self.expiry is not None:
            self.expiry.touch(key, None if value is None else timestamp)

    def restore_all(self, records: Sequence[SourceRecord]) -> bool:
        """Like `restore` for each record, or return False if the store needs single records. For internal use."""
        keys: list[Any] = [record.key for record in records]
        if self.expiry is not None or None in keys:
            return False
        self._engine.put_all(keys, self._restored_values(records))
        return True

    def _restored_values(self, records: Sequence[SourceRecord]) -> list[bytes | None]:
        restored = self._restored
        return [None if r.value is None else restored(r.value, r.timestamp, r.headers) for r in records]

    def prefetch(self, keys: Iterable[bytes | None]) -> None:
        """Load the rows of serialized keys that will be read soon. For internal use."""
        self._engine.prefetch(keys)

    def expire(self, stream_time: int) -> None:
        """Delete the keys whose time to live has ended, oldest first. The task calls this before each record."""
        expiry = self.expiry
        while expiry is not None and expiry.next_ms <= stream_time and (due := expiry.pop(stream_time)):
            key = self.key_serde.deserialize(due[0])
            if self.on_expired is None:
                self._put(key, None, due[1], NO_HEADERS)
            else:
                self.on_expired(key, due[1])

    def _restored(self, value: bytes, timestamp: int, headers: Headers) -> bytes:
        """The inverse of `_logged`."""
        return value

    def _decode(self, data: bytes) -> Any:
        raise NotImplementedError

    def _logged(self, data: bytes, timestamp: int) -> tuple[bytes, int, Headers]:
        raise NotImplementedError

    def _read(self, key: K) -> bytes | None:
        data = self.key_serde.serialize(key)
        if self._cache is not None and (entry := self._cache.get(data)) is not None:
            return entry[0]
        return self._engine.get(data)

    def _put(self, key: K, value: bytes | None, timestamp: int, headers: Headers) -> None:
        data = self.key_serde.serialize(key)
        if self.check_size is not None:
            self.check_size(data, value)
        if self.expiry is not None:
            self.expiry.touch(data, None if value is None else self._logged(value, timestamp)[1])
        if self._cache is None:
            self._write(data, value, timestamp)
        else:
            self._cache.put(data, len(data), value, timestamp, headers, self._context.source)

    def _write(self, key: bytes, value: bytes | None, timestamp: int) -> None:
        self._engine.put(key, value)
        if self._log is not None:
            if value is None:
                self._log.append(key, None, timestamp, NO_HEADERS)
            else:
                self._log.append(key, *self._logged(value, timestamp))

    def _flush_entries(self, keys: list[bytes], entries: list[Entry]) -> Changes | None:
        for key, entry in zip(keys, entries, strict=True):
            self._write(key, entry[0], entry[1])
        return None

    def _range(self, first: K | None, last: K | None, *, reverse: bool = False) -> Iterator[tuple[K, Any]]:
        low, high = _serialize(self.key_serde, first), _serialize(self.key_serde, last)
        if low is not None and high is not None and low > high:
            return iter(())
        return self._between(low, high, reverse=reverse)

    def _between(self, low: bytes | None, high: bytes | None, *, reverse: bool = False) -> Iterator[tuple[K, Any]]:
        found: Iterable[Any] = self._engine.range(low, high, reverse=reverse)
        if self._cache is not None and self._cache.entries:
            updates = {
                key: entry[0]
                for key, entry in self._cache.entries.items()
                if (low is None or low <= key) and (high is None or key <= high)
            }
            found = with_updates(found, updates, reverse=reverse)
        decode_key, decode = self.key_serde.deserialize, self._decode
        return ((decode_key(key), decode(value)) for key, value in found if value is not None)


class KeyValueStore(_KeyValues[K, V]):
    """A key-value store. Kafka's `KeyValueStore`.

    Describe one with `stores.key_value_store`, and get it with `ProcessorContext.get_state_store`. Keys are ordered by
    their serialized bytes. If the store is on disk, any method may raise `StorageError`.
    """

    __slots__ = ("value_serde",)

    def __init__(
        self, name: str, engine: KeyValueEngine, key_serde: Serde[K], value_serde: Serde[V], **options: Any
    ) -> None:
        super().__init__(name, engine, key_serde, **options)
        self.value_serde = value_serde

    def _decode(self, data: bytes) -> V:
        return self.value_serde.deserialize(data)

    def _logged(self, data: bytes, timestamp: int) -> tuple[bytes, int, Headers]:
        return data, timestamp, NO_HEADERS

    def get(self, key: K) -> V | None:
        """Return the value of a key, or `None` if the key is absent."""
        data = self._read(key)
        return None if data is None else self.value_serde.deserialize(data)

    def put(self, key: K, value: V | None) -> None:
        """Set the value of a key. A value of `None` deletes the key."""
        self._put(key, _serialize(self.value_serde, value), self._context.timestamp, self._context.headers)

    def put_if_absent(self, key: K, value: V | None) -> V | None:
        """Set the value of a key only if the key is absent.

        Returns:
            The existing value, or `None` if the key was absent.
        """
        old = self.get(key)
        if old is None:
            self.put(key, value)
        return old

    def put_all(self, entries: Iterable[tuple[K, V | None]]) -> None:
        """Call `put` for each `(key, value)` pair."""
        for key, value in entries:
            self.put(key, value)

    def delete(self, key: K) -> V | None:
        """Delete a key.

        Returns:
            The previous value, or `None` if the key was absent.
        """
        old = self.get(key)
        self.put(key, None)
        return old

    def range(self, first: K | None, last: K | None) -> Iterator[tuple[K, V]]:
        """Iterate over a range of keys in ascending order.

        Args:
            first: The inclusive lower bound, or `None` for no bound.
            last: The inclusive upper bound, or `None` for no bound.

        Returns:
            An iterator of `(key, value)` pairs. It need not be closed.
        """
        return self._range(first, last)

    def reverse_range(self, first: K | None, last: K | None) -> Iterator[tuple[K, V]]:
        """Like `range`, in descending order. `first` is still the lower bound. See KIP-617."""
        return self._range(first, last, reverse=True)

    def all(self) -> Iterator[tuple[K, V]]:
        """Iterate over all `(key, value)` pairs in ascending key order."""
        return self._range(None, None)

    def reverse_all(self) -> Iterator[tuple[K, V]]:
        """Iterate over all `(key, value)` pairs in descending key order."""
        return self._range(None, None, reverse=True)


class TimestampedKeyValueStore(_KeyValues[K, V]):
    """A key-value store of `ValueAndTimestamp`s, as tables use. Kafka's `TimestampedKeyValueStore` (KIP-258).

    It keeps headers too if `keeps_headers` is true. Keys are ordered by their serialized bytes. If the store is on
    disk, any method may raise `StorageError`.
    """

    __slots__ = ("keeps_headers", "value_serde")

    versioned: Final = False

    def __init__(
        self,
        name: str,
        engine: KeyValueEngine,
        key_serde: Serde[K],
        value_serde: Serde[V],
        *,
        keeps_headers: bool = False,
        **options: Any,
    ) -> None:
        super().__init__(name, engine, key_serde, **options)
        self.value_serde = value_serde
        self.keeps_headers = keeps_headers

    def _decode(self, data: bytes) -> ValueAndTimestamp[V]:
        return decode_timestamped(self.value_serde, data, self.keeps_headers)

    def _logged(self, data: bytes, timestamp: int) -> tuple[bytes, int, Headers]:
        return split_timestamped(data, self.keeps_headers)

    def _restored(self, value: bytes, timestamp: int, headers: Headers) -> bytes:
        return join_timestamped(value, timestamp, headers) if self.keeps_headers else pack_time(timestamp) + value

    def _restored_values(self, records: Sequence[SourceRecord]) -> list[bytes | None]:
        if self.keeps_headers:
            return super()._restored_values(records)
        return [None if r.value is None else pack_time(r.timestamp) + r.value for r in records]

    def get(self, key: K) -> ValueAndTimestamp[V] | None:
        """Return the value of a key with its timestamp, or `None` if the key is absent."""
        data = self._read(key)
        if data is None or self.keeps_headers:
            return None if data is None else self._decode(data)
        found: ValueAndTimestamp[V]
        found = new_tuple(ValueAndTimestamp, (self.value_serde.deserialize(data[8:]), unpack_time(data)[0], ()))
        return found

    def get_value(self, key: K) -> V | None:
        """Return the value of a key without its timestamp, or `None` if the key is absent."""
        data = self._read(key)
        if data is None or self.keeps_headers:
            return None if data is None else self._decode(data).value
        return self.value_serde.deserialize(data[8:])

    def cached_aggregator(
        self, initializer: Callable[[], V], aggregator: Callable[[K, Any, V], V], reject: Reject
    ) -> Aggregate | None:
        """Create a fast path for `get`, `aggregator` and `update`, if this store has one. For internal use."""
        if self._cache is None or self.keeps_headers or self.expiry is not None or self.check_size is not None:
            return None
        return cached_aggregator(self, self._cache, self._engine.get, self._context, initializer, aggregator, reject)

    def _flush_entries(self, keys: list[bytes], entries: list[Entry]) -> Changes | None:
        if not self._forwards:
            return super()._flush_entries(keys, entries)
        get, send_old = self._engine.get, self._send_old
        stored = [entry[0] for entry in entries]
        olds: list[bytes | None] | None = None
        if send_old or not all(stored):
            olds = [get(key) if send_old or data is None else None for key, data in zip(keys, stored, strict=True)]
            keys, entries, stored, olds = without_absent_deletes(keys, entries, stored, olds)
        self._engine.put_all(keys, stored)
        changes, kept = timestamped_changes(self, keys, None, entries, olds if send_old else None)
        if self._log is not None:
            self._log.extend(keys, changes.values, changes.timestamps, kept)
        return changes

    def put(self, key: K, value: ValueAndTimestamp[V] | None) -> None:
        """Set the value of a key. A value of `None` deletes the key."""
        context = self._context
        if value is None:
            self._put(key, None, context.timestamp, context.headers)
        else:
            self.update(key, value.value, value.timestamp, value.headers, context.timestamp, context.headers)

    def update(
        self, key: K, value: V | None, value_timestamp: int, value_headers: Headers, timestamp: int, headers: Headers
    ) -> int | None:
        """Like `put`, with the current record's timestamp and headers given. For internal use.

        Returns:
            Always `LATEST`, to match `VersionedKeyValueStore.update`.
        """
        if value is None:
            self._put(key, None, timestamp, headers)
        elif self.keeps_headers or self.expiry is not None or self.check_size is not None:
            kept = value_headers if self.keeps_headers else None
            self._put(key, encode_timestamped(self.value_serde, value, value_timestamp, kept), timestamp, headers)
        else:  # the common case, inlined for speed
            content, data = self.value_serde.serialize(value), self.key_serde.serialize(key)
            stored = pack_time(value_timestamp) + content
            if self._cache is not None:
                self._cache.put(data, len(data), stored, timestamp, headers, self._context.source)
            else:
                self._engine.put(data, stored)
                if self._log is not None:
                    self._log.append(data, content, value_timestamp, NO_HEADERS)
        return LATEST

    def put_if_absent(self, key: K, value: ValueAndTimestamp[V] | None) -> ValueAndTimestamp[V] | None:
        """Set the value of a key only if the key is absent.

        Returns:
            The existing value, or `None` if the key was absent.
        """
        old = self.get(key)
        if old is None:
            self.put(key, value)
        return old

    def put_all(self, entries: Iterable[tuple[K, ValueAndTimestamp[V] | None]]) -> None:
        """Call `put` for each `(key, value)` pair."""
        for key, value in entries:
            self.put(key, value)

    def delete(self, key: K) -> ValueAndTimestamp[V] | None:
        """Delete a key.

        Returns:
            The previous value, or `None` if the key was absent.
        """
        old = self.get(key)
        self.put(key, None)
        return old

    def range(self, first: K | None, last: K | None) -> Iterator[tuple[K, ValueAndTimestamp[V]]]:
        """Iterate over a range of keys in ascending order.

        Args:
            first: The inclusive lower bound, or `None` for no bound.
            last: The inclusive upper bound, or `None` for no bound.

        Returns:
            An iterator of `(key, value)` pairs. It need not be closed.
        """
        return self._range(first, last)

    def reverse_range(self, first: K | None, last: K | None) -> Iterator[tuple[K, ValueAndTimestamp[V]]]:
        """Like `range`, in descending order. `first` is still the lower bound. See KIP-617."""
        return self._range(first, last, reverse=True)

    def all(self) -> Iterator[tuple[K, ValueAndTimestamp[V]]]:
        """Iterate over all `(key, value)` pairs in ascending key order."""
        return self._range(None, None)

    def reverse_all(self) -> Iterator[tuple[K, ValueAndTimestamp[V]]]:
        """Iterate over all `(key, value)` pairs in descending key order."""
        return self._range(None, None, reverse=True)


class VersionedKeyValueStore(Generic[K, V]):
    """A key-value store that keeps the history of each key. Kafka's `VersionedKeyValueStore` (KIP-889).

    Timestamps are in milliseconds since the Unix epoch. If the store is on disk, any method may raise `StorageError`.
    """

    __slots__ = (
        "_context",
        "_engine",
        "_hides_valid_to",
        "_log",
        "_logs_as_written",
        "check_size",
        "key_serde",
        "name",
        "value_serde",
    )

    versioned: Final = True
    keeps_headers: Final = False

    def __init__(
        self,
        name: str,
        engine: VersionedEngine,
        key_serde: Serde[K],
        value_serde: Serde[V],
        *,
        hides_valid_to: bool = False,
        logs_as_written: bool = False,
        context: StoreContext,
        log: ChangeLog | None = None,
    ) -> None:
        self.name = name
        self._engine = engine
        self.key_serde = key_serde
        self.value_serde = value_serde
        self._hides_valid_to = hides_valid_to
        self._logs_as_written = logs_as_written
        self.check_size: CheckSize | None = None
        """For internal use."""
        self._context = context
        self._log = log

    def on_flush(self, listener: FlushListener, *, send_old: bool) -> bool:
        """Return False, because a versioned store has no cache. For internal use."""
        return False

    def flush(self) -> None:
        """Do nothing, because a versioned store has no cache."""

    def restore(self, key: bytes, value: bytes | None, timestamp: int, headers: Headers) -> None:
        """Apply a changelog record. The task calls this before it processes records."""
        self._engine.put(key, value, timestamp)

    def put(self, key: K, value: V | None, timestamp: int) -> int | None:
        """Add a version of a key.

        Args:
            key: The key.
            value: The value, or `None` to delete the key as of `timestamp`.
            timestamp: When the version becomes valid.

        Returns:
            The timestamp of the next version, -1 if this is the latest version, or `None` if the write was rejected
            because it is older than the history retention.
        """
        data, new = self.key_serde.serialize(key), _serialize(self.value_serde, value)
        if self.check_size is not None:
            self.check_size(data, new)
        valid_to = self._engine.put(data, new, timestamp)
        if self._log is not None and (valid_to is not None or self._logs_as_written):
            self._log.append(data, new, timestamp, NO_HEADERS)
            if valid_to != LATEST and not self._logs_as_written:  # compaction keeps only the last record of a key
                latest_ms, latest = self._engine.newest(data)
                self._log.append(data, latest, latest_ms, NO_HEADERS)
        return valid_to

    def update(
        self, key: K, value: V | None, value_timestamp: int, value_headers: Headers, timestamp: int, headers: Headers
    ) -> int | None:
        """Like `put`, with the signature of `TimestampedKeyValueStore.update`. For internal use."""
        return self.put(key, value, value_timestamp)

    def delete(self, key: K, timestamp: int) -> VersionedRecord[V] | None:
        """Delete a key as of a timestamp.

        Returns:
            The version that was valid at that time, or `None` if there was none.
        """
        old = self.get_as_of(key, timestamp)
        self.put(key, None, timestamp)
        return old

    def get(self, key: K) -> ValueAndTimestamp[V] | None:
        """Return the latest version of a key, or `None` if the key is absent or deleted."""
        found = self._engine.get(self.key_serde.serialize(key))
        return None if found is None else ValueAndTimestamp(self.value_serde.deserialize(found[1]), found[0])

    def get_as_of(self, key: K, timestamp: int) -> VersionedRecord[V] | None:
        """Return the version that was valid at a timestamp, or `None` if there was none or it has expired."""
        found = self._engine.get_as_of(self.key_serde.serialize(key), timestamp)
        if found is None:
            return None
        valid_to = None if self._hides_valid_to else found[2]
        return VersionedRecord(self.value_serde.deserialize(found[1]), found[0], valid_to)

    def versions(self, key: K, first_ms: int, last_ms: int) -> Iterator[VersionedRecord[V]]:
        """Iterate over the history of a key, newest first.

        Args:
            key: The key.
            first_ms: The inclusive start of the time range.
            last_ms: The inclusive end of the time range.

        Returns:
            An iterator of each version that was valid at some time in the range. Deletions are omitted.
        """
        history = self._engine.history(self.key_serde.serialize(key))
        ends = [None, *(timestamp for timestamp, _ in history)]
        return (
            VersionedRecord(self.value_serde.deserialize(value), timestamp, valid_to)
            for (timestamp, value), valid_to in zip(history, ends, strict=False)
            if value is not None and timestamp <= last_ms and (valid_to is None or valid_to > first_ms)
        )

    def all(self) -> Iterator[tuple[K, ValueAndTimestamp[V]]]:
        """Iterate over `(key, latest version)` pairs in ascending key order."""
        return (
            (self.key_serde.deserialize(key), ValueAndTimestamp(self.value_serde.deserialize(value), timestamp))
            for key, timestamp, value in self._engine.latest()
        )
