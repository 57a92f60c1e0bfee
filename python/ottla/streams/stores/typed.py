"""Key-value stores as processors see them, and what all stores have in common."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from struct import Struct
from typing import Any, Final, Generic, Protocol, TypeAlias, TypeVar

from ottla.streams.records import NO_HEADERS, Headers, ValueAndTimestamp, VersionedRecord, new_tuple
from ottla.streams.serdes import Serde
from ottla.streams.stores.cache import Cache, CacheBudget, Entry
from ottla.streams.stores.engine import LATEST, KeyValueEngine, VersionedEngine
from ottla.streams.stores.expiry import ExpiryIndex

K = TypeVar("K")
V = TypeVar("V")

_TIME: Final = Struct(">q")
_TIME_AND_SIZE: Final = Struct(">qi")
_SIZE: Final = Struct(">i")
_pack_time, _unpack_time = _TIME.pack, _TIME.unpack_from


class StoreContext(Protocol):
    """What a store knows of its task: the record that is being processed."""

    timestamp: int
    headers: Headers
    source: Any


ChangeLog: TypeAlias = Callable[[bytes, bytes | None, int, Headers], None]
"""Takes a changelog record: key, value, timestamp, headers."""
FlushListener: TypeAlias = Callable[[Any, Any, Any, int, Headers], None]
"""Takes what a flushed entry changed: key, new value, old value, timestamp, headers."""


class StateStore(Protocol):
    """What a task does with any store."""

    @property
    def name(self) -> str: ...

    def flush(self) -> None:
        """Write what waits in caches and buffers. Records may come out of it."""

    def restore(self, key: bytes, value: bytes | None, timestamp: int, headers: Headers) -> None:
        """Take a record of the changelog in. Only before the first use."""


def _serialize(serde: Serde[Any], value: Any) -> bytes | None:
    return None if value is None else serde.serialize(value)


class _KeyValues(Generic[K, V]):
    """A key-value store without a say on what its values look like as bytes."""

    __slots__ = (
        "_cache",
        "_context",
        "_engine",
        "_listener",
        "_log",
        "_send_old",
        "expiry",
        "key_serde",
        "name",
        "on_expired",
    )

    def __init__(
        self,
        name: str,
        engine: KeyValueEngine,
        key_serde: Serde[K],
        *,
        context: StoreContext,
        log: ChangeLog | None = None,
        budget: CacheBudget | None = None,
        expiry: ExpiryIndex | None = None,
    ) -> None:
        self.name = name
        self.expiry = expiry
        self.on_expired: Callable[[K, int], None] | None = None
        """Deletes a key that has expired, in place of the store: a table forwards the delete."""
        self._engine = engine
        self.key_serde = key_serde
        self._context = context
        self._log = log
        self._cache = Cache(budget, self._flush_entry) if budget is not None else None
        self._listener: FlushListener | None = None
        self._send_old = False

    def on_flush(self, listener: FlushListener, *, send_old: bool) -> bool:
        """Have updates forwarded when the cache is flushed. False: there is no cache, forward them yourself."""
        self._listener = listener
        self._send_old = send_old
        return self._cache is not None

    def flush(self) -> None:
        if self._cache is not None:
            self._cache.flush()

    def close(self) -> None:
        if self._cache is not None:
            self._cache.clear()

    def approximate_num_entries(self) -> int:
        return len(self._engine)

    def restore(self, key: bytes, value: bytes | None, timestamp: int, headers: Headers) -> None:
        self._engine.put(key, None if value is None else self._restored(value, timestamp, headers))
        if self.expiry is not None:
            self.expiry.touch(key, None if value is None else timestamp)

    def expire(self, stream_time: int) -> None:
        """Delete the keys whose time to live has ended, the oldest first."""
        expiry = self.expiry
        while expiry is not None and expiry.next_ms <= stream_time and (due := expiry.pop(stream_time)):
            key = self.key_serde.deserialize(due[0])
            if self.on_expired is None:
                self._put(key, None, due[1], NO_HEADERS)
            else:
                self.on_expired(key, due[1])

    def _restored(self, value: bytes, timestamp: int, headers: Headers) -> bytes:
        """The opposite of `_logged`."""
        return value

    def _decode(self, data: bytes) -> Any:
        raise NotImplementedError

    def _logged(self, data: bytes, timestamp: int) -> tuple[bytes, int, Headers]:
        raise NotImplementedError

    def _read(self, key: K) -> bytes | None:
        data = self.key_serde.serialize(key)
        cache = self._cache
        if cache is None:
            return self._engine.get(data)
        entry = cache.entries.get(data)
        if entry is not None:
            cache.entries.move_to_end(data)
            return entry.value
        value = self._engine.get(data)
        if value is not None:
            cache.remember(data, len(data), value)
        return value

    def _put(self, key: K, value: bytes | None, timestamp: int, headers: Headers) -> None:
        data = self.key_serde.serialize(key)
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
                self._log(key, None, timestamp, NO_HEADERS)
            else:
                self._log(key, *self._logged(value, timestamp))

    def _flush_entry(self, key: bytes, entry: Entry) -> None:
        if self._listener is None:
            self._write(key, entry.value, entry.timestamp)
            return
        old = self._engine.get(key) if entry.value is None or self._send_old else None
        if entry.value is None and old is None:
            return
        self._write(key, entry.value, entry.timestamp)
        context = self._context
        source, context.source = context.source, entry.source
        try:
            self._listener(
                self.key_serde.deserialize(key),
                None if entry.value is None else self._decode(entry.value),
                None if old is None or not self._send_old else self._decode(old),
                entry.timestamp,
                entry.headers,
            )
        finally:
            context.source = source

    def _range(self, first: K | None, last: K | None, *, reverse: bool = False) -> Iterator[tuple[K, Any]]:
        low, high = _serialize(self.key_serde, first), _serialize(self.key_serde, last)
        if low is not None and high is not None and low > high:
            return iter(())
        return self._between(low, high, reverse=reverse)

    def _between(self, low: bytes | None, high: bytes | None, *, reverse: bool = False) -> Iterator[tuple[K, Any]]:
        found: Iterable[tuple[bytes, bytes | None]] = self._engine.range(low, high, reverse=reverse)
        if self._cache is not None and self._cache.entries:
            merged: dict[bytes, bytes | None] = dict(found)
            for key, entry in self._cache.entries.items():
                if (low is None or low <= key) and (high is None or key <= high):
                    merged[key] = entry.value
            found = sorted(merged.items(), reverse=reverse)
        decode_key, decode = self.key_serde.deserialize, self._decode
        return ((decode_key(key), decode(value)) for key, value in found if value is not None)


class KeyValueStore(_KeyValues[K, V]):
    """A plain key-value store, for processors."""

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
        data = self._read(key)
        return None if data is None else self.value_serde.deserialize(data)

    def put(self, key: K, value: V | None) -> None:
        """None deletes."""
        self._put(key, _serialize(self.value_serde, value), self._context.timestamp, self._context.headers)

    def put_if_absent(self, key: K, value: V | None) -> V | None:
        """Returns what was there, which then stays."""
        old = self.get(key)
        if old is None:
            self.put(key, value)
        return old

    def put_all(self, entries: Iterable[tuple[K, V | None]]) -> None:
        for key, value in entries:
            self.put(key, value)

    def delete(self, key: K) -> V | None:
        """Returns what was there."""
        old = self.get(key)
        self.put(key, None)
        return old

    def range(self, first: K | None, last: K | None) -> Iterator[tuple[K, V]]:
        """From `first` to `last`, both included, in the order of the keys' bytes. None: no bound."""
        return self._range(first, last)

    def reverse_range(self, first: K | None, last: K | None) -> Iterator[tuple[K, V]]:
        return self._range(first, last, reverse=True)

    def all(self) -> Iterator[tuple[K, V]]:
        return self._range(None, None)

    def reverse_all(self) -> Iterator[tuple[K, V]]:
        return self._range(None, None, reverse=True)


