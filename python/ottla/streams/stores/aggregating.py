"""The inner loop of cached aggregations, without windows or over tumbling windows."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Protocol, TypeAlias

from ottla.streams.records import NO_SOURCE, Headers
from ottla.streams.stores.cache import Cache
from ottla.streams.stores.timestamped import TimestampedStore, pack_time

Aggregate: TypeAlias = Callable[[Iterable[tuple[Any, Any, int, Headers]]], None]
"""Takes records as key, value, timestamp and headers."""
Reject: TypeAlias = Callable[[Any, Any, int, Headers], None]
"""Takes a record that the loop does not handle: one with a null key or value, or a late one."""


class Tumbling(Protocol):
    """The node of a tumbling aggregation. The loop advances its stream time."""

    size_ms: int
    grace_ms: int
    stream_time: int


def cached_aggregator(
    store: TimestampedStore,
    cache: Cache,
    get: Callable[..., bytes | None],
    context: Any,
    initializer: Callable[[], Any],
    aggregator: Callable[[Any, Any, Any], Any],
    reject: Reject,
    windows: Tumbling | None = None,
    window_bytes: int = 0,
) -> Aggregate:
    """Create the loop. `get` reads the engine, with the serialized key and, if there are windows, the start."""
    write_key, read, write = store.key_serde.serialize, store.value_serde.deserialize, store.value_serde.serialize
    entries, put = cache.entries, cache.put
    size_ms, open_ms = (0, 0) if windows is None else (windows.size_ms, windows.size_ms + windows.grace_ms)

    def aggregate(records: Iterable[tuple[Any, Any, int, Headers]]) -> None:
        cache_key: Any
        is_light = not cache.keeps_sources
        for key, value, timestamp, headers in records:
            if key is None or value is None:
                reject(key, value, timestamp, headers)
                continue
            if windows is None:
                if (entry := entries.get(cache_key := (data := write_key(key)))) is not None:
                    old = entry[0]
                elif (old := get(data)) is not None and cache.keeps_clean:
                    cache.put_clean(data, len(data), old)
            else:
                start = timestamp - timestamp % size_ms
                if timestamp > windows.stream_time:
                    windows.stream_time = timestamp
                elif start + open_ms <= windows.stream_time:
                    reject(key, value, timestamp, headers)
                    continue
                entry = entries.get(cache_key := (data := write_key(key), start))
                old = get(data, start) if entry is None else entry[0]
            time = pack_time(timestamp)  # big-endian bytes sort like the numbers
            if old is None:
                new = aggregator(key, value, initializer())
            else:
                new, time = aggregator(key, value, read(old[8:])), time if time > old else old[:8]
            stored = None if new is None else time + write(new)
            if entry and is_light and old and stored and len(stored) == len(old) and not (headers or entry[2]):
                del entries[cache_key]  # `put`, inlined for an entry whose size stays the same
                entries[cache_key] = (stored, timestamp, headers, NO_SOURCE, entry[4])
            else:
                put(cache_key, len(data) + window_bytes, stored, timestamp, headers, context.source)

    return aggregate
