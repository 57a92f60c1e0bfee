"""Stream-stream joins. Source: Kafka's KStreamJoinWindow, KStreamKStreamJoin and KStreamKStreamSelfJoin."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final

from ottla.streams.core.context import TaskContext
from ottla.streams.core.error_handling import handle_error
from ottla.streams.operators.node import Node
from ottla.streams.records import NO_TIMESTAMP, Headers, InputRecord, SourceRecord, ValueAndTimestamp
from ottla.streams.serdes import Serde
from ottla.streams.stores.buffers import JoinClock, UnmatchedRecords
from ottla.streams.windows import MAX_TIME, JoinWindows

_WRAP: Final = 1 << 64
_IMMUTABLE: Final = frozenset({str, bytes, int, float, bool})


class JoinWindow(Node):
    """Forwards each record to its side of the join, then stores it for the other side to find."""

    __slots__ = ("content", "source_serde", "store", "store_name")

    def __init__(self, store_name: str) -> None:
        self.store_name = store_name
        self.source_serde: Serde[Any] | None = None
        """Set if this is the only child of a source. A store with the same serde can then keep the input's bytes."""
        self.content: bytes | None = None
        """The current value, serialized. The join clears it if the joiner raises, so that the record is not stored.

        It would make its later partners fail too.
        """

    def open(self, context: TaskContext) -> None:
        super().open(context)
        self.store = context.store(self.store_name, self.name)

    def process(self, key: Any, value: Any, timestamp: int, headers: Headers) -> None:
        if key is None:
            self.forward(key, value, timestamp, headers)
            return
        store, serde = self.store, self.store.value_serde
        if value is None:
            content = None
        elif self.source_serde is not None and serde.deserialize is self.source_serde.deserialize:
            content = self.context.source.value
        else:
            content = serde.serialize(value)  # before the joiner can change the value
        if store.check_size is not None:
            store.check_size(store.key_serde.serialize(key), content)
        self.content = content
        self.forward(key, value, timestamp, headers)
        if self.content is content:
            store.append(key, timestamp, content, headers)


class _Joining(Node):
    """Computes all results of a record before it changes or forwards anything."""

    __slots__ = ("window",)

    window: JoinWindow
    """The parent."""

    def _copy(self, value: Any) -> Any:
        """The value for one of several calls of the joiner, which may change it and return it."""
        window = self.window
        return value if type(value) in _IMMUTABLE else window.store.value_serde.deserialize(window.content)


