"""Primary-key joins of two tables.

Source: Kafka's KTableKTableInnerJoin, KTableKTableLeftJoin, KTableKTableRightJoin, KTableKTableOuterJoin and
KTableKTableJoinMerger.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Literal, TypeAlias

from ottla.streams.core.context import TaskContext
from ottla.streams.errors import StreamsError
from ottla.streams.operators.node import Getter, StoredTable, StoreView, TableNode, View
from ottla.streams.records import Change, Headers, ValueAndTimestamp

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


class TableJoin(TableNode):
    """One side of the join. It joins its changes with the other side's current value.

    Args:
        join: Takes this side's value and the other side's value.
    """

    __slots__ = ("_getter", "_join", "_other", "_other_view", "_side", "_this", "_this_view", "versioned")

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
            return
        side, join = self._side, self._join
        found = self._getter.get(key)
        if found is None:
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
        old = join(value.old, other) if self.sends_old and (value.old is not None or without) else None
        self.forward(key, Change(new, old, value.is_latest), timestamp, headers)


class JoinMerge(StoredTable):
    """Merges the results of both sides."""

    __slots__ = ("_other", "_this")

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

    def process(self, key: Any, value: Change, timestamp: int, headers: Headers) -> None:
        if self.store_name is not None:
            self._update(key, value.new, value.old, timestamp, timestamp, headers)
        elif self.sends_old:
            self.forward(key, value, timestamp, headers)
        else:
            self.forward(key, Change(value.new, None, value.is_latest), timestamp, headers)
