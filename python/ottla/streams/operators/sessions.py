"""Aggregations over session windows. Source: Kafka's KStreamSessionWindowAggregate."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping
from typing import Any

from ottla.streams.core.context import TaskContext
from ottla.streams.operators.node import Run, SessionView, TableNode, View
from ottla.streams.operators.windowed import EmitClock
from ottla.streams.records import NO_TIMESTAMP, Change, Headers
from ottla.streams.stores.changes import Changes
from ottla.streams.windows import MAX_TIME, SessionWindows, Window, Windowed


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
        "_open",
        "_sees_expired",
        "is_final",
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
        self.is_final = on_close
        """Whether a closed session has been emitted as a final result, so that no record may extend it."""

    def view(self) -> View:
        assert self.store_name is not None
        return SessionView(self.store_name)

    def open(self, context: TaskContext) -> None:
        super().open(context)
        assert self.store_name is not None
        self.stream_time = NO_TIMESTAMP
        exact = context.config._kafka_exact
        self._exact, self._sees_expired = "window-close" in exact, "late-session" in exact
        self.is_final &= "final-once" not in exact
        self._loses_headers = "store-headers" in exact and context.config.keeps_headers
        self._clock = EmitClock(context)
        self._open: dict[bytes, tuple[bytes, int, int]] = {}
        """The cache keys of sessions that are the last of their keys, and have not left the cache yet."""
        self.store = context.store(self.store_name, self.name)
        self._cached = not self._on_close and self.store.on_flush(self._flushed, send_old=self.sends_old)

    def identify(self, key: Windowed[Any]) -> Hashable:
        return self.store.key_serde.serialize(key.key), key.window.end, key.window.start

    def has_emitted(self, window: Window) -> bool:
        """False for a session whose only result is still to come."""
        return not self._on_close or window.end < self._clock.closed_until

    def has_expired(self, key: Windowed[Any]) -> bool:
        return bool(key.window.end < self.store.kept_from)

    def times(self) -> dict[str, int]:
        return super().times() | {"closed": self._clock.closed_until}

    def stored_times(self) -> dict[str, int]:
        time = max((session.window.end for session, _ in self.store.find_ended(0, MAX_TIME)), default=NO_TIMESTAMP)
        return {"time": time, "closed": time - self._close_ms if self._on_close else NO_TIMESTAMP}

    def restore_times(self, times: Mapping[str, int]) -> None:
        super().restore_times(times)
        self._clock.closed_until = max(self._clock.closed_until, times.get("closed", NO_TIMESTAMP))

    def _flushed(self, changes: Changes) -> None:
        self._open.clear()
        super()._flushed(changes._replace(headers=[()] * len(changes.keys)) if self._loses_headers else changes)

    def process_run(self, records: Run) -> None:
        """A record that follows an open session extends it, without a search for other sessions or a delete."""
        if not self._cached or self.is_final or (cache := self.store.light_cache()) is None:
            super().process_run(records)
            return
        store, sessions, entries, gap = self.store, self._open, cache.entries, self._gap
        write_key, read, write = store.key_serde.serialize, store.value_serde.deserialize, store.value_serde.serialize
        initializer, aggregator, merger = self._initializer, self._aggregator, self._merger
        for key, value, timestamp, headers in records:
            if key is None or headers or timestamp < self.stream_time - gap:
                self.process(key, value, timestamp, headers)
                continue
            if (old_key := sessions.get(data := write_key(key))) is None or not 0 <= timestamp - old_key[1] <= gap:
                if (start := self._merge(key, data, value, timestamp, headers)) is not None and store.is_last(
                    data, start, timestamp
                ):
                    sessions[data] = (data, timestamp, start)
                continue
            if timestamp > self.stream_time:  # noqa: PLR1730  # calling max() is several times slower
                self.stream_time = timestamp
            old = entries[old_key][0]
            new = aggregator(key, value, merger(key, initializer(), read(old)))
            if new is not None and len(content := write(new)) == len(old):
                sessions[data] = new_key = (data, timestamp, old_key[2])
                cache.extend_last_window(old_key, new_key, content, timestamp)
            else:
                del sessions[data]
                store.put_serialized(data, old_key[2], old_key[1], None, timestamp, headers)
                store.put_serialized(data, old_key[2], timestamp, None if new is None else content, timestamp, headers)

    def process(self, key: Any, value: Any, timestamp: int, headers: Headers) -> None:
        if key is None:
            self.context.drop(self.name, "null key")
        else:
            self._merge(key, self.store.key_serde.serialize(key), value, timestamp, headers)

    def _merge(self, key: Any, data: bytes, value: Any, timestamp: int, headers: Headers) -> int | None:
        """Process a record with the serialized key `data`. Returns its session's start, if the record is its last."""
        self._open.pop(data, None)
        store, read = self.store, self.store.value_serde.deserialize
        stream_time = timestamp if timestamp > self.stream_time else self.stream_time  # max() is slower
        close_time, earliest_end = stream_time - self._close_ms, timestamp - self._gap
        if not self._sees_expired and earliest_end <= (expired := stream_time - store.retention_ms):
            earliest_end = expired + 1  # the cache may still hold an expired session
        if self.is_final and earliest_end < close_time:
            earliest_end = close_time
        merged = store.find_serialized(data, earliest_end, timestamp + self._gap)
        start = end = timestamp
        aggregate = self._initializer()
        for last, first, stored in merged:
            aggregate = self._merger(key, aggregate, read(stored))
            start, end = first if first < start else start, last if last > end else end
        new = None if end < close_time else self._aggregator(key, value, aggregate)
        content = None if new is None else store.value_serde.serialize(new)
        if store.check_size is not None:
            store.check_size(data, content)
        # Nothing has changed so far, so a record for which a function raises has no effect.
        self.stream_time = stream_time
        if self._on_close and not self._exact:
            self._emit_closed(close_time, headers)
        if end < close_time:
            self.context.drop(self.name, "expired window")
        else:
            forwards, old = not (self._cached or self._on_close), None
            if start != end:
                for last, first, stored in merged:
                    store.put_serialized(data, first, last, None, timestamp, headers)
                    if forwards:
                        self._forward(key, Window(first, last), None, stored)
            elif merged and "old-aggregate" not in self.context.config._kafka_exact:
                old = merged[0][2]
            store.put_serialized(data, start, end, content, timestamp, headers)
            if forwards:
                self._forward(key, Window(start, end), new, old)
        if self._on_close and self._exact:
            self._emit_closed(close_time, headers)
        return start if content is not None and end == timestamp else None

    def _forward(self, key: Any, window: Window, new: Any, stored: bytes | None) -> None:
        old = self.store.value_serde.deserialize(stored) if self.sends_old and stored is not None else None
        # Kafka creates a new record here, without the input's headers.
        self.forward(Windowed(key, window), Change(new, old), window.end, ())

    def _emit_closed(self, close_time: int, headers: Headers) -> None:
        clock = self._clock
        if not clock.is_due(close_time, self.context.monotonic_ms):
            return
        first, last = max(0, clock.closed_until), close_time - 1
        if last >= 0 and first <= last:
            exact = "triggered-headers" in self.context.config._kafka_exact
            for session, found in self.store.find_ended(first, last):
                self.forward(session, Change(found), session.window.end, headers if exact else ())
            clock.closed_until = close_time
