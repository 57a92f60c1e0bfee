"""Stores that delay records: for outer joins, for `suppress`, and for the grace period of stream-table joins."""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable, Iterator
from struct import Struct
from typing import Any, Final, NamedTuple

from ottla.streams.records import (
    NO_HEADERS,
    NO_TIMESTAMP,
    Change,
    Headers,
    InputRecord,
    SourceRecord,
    ValueAndTimestamp,
)
from ottla.streams.serdes import Serde
from ottla.streams.stores.changes import ChangeLog
from ottla.streams.stores.engine import KeyValueEngine
from ottla.streams.stores.timestamped import encode_timestamped, join_timestamped, split_timestamped
from ottla.streams.stores.typed import StoreContext
from ottla.streams.windows import MAX_TIME

_TIME_AND_SIDE: Final = Struct(">q?")
_TIME: Final = Struct(">q")
_SIZE: Final = Struct(">i")
_TIME_AND_OFFSET: Final = Struct(">qq")
_SAME_AS_PRIOR: Final = -2
_FORMAT: Final[Headers] = (("v", b"\x03"),)
"""The header with which Kafka marks the changelog format of `suppress`."""
_RECORD_BYTES: Final = 28
"""The size that Kafka counts for a record's timestamp, offset and partition."""


class JoinClock:
    """The clock that both sides of a join share."""

    __slots__ = ("earliest", "next_ms", "stream_time")

    def __init__(self) -> None:
        self.stream_time = NO_TIMESTAMP
        self.earliest = MAX_TIME
        """The lowest timestamp among the unmatched records."""
        self.next_ms = 0


class UnmatchedRecords:
    """The unmatched records of both sides of a join, ordered by time. Source: Kafka's ListValueStore."""

    __slots__ = ("_engine", "_key_serde", "_log", "_value_serdes", "clock", "name")

    def __init__(
        self,
        name: str,
        engine: KeyValueEngine,
        key_serde: Serde[Any],
        value_serdes: tuple[Serde[Any], Serde[Any]],
        log: ChangeLog | None,
    ) -> None:
        self.name = name
        self.clock = JoinClock()
        self._engine = engine
        self._key_serde = key_serde
        self._value_serdes = value_serdes
        """The value serdes as (right, left), so that `is_left` can index them."""
        self._log = log

    def flush(self) -> None:
        """There is no cache."""

    def restore(self, key: bytes, value: bytes | None, timestamp: int, headers: Headers) -> None:
        entries = []
        for number, entry in enumerate(_blocks(value[5:]) if value else ()):
            prefix = f"{number}/"
            own = tuple((name.removeprefix(prefix), content) for name, content in headers if name.startswith(prefix))
            entries.append(_block(join_timestamped(entry[1:], _TIME.unpack_from(key)[0], own)))
        self._engine.put(key, b"".join(entries) or None)

    def refresh_earliest(self) -> None:
        """Set `clock.earliest` from the store's contents."""
        first = self._engine.first_key()
        self.clock.earliest = MAX_TIME if first is None else _TIME.unpack_from(first)[0]

    def add(self, timestamp: int, is_left: bool, key: Any, record: ValueAndTimestamp[Any]) -> None:
        data = _TIME_AND_SIDE.pack(timestamp, is_left) + self._key_serde.serialize(key)
        value = encode_timestamped(self._value_serdes[is_left], record.value, record.timestamp, record.headers)
        self._write(data, (self._engine.get(data) or b"") + _SIZE.pack(len(value)) + value, timestamp)

    def remove(self, timestamp: int, is_left: bool, key: Any) -> None:
        """Remove all records of a side with this key and time, if there are any."""
        data = _TIME_AND_SIDE.pack(timestamp, is_left) + self._key_serde.serialize(key)
        if self._engine.get(data) is not None:
            self._write(data, None, timestamp)

    def all(self) -> Iterator[tuple[int, bool, Any, ValueAndTimestamp[Any]]]:
        """Yield (timestamp, is_left, key, record) by time. At equal times, the right side comes first."""
        return (row[:4] for row in self.scan(None))

    def scan(self, before: int | None) -> Iterator[tuple[int, bool, Any, ValueAndTimestamp[Any], tuple[bytes, bytes]]]:
        """Like `all`, up to a time, and with the serialized key and value."""
        for data, values in self._engine.range(None, None if before is None else _TIME.pack(before)):
            timestamp, is_left = _TIME_AND_SIDE.unpack_from(data)
            key = self._key_serde.deserialize(data[9:])
            for entry in _blocks(values):
                value, _, headers = split_timestamped(entry, True)
                record = ValueAndTimestamp(self._value_serdes[is_left].deserialize(value), timestamp, headers)
                yield timestamp, is_left, key, record, (data[9:], value)

    def _write(self, key: bytes, value: bytes | None, timestamp: int) -> None:
        """Write an entry to the store and the changelog.

        Kafka's list format has no headers, so the values' headers become the headers of the changelog record.
        """
        self._engine.put(key, value)
        if self._log is not None:
            entries = [split_timestamped(entry, True) for entry in _blocks(value or b"")]
            listed = b"\1" + _SIZE.pack(len(entries)) + b"".join(_block(key[8:9] + entry[0]) for entry in entries)
            headers = [(f"{n}/{name}", content) for n, entry in enumerate(entries) for name, content in entry[2]]
            self._log.append(key, listed if entries else None, timestamp, tuple(headers))


