"""Aggregations over session windows. Source: Kafka's KStreamSessionWindowAggregate."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from ottla.streams.core.context import TaskContext
from ottla.streams.operators.node import SessionView, TableNode, View
from ottla.streams.operators.windowed import EmitClock
from ottla.streams.records import NO_TIMESTAMP, Change, Headers
from ottla.streams.windows import SessionWindows, Window, Windowed


class SessionAggregate(TableNode):
    """A record starts a session, or merges all sessions of its key that lie within the inactivity gap.

    The merged sessions are deleted from the table.
    """

    __slots__ = (
        "_aggregator",
        "_cached",
        "_clock",
        "_close_ms",
        "_exact",
        "_gap",
        "_initializer",
        "_loses_headers",
        "_merger",
        "_on_close",
        "store",
        "stream_time",
    )

    store: Any

    def __init__(
        self,
        windows: SessionWindows,
        store_name: str,
        initializer: Callable[[], Any],
        aggregator: Callable[[Any, Any, Any], Any],
        merger: Callable[[Any, Any, Any], Any],
        *,
        on_close: bool,
    ) -> None:
        super().__init__(store_name)
        self._gap = windows.inactivity_gap_ms
        self._close_ms = windows.grace_ms + windows.inactivity_gap_ms
        self._initializer = initializer
        self._aggregator = aggregator
        self._merger = merger
        self._on_close = on_close

    def view(self) -> View:
        assert self.store_name is not None
        return SessionView(self.store_name)

    def open(self, context: TaskContext) -> None:
        super().open(context)
        assert self.store_name is not None
        self.stream_time = NO_TIMESTAMP
        self._exact = context.config.kafka_exact
        self._loses_headers = self._exact and context.config.keeps_headers
        self._clock = EmitClock(context)
        self.store = context.store(self.store_name, self.name)
        self._cached = not self._on_close and self.store.on_flush(self._flushed, send_old=self.sends_old)

    def times(self) -> dict[str, int]:
        return super().times() | {"closed": self._clock.closed_until}

    def restore_times(self, times: Mapping[str, int]) -> None:
        super().restore_times(times)
        self._clock.closed_until = max(self._clock.closed_until, times.get("closed", NO_TIMESTAMP))

    def _flushed(self, key: Windowed[Any], new: Any, old: Any, timestamp: int, headers: Headers) -> None:
        self.forward(key, Change(new, old), key.window.end, () if self._loses_headers else headers)

    def process(self, key: Any, value: Any, timestamp: int, headers: Headers) -> None:
        if key is None:
            self.context.drop(self.name, "null key")
            return
        self.stream_time = stream_time = max(self.stream_time, timestamp)
        close_time = stream_time - self._close_ms
        if self._on_close and not self._exact:
            self._emit_closed(close_time, headers)
        merged = []
        start = end = timestamp
        aggregate = self._initializer()
        earliest_end = timestamp - self._gap
        if not self._exact:  # the cache may still hold an expired session
            earliest_end = max(earliest_end, stream_time - self.store.retention_ms + 1)
        for session, found in self.store.find_sessions(key, earliest_end, timestamp + self._gap):
            merged.append((session, found))
            aggregate = self._merger(key, aggregate, found)
            start, end = min(start, session.window.start), max(end, session.window.end)
        if end < close_time:
            self.context.drop(self.name, "expired window")
        else:
            if start != end or start != timestamp:
                for session, found in merged:
                    self._update(key, session.window, None, found, timestamp, headers)
            self._update(key, Window(start, end), self._aggregator(key, value, aggregate), None, timestamp, headers)
        if self._on_close and self._exact:
            self._emit_closed(close_time, headers)

    def _update(self, key: Any, window: Window, new: Any, old: Any, timestamp: int, headers: Headers) -> None:
        self.store.update(key, window, new, timestamp, headers)
        if not self._cached and not self._on_close:
            # Kafka creates a new record here, without the input's headers.
            self.forward(Windowed(key, window), Change(new, old if self.sends_old else None), window.end, ())

    def _emit_closed(self, close_time: int, headers: Headers) -> None:
        clock = self._clock
        if not clock.is_due(close_time, self.context.monotonic_ms):
            return
        first, last = max(0, clock.closed_until), close_time - 1
        if last >= 0 and first <= last:
            for session, found in self.store.find_ended(first, last):
                self.forward(session, Change(found), session.window.end, headers if self._exact else ())
            clock.closed_until = close_time
