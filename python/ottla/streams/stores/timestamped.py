"""The format of values in timestamped stores: the timestamp, the headers if the store keeps them, and the value."""

from __future__ import annotations

from struct import Struct
from typing import Any, Final, Protocol, TypeVar

from ottla.streams.records import NO_HEADERS, Headers, ValueAndTimestamp, new_tuple
from ottla.streams.serdes import Serde
from ottla.streams.stores.cache import Entry
from ottla.streams.stores.changes import Changes

V = TypeVar("V")

_TIME: Final = Struct(">q")
_TIME_AND_SIZE: Final = Struct(">qi")
_SIZE: Final = Struct(">i")
pack_time, unpack_time = _TIME.pack, _TIME.unpack_from


class TimestampedStore(Protocol):
    key_serde: Serde[Any]
    value_serde: Serde[Any]
    keeps_headers: bool


def encode_timestamped(serde: Serde[Any], value: Any, timestamp: int, headers: Headers | None) -> bytes:
    """Encode the timestamp, then the size-prefixed headers unless they are None, then the value."""
    if headers is None:
        return _TIME.pack(timestamp) + serde.serialize(value)
    return join_timestamped(serde.serialize(value), timestamp, headers)


def join_timestamped(value: bytes, timestamp: int, headers: Headers | None) -> bytes:
    """Like `encode_timestamped`, for a value that is already serialized."""
    if headers is None:
        return _TIME.pack(timestamp) + value
    parts = []
    for name, content in headers:
        raw = name.encode()
        parts += [_SIZE.pack(len(raw)), raw, _SIZE.pack(-1 if content is None else len(content)), content or b""]
    block = b"".join(parts)
    return _TIME_AND_SIZE.pack(timestamp, len(block)) + block + value


def split_timestamped(data: bytes, keeps_headers: bool) -> tuple[bytes, int, Headers]:
    """The inverse of `join_timestamped`: returns the serialized value, the timestamp and the headers."""
    if not keeps_headers:
        return data[8:], _TIME.unpack_from(data)[0], NO_HEADERS
    timestamp, size = _TIME_AND_SIZE.unpack_from(data)
    position, end = 12, 12 + size
    headers = []
    while position < end:
        (length,) = _SIZE.unpack_from(data, position)
        name = data[position + 4 : position + 4 + length].decode()
        position += 4 + length
        (length,) = _SIZE.unpack_from(data, position)
        headers.append((name, None if length < 0 else data[position + 4 : position + 4 + length]))
        position += 4 + max(length, 0)
    return data[end:], timestamp, tuple(headers)


def decode_timestamped(serde: Serde[V], data: bytes, keeps_headers: bool) -> ValueAndTimestamp[V]:
    """The inverse of `encode_timestamped`."""
    if not keeps_headers:
        found: ValueAndTimestamp[V]
        found = new_tuple(ValueAndTimestamp, (serde.deserialize(data[8:]), unpack_time(data)[0], NO_HEADERS))
        return found
    value, timestamp, headers = split_timestamped(data, keeps_headers)
    return ValueAndTimestamp(serde.deserialize(value), timestamp, headers)


def timestamped_changes(
    store: TimestampedStore,
    keys: list[bytes],
    windows: tuple[list[int], list[int]] | None,
    entries: list[Entry],
    olds: list[bytes | None] | None,
) -> tuple[Changes, list[Headers]]:
    """Split flushed entries into columns. Also returns the stored headers, for the changelog."""
    stored: list[Any] = [entry[0] for entry in entries]
    keeps_headers = store.keeps_headers
    values: list[bytes | None]
    if keeps_headers or not all(stored):
        parts = [(None, e[1], NO_HEADERS) if e[0] is None else split_timestamped(e[0], keeps_headers) for e in entries]
        values, timestamps, kept = [part[0] for part in parts], [part[1] for part in parts], [part[2] for part in parts]
    else:
        values, timestamps = [data[8:] for data in stored], [unpack_time(data)[0] for data in stored]
        kept = [NO_HEADERS] * len(stored)
    if olds is not None:
        olds = [None if data is None else split_timestamped(data, keeps_headers)[0] for data in olds]
    headers, sources = [entry[2] for entry in entries], [entry[3] for entry in entries]
    return Changes(store.key_serde, store.value_serde, keys, windows, values, olds, timestamps, headers, sources), kept