class StreamJoin(_Joining):
    """One side of a stream-stream join.

    In a left or outer join, an unmatched record waits in a store that both sides share until its window closes.

    Args:
        joiner: Takes the key, this side's value and the other side's value.
        outer: Whether unmatched records of this side have results.
    """

    __slots__ = (
        "_after",
        "_before",
        "_clock",
        "_exact",
        "_interval_ms",
        "_is_left",
        "_joiner",
        "_other",
        "_outer",
        "_unmatched",
        "_windows",
        "other_store_name",
        "unmatched_store_name",
    )

    def __init__(
        self,
        windows: JoinWindows,
        joiner: Callable[[Any, Any, Any], Any],
        *,
        is_left: bool,
        outer: bool,
        other_store_name: str,
        unmatched_store_name: str | None,
    ) -> None:
        self._windows = windows
        self._joiner = joiner
        self._is_left = is_left
        self._outer = outer
        self._before, self._after = (windows.before, windows.after) if is_left else (windows.after, windows.before)
        self.other_store_name = other_store_name
        self.unmatched_store_name = unmatched_store_name

    def open(self, context: TaskContext) -> None:
        super().open(context)
        self._exact = "unmatched" in context.config._kafka_exact
        self._interval_ms = context.config.emit_joins_ms if self._exact else 0
        self._other = context.store(self.other_store_name, self.name)
        self._unmatched: UnmatchedRecords | None = None
        if self.unmatched_store_name is not None:
            self._unmatched = context.store(self.unmatched_store_name, self.name)
            self._clock = self._unmatched.clock
            self._unmatched.refresh_earliest()
        else:
            self._clock = JoinClock()  # no records are buffered, so the sides need not share a clock

    def times(self) -> dict[str, int]:
        return {"time": self._clock.stream_time}

    def restore_times(self, times: Mapping[str, int]) -> None:
        self._clock.stream_time = max(self._clock.stream_time, times.get("time", NO_TIMESTAMP))

    def process(self, key: Any, value: Any, timestamp: int, headers: Headers) -> None:
        clock, unmatched = self._clock, self._unmatched
        first, last = timestamp - self._before, timestamp + self._after
        if first < 0 or last < 0:
            first, last = max(0, first), max(0, last)
        results: Sequence[tuple[int, Any]] = ()  # each with the timestamp of the partner
        found: Any = () if key is None or value is None else self._other.fetch_values(key, first, last)
        try:
            if len(found) == 1:
                results = ((found[0][0], self._joiner(key, value, found[0][1])),)
            elif found:
                results, final = [], len(found) - 1
                for index, (time, other) in enumerate(found):
                    results.append((time, self._joiner(key, value if index == final else self._copy(value), other)))
            elif (
                self._outer
                and value is not None
                and (key is None or unmatched is None or last < max(clock.stream_time, timestamp))
            ):
                results = ((timestamp, self._joiner(key, value, None)),)
        except Exception:
            self.window.content = None
            raise
        if timestamp > clock.stream_time:  # noqa: PLR1730  # calling max() is several times slower
            clock.stream_time = timestamp
        if key is None or value is None:
            if not results:
                self.context.drop(self.name, "null key or value")
        elif unmatched is not None:
            if timestamp == clock.stream_time:
                self._emit_unmatched(unmatched, headers)
            for time, _ in found:
                unmatched.remove(time, not self._is_left, key)
            if self._outer and not results:
                clock.earliest = min(clock.earliest, timestamp)
                unmatched.add(timestamp, self._is_left, key, ValueAndTimestamp(value, timestamp, headers))
        for time, result in results:
            self.forward(key, result, time if time > timestamp else timestamp, headers)

    def _emit_unmatched(self, unmatched: UnmatchedRecords, headers: Headers) -> None:
        """Emit the unmatched records whose windows have closed."""
        clock, grace = self._clock, self._windows.grace_ms
        ahead = self._after if self._exact else min(self._before, self._after)
        close = clock.earliest + ahead + grace
        if self._exact and close > MAX_TIME:
            close -= _WRAP  # in Kafka the sum overflows, so it scans although the store is empty
        if close >= clock.stream_time or self.context.monotonic_ms < clock.next_ms:
            return
        clock.next_ms = self.context.monotonic_ms + self._interval_ms
        clock.earliest = MAX_TIME
        left_open = right_open = False
        exact = "triggered-headers" in self.context.config._kafka_exact
        for timestamp, is_left, key, waiting, serialized in unmatched.scan(
            None if self._exact else clock.stream_time - ahead - grace
        ):
            clock.earliest = timestamp
            if left_open and right_open:
                break
            if timestamp + (self._windows.after if is_left else self._windows.before) + grace >= clock.stream_time:
                left_open, right_open = left_open or is_left, right_open or not is_left
                continue
            this, other = (waiting.value, None) if is_left == self._is_left else (None, waiting.value)
            unmatched.remove(timestamp, is_left, key)
            try:
                result = self._joiner(key, this, other)
            except Exception as error:
                self._on_failed(InputRecord(-1, timestamp, *serialized, waiting.headers), error)
            else:
                self.forward(key, result, timestamp, headers if exact else waiting.headers)
        if not self._exact:  # Kafka keeps the time of the last scanned record, so its next scan is too late
            unmatched.refresh_earliest()

    def _on_failed(self, record: InputRecord, error: Exception) -> None:
        """Pass an unmatched record to the handler. The current record has only closed its window."""
        context = self.context
        before = context.source, context.timestamp, context.headers
        context.source = SourceRecord(None, context.partition, record)
        context.timestamp, context.headers = record.timestamp, record.headers
        try:
            handle_error(context, context.config.processing_handler, self.name, error)
        finally:
            context.source, context.timestamp, context.headers = before


class SelfJoin(_Joining):
    """Joins a stream with itself, using one store instead of two (KIP-862)."""

    __slots__ = ("_joiner", "_store", "_windows", "store_name", "stream_time")

    def __init__(self, windows: JoinWindows, joiner: Callable[[Any, Any, Any], Any], store_name: str) -> None:
        self._windows = windows
        self._joiner = joiner
        self.store_name = store_name

    def open(self, context: TaskContext) -> None:
        super().open(context)
        self._store = context.store(self.store_name, self.name)
        self.stream_time = NO_TIMESTAMP

    def process(self, key: Any, value: Any, timestamp: int, headers: Headers) -> None:
        if key is None or value is None:
            self.context.drop(self.name, "null key or value")
            return
        try:
            results = list(self._join(key, partial(self._copy, value), timestamp))
        except Exception:
            self.window.content = None
            raise
        self.stream_time = max(self.stream_time, timestamp)
        for time, result in results:
            self.forward(key, result, max(timestamp, time), headers)

    def _join(self, key: Any, value: Callable[[], Any], timestamp: int) -> Iterator[tuple[int, Any]]:
        windows, joiner = self._windows, self._joiner
        with_itself = timestamp > max(self.stream_time, timestamp) - windows.size_ms - windows.grace_ms + 1
        itself = joiner(key, value(), value())
        for time, other in self._fetch(key, timestamp, windows.before, windows.after):
            yield time, joiner(key, value(), other.value)
        for time, other in self._fetch(key, timestamp, windows.after, windows.before):
            if with_itself and time > timestamp:
                with_itself = False
                yield timestamp, itself
            yield time, joiner(key, other.value, value())
        if with_itself:
            yield timestamp, itself

    def _fetch(self, key: Any, timestamp: int, before: int, after: int) -> list[tuple[int, ValueAndTimestamp[Any]]]:
        return list(self._store.fetch(key, max(0, timestamp - before), max(0, timestamp + after)))
