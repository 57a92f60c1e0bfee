"""Aggregations over windows of a fixed number of records. Kafka Streams has no equivalent."""

from __future__ import annotations

from collections.abc import Callable
from struct import Struct
from typing import Any, Final, NamedTuple

from ottla.streams.core.context import TaskContext
from ottla.streams.errors import StreamsError
from ottla.streams.operators.node import Getter, StoreView, TableNode, View
from ottla.streams.records import Change, Headers, ValueAndTimestamp
from ottla.streams.serdes import Serde
from ottla.streams.stores.builders import StoreBuilder, StoreSetup
from ottla.streams.stores.typed import KeyValueStore, StateStore
from ottla.streams.windows import CountWindows, Window, Windowed

_NUMBER: Final = Struct(">q")
_OPEN: Final = Struct(">qqi")


class CountedWindows(NamedTuple):
    """The stored state of one key."""

    number: int
    """The number of the key's next record."""
    open: dict[int, ValueAndTimestamp[Any]]
    """The aggregates of the incomplete windows, by the number of their first record."""


def counted_windows(inner: Serde[Any]) -> Serde[CountedWindows]:
    def serialize(state: CountedWindows) -> bytes:
        parts = [_NUMBER.pack(state.number)]
        for start, (value, timestamp, _) in state.open.items():
            data = b"" if value is None else inner.serialize(value)
            parts += [_OPEN.pack(start, timestamp, -1 if value is None else len(data)), data]
        return b"".join(parts)

    def deserialize(data: bytes) -> CountedWindows:
        state = CountedWindows(_NUMBER.unpack_from(data)[0], {})
        position = _NUMBER.size
        while position < len(data):
            start, timestamp, size = _OPEN.unpack_from(data, position)
            begin, position = position + _OPEN.size, position + _OPEN.size + max(size, 0)
            value = None if size < 0 else inner.deserialize(data[begin:position])
            state.open[start] = ValueAndTimestamp(value, timestamp)
        return state

    return Serde(serialize, deserialize)


def counting_store(
    name: str, key_serde: Serde[Any] | None, value_serde: Serde[Any] | None, *, logging: bool
) -> StoreBuilder:
    """The store of a `CountAggregate`."""

    def build(setup: StoreSetup) -> StateStore:
        values = counted_windows(setup.value_serde(value_serde))
        return KeyValueStore(
            name,
            setup.engines.key_values(name),
            setup.key_serde(key_serde),
            values,
            context=setup.context,
            log=setup.log,
        )

    return StoreBuilder(name=name, build=build, logging=logging)


class _CountGetter:
    """Looks up incomplete windows. Complete ones are no longer stored."""

    __slots__ = ("_store",)

    versioned = False

    def __init__(self, store: KeyValueStore[Any, CountedWindows]) -> None:
        self._store = store

    def get(self, key: Windowed[Any]) -> ValueAndTimestamp[Any] | None:
        state = self._store.get(key.key)
        found = None if state is None else state.open.get(key.window.start)
        return None if found is None or found.value is None else found

    def get_as_of(self, key: Any, timestamp: int) -> ValueAndTimestamp[Any] | None:
        raise StreamsError("a windowed table has no history")


class _CountView(StoreView):
    __slots__ = ()

    def open(self, context: TaskContext, node: str) -> Getter:
        return _CountGetter(context.store(self._name, node))


class CountAggregate(TableNode):
    """Numbers the records of each key, and adds each record to the windows that include its number."""

    __slots__ = ("_aggregator", "_initializer", "_on_close", "_store", "_windows")

    def __init__(
        self,
        windows: CountWindows,
        store_name: str,
        initializer: Callable[[], Any],
        aggregator: Callable[[Any, Any, Any], Any],
        *,
        on_close: bool,
    ) -> None:
        super().__init__(store_name)
        self._windows = windows
        self._initializer = initializer
        self._aggregator = aggregator
        self._on_close = on_close

    def view(self) -> View:
        assert self.store_name is not None
        return _CountView(self.store_name)

    def origins(self) -> list[TableNode]:
        raise StreamsError(
            f"{self.name} does not keep its complete count windows, so another table cannot be joined with them. Call "
            "to_stream().to_table() first",
            node=self.name,
        )

    def open(self, context: TaskContext) -> None:
        super().open(context)
        assert self.store_name is not None
        self._store: KeyValueStore[Any, CountedWindows] = context.store(self.store_name, self.name)

    def process(self, key: Any, value: Any, timestamp: int, headers: Headers) -> None:
        if key is None or value is None:
            self.context.drop(self.name, "null key or value")
            return
        size, advance = self._windows.size, self._windows.advance
        number, windows = self._store.get(key) or CountedWindows(0, {})
        if number % advance == 0:
            windows[number] = ValueAndTimestamp(None, timestamp)
        results = []
        olds = self._store.get(key) if self.sends_old and not self._on_close else None  # the aggregator may mutate
        for start, before in list(windows.items()):
            new = self._aggregator(key, value, self._initializer() if before.value is None else before.value)
            latest = max(timestamp, before.timestamp)
            is_full = number + 1 == start + size
            if is_full:
                del windows[start]
            else:
                windows[start] = ValueAndTimestamp(new, latest)
            if is_full or not self._on_close:
                old = olds.open[start].value if olds is not None and start in olds.open else None
                results.append((Windowed(key, Window(start, start + size)), Change(new, old), latest))
        self._store.put(key, CountedWindows(number + 1, windows))
        for windowed, change, latest in results:
            self.forward(windowed, change, latest, headers)
