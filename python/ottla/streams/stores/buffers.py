"""Stores that hold records back until a partner comes, results are final, or late changes of a table are in."""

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
from ottla.streams.stores.engine import KeyValueEngine
from ottla.streams.stores.typed import (
    ChangeLog,
    StoreContext,
    decode_timestamped,
    encode_timestamped,
    join_timestamped,
    split_timestamped,
)
from ottla.streams.windows import MAX_TIME

_TIME_AND_SIDE: Final = Struct(">q?")
_TIME: Final = Struct(">q")
_SIZE: Final = Struct(">i")
_TIME_AND_OFFSET: Final = Struct(">qq")
_SAME_AS_PRIOR: Final = -2
_FORMAT: Final[Headers] = (("v", b"\x03"),)
"""Of the changelog of `suppress`, as Kafka marks it."""
_RECORD_BYTES: Final = 28
"""What Kafka counts for a record's time, offset and place besides its contents."""


class JoinClock:
    """The time of a join, which both of its sides see."""

    __slots__ = ("earliest", "next_ms", "stream_time")

    def __init__(self) -> None:
        self.stream_time = NO_TIMESTAMP
        self.earliest = MAX_TIME
        """Of the records that wait for a partner."""
        self.next_ms = 0


class UnmatchedRecords:
    """Records of both sides of a join that have no partner yet, by time. Source: Kafka's ListValueStore."""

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
        """Of the right side and of the left."""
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
        """Tell the clock the time of the earliest record that waits."""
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

    def all(self, before: int | None = None) -> Iterator[tuple[int, bool, Any, ValueAndTimestamp[Any]]]:
        """By time: (timestamp, is left, key, record). Those of the right side come first within a time."""
        for data, values in self._engine.range(None, None if before is None else _TIME.pack(before)):
            timestamp, is_left = _TIME_AND_SIDE.unpack_from(data)
            key = self._key_serde.deserialize(data[9:])
            for entry in _blocks(values):
                yield timestamp, is_left, key, decode_timestamped(self._value_serdes[is_left], entry, True)

    def _write(self, key: bytes, value: bytes | None, timestamp: int) -> None:
        """The changelog has Kafka's list of values. That has no room for headers: they go into the record's."""
        self._engine.put(key, value)
        if self._log is not None:
            entries = [split_timestamped(entry, True) for entry in _blocks(value or b"")]
            listed = b"\1" + _SIZE.pack(len(entries)) + b"".join(_block(key[8:9] + entry[0]) for entry in entries)
            headers = [(f"{n}/{name}", content) for n, entry in enumerate(entries) for name, content in entry[2]]
            self._log(key, listed if entries else None, timestamp, tuple(headers))


def _blocks(data: bytes) -> Iterator[bytes]:
    """The opposite of `_block`, for several in a row."""
    end = 0
    while end < len(data):
        start, end = end + 4, end + 4 + max(0, _SIZE.unpack_from(data, end)[0])
        yield data[start:end]


class Held(NamedTuple):
    """A change that `suppress` holds back."""

    new: bytes | None
    old: bytes | None
    prior: bytes | None
    """What the key had before the first change that was held back: what those behind still see."""
    timestamp: int
    headers: Headers
    source: Any


class SuppressBuffer:
    """The last change of each key, by the time of its first.

    Source: Kafka's InMemoryTimeOrderedKeyValueChangeBuffer.
    """

    __slots__ = (
        "_changed",
        "_context",
        "_held",
        "_key_serde",
        "_log",
        "_order",
        "_times",
        "_value_serde",
        "name",
        "size_bytes",
    )

    def __init__(
        self, name: str, key_serde: Serde[Any], value_serde: Serde[Any], *, context: StoreContext, log: ChangeLog | None
    ) -> None:
        self.name = name
        self.size_bytes = 0
        self._key_serde = key_serde
        self._value_serde = value_serde
        self._context = context
        self._log = log
        self._held: dict[bytes, Held] = {}
        self._times: dict[bytes, int] = {}
        self._order: list[tuple[int, bytes]] = []
        self._changed: dict[bytes, None] = {}

    def __len__(self) -> int:
        return len(self._held)

    def flush(self) -> None:
        """Write the changelog, one record for each key that changed."""
        if self._log is not None:
            for key in self._changed:
                held = self._held.get(key)
                if held is None:
                    self._log(key, None, self._context.timestamp, NO_HEADERS)
                else:
                    self._log(key, _encode_held(held) + _TIME.pack(self._times[key]), held.timestamp, _FORMAT)
        self._changed.clear()

    def restore(self, key: bytes, value: bytes | None, timestamp: int, headers: Headers) -> None:
        if (before := self._held.pop(key, None)) is not None:
            self.size_bytes -= _held_bytes(key, before)
            del self._order[bisect_left(self._order, (self._times.pop(key), key))]
        if value is not None:
            held = self._held[key] = _decode_held(value)
            (time,) = _TIME.unpack(value[-8:])
            self._times[key] = time
            insort(self._order, (time, key))
            self.size_bytes += _held_bytes(key, held)

    @property
    def earliest(self) -> int:
        return self._order[0][0] if self._order else MAX_TIME

    def put(self, time: int, key: Any, change: Change, timestamp: int, headers: Headers) -> None:
        data = self._key_serde.serialize(key)
        new = None if change.new is None else self._value_serde.serialize(change.new)
        old = None if change.old is None else self._value_serde.serialize(change.old)
        before = self._held.get(data)
        if before is None:
            self._times[data] = time
            insort(self._order, (time, data))
        else:
            self.size_bytes -= _held_bytes(data, before)
        held = Held(new, old, old if before is None else before.prior, timestamp, headers, self._context.source)
        self._held[data] = held
        self.size_bytes += _held_bytes(data, held)
        self._changed[data] = None

    def evict_while(self, wanted: Callable[[], bool], emit: Callable[[Any, Change, int, Headers], None]) -> None:
        """Emit the earliest as long as `wanted` says so. Each stays in the buffer until it has been emitted."""
        context, decode = self._context, self._value_serde.deserialize
        while self._order and wanted():
            _, data = self._order[0]
            held = self._held[data]
            change = Change(
                None if held.new is None else decode(held.new), None if held.old is None else decode(held.old)
            )
            source, context.source = context.source, held.source
            try:
                emit(self._key_serde.deserialize(data), change, held.timestamp, held.headers)
            finally:
                context.source = source
            self._order.pop(0)
            del self._held[data], self._times[data]
            self.size_bytes -= _held_bytes(data, held)
            self._changed[data] = None

    def prior(self, key: Any) -> tuple[Any] | None:
        """What those behind know of a key that is held back: None if it is not."""
        held = self._held.get(self._key_serde.serialize(key))
        if held is None:
            return None
        return (None if held.prior is None else self._value_serde.deserialize(held.prior),)


