"""The base classes of nodes: how records are forwarded, and how other nodes look up a table's values."""

from __future__ import annotations

import copy
from collections.abc import Callable, Hashable, Iterable, Mapping
from itertools import repeat
from typing import Any, NamedTuple, Protocol, TypeAlias

from ottla.streams.core.context import TaskContext
from ottla.streams.errors import StreamsError
from ottla.streams.records import NO_TIMESTAMP, Change, Headers, ValueAndTimestamp, VersionedRecord, new_tuple
from ottla.streams.stores.changes import Changes
from ottla.streams.windows import Windowed

Process: TypeAlias = Callable[[Any, Any, int, Headers], None]
Run: TypeAlias = Iterable[tuple[Any, Any, int, Headers]]
"""Consecutive records, as the arguments of `process`. Each is read only after the one before it has been processed."""


class Columns(NamedTuple):
    """A batch of records, with one list for each field."""

    keys: list[Any]
    values: list[Any]
    timestamps: list[int]
    headers: list[Headers]
    sources: list[Any]


def convert_all(convert: Callable[[Any], Any], column: list[Any]) -> list[Any] | None:
    """Serialize or deserialize a column. Returns None on failure, so that the caller retries record by record."""
    try:
        return [None if each is None else convert(each) for each in column]
    except Exception:
        return None


def nothing(key: Any, value: Any, timestamp: int, headers: Headers) -> None:
    """The `forward` of a node without children."""


class Node:
    """A node of a running topology."""

    __slots__ = ("children", "context", "forward", "name", "parents")

    name: str
    parents: list[Any]
    children: list[Node]
    forward: Process
    """Passes a record to all children, in order."""
    context: TaskContext

    def spawn(self, name: str) -> Node:
        """Copy this prototype for one task."""
        node = copy.copy(self)
        node.name = name
        node.children = []
        return node

    def link(self, entry_point: Callable[[Node], Process]) -> None:
        """Set up `forward`. `entry_point` returns the function to call for a child."""
        targets = [entry_point(child) for child in self.children]
        if not targets:
            self.forward = nothing
        elif len(targets) == 1:
            self.forward = targets[0]
        else:

            def forward(key: Any, value: Any, timestamp: int, headers: Headers) -> None:
                for target in targets:
                    target(key, value, timestamp, headers)

            self.forward = forward

    def ancestors(self) -> set[Node]:
        """This node, and those before it in its task."""
        found, pending = set[Node](), [self]
        while pending:
            if (node := pending.pop()) not in found:
                found.add(node)
                pending += node.parents
        return found

    def open(self, context: TaskContext) -> None:
        """Acquire stores and other per-task state. Called once, before the first record."""
        self.context = context

    def close(self) -> None:
        """Called when the task closes."""

    def times(self) -> dict[str, int]:
        """The node's clocks by name, if it has any. They are committed with the input offsets."""
        return {"time": self.stream_time} if hasattr(self, "stream_time") else {}

    def stored_times(self) -> dict[str, int]:
        """The node's `times`, as far as its store shows them. This may read the whole store."""
        return {}

    def restore_times(self, times: Mapping[str, int]) -> None:
        """Continue from the `times` of the task's previous owner."""
        if hasattr(self, "stream_time"):
            self.stream_time = max(self.stream_time, times.get("time", NO_TIMESTAMP))  # type: ignore[has-type, misc]

    def process(self, key: Any, value: Any, timestamp: int, headers: Headers) -> None:
        raise NotImplementedError

    def process_run(self, records: Run) -> None:
        """Like `process` for each record. A node that overrides this saves the calls, and looks up its state once."""
        process = self.process
        for key, value, timestamp, headers in records:
            process(key, value, timestamp, headers)

    def forward_run(self, records: Run) -> None:
        """Like `forward` for each record."""
        if len(self.children) == 1:
            self.children[0].process_run(records)
        else:
            for record in records:
                self.forward(*record)

    def process_columns(self, columns: Columns) -> bool:
        """Process a whole batch. Returns False, having processed nothing, if the node needs single records."""
        return False

    def process_changes(self, changes: Changes) -> bool:
        """Like `process_columns`, for the flush of an upstream cache."""
        return False


class PassThrough(Node):
    """Forwards records unchanged. Used for sources, merges and branches."""

    __slots__ = ()

    def process(self, key: Any, value: Any, timestamp: int, headers: Headers) -> None:
        self.forward(key, value, timestamp, headers)


class Getter(Protocol):
    """Looks up the values of a table from another node. Source: Kafka's KTableValueGetter."""

    versioned: bool

    def get(self, key: Any) -> ValueAndTimestamp[Any] | None: ...

    def get_as_of(self, key: Any, timestamp: int) -> ValueAndTimestamp[Any] | VersionedRecord[Any] | None:
        """The version that was valid at that time. Only for versioned tables."""


class View(Protocol):
    """Creates getters for a table. Source: Kafka's KTableValueGetterSupplier."""

    def store_names(self) -> tuple[str, ...]:
        """The stores that a node must be connected to in order to use the view."""

    def open(self, context: TaskContext, node: str) -> Getter:
        """Create a getter for one node of one task."""


class StoreView:
    """The view of a table that has a key-value store."""

    __slots__ = ("_name",)

    def __init__(self, name: str) -> None:
        self._name = name

    def store_names(self) -> tuple[str, ...]:
        return (self._name,)

    def open(self, context: TaskContext, node: str) -> Getter:
        return context.store(self._name, node)  # type: ignore[no-any-return]


