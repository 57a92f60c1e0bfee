"""Aggregations without windows. Source: Kafka's KStreamAggregate, KStreamReduce and KTableAggregate."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from ottla.streams.core.context import TaskContext
from ottla.streams.errors import StreamsError
from ottla.streams.operators.node import Run, StoredTable
from ottla.streams.records import Change, Headers


class _Aggregate(StoredTable):
    """The base of aggregations without windows."""

    __slots__ = ("_reads_old",)

    def open(self, context: TaskContext) -> None:
        super().open(context)
        self._reads_old = self.sends_old and not self._cached and "old-aggregate" not in context.config._kafka_exact

    def _stored(self, key: Any) -> Any:
        """The old value to forward. A function may have changed its argument, which may be an initial value."""
        found = self.store.get(key)
        return None if found is None else found.value


class StreamAggregate(_Aggregate):
    """Updates the aggregate of each record's key."""

    __slots__ = ("_aggregator", "_in_cache", "_initializer")

    def __init__(
        self, store_name: str, initializer: Callable[[], Any], aggregator: Callable[[Any, Any, Any], Any]
    ) -> None:
        super().__init__(store_name)
        self._initializer = initializer
        self._aggregator = aggregator

    def open(self, context: TaskContext) -> None:
        super().open(context)
        functions = self._initializer, self._aggregator, self._drop
        self._in_cache = self.store.cached_aggregator(*functions) if self._cached else None

    def _drop(self, key: Any, value: Any, timestamp: int, headers: Headers) -> None:
        self.context.drop(self.name, "null key or value")

    def process_run(self, records: Run) -> None:
        (self._in_cache or super().process_run)(records)

    def process(self, key: Any, value: Any, timestamp: int, headers: Headers) -> None:
        if (in_cache := self._in_cache) is not None:
            in_cache(((key, value, timestamp, headers),))
            return
        if key is None or value is None:
            self._drop(key, value, timestamp, headers)
            return
        found = self.store.get(key)
        if found is None:
            old, new_timestamp = self._initializer(), timestamp
        else:
            old, new_timestamp = found.value, found.timestamp
            if timestamp > new_timestamp:  # noqa: PLR1730  # calling max() is several times slower
                new_timestamp = timestamp
        new = self._aggregator(key, value, old)
        self._update(key, new, self._stored(key) if self._reads_old else old, new_timestamp, timestamp, headers)


class StreamReduce(_Aggregate):
    """An aggregation whose initial value is the first value of the key."""

    __slots__ = ("_reducer",)

    def __init__(self, store_name: str, reducer: Callable[[Any, Any], Any]) -> None:
        super().__init__(store_name)
        self._reducer = reducer

    def process(self, key: Any, value: Any, timestamp: int, headers: Headers) -> None:
        if key is None or value is None:
            self.context.drop(self.name, "null key or value")
            return
        found = self.store.get(key)
        if found is None:
            self._update(key, value, None, timestamp, timestamp, headers)
        else:
            new = self._reducer(found.value, value)
            old = self._stored(key) if self._reads_old else found.value
            self._update(key, new, old, max(timestamp, found.timestamp), timestamp, headers)


class TableAggregate(_Aggregate):
    """For each change of a grouped table, subtracts the old value from the aggregate and adds the new one."""

    __slots__ = ("_adder", "_initializer", "_subtractor")

    def __init__(
        self,
        store_name: str,
        initializer: Callable[[], Any],
        adder: Callable[[Any, Any, Any], Any],
        subtractor: Callable[[Any, Any, Any], Any],
    ) -> None:
        super().__init__(store_name)
        self._initializer = initializer
        self._adder = adder
        self._subtractor = subtractor

    def process(self, key: Any, value: Change, timestamp: int, headers: Headers) -> None:
        if key is None:
            raise StreamsError(f"the key of a grouped table must not be null (store {self.store_name})", node=self.name)
        found = self.store.get(key)
        old = new = None if found is None else found.value
        new_timestamp = timestamp
        if value.old is not None and found is not None:
            new = self._subtractor(key, value.old, old)
            new_timestamp = max(timestamp, found.timestamp)
        if value.new is not None:
            new = self._adder(key, value.new, self._initializer() if new is None else new)
            if found is not None:
                new_timestamp = max(timestamp, found.timestamp)
        self._update(key, new, self._stored(key) if self._reads_old else old, new_timestamp, timestamp, headers)
