"""The inner loop of cached aggregations, without windows or over tumbling windows."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Final, NamedTuple, Protocol, TypeAlias

from ottla._native import CacheEntries, aggregate
from ottla.streams import serdes
from ottla.streams.records import Headers
from ottla.streams.stores.cache import ENTRY_BYTES, Cache, CacheKey
from ottla.streams.stores.timestamped import TimestampedStore

_AFTER_ALL_TIMES: Final = 1 << 63

Aggregate: TypeAlias = Callable[[Iterable[tuple[Any, Any, int, Headers]]], None]
"""Takes records as key, value, timestamp and headers."""
Reject: TypeAlias = Callable[[Any, Any, int, Headers], None]
"""Takes a record that the loop does not handle: one with a null key or value, or a late one."""


class Tumbling(Protocol):
    """The node of a tumbling aggregation. The loop advances its stream time."""

    size_ms: int
    grace_ms: int
    stream_time: int


class Aggregation(NamedTuple):
    """What the native loop needs. It reads these fields by position."""

    entries: CacheEntries
    write_key: Callable[[Any], bytes]
    read: Callable[[bytes], Any]
    write: Callable[[Any], bytes]
    is_long: bool
    is_json: bool
    """With these two serdes, the loop converts integers itself."""
    initializer: Callable[[], Any]
    aggregator: Callable[[Any, Any, Any], Any]
    get: Callable[..., bytes | None]
    """Reads the engine, with the serialized key and, if there are windows, the start."""
    reject: Reject
    put: Callable[[CacheKey, int, bytes | None, int, Headers], None]
    """Takes the updates that have to keep headers or a source. The loop writes the others to `entries` itself."""
    on_resized: Callable[[CacheKey | None, int], None]
    entry_bytes: int | None
    """The size of an entry without key and value, or None if all updates keep their sources."""
    windows: tuple[Tumbling, int, int] | None
    """The node, the size of a window, and the time from its start until it closes."""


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
    """Create the loop. `Aggregation` describes the arguments."""

    def put(cache_key: CacheKey, key_bytes: int, value: bytes | None, timestamp: int, headers: Headers) -> None:
        cache.put(cache_key, key_bytes + window_bytes, value, timestamp, headers, context.source)

    serde, bounds = store.value_serde, None
    if windows is not None:
        open_ms = windows.size_ms + windows.grace_ms
        bounds = windows, min(windows.size_ms, _AFTER_ALL_TIMES), min(open_ms, _AFTER_ALL_TIMES)
    how = Aggregation(
        entries=cache.pack(),
        write_key=store.key_serde.serialize,
        read=serde.deserialize,
        write=serde.serialize,
        is_long=serde == serdes.LONG,
        is_json=serde == serdes.JSON,
        initializer=initializer,
        aggregator=aggregator,
        get=get,
        reject=reject,
        put=put,
        on_resized=cache.on_resized,
        entry_bytes=None if cache.keeps_sources else ENTRY_BYTES + window_bytes,
        windows=bounds,
    )
    return partial(aggregate, tuple(how))
