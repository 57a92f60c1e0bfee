"""What the graph-building modules share: the output of a step, and the choice of its store."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

from ottla.streams.dsl.plan import Plan, PlanNode
from ottla.streams.operators.node import TableNode
from ottla.streams.options import Materialized
from ottla.streams.serdes import Serde
from ottla.streams.stores.builders import StoreBuilder, timestamped_key_value_store, versioned_key_value_store


@dataclass(slots=True, eq=False)
class Flow:
    """The records that leave a step of the plan. Source: Kafka's AbstractStream."""

    plan: Plan
    name: str
    """The node that emits the records."""
    step: PlanNode
    sources: frozenset[str]
    """The source nodes whose topics must be co-partitioned with those of a join's other side."""
    key_serde: Serde[Any] | None = None
    value_serde: Serde[Any] | None = None
    needs_repartition: bool = False
    """The keys may have changed, so the records of one key may be in any partition."""
    repartition: PlanNode | None = field(default=None, init=False)
    """The last repartition step that was added for this flow. Later joins or aggregations may reuse it."""

    def then(self, step: PlanNode, **changes: Any) -> Flow:
        """Add a step that reads this flow, and return its output."""
        self.plan.add(step, self.step)
        return replace(self, name=step.name, step=step, **changes)

    def copartition(self, other: Flow) -> frozenset[str]:
        """Require equal partition counts for the sources of both flows. Returns all of those sources."""
        sources = self.sources | other.sources
        self.plan.topology.copartitioned.append(set(sources))
        return sources


class Table(NamedTuple):
    """A flow of `Change`s, and the operator that maintains the table."""

    flow: Flow
    operator: TableNode
    queryable_store_name: str | None = None


class Store(NamedTuple):
    """The store of an operator."""

    name: str
    is_named: bool
    """The user named the store, so it is queryable and is always created."""
    options: Materialized[Any, Any]

    @property
    def queryable_name(self) -> str | None:
        return self.name if self.is_named else None

    def window_options(self) -> Materialized[Any, Any]:
        """The options for a window or session store. Raises ValueError if they set `ttl_ms`."""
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
    """Resolve `materialized`: generate a name if it has none, and default to the given serdes."""
    options = (materialized or Materialized()).with_defaults(key_serde, value_serde)
    if options.name is not None:
        return Store(options.name, True, options)
    name = plan.new_store_name(prefix)
    plan.note_generated(store=name, changelog=f"{name}-changelog" if options.logging else None)
    return Store(name, False, replace(options, name=name))