def _held_bytes(key: bytes, held: Held) -> int:
    parts = (held.new, held.old, None if held.prior == held.old else held.prior)
    headers = sum(len(name) + len(content or b"") for name, content in held.headers)
    return 8 + len(key) + sum(len(part) for part in parts if part is not None) + headers + _RECORD_BYTES


def _block(data: bytes | None) -> bytes:
    return _SIZE.pack(-1) if data is None else _SIZE.pack(len(data)) + data


def _encode_held(held: Held) -> bytes:
    """Kafka's BufferValue: where the record came from, then the three values."""
    source = held.source
    parts = [
        _TIME_AND_OFFSET.pack(held.timestamp, source.offset),
        _block((source.topic or "").encode()),
        _SIZE.pack(source.partition),
        _SIZE.pack(len(held.headers)),
    ]
    for name, content in held.headers:
        parts += [_block(name.encode()), _block(content)]
    old = _SIZE.pack(_SAME_AS_PRIOR) if held.old is not None and held.old == held.prior else _block(held.old)
    return b"".join([*parts, _block(held.prior), old, _block(held.new)])


def _decode_held(data: bytes) -> Held:
    timestamp, offset = _TIME_AND_OFFSET.unpack_from(data)
    place = _TIME_AND_OFFSET.size

    def number() -> int:
        nonlocal place
        place += 4
        return int(_SIZE.unpack_from(data, place - 4)[0])

    def block(size: int) -> bytes | None:
        nonlocal place
        place += max(size, 0)
        return None if size < 0 else data[place - size : place]

    topic = (block(number()) or b"").decode()
    partition = number()
    headers = tuple([((block(number()) or b"").decode(), block(number())) for _ in range(max(0, number()))])
    prior = block(number())
    size = number()
    old = prior if size == _SAME_AS_PRIOR else block(size)
    source = SourceRecord(topic or None, partition, InputRecord(offset, timestamp, None, None, headers))
    return Held(block(number()), old, prior, timestamp, headers, source)


class DelayBuffer:
    """Records of a stream that wait for late changes of a versioned table.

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
            held = _decode_held(value)
            insort(self._order, (time, data, number, held.new or b"", held.headers, held.source), key=_by_time)
            return
        place = bisect_left(self._order, (time, data, number), key=_by_time)
        if place < len(self._order) and _by_time(self._order[place]) == (time, data, number):
            del self._order[place]

    def put(self, key: Any, value: Any, timestamp: int, headers: Headers) -> bool:
        """False: the record is too late to wait."""
        data, content = self._key_serde.serialize(key), self._value_serde.serialize(value)
        if timestamp < self._latest - self._grace_ms:
            return False
        self._latest = max(self._latest, timestamp)
        self._number = (self._number + 1) & 0x7FFFFFFF
        insort(self._order, (timestamp, data, self._number, content, headers, self._context.source), key=_by_time)
        if self._log is not None:
            logged = _encode_held(Held(content, None, None, timestamp, headers, self._context.source)) + bytes(8)
            self._log(_time_first(timestamp, data, self._number), logged, timestamp, NO_HEADERS)
        return True

    def evict(self, emit: Callable[[Any, Any, int, Headers], None]) -> None:
        """Emit what has waited long enough, by time, then by key."""
        due = bisect_left(self._order, (self._latest - self._grace_ms + 1, b"", 0), key=_by_time)
        context = self._context
        for timestamp, data, number, content, headers, origin in self._order[:due]:
            source, context.source = context.source, origin
            try:
                emit(self._key_serde.deserialize(data), self._value_serde.deserialize(content), timestamp, headers)
            finally:
                context.source = source
            if self._log is not None:
                self._log(_time_first(timestamp, data, number), None, timestamp, NO_HEADERS)
        del self._order[:due]


def _by_time(waiting: tuple[Any, ...]) -> tuple[int, bytes, int]:
    return waiting[0], waiting[1], waiting[2]


def _time_first(timestamp: int, key: bytes, number: int) -> bytes:
    """Kafka's TimeFirstWindowKeySchema."""
    return b"\0" + _TIME.pack(timestamp) + key + _SIZE.pack(number)
