"""Keeps windows for as long as another input can still need them.

A window store expires rows by its own clock. That is too early if its windows are joined with those of another
aggregation, or if several streams share it in a cogroup, because each of those has a separate clock. Such stores expire
their rows by the slowest clock instead, and only at commits, when no cache holds back an older update. A table without
windows may refer to any window, so it counts as an input that is silent.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final

from ottla.streams.operators.foreign_key import ForeignTableJoin, SubscriptionSend
from ottla.streams.operators.node import Node
from ottla.streams.operators.table import CogroupMerge, Suppress
from ottla.streams.operators.table_join import JoinMerge
from ottla.streams.stores.windowed import SessionStore, WindowStore
from ottla.streams.topology import united
from ottla.streams.windows import MAX_TIME

LAG_MS_MAX: Final = 86_400_000
"""How far one input may lag in stream time. Beyond this its updates are late, which bounds the state."""


def _has_windows(node: Node) -> bool:
    return hasattr(node, "has_emitted")


class WindowExpiry:
    """The windowed aggregations and other inputs of the same joins or cogroups, and the `suppress` steps in between."""

    def __init__(self, nodes: list[Any], stores: list[Any]) -> None:
        self._aggregations = [node for node in nodes if _has_windows(node)]
        self._suppressions = [node for node in nodes if isinstance(node, Suppress)]
        self._has_other_input = len(self._aggregations) + len(self._suppressions) < len(nodes)
        self._stores, self._retention_ms = stores, max(store.retention_ms for store in stores)
        for store in stores:  # the clocks are unknown until the stores are restored
            store.keep_from(-MAX_TIME, LAG_MS_MAX + self._retention_ms + 2)

    def advance(self) -> None:
        """Expire what no input needs any longer. The caches must be empty."""
        oldest = max(node.stream_time for node in self._aggregations) - LAG_MS_MAX
        times = [node.stream_time for node in self._aggregations] + [node.earliest for node in self._suppressions]
        needed = oldest if self._has_other_input else max(min(times), oldest)
        for store in self._stores:
            store.keep_from(needed - self._retention_ms - 1, MAX_TIME)
        for node in self._aggregations:
            if any(other is not node and other.store is node.store for other in self._aggregations):
                node.stream_time = max(node.stream_time, oldest)


def window_expiries(nodes: Iterable[Node], stores: dict[tuple[str, str], Any]) -> list[WindowExpiry]:
    """Group the nodes of a task. `stores` has the connected stores by (node, store)."""
    windowed = {node: store for (node, _), store in stores.items() if isinstance(store, WindowStore | SessionStore)}
    by_name = {node.name: node for node in nodes}

    def upstream(node: Node) -> Iterator[str]:
        if _has_windows(node) or not node.parents or isinstance(node, Suppress | SubscriptionSend | ForeignTableJoin):
            yield node.name
        for parent in () if _has_windows(node) else node.parents:
            yield from upstream(parent)

    found, kinds = [], (JoinMerge, CogroupMerge, SubscriptionSend, ForeignTableJoin)
    for names in united(set(upstream(node)) for node in by_name.values() if isinstance(node, kinds)):
        group = [by_name[name] for name in sorted(names)]
        if own := [windowed[node.name] for node in group if _has_windows(node)]:
            found.append(WindowExpiry(group, own))
    return found