class TimestampedKeyValueStore(_KeyValues[K, V]):
    """The store of a table: each value with its timestamp, and with headers if `keeps_headers`."""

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
        return join_timestamped(value, timestamp, headers if self.keeps_headers else None)

    def get(self, key: K) -> ValueAndTimestamp[V] | None:
        data = self._read(key)
        if data is None or self.keeps_headers:
            return None if data is None else self._decode(data)
        found: ValueAndTimestamp[V]
        found = new_tuple(ValueAndTimestamp, (self.value_serde.deserialize(data[8:]), _unpack_time(data)[0], ()))
        return found

    def get_value(self, key: K) -> V | None:
        """`get` without the timestamp."""
        data = self._read(key)
        if data is None or self.keeps_headers:
            return None if data is None else self._decode(data).value
        return self.value_serde.deserialize(data[8:])

    def cached_aggregator(self, aggregator: Callable[[K, Any, V], V]) -> Callable[[K, Any, int, Headers], bool] | None:
        """A function that does `get`, `aggregator` and `update` for a record in one step.

        It returns False, having done nothing, unless the cache has the key. None: this store has no such short way.
        """
        if self._cache is None or self.keeps_headers or self.expiry is not None:
            return None
        entries, put, context = self._cache.entries, self._cache.put, self._context
        write_key, read, write = self.key_serde.serialize, self.value_serde.deserialize, self.value_serde.serialize

        def aggregate(key: K, value: Any, timestamp: int, headers: Headers) -> bool:
            entry = entries.get(data := write_key(key))
            if entry is None or (old := entry.value) is None:
                return False
            new = aggregator(key, value, read(old[8:]))
            time = _pack_time(timestamp)  # as bytes, times sort as they do as numbers
            stored = None if new is None else (time if time > old else old[:8]) + write(new)
            put(data, len(data), stored, timestamp, headers, context.source)
            return True

        return aggregate

    def put(self, key: K, value: ValueAndTimestamp[V] | None) -> None:
        """None deletes."""
        context = self._context
        if value is None:
            self._put(key, None, context.timestamp, context.headers)
        else:
            self.update(key, value.value, value.timestamp, value.headers, context.timestamp, context.headers)

    def update(
        self, key: K, value: V | None, value_timestamp: int, value_headers: Headers, timestamp: int, headers: Headers
    ) -> int | None:
        """Put for the operators of the DSL, who know the record. Returns LATEST, as a versioned store may."""
        if value is None:
            self._put(key, None, timestamp, headers)
        elif self.keeps_headers or self.expiry is not None:
            kept = value_headers if self.keeps_headers else None
            self._put(key, encode_timestamped(self.value_serde, value, value_timestamp, kept), timestamp, headers)
        else:  # the same with fewer calls: most records of most applications come here
            content, data = self.value_serde.serialize(value), self.key_serde.serialize(key)
            stored = _pack_time(value_timestamp) + content
            if self._cache is not None:
                self._cache.put(data, len(data), stored, timestamp, headers, self._context.source)
            else:
                self._engine.put(data, stored)
                if self._log is not None:
                    self._log(data, content, value_timestamp, NO_HEADERS)
        return LATEST

    def put_if_absent(self, key: K, value: ValueAndTimestamp[V] | None) -> ValueAndTimestamp[V] | None:
        """Returns what was there, which then stays."""
        old = self.get(key)
        if old is None:
            self.put(key, value)
        return old

    def put_all(self, entries: Iterable[tuple[K, ValueAndTimestamp[V] | None]]) -> None:
        for key, value in entries:
            self.put(key, value)

    def delete(self, key: K) -> ValueAndTimestamp[V] | None:
        """Returns what was there."""
        old = self.get(key)
        self.put(key, None)
        return old

    def range(self, first: K | None, last: K | None) -> Iterator[tuple[K, ValueAndTimestamp[V]]]:
        """From `first` to `last`, both included, in the order of the keys' bytes. None: no bound."""
        return self._range(first, last)

    def reverse_range(self, first: K | None, last: K | None) -> Iterator[tuple[K, ValueAndTimestamp[V]]]:
        return self._range(first, last, reverse=True)

    def all(self) -> Iterator[tuple[K, ValueAndTimestamp[V]]]:
        return self._range(None, None)

    def reverse_all(self) -> Iterator[tuple[K, ValueAndTimestamp[V]]]:
        return self._range(None, None, reverse=True)