def _blocks(data: bytes) -> Iterator[bytes]:
    """Split concatenated results of `_block`."""
    end = 0
    while end < len(data):
        start, end = end + 4, end + 4 + max(0, _SIZE.unpack_from(data, end)[0])
        yield data[start:end]


class BufferValue(NamedTuple):
    """A change that `suppress` has buffered."""

    new: bytes | None
    old: bytes | None
    prior: bytes | None
    """The key's value before its first buffered change, which is what downstream nodes still see."""
    timestamp: int
    headers: Headers
    source: Any


class SuppressBuffer:
    """The latest change of each key, ordered by the time of the key's first buffered change.

    Source: Kafka's InMemoryTimeOrderedKeyValueChangeBuffer.
    """

    __slots__ = (
        "_changed",
        "_context",
        "_entries",
        "_key_serde",
        "_log",
        "_order",
        "_times",
        "_value_serde",
        "emits_last_old",
        "name",
        "size_bytes",
    )

    def __init__(
        self, name: str, key_serde: Serde[Any], value_serde: Serde[Any], *, context: StoreContext, log: ChangeLog | None
    ) -> None:
        self.name = name
        self.size_bytes = 0
        self.emits_last_old = False
        """Kafka emits the old value of the last change, which downstream nodes may never have seen."""
        self._key_serde = key_serde
        self._value_serde = value_serde
        self._context = context
        self._log = log
        self._entries: dict[bytes, BufferValue] = {}
        self._times: dict[bytes, int] = {}
        self._order: list[tuple[int, bytes]] = []
        self._changed: dict[bytes, None] = {}

    def __len__(self) -> int:
        return len(self._entries)

    def flush(self) -> None:
        """Write the changelog, one record for each key that changed."""
        if self._log is not None:
            for key in self._changed:
                buffered = self._entries.get(key)
                if buffered is None:
                    self._log.append(key, None, self._context.timestamp, NO_HEADERS)
                else:
                    self._log.append(
                        key, _encode_buffered(buffered) + _TIME.pack(self._times[key]), buffered.timestamp, _FORMAT
                    )
        self._changed.clear()

    def restore(self, key: bytes, value: bytes | None, timestamp: int, headers: Headers) -> None:
        if (before := self._entries.pop(key, None)) is not None:
            self.size_bytes -= _buffered_bytes(key, before)
            del self._order[bisect_left(self._order, (self._times.pop(key), key))]
        if value is not None:
            buffered = self._entries[key] = _decode_buffered(value)
            (time,) = _TIME.unpack(value[-8:])
            self._times[key] = time
            insort(self._order, (time, key))
            self.size_bytes += _buffered_bytes(key, buffered)

    @property
    def earliest(self) -> int:
        return self._order[0][0] if self._order else MAX_TIME

    def put(self, time: int, key: Any, change: Change, timestamp: int, headers: Headers) -> None:
        data = self._key_serde.serialize(key)
        new = None if change.new is None else self._value_serde.serialize(change.new)
        old = None if change.old is None else self._value_serde.serialize(change.old)
        before = self._entries.get(data)
        if before is None:
            self._times[data] = time
            insort(self._order, (time, data))
        else:
            self.size_bytes -= _buffered_bytes(data, before)
        buffered = BufferValue(
            new, old, old if before is None else before.prior, timestamp, headers, self._context.source
        )
        self._entries[data] = buffered
        self.size_bytes += _buffered_bytes(data, buffered)
        self._changed[data] = None

    def evict_while(self, wanted: Callable[[], bool], emit: Callable[[Any, Change, int, Headers], None]) -> None:
        """Emit the oldest entry while `wanted()` is true. An entry is removed only after it has been emitted."""
        context, decode = self._context, self._value_serde.deserialize
        while self._order and wanted():
            _, data = self._order[0]
            buffered = self._entries[data]
            old = buffered.old if self.emits_last_old else buffered.prior
            change = Change(
                None if buffered.new is None else decode(buffered.new), None if old is None else decode(old)
            )
            source, context.source = context.source, buffered.source
            try:
                emit(self._key_serde.deserialize(data), change, buffered.timestamp, buffered.headers)
            finally:
                context.source = source
            self._order.pop(0)
            del self._entries[data], self._times[data]
            self.size_bytes -= _buffered_bytes(data, buffered)
            self._changed[data] = None

    def prior(self, key: Any) -> tuple[Any] | None:
        """The value that downstream nodes last saw, in a 1-tuple. None if the key is not buffered."""
        buffered = self._entries.get(self._key_serde.serialize(key))
        if buffered is None:
            return None
        return (None if buffered.prior is None else self._value_serde.deserialize(buffered.prior),)


