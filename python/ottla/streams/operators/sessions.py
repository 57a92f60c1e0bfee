"""Aggregations over session windows. Source: Kafka's KStreamSessionWindowAggregate."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from ottla.streams.core.context import TaskContext
from ottla.streams.operators.node import SessionView, TableNode, View
from ottla.streams.operators.windowed import EmitClock
from ottla.streams.records import NO_TIMESTAMP, Change, Headers
from ottla.streams.stores.changes import Changes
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

    def _flushed(self, changes: Changes) -> None:
        super()._flushed(changes._replace(headers=[()] * len(changes.keys)) if self._loses_headers else changes)

    def process(self, key: Any, value: Any, timestamp: int, headers: Headers) -> None:
        if key is None:
            self.context.drop(self.name, "null key")
            return
        if timestamp > self.stream_time:  # noqa: PLR1730  # calling max() is several times slower
            self.stream_time = timestamp
        store, close_time = self.store, self.stream_time - self._close_ms
        if self._on_close and not self._exact:
            self._emit_closed(close_time, headers)
        merged = []
        start = end = timestamp
        aggregate = self._initializer()
        earliest_end = timestamp - self._gap
        if not self._exact and earliest_end <= (expired := self.stream_time - store.retention_ms):
            earliest_end = expired + 1  # the cache may still hold an expired session
        data = store.key_serde.serialize(key)
        for last, first, content in store.find_serialized(data, earliest_end, timestamp + self._gap):
            merged.append((first, last, found := store.value_serde.deserialize(content)))
            aggregate = self._merger(key, aggregate, found)
            start, end = first if first < start else start, last if last > end else end
        if end < close_time:
            self.context.drop(self.name, "expired window")
        else:
            forwards = not (self._cached or self._on_close)
            if start != end or start != timestamp:
                for first, last, found in merged:
                    store.put_serialized(data, first, last, None, timestamp, headers)
                    if forwards:
                        self._forward(key, Window(first, last), None, found)
            new = self._aggregator(key, value, aggregate)
            content = None if new is None else store.value_serde.serialize(new)
            store.put_serialized(data, start, end, content, timestamp, headers)
            if forwards:
                self._forward(key, Window(start, end), new, None)
        if self._on_close and self._exact:
            self._emit_closed(close_time, headers)

    def _forward(self, key: Any, window: Window, new: Any, old: Any) -> None:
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