class VersionedKeyValueStore(Generic[K, V]):
    """What was valid when: the store of a versioned table."""

    __slots__ = ("_context", "_engine", "_hides_valid_to", "_log", "key_serde", "name", "value_serde")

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
        context: StoreContext,
        log: ChangeLog | None = None,
    ) -> None:
        self.name = name
        self._engine = engine
        self.key_serde = key_serde
        self.value_serde = value_serde
        self._hides_valid_to = hides_valid_to
        self._context = context
        self._log = log

    def on_flush(self, listener: FlushListener, *, send_old: bool) -> bool:
        return False

    def flush(self) -> None:
        """There is no cache."""

    def restore(self, key: bytes, value: bytes | None, timestamp: int, headers: Headers) -> None:
        self._engine.put(key, value, timestamp)

    def put(self, key: K, value: V | None, timestamp: int) -> int | None:
        """Add a version; None deletes from then on.

        Returns: Until when it is valid; LATEST (-1) if it is the latest; None if it is older than the history that is
            kept.
        """
        data, new = self.key_serde.serialize(key), _serialize(self.value_serde, value)
        valid_to = self._engine.put(data, new, timestamp)
        if self._log is not None:
            self._log(data, new, timestamp, NO_HEADERS)
        return valid_to

    def update(
        self, key: K, value: V | None, value_timestamp: int, value_headers: Headers, timestamp: int, headers: Headers
    ) -> int | None:
        return self.put(key, value, value_timestamp)

    def delete(self, key: K, timestamp: int) -> VersionedRecord[V] | None:
        """Returns what was valid then."""
        old = self.get_as_of(key, timestamp)
        self.put(key, None, timestamp)
        return old

    def get(self, key: K) -> ValueAndTimestamp[V] | None:
        """The latest version."""
        found = self._engine.get(self.key_serde.serialize(key))
        return None if found is None else ValueAndTimestamp(self.value_serde.deserialize(found[1]), found[0])

    def get_as_of(self, key: K, timestamp: int) -> VersionedRecord[V] | None:
        """What was valid at `timestamp`."""
        found = self._engine.get_as_of(self.key_serde.serialize(key), timestamp)
        if found is None:
            return None
        valid_to = None if self._hides_valid_to else found[2]
        return VersionedRecord(self.value_serde.deserialize(found[1]), found[0], valid_to)

    def versions(self, key: K, first_ms: int, last_ms: int) -> Iterator[VersionedRecord[V]]:
        """The versions that were valid at some time from `first_ms` to `last_ms`, the latest first."""
        valid_to = None
        for timestamp, value in self._engine.history(self.key_serde.serialize(key)):
            if value is not None and timestamp <= last_ms and (valid_to is None or valid_to > first_ms):
                yield VersionedRecord(self.value_serde.deserialize(value), timestamp, valid_to)
            valid_to = timestamp

    def all(self) -> Iterator[tuple[K, ValueAndTimestamp[V]]]:
        """The latest versions, by key."""
        for key, timestamp, value in self._engine.latest():
            yield self.key_serde.deserialize(key), ValueAndTimestamp(self.value_serde.deserialize(value), timestamp)