def _buffered_bytes(key: bytes, buffered: BufferValue) -> int:
    parts = (buffered.new, buffered.old, None if buffered.prior == buffered.old else buffered.prior)
    headers = sum(len(name) + len(content or b"") for name, content in buffered.headers)
    return 8 + len(key) + sum(len(part) for part in parts if part is not None) + headers + _RECORD_BYTES


def _block(data: bytes | None) -> bytes:
    return _SIZE.pack(-1) if data is None else _SIZE.pack(len(data)) + data


def _encode_buffered(buffered: BufferValue) -> bytes:
    """Kafka's BufferValue format: the record's context, then the prior, old and new values."""
    source = buffered.source
    parts = [
        _TIME_AND_OFFSET.pack(buffered.timestamp, source.offset),
        _block((source.topic or "").encode()),
        _SIZE.pack(source.partition),
        _SIZE.pack(len(buffered.headers)),
    ]
    for name, content in buffered.headers:
        parts += [_block(name.encode()), _block(content)]
    old = (
        _SIZE.pack(_SAME_AS_PRIOR)
        if buffered.old is not None and buffered.old == buffered.prior
        else _block(buffered.old)
    )
    return b"".join([*parts, _block(buffered.prior), old, _block(buffered.new)])


def _decode_buffered(data: bytes) -> BufferValue:
    timestamp, offset = _TIME_AND_OFFSET.unpack_from(data)
    position = _TIME_AND_OFFSET.size

    def number() -> int:
        nonlocal position
        position += 4
        return int(_SIZE.unpack_from(data, position - 4)[0])

    def block(size: int) -> bytes | None:
        nonlocal position
        position += max(size, 0)
        return None if size < 0 else data[position - size : position]

    topic = (block(number()) or b"").decode()
    partition = number()
    headers = tuple([((block(number()) or b"").decode(), block(number())) for _ in range(max(0, number()))])
    prior = block(number())
    size = number()
    old = prior if size == _SAME_AS_PRIOR else block(size)
    source = SourceRecord(topic or None, partition, InputRecord(offset, timestamp, None, None, headers))
    return BufferValue(block(number()), old, prior, timestamp, headers, source)


