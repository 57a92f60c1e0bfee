"""What streams, tables and groups share: where they are in the plan, and how stores are chosen for them."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import Any, Generic, NamedTuple, TypeVar

from ottla.streams.dsl.plan import Plan, PlanNode
from ottla.streams.options import Materialized
from ottla.streams.serdes import Serde
from ottla.streams.stores.builders import StoreBuilder, timestamped_key_value_store, versioned_key_value_store

K = TypeVar("K")
V = TypeVar("V")


class Place(NamedTuple):
    """Where a stream, a table or a group is in the plan, and what is known of its records."""

    plan: Plan
    name: str
    """Of the node that its records come from."""
    step: PlanNode
    sources: frozenset[str]
    """The sources whose topics need the same number of partitions as those of what it is joined with."""
    key_serde: Serde[Any] | None = None
    value_serde: Serde[Any] | None = None


class Flow(Generic[K, V]):
    """Base of streams, tables and groups."""

    __slots__ = ("_at",)

    def __init__(self, at: Place) -> None:
        self._at = at

    def _copartition(self, others: Iterable[Flow[Any, Any]]) -> frozenset[str]:
        """Demand the same number of partitions. Returns all sources."""
        sources = self._at.sources.union(*(other._at.sources for other in others))
        self._at.plan.topology.copartitioned.append(set(sources))
        return sources


class Store(NamedTuple):
    """The store of an operator."""

    name: str
    is_named: bool
    """By the user: it can be queried, and is there whether anything needs it or not."""
    options: Materialized[Any, Any]

    def window_options(self) -> Materialized[Any, Any]:
        """The options, for a store of windows or sessions. Raises ValueError."""
        if self.options.ttl_ms is not None:
            raise ValueError(f"store {self.name}: windows take retention_ms, not ttl_ms")
        return self.options

    def key_values(self) -> StoreBuilder:
        options = self.options
        if options.history_retention_ms is not None:
            store = versioned_key_value_store(
                self.name, options.history_retention_ms, options.key_serde, options.value_serde, logging=options.logging
            )
        else:
            store = timestamped_key_value_store(
                self.name,
                options.key_serde,
                options.value_serde,
                headers=None,
                ttl_ms=options.ttl_ms,
                caching=options.caching,
                logging=options.logging,
            )
        store.log_config, store.in_memory = options.log_config, options.in_memory
        return store


def choose_store(
    plan: Plan,
    materialized: Materialized[Any, Any] | None,
    prefix: str,
    key_serde: Serde[Any] | None = None,
    value_serde: Serde[Any] | None = None,
) -> Store:
    """The store as described, with a generated name if it has none.

    The serdes are those to be taken if none are given.
    """
    options = (materialized or Materialized()).with_defaults(key_serde, value_serde)
    if options.name is not None:
        return Store(options.name, True, options)
    name = plan.new_store_name(prefix)
    plan.note_generated(store=name, changelog=f"{name}-changelog" if options.logging else None)
    return Store(name, False, replace(options, name=name))
