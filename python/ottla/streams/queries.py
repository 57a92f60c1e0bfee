"""Interactive queries: the query types, their execution on a store, and their encoding between instances.

Modeled on Kafka's interactive queries v2 (KIP-796).
"""

from __future__ import annotations

import base64
import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, TypeAlias

from ottla._common.topic_partition import TopicPartition
from ottla.streams.errors import StreamsError
from ottla.streams.records import ValueAndTimestamp, VersionedRecord
from ottla.streams.stores.typed import KeyValueStore, TimestampedKeyValueStore, VersionedKeyValueStore
from ottla.streams.stores.windowed import SessionStore, WindowStore
from ottla.streams.windows import MAX_TIME, Window, Windowed


@dataclass(frozen=True, slots=True, kw_only=True)
class _Bounded:
    position_bound: Mapping[TopicPartition, int] = field(default_factory=dict, hash=False)
    """Input offsets that the result must reflect, or else the query fails. Kafka's `PositionBound`."""


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyQuery(_Bounded):
    """Looks up one key in a key-value or versioned store. Kafka's `KeyQuery` and `VersionedKeyQuery`."""

    key: Any
    as_of_ms: int | None = None
    """For a versioned store, return the version that was valid at this time, in milliseconds since the epoch."""


@dataclass(frozen=True, slots=True, kw_only=True)
class RangeQuery(_Bounded):
    """Scans a key range of a key-value or versioned store. Kafka's `RangeQuery` (KIP-805).

    Keys are ordered by their serialized bytes.
    """

    first: Any = None
    """The inclusive lower bound. `None` means no bound."""
    last: Any = None
    """The inclusive upper bound. `None` means no bound."""
    reverse: bool = False
    """Return the rows in descending order."""


@dataclass(frozen=True, slots=True, kw_only=True)
class VersionsQuery(_Bounded):
    """Lists the versions of a key in a versioned store. Kafka's `MultiVersionedKeyQuery` (KIP-968).

    Returns every version that was valid at some time from `first_ms` to `last_ms`, newest first. Both bounds are
    inclusive, in milliseconds since the Unix epoch.
    """

    key: Any
    first_ms: int = 0
    last_ms: int = MAX_TIME


@dataclass(frozen=True, slots=True, kw_only=True)
class WindowQuery(_Bounded):
    """Scans a window or session store. Kafka's `WindowKeyQuery` and `WindowRangeQuery` (KIP-806).

    Returns the windows that start from `first_ms` to `last_ms`. For sessions, it returns those of `key` that overlap
    this range or, without a key, those that end in it. Both bounds are inclusive, in milliseconds since the Unix epoch.
    """

    key: Any = None
    """The key to look up. `None` selects all keys."""
    first_ms: int = 0
    last_ms: int = MAX_TIME


class KeyQueryMetadata(NamedTuple):
    """The instances that host a key, by their `application.server`. Kafka's `KeyQueryMetadata` (KIP-535)."""

    active_host: str | None
    """`None` while the task is migrating, or if its instance has no address."""
    standby_hosts: tuple[str, ...]
    partition: int


Query: TypeAlias = KeyQuery | RangeQuery | VersionsQuery | WindowQuery
Row: TypeAlias = tuple[Any, Any]
"""A key, with its window if the store has windows, and a value, with its timestamp if the store keeps one."""

KINDS: Final[dict[str, type[Query]]] = {
    "key": KeyQuery,
    "range": RangeQuery,
    "versions": VersionsQuery,
    "window": WindowQuery,
}


def execute_query(store: Any, query: Query) -> list[Row]:
    """Run a query on a local store. Raises StreamsError if the store does not support it."""
    return list(_rows(store, query))