class DelayBuffer:
    """Delays stream records, so that out-of-order updates of a versioned table can arrive first (KIP-923).

    Source: Kafka's RocksDBTimeOrderedKeyValueBuffer.
    """

    __slots__ = ("_context", "_grace_ms", "_key_serde", "_latest", "_log", "_number", "_order", "_value_serde", "name")

    def __init__(
        self,
        name: str,
        key_serde: Serde[Any],
        value_serde: Serde[Any],
        *,
        grace_ms: int,
        context: StoreContext,
        log: ChangeLog | None,
    ) -> None:
        self.name = name
        self._grace_ms = grace_ms
        self._key_serde = key_serde
        self._value_serde = value_serde
        self._context = context
        self._log = log
        self._latest = NO_TIMESTAMP
        self._number = 0
        self._order: list[tuple[int, bytes, int, bytes, Headers, Any]] = []

    def flush(self) -> None:
        """There is no cache."""

    def restore(self, key: bytes, value: bytes | None, timestamp: int, headers: Headers) -> None:
        (time,), data, (number,) = _TIME.unpack_from(key, 1), key[9:-4], _SIZE.unpack(key[-4:])
        self._number = max(self._number, number)
        if value is not None:
            self._latest = max(self._latest, time)
            buffered = _decode_buffered(value)
            at = buffered.source  # a dead letter needs the record's bytes
            source = SourceRecord(at.topic, at.partition, InputRecord(at.offset, time, data, buffered.new, at.headers))
            insort(self._order, (time, data, number, buffered.new or b"", buffered.headers, source), key=_by_time)
            return
        position = bisect_left(self._order, (time, data, number), key=_by_time)
        if position < len(self._order) and _by_time(self._order[position]) == (time, data, number):
            del self._order[position]

    def put(self, key: Any, value: Any, timestamp: int, headers: Headers) -> bool:
        """Buffer a record. Returns False if its grace period has already passed."""
        data, content = self._key_serde.serialize(key), self._value_serde.serialize(value)
        if timestamp < self._latest - self._grace_ms:
            return False
        self._latest = max(self._latest, timestamp)
        self._number = (self._number + 1) & 0x7FFFFFFF
        insort(self._order, (timestamp, data, self._number, content, headers, self._context.source), key=_by_time)
        if self._log is not None:
            logged = _encode_buffered(
                BufferValue(content, None, None, timestamp, headers, self._context.source)
            ) + bytes(8)
            self._log.append(_time_first(timestamp, data, self._number), logged, timestamp, NO_HEADERS)
        return True

    def evict(self, emit: Callable[[Any, Any, int, Headers], None]) -> None:
        """Emit the records whose grace period has passed, ordered by time and then by key."""
        due = bisect_left(self._order, (self._latest - self._grace_ms + 1, b"", 0), key=_by_time)
        context = self._context
        for timestamp, data, number, content, headers, origin in self._order[:due]:
            source, context.source = context.source, origin
            try:
                emit(self._key_serde.deserialize(data), self._value_serde.deserialize(content), timestamp, headers)
            finally:
                context.source = source
            if self._log is not None:
                self._log.append(_time_first(timestamp, data, number), None, timestamp, NO_HEADERS)
        del self._order[:due]


def _by_time(waiting: tuple[Any, ...]) -> tuple[int, bytes, int]:
    return waiting[0], waiting[1], waiting[2]


def _time_first(timestamp: int, key: bytes, number: int) -> bytes:
    """Kafka's TimeFirstWindowKeySchema."""
    return b"\0" + _TIME.pack(timestamp) + key + _SIZE.pack(number)
