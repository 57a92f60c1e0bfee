"""Stream-stream joins. Source: Kafka's KStreamJoinWindow, KStreamKStreamJoin and KStreamKStreamSelfJoin."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final

from ottla.streams.core.context import TaskContext
from ottla.streams.operators.node import Node
from ottla.streams.records import NO_TIMESTAMP, Headers, ValueAndTimestamp
from ottla.streams.serdes import Serde
from ottla.streams.stores.buffers import JoinClock, UnmatchedRecords
from ottla.streams.windows import MAX_TIME, JoinWindows

_WRAP: Final = 1 << 64


class JoinWindow(Node):
    """Forwards each record to its side of the join, then stores it for the other side to find."""

    __slots__ = ("_store", "source_serde", "store_name")

    def __init__(self, store_name: str) -> None:
        self.store_name = store_name
        self.source_serde: Serde[Any] | None = None
        """Set if this is the only child of a source. A store with the same serde can then keep the input's bytes."""

    def open(self, context: TaskContext) -> None:
        super().open(context)
        self._store = context.store(self.store_name, self.name)

    def process(self, key: Any, value: Any, timestamp: int, headers: Headers) -> None:
        store, content = self._store, self.context.source.value
        self.forward(key, value, timestamp, headers)
        if key is None:
            return
        if value is None or store.keeps_headers:
            store.update(key, timestamp, value, timestamp, (), timestamp, headers)
        else:
            serde = store.value_serde
            is_same = self.source_serde is not None and serde.deserialize is self.source_serde.deserialize
            store.append(key, timestamp, content if is_same else serde.serialize(value))


class StreamJoin(Node):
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
        clock = self._clock
        if timestamp > clock.stream_time:  # noqa: PLR1730  # calling max() is several times slower
            clock.stream_time = timestamp
        if key is None or value is None:
            if self._outer and value is not None:
                self.forward(key, self._joiner(key, value, None), timestamp, headers)
            else:
                self.context.drop(self.name, "null key or value")
            return
        unmatched = self._unmatched
        if unmatched is not None and timestamp == clock.stream_time:
            self._emit_unmatched(unmatched, headers)
        first, last = timestamp - self._before, timestamp + self._after
        if first < 0 or last < 0:
            first, last = max(0, first), max(0, last)
        found = self._other.fetch_values(key, first, last)
        for other_timestamp, other in found:
            if unmatched is not None:
                unmatched.remove(other_timestamp, not self._is_left, key)
            self.forward(key, self._joiner(key, value, other), max(timestamp, other_timestamp), headers)
        if self._outer and not found:
            if unmatched is None or last < clock.stream_time:
                self.forward(key, self._joiner(key, value, None), timestamp, headers)
            else:
                clock.earliest = min(clock.earliest, timestamp)
                unmatched.add(timestamp, self._is_left, key, ValueAndTimestamp(value, timestamp, headers))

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
        for timestamp, is_left, key, waiting in unmatched.all(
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
            self.forward(key, self._joiner(key, this, other), timestamp, headers if exact else waiting.headers)
        if not self._exact:  # Kafka keeps the time of the last scanned record, so its next scan is too late
            unmatched.refresh_earliest()


class SelfJoin(Node):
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
        windows, joiner = self._windows, self._joiner
        self.stream_time = max(self.stream_time, timestamp)
        retention = windows.size_ms + windows.grace_ms
        with_itself = timestamp > self.stream_time - retention + 1
        itself = joiner(key, value, value)
        for other_timestamp, other in self._fetch(key, timestamp, windows.before, windows.after):
            self.forward(key, joiner(key, value, other.value), max(timestamp, other_timestamp), headers)
        for other_timestamp, other in self._fetch(key, timestamp, windows.after, windows.before):
            if with_itself and other_timestamp > timestamp:
                with_itself = False
                self.forward(key, itself, timestamp, headers)
            self.forward(key, joiner(key, other.value, value), max(timestamp, other_timestamp), headers)
        if with_itself:
            self.forward(key, itself, timestamp, headers)

    def _fetch(self, key: Any, timestamp: int, before: int, after: int) -> list[tuple[int, ValueAndTimestamp[Any]]]:
        return list(self._store.fetch(key, max(0, timestamp - before), max(0, timestamp + after)))
