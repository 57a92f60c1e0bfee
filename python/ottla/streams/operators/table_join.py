"""Primary-key joins of two tables.

Each side joins its changes with the other side's current value, and computes its former result in the same way. That is
right only if the other side has forwarded that value. Otherwise the change waits for the other side's, and both give
one result. This happens if a cache holds the other value, or if one update reaches both sides. No change waits beyond
a commit, so the join needs no store.

Source: Kafka's KTableKTableInnerJoin, KTableKTableLeftJoin, KTableKTableRightJoin, KTableKTableOuterJoin and
KTableKTableJoinMerger.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from dataclasses import dataclass
from typing import Any, Literal, TypeAlias

from ottla.streams.core.context import TaskContext
from ottla.streams.core.error_handling import handle_former_value_error
from ottla.streams.errors import StreamsError
from ottla.streams.operators.batched import BufferingNode
from ottla.streams.operators.node import Getter, StoredTable, StoreView, TableNode, View, is_pending
from ottla.streams.records import Change, Headers, ValueAndTimestamp
from ottla.streams.windows import Windowed

Side: TypeAlias = Literal["inner", "left", "right", "outer"]
"""The role of one side. "left" and "right" are the two sides of a left join."""


class _JoinGetter:
    __slots__ = ("_join", "_other", "_side", "_this")

    versioned = False

    def __init__(self, this: Getter, other: Getter, side: Side, join: Callable[[Any, Any], Any]) -> None:
        self._this = this
        self._other = other
        self._side = side
        self._join = join

    def get(self, key: Any) -> ValueAndTimestamp[Any] | None:
        this = self._this.get(key)
        if this is None and self._side in ("inner", "left"):
            return None
        other = self._other.get(key)
        if other is None and (this is None or self._side in ("inner", "right")):
            return None
        value = self._join(None if this is None else this.value, None if other is None else other.value)
        timestamp = max(found.timestamp for found in (this, other) if found is not None)
        return None if value is None else ValueAndTimestamp(value, timestamp)

    def get_as_of(self, key: Any, timestamp: int) -> ValueAndTimestamp[Any] | None:
        raise StreamsError("a join of two tables has no history")


class _JoinView:
    __slots__ = ("_join", "_other", "_side", "_this")

    def __init__(self, this: View, other: View, side: Side, join: Callable[[Any, Any], Any]) -> None:
        self._this = this
        self._other = other
        self._side = side
        self._join = join

    def store_names(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys(self._this.store_names() + self._other.store_names()))

    def open(self, context: TaskContext, node: str) -> Getter:
        return _JoinGetter(self._this.open(context, node), self._other.open(context, node), self._side, self._join)


@dataclass(slots=True)
class _Waiting:
    """The changes of one key since the join's last result for it."""

    key: Any
    changes: dict[TableJoin, Change]
    timestamp: int
    headers: Headers
    source: Any


class TableJoin(TableNode):
    """One side of the join. It joins its changes with the other side's current value.

    Args:
        join: Takes this side's value and the other side's value.
    """

    __slots__ = (
        "_getter",
        "_join",
        "_other",
        "_other_view",
        "_side",
        "_this",
        "_this_view",
        "merge",
        "other_origins",
        "versioned",
    )

    merge: JoinMerge
    other_origins: list[TableNode]

    def __init__(self, this: TableNode, other: TableNode, side: Side, join: Callable[[Any, Any], Any]) -> None:
        super().__init__(None)
        self._this, self._this_view = this, this.view()
        self._other, self._other_view = other, other.view()
        self._side = side
        self._join = join
        self.versioned = False
        """Whether this side's table is versioned."""

    def send_old(self, *, force: bool) -> bool:
        self._this.send_old(force=True)
        self._other.send_old(force=True)
        self.sends_old = True
        return True

    def view(self) -> View:
        return _JoinView(self._this_view, self._other_view, self._side, self._join)

    def open(self, context: TaskContext) -> None:
        super().open(context)
        self._getter = self._other_view.open(context, self.name)

    def process(self, key: Any, value: Change, timestamp: int, headers: Headers) -> None:
        if key is None or (self.versioned and not value.is_latest):
            self.context.drop(self.name, "null key" if key is None else "not the latest version")
        elif self.merge.has_shared_input or self.merge.is_waiting(key) or is_pending(self.other_origins, key):
            self.merge.postpone(self, key, value, timestamp, headers)
        else:
            self.join_change(key, value, timestamp, headers)

    def join_both(self, key: Any, changes: tuple[Change, Change], timestamp: int, headers: Headers) -> None:
        """Forward one result for a change of the first side, which this is, and one of the second."""
        this, other = changes
        new = self._result(this.new, other.new)
        old = None
        try:
            old = self._result(this.old, other.old) if self.sends_old else None
        except Exception as error:
            handle_former_value_error(self, new, error)
        if new is not None or old is not None or not self.sends_old:
            self.forward(key, Change(new, old, this.is_latest and other.is_latest), timestamp, headers)

    def _result(self, this: Any, other: Any) -> Any:
        if this is None:
            return self._join(None, other) if other is not None and self._side == "outer" else None
        return None if other is None and self._side == "inner" else self._join(this, other)

    def join_change(self, key: Any, value: Change, timestamp: int, headers: Headers) -> None:
        """Forward the result for a change of this side alone."""
        side, join = self._side, self._join
        found = self._getter.get(key)
        if found is None:
            if type(key) is Windowed and any(origin.has_expired(key) for origin in self.other_origins):
                self.context.drop(self.name, "expired window")
                return
            if side in ("inner", "right") or (value.new is None and value.old is None):
                return
            other = None
        else:
            other = found.value
            timestamp = max(timestamp, found.timestamp)
        # Whether the join has a result without a value on this side. A right join needs only the other side's value,
        # and an outer join needs a value on either side.
        without = side == "right" or (side == "outer" and found is not None)
        new = join(value.new, other) if value.new is not None or without else None
        old = None
        if self.sends_old and (value.old is not None or without):
            again = None if found is None else self._getter.get(key)  # the joiner may have changed `other`
            try:
                old = join(value.old, None if again is None else again.value)
            except Exception as error:
                handle_former_value_error(self, new, error)
        self.forward(key, Change(new, old, value.is_latest), timestamp, headers)