class _WindowGetter:
    """Hides the windows that an aggregation emits on close, until it has done so."""

    __slots__ = ("_has_emitted", "_store")

    versioned = False

    def __init__(self, store: Any, context: TaskContext) -> None:
        self._store = store
        writer = next(node for node in context.nodes.values() if getattr(node, "store_name", None) == store.name)
        self._has_emitted = (lambda _: True) if "table-join" in context.config._kafka_exact else writer.has_emitted

    def get(self, key: Windowed[Any]) -> ValueAndTimestamp[Any] | None:
        if not self._has_emitted(key.window):
            return None
        return self._store.fetch_one(key.key, key.window.start)  # type: ignore[no-any-return]

    def get_as_of(self, key: Any, timestamp: int) -> ValueAndTimestamp[Any] | None:
        raise StreamsError("a windowed table has no history")


class _SessionGetter(_WindowGetter):
    __slots__ = ()

    def get(self, key: Windowed[Any]) -> ValueAndTimestamp[Any] | None:
        value = self._store.fetch_session(key.key, *key.window) if self._has_emitted(key.window) else None
        return None if value is None else ValueAndTimestamp(value, key.window.end)


class WindowView(StoreView):
    """The view of a table that has a window store."""

    __slots__ = ()

    def open(self, context: TaskContext, node: str) -> Getter:
        return _WindowGetter(super().open(context, node), context)


class SessionView(StoreView):
    """The view of a table that has a session store."""

    __slots__ = ()

    def open(self, context: TaskContext, node: str) -> Getter:
        return _SessionGetter(super().open(context, node), context)


class TableNode(Node):
    """A node whose output is a table.

    `sends_old` and `store_name` may change while the topology is built, because downstream operators may need old
    values or a store.
    """

    __slots__ = ("sends_old", "store_name")

    store: Any

    def __init__(self, store_name: str | None) -> None:
        self.store_name = store_name
        self.sends_old = False

    def send_old(self, *, force: bool) -> bool:
        """Enable old values in changes. Without `force`, only if that needs no new store. Returns whether it did."""
        self.sends_old = True
        return True

    def view(self) -> View:
        assert self.store_name is not None
        return StoreView(self.store_name)

    def origins(self) -> list[TableNode]:
        """The nodes whose state `view` reads. A lookup sees their updates before they have forwarded them."""
        return [self] if self.store_name is not None else self.parents[0].origins()

    def identify(self, key: Any) -> Hashable:
        """The key as the store's cache knows it. Only for `origins`."""
        return self.store.key_serde.serialize(key)  # type: ignore[no-any-return]

    def is_pending(self, key: Any) -> bool:
        """Whether it holds back an update of the key, which a later one may cancel. Only for `origins`."""
        return not getattr(self.store, "versioned", False) and self.store.is_cached(self.identify(key))

    def has_expired(self, key: Any) -> bool:
        """Whether its store may have had the key's window, but has dropped it since. Only for `origins`."""
        return False

    def _flushed(self, changes: Changes) -> None:
        """Forward the entries of a flushed cache, each in the context of the input record that caused it."""
        if len(self.children) == 1 and self.children[0].process_changes(changes):
            return
        context, forward, read = self.context, self.forward, changes.value_serde.deserialize
        columns = changes.values, changes.old_values or repeat(None), changes.timestamps, changes.headers
        current = context.source
        try:
            for context.source, key, new, old, timestamp, headers in zip(
                changes.sources, changes.read_keys(), *columns, strict=False
            ):
                change = (None if new is None else read(new), None if old is None else read(old), True)
                forward(key, new_tuple(Change, change), timestamp, headers)
        finally:
            context.source = current


def is_pending(origins: list[TableNode], key: Any) -> bool:
    """Whether a lookup of the key may find a value that its table has not forwarded."""
    for origin in origins:  # noqa: SIM110  # any() is slower
        if origin.is_pending(key):
            return True
    return False


class StoredTable(TableNode):
    """A table node that may write its results to a key-value store. If that has a cache, the cache forwards them."""

    __slots__ = ("_cached", "_keeps_headers", "store")

    def open(self, context: TaskContext) -> None:
        super().open(context)
        self._cached = False
        if self.store_name is not None:
            self.store = context.store(self.store_name, self.name)
            self._cached = self.store.on_flush(self._flushed, send_old=self.sends_old)
            self._keeps_headers = self.store.keeps_headers and "store-headers" not in context.config._kafka_exact
            if not self.store.versioned:
                self.store.on_expired = self._expired

    def _expired(self, key: Any, timestamp: int) -> None:
        """Delete an expired row like any other, so that downstream joins and aggregations are updated."""
        if (found := self.store.get(key)) is not None:
            self._update(key, None, found.value, timestamp, timestamp, ())

    def _update(self, key: Any, new: Any, old: Any, new_timestamp: int, timestamp: int, headers: Headers) -> None:
        """Store a result, and forward it unless the cache will."""
        kept = headers if self._keeps_headers else ()
        valid_to = self.store.update(key, new, new_timestamp, kept, timestamp, headers)
        if valid_to is None:
            self.context.drop(self.name, "older than the history retention")
        elif not self._cached:
            self.forward(
                key, new_tuple(Change, (new, old if self.sends_old else None, valid_to == -1)), new_timestamp, headers
            )