def encode_timestamped(serde: Serde[Any], value: Any, timestamp: int, headers: Headers | None) -> bytes:
    """The timestamp, then the value. Headers, where they are kept, come between them behind their size."""
    if headers is None:
        return _TIME.pack(timestamp) + serde.serialize(value)
    return join_timestamped(serde.serialize(value), timestamp, headers)


def join_timestamped(value: bytes, timestamp: int, headers: Headers | None) -> bytes:
    """`encode_timestamped` for a value that is bytes already."""
    if headers is None:
        return _TIME.pack(timestamp) + value
    parts = []
    for name, content in headers:
        raw = name.encode()
        parts += [_SIZE.pack(len(raw)), raw, _SIZE.pack(-1 if content is None else len(content)), content or b""]
    block = b"".join(parts)
    return _TIME_AND_SIZE.pack(timestamp, len(block)) + block + value


def split_timestamped(data: bytes, keeps_headers: bool) -> tuple[bytes, int, Headers]:
    """Returns: The value's bytes, the timestamp, the headers."""
    if not keeps_headers:
        return data[8:], _TIME.unpack_from(data)[0], NO_HEADERS
    timestamp, size = _TIME_AND_SIZE.unpack_from(data)
    place, end = 12, 12 + size
    headers = []
    while place < end:
        (length,) = _SIZE.unpack_from(data, place)
        name = data[place + 4 : place + 4 + length].decode()
        place += 4 + length
        (length,) = _SIZE.unpack_from(data, place)
        headers.append((name, None if length < 0 else data[place + 4 : place + 4 + length]))
        place += 4 + max(length, 0)
    return data[end:], timestamp, tuple(headers)


def decode_timestamped(serde: Serde[V], data: bytes, keeps_headers: bool) -> ValueAndTimestamp[V]:
    if not keeps_headers:
        return ValueAndTimestamp(serde.deserialize(data[8:]), _TIME.unpack_from(data)[0], NO_HEADERS)
    value, timestamp, headers = split_timestamped(data, keeps_headers)
    return ValueAndTimestamp(serde.deserialize(value), timestamp, headers)