def _rows(store: Any, query: Query) -> Iterator[Row]:
    if isinstance(query, KeyQuery) and query.as_of_ms is not None and isinstance(store, VersionedKeyValueStore):
        if (version := store.get_as_of(query.key, query.as_of_ms)) is not None:
            yield query.key, version
    elif isinstance(query, KeyQuery) and query.as_of_ms is None and hasattr(store, "get"):
        if (value := store.get(query.key)) is not None:
            yield query.key, value
    elif isinstance(query, RangeQuery) and isinstance(store, KeyValueStore | TimestampedKeyValueStore):
        yield from (store.reverse_range if query.reverse else store.range)(query.first, query.last)
    elif isinstance(query, RangeQuery) and isinstance(store, VersionedKeyValueStore):
        data = store.key_serde.serialize
        rows = [
            (key, value)
            for key, value in store.all()
            if (query.first is None or data(query.first) <= data(key))
            and (query.last is None or data(key) <= data(query.last))
        ]
        yield from reversed(rows) if query.reverse else rows
    elif isinstance(query, VersionsQuery) and isinstance(store, VersionedKeyValueStore):
        yield from ((query.key, each) for each in store.versions(query.key, query.first_ms, query.last_ms))
    elif isinstance(query, WindowQuery) and isinstance(store, WindowStore):
        if query.key is None:
            yield from store.fetch_all(query.first_ms, query.last_ms)
            return
        for start, value in store.fetch(query.key, query.first_ms, query.last_ms):
            yield Windowed(query.key, Window(start, min(start + store.size_ms, MAX_TIME))), value
    elif isinstance(query, WindowQuery) and isinstance(store, SessionStore):
        if query.key is None:
            yield from store.find_ended(query.first_ms, query.last_ms)
        else:
            yield from store.find_sessions(query.key, query.first_ms, query.last_ms)
    else:
        detail = " with as_of_ms" if isinstance(query, KeyQuery) and query.as_of_ms is not None else ""
        raise StreamsError(f"store {store.name} does not support a {type(query).__name__}{detail}")


# ---- between instances: JSON, with keys and values as the store's serdes write them ----


def _text(data: bytes) -> str:
    return base64.b64encode(data).decode()


def encode_query(store: Any, query: Query) -> bytes:
    """Encode a query for another instance."""
    fields = {name: getattr(query, name) for name in query.__slots__}
    if query.position_bound:
        fields["position_bound"] = list(query.position_bound.items())
    for name in ("key", "first", "last"):
        if fields.get(name) is not None:
            fields[name] = _text(store.key_serde.serialize(fields[name]))
    kind = next(name for name, each in KINDS.items() if isinstance(query, each))
    return json.dumps({"kind": kind} | fields).encode()


def decode_query(store: Any, data: bytes) -> Query:
    """Raises ValueError, KeyError, TypeError, OverflowError or RecursionError if the data is not a valid query."""
    fields = dict(json.loads(data))
    kind = KINDS[fields.pop("kind")]
    fields["position_bound"] = {TopicPartition(*p): int(offset) for p, offset in fields.get("position_bound", ())}
    for name in ("key", "first", "last"):
        if fields.get(name) is not None:
            fields[name] = store.key_serde.deserialize(base64.b64decode(fields[name]))
    return kind(**fields)


def encode_rows(store: Any, rows: list[Row]) -> bytes:
    """Encode the result of a query for another instance."""
    found = []
    for key, value in rows:
        row: dict[str, Any] = {}
        if isinstance(key, Windowed):
            row["window"], key = list(key.window), key.key
        if isinstance(value, ValueAndTimestamp):
            row["timestamp"], value = value.timestamp, value.value
        elif isinstance(value, VersionedRecord):
            row["version"], value = [value.timestamp, value.valid_to], value.value
        row |= {"key": _text(store.key_serde.serialize(key)), "value": _text(store.value_serde.serialize(value))}
        found.append(row)
    return json.dumps(found).encode()


def decode_rows(store: Any, data: bytes) -> list[Row]:
    """The inverse of `encode_rows`."""
    rows = []
    for row in json.loads(data):
        key = store.key_serde.deserialize(base64.b64decode(row["key"]))
        value = store.value_serde.deserialize(base64.b64decode(row["value"]))
        if "window" in row:
            key = Windowed(key, Window(*row["window"]))
        if "timestamp" in row:
            value = ValueAndTimestamp(value, row["timestamp"])
        elif "version" in row:
            value = VersionedRecord(value, *row["version"])
        rows.append((key, value))
    return rows
