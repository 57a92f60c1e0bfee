"""Aggregations over tumbling, hopping, unlimited and sliding windows.

Source: Kafka's KStreamWindowAggregate and KStreamSlidingWindowAggregate.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Mapping
from typing import Any, TypeAlias

from ottla.streams.core.context import TaskContext
from ottla.streams.operators.node import Run, TableNode, View, WindowView
from ottla.streams.records import NO_TIMESTAMP, Change, Headers, ValueAndTimestamp
from ottla.streams.windows import SlidingWindows, TimeWindows, UnlimitedWindows, Window, Windowed

_Result: TypeAlias = tuple[Window, Any, Any, bytes | None, int]
"""An update that is not stored yet: the window, the new and the old aggregate, its bytes, and the timestamp."""


class EmitClock:
    """Decides when to scan for closed windows. Kafka throttles its scans by the wall clock."""

    __slots__ = ("_interval_ms", "_next_ms", "closed_until")

    def __init__(self, context: TaskContext) -> None:
        self._interval_ms = context.config.emit_aggregates_ms if "window-close" in context.config._kafka_exact else 0
        self._next_ms = 0
        self.closed_until = NO_TIMESTAMP
        """The window close time at the last emission."""

    def is_due(self, close_time: int, now_ms: int) -> bool:
        if now_ms < self._next_ms:
            return False
        self._next_ms = now_ms + self._interval_ms
        return self.closed_until == NO_TIMESTAMP or self.closed_until < close_time


class _WindowAggregate(TableNode):
    """The base of windowed aggregations.

    With `on_close`, each window emits one result when it closes. Kafka scans for closed windows after it has stored a
    record, by which time they may have expired. Ottla scans first.

    All windows of a record are computed and serialized before anything changes, so a record for which a function
    raises has no effect, not even on the stream time.
    """

    __slots__ = (
        "_aggregator",
        "_cached",
        "_clock",
        "_exact",
        "_initializer",
        "_keeps_headers",
        "_on_close",
        "_reads_old",
        "grace_ms",
        "store",
        "stream_time",
    )

    grace_ms: int
    store: Any

    def __init__(
        self,
        store_name: str,
        initializer: Callable[[], Any],
        aggregator: Callable[[Any, Any, Any], Any],
        *,
        on_close: bool,
    ) -> None:
        super().__init__(store_name)
        self._initializer = initializer
        self._aggregator = aggregator
        self._on_close = on_close

    def view(self) -> View:
        assert self.store_name is not None
        return WindowView(self.store_name)

    def open(self, context: TaskContext) -> None:
        super().open(context)
        assert self.store_name is not None
        self.stream_time = NO_TIMESTAMP
        self._exact = "window-close" in context.config._kafka_exact
        self._clock = EmitClock(context)
        self.store = context.store(self.store_name, self.name)
        self._keeps_headers = self.store.keeps_headers and "store-headers" not in context.config._kafka_exact
        self._cached = not self._on_close and self.store.on_flush(self._flushed, send_old=self.sends_old)
        sends_old = self.sends_old and not self._cached and not self._on_close
        self._reads_old = sends_old and "old-aggregate" not in context.config._kafka_exact

    def identify(self, key: Windowed[Any]) -> Hashable:
        return self.store.key_serde.serialize(key.key), key.window.start

    def has_emitted(self, window: Window) -> bool:
        """False for a window whose only result is still to come."""
        return not self._on_close or window.end + isinstance(self, SlidingAggregate) <= self._clock.closed_until

    def has_expired(self, key: Windowed[Any]) -> bool:
        return bool(key.window.start < self.store.kept_from)

    def times(self) -> dict[str, int]:
        return super().times() | {"closed": self._clock.closed_until}

    def stored_times(self) -> dict[str, int]:
        time = max((found.timestamp for _, found in self.store.fetch_all()), default=NO_TIMESTAMP)
        return {"time": time, "closed": time - self.grace_ms if self._on_close else NO_TIMESTAMP}

    def restore_times(self, times: Mapping[str, int]) -> None:
        super().restore_times(times)
        self._clock.closed_until = max(self._clock.closed_until, times.get("closed", NO_TIMESTAMP))

    def _aggregate(
        self,
        key: Any,
        value: Any,
        timestamp: int,
        headers: Headers,
        window: Window,
        found: ValueAndTimestamp[Any] | None,
    ) -> _Result:
        """Add a record to the aggregate `found`, which the aggregator may change in place."""
        if found is None:
            old = self._initializer()
        else:
            old = found.value
            if found.timestamp > timestamp:  # noqa: PLR1730  # calling max() is several times slower
                timestamp = found.timestamp
        new = self._aggregator(key, value, old)
        return window, new, old, self.store.encode(new, timestamp, headers if self._keeps_headers else ()), timestamp

    def _apply(self, key: Any, results: list[_Result], timestamp: int, headers: Headers) -> None:
        """Advance the stream time, then store and forward the results of a record."""
        store, data = self.store, self.store.key_serde.serialize(key)
        if store.check_size is not None:
            for result in results:
                store.check_size(data, result[3])
        if timestamp > self.stream_time:  # noqa: PLR1730  # calling max() is several times slower
            self.stream_time = timestamp
        if self._on_close and not self._exact:
            self._emit_closed(headers)
        forwards = not self._cached and not self._on_close
        for window, new, old, content, new_timestamp in results:
            if self._reads_old:
                found = store.fetch_one(key, window.start)
                old = None if found is None else found.value
            store.put_serialized(data, window.start, content, timestamp, headers)
            if forwards:
                self.forward(
                    Windowed(key, window), Change(new, old if self.sends_old else None), new_timestamp, headers
                )

    def _emit_closed(self, headers: Headers) -> None:
        raise NotImplementedError

    def _emit(self, first: int, last: int, close_time: int, headers: Headers) -> None:
        """Forward the windows that start from `first` to `last`, which have all closed."""
        exact = "triggered-headers" in self.context.config._kafka_exact
        for key, found in self.store.fetch_all(first, last):
            self.forward(key, Change(found.value), found.timestamp, headers if exact else found.headers)
        self._clock.closed_until = close_time


class WindowAggregate(_WindowAggregate):
    """Hopping, tumbling and unlimited windows."""

    __slots__ = ("_in_cache", "_windows", "size_ms")

    def __init__(self, windows: TimeWindows | UnlimitedWindows, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._windows, self.size_ms, self.grace_ms = windows, windows.size_ms, windows.grace_ms

    def open(self, context: TaskContext) -> None:
        super().open(context)
        windows = self._windows
        is_tumbling = isinstance(windows, TimeWindows) and windows.advance_ms == windows.size_ms
        functions = self._initializer, self._aggregator, self._process
        self._in_cache = self.store.cached_aggregator(*functions, self) if is_tumbling and self._cached else None

    def process_run(self, records: Run) -> None:
        (self._in_cache or super().process_run)(records)

    def process(self, key: Any, value: Any, timestamp: int, headers: Headers) -> None:
        if (in_cache := self._in_cache) is None:
            self._process(key, value, timestamp, headers)
            return
        before = self.stream_time
        try:
            in_cache(((key, value, timestamp, headers),))
        except Exception:
            self.stream_time = before
            raise

    def _process(self, key: Any, value: Any, timestamp: int, headers: Headers) -> None:
        if key is None:
            self.context.drop(self.name, "null key")
            return
        close_time, results = self.stream_time - self.grace_ms, []  # a record cannot close its own windows
        for window in self._windows.windows_for(timestamp):
            if window.end <= close_time:
                self.context.drop(self.name, "expired window")
            else:
                found = self.store.fetch_one(key, window.start)
                results.append(self._aggregate(key, value, timestamp, headers, window, found))
        self._apply(key, results, timestamp, headers)
        if self._on_close and self._exact:
            self._emit_closed(headers)

    def _emit_closed(self, headers: Headers) -> None:
        close_time = self.stream_time - self.grace_ms
        clock = self._clock
        if not clock.is_due(close_time, self.context.monotonic_ms):
            return
        size = self._windows.size_ms
        last = close_time - size
        if last < 0:
            return
        first = 0 if clock.closed_until == NO_TIMESTAMP else max(0, clock.closed_until - size) + 1
        if clock.closed_until == NO_TIMESTAMP or self._windows.windows_for(last) != self._windows.windows_for(
            first - 1
        ):
            self._emit(first, last, close_time, headers)


class SlidingAggregate(_WindowAggregate):
    """Aggregates over sliding windows, with one window for each distinct set of records (KIP-450).

    Each record defines up to two windows: its `left` window ends at the record, and its `right` window starts 1 ms
    after it.
    """

    __slots__ = ("_difference",)

    def __init__(self, windows: SlidingWindows, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._difference = windows.time_difference_ms
        self.grace_ms = windows.grace_ms

    def process(self, key: Any, value: Any, timestamp: int, headers: Headers) -> None:
        if key is None or value is None:
            self.context.drop(self.name, "null key or value")
            return
        close_time, difference = max(self.stream_time, timestamp) - self.grace_ms, self._difference
        if timestamp + difference < close_time:
            self.context.drop(self.name, "expired window")
            return
        if difference == 0 and "failures" in self.context.config._kafka_exact:
            self.stream_time = max(self.stream_time, timestamp)
            raise ValueError("the end of a window must be after its start")  # Kafka rejects zero-length windows
        is_early, results = timestamp < difference, []
        for start, found in (self._early_windows if is_early else self._windows)(key, timestamp):
            window = Window(start, start + difference)
            if start > timestamp:  # the right window does not include the record
                assert found is not None
                content = self.store.encode(found.value, found.timestamp, headers if self._keeps_headers else ())
                results.append((window, found.value, None, content, found.timestamp))
            elif window.end < close_time:
                self.context.drop(self.name, "expired window")
            else:
                results.append(self._aggregate(key, value, timestamp, headers, window, found))
        self._apply(key, results, timestamp, headers)
        if self._on_close and self._exact and not is_early:  # Kafka does not scan after an early record
            self._emit_closed(headers)

    def _windows(self, key: Any, timestamp: int) -> Iterator[tuple[int, ValueAndTimestamp[Any] | None]]:
        """The start of each window that a record changes or creates, and a separate copy of the aggregate before it."""
        difference = self._difference
        starts = set()
        left: ValueAndTimestamp[Any] | None = None
        right: int | None = None  # the start of the latest window that includes the record
        has_left = has_right = has_later = False
        previous: int | None = None  # the timestamp of the last record before this one
        for start, found in self.store.fetch(key, max(0, timestamp - 2 * difference), timestamp + 1, reverse=True):
            starts.add(start)
            end = start + difference
            if start == timestamp + 1:
                has_right = True
            elif end > timestamp:
                if right is None:
                    right, has_later = start, found.timestamp > timestamp
                yield start, found
            elif end == timestamp:
                has_left = True
                yield start, found
                if found.timestamp >= timestamp:
                    return  # an earlier record had this timestamp, so all windows exist
                previous = found.timestamp
            else:
                left = found
                previous = found.timestamp
                break
        if previous is not None and previous + 1 not in starts and previous + 1 + difference >= timestamp:
            yield previous + 1, None
        if not has_left:
            joins = left is not None and previous is not None and timestamp - difference <= previous
            yield timestamp - difference, ValueAndTimestamp(left.value, timestamp) if joins and left else None
        if not has_right and has_later:
            yield timestamp + 1, self.store.fetch_one(key, right)

    def _early_windows(self, key: Any, timestamp: int) -> Iterator[tuple[int, ValueAndTimestamp[Any] | None]]:
        """Like `_windows`, for a record whose left window would start before time 0.

        All such records share the window [0, difference].
        """
        starts = set()
        combined: ValueAndTimestamp[Any] | None = None
        right: int | None = None
        has_right = has_later = False
        previous: int | None = None
        for start, found in self.store.fetch(key, 0, timestamp + 1):
            starts.add(start)
            if start > timestamp:
                has_right = True
                continue
            right, has_later = start, found.timestamp > timestamp
            if start > 0:
                yield start, found
            else:
                combined = found
                if found.timestamp < timestamp:
                    previous = found.timestamp
        if not has_right and has_later:
            yield timestamp + 1, self.store.fetch_one(key, right)
        if previous is not None and previous + 1 not in starts:
            yield previous + 1, None
        yield 0, combined

    def _emit_closed(self, headers: Headers) -> None:
        clock, close_time = self._clock, self.stream_time - self.grace_ms
        if clock.is_due(close_time, self.context.monotonic_ms) and (last := close_time - self._difference - 1) >= 0:
            first = 0 if clock.closed_until == NO_TIMESTAMP else max(0, clock.closed_until - self._difference)
            self._emit(first, last, close_time, headers)