class JoinMerge(StoredTable, BufferingNode):
    """Merges the results of both sides, and keeps their waiting changes."""

    __slots__ = ("_changed", "_identify", "_other", "_this", "_waiting", "has_shared_input")

    def __init__(self, this: TableJoin, other: TableJoin, store_name: str | None) -> None:
        super().__init__(store_name)
        self._this = this
        self._other = other

    def send_old(self, *, force: bool) -> bool:
        self._this.send_old(force=True)
        self._other.send_old(force=True)
        self.sends_old = True
        return True

    def view(self) -> View:
        return self._this.view() if self.store_name is None else StoreView(self.store_name)

    def open(self, context: TaskContext) -> None:
        super().open(context)
        self._waiting: dict[Hashable, _Waiting] = {}
        self._changed: list[Hashable] = []
        """The waiting keys that have changed since `advance`."""
        is_exact = "table-join" in context.config._kafka_exact
        for side, other in (self.parents, reversed(self.parents)):
            side.merge, side.other_origins = self, [] if is_exact else other.parents[0].origins()
        self._identify = self.parents[0].parents[0].origins()[0].identify
        self.has_shared_input = any(not side.ancestors().isdisjoint(side.other_origins) for side in self.parents)
        """Whether one side may get an update while the other side has stored it, and is yet to forward it."""

    def origins(self) -> list[TableNode]:
        if self.store_name is not None:
            return [self]
        return list(dict.fromkeys([*(each for side in self.parents for each in side.parents[0].origins()), self]))

    def is_pending(self, key: Any) -> bool:
        return self.is_waiting(key) if self.store_name is None else super().is_pending(key)

    def is_waiting(self, key: Any) -> bool:
        return bool(self._waiting) and self._identify(key) in self._waiting

    def postpone(self, side: TableJoin, key: Any, change: Change, timestamp: int, headers: Headers) -> None:
        """Add a change to those of its key, and join them unless they have to wait."""
        name, changes = self._identify(key), {side: change}
        if (before := self._waiting.pop(name, None)) is not None:
            if side in before.changes:
                changes[side] = change._replace(old=before.changes[side].old)
            changes, timestamp = before.changes | changes, max(timestamp, before.timestamp)
        self._waiting[name] = _Waiting(key, changes, timestamp, headers, self.context.source)
        if self.has_shared_input:
            self._changed.append(name)
        else:
            self._join(name)

    def advance(self) -> None:
        """With a shared input, the task calls this after each record."""
        if self._changed:
            changed, self._changed = self._changed, []
            for name in changed:
                self._join(name)

    def finish(self) -> None:
        self._changed = list(self._waiting)
        self.advance()

    def _join(self, name: Hashable) -> None:
        if (waiting := self._waiting.get(name)) is None:
            return
        key, changes = waiting.key, waiting.changes
        value: object
        if len(changes) == 2:
            side, second = self.parents
            step, value = side.join_both, (changes[side], changes[second])
        else:
            ((side, value),) = changes.items()
            if is_pending(side.other_origins, key):
                return
            step = side.join_change
        del self._waiting[name]
        self._resume(side, waiting.source, step, key, value, waiting.timestamp, waiting.headers)

    def process(self, key: Any, value: Change, timestamp: int, headers: Headers) -> None:
        if self.store_name is not None:
            self._update(key, value.new, value.old, timestamp, timestamp, headers)
        elif self.sends_old:
            self.forward(key, value, timestamp, headers)
        else:
            self.forward(key, Change(value.new, None, value.is_latest), timestamp, headers)
