"""Adds the operators of `KTable` to the plan. Node names, serdes and materialization follow Kafka's KTableImpl."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Generic, Literal, TypeAlias, TypeVar

from ottla.streams.dsl.flow import Flow, Store, Table, choose_store
from ottla.streams.dsl.foreign_key import join_foreign_key
from ottla.streams.dsl.plan import Custom, Step, close_windows, is_versioned
from ottla.streams.errors import TopologyError
from ottla.streams.node_specs import Partitioner
from ottla.streams.operators.node import TableNode, View
from ottla.streams.operators.stateless import ToStream
from ottla.streams.operators.table import Suppress, TableFilter, TableGroupBy, TableMapValues, TableTransformValues
from ottla.streams.operators.table_join import JoinMerge, TableJoin
from ottla.streams.options import Materialized, Suppressed
from ottla.streams.processor import ValueTransformer
from ottla.streams.serdes import Serde
from ottla.streams.stores.buffers import SuppressBuffer
from ottla.streams.stores.builders import StoreBuilder, StoreSetup
from ottla.streams.stores.typed import StateStore
from ottla.streams.topology import Topology

K = TypeVar("K")
V = TypeVar("V")

JoinKind: TypeAlias = Literal["inner", "left", "outer"]


class GlobalKTable(Generic[K, V]):
    """A table that is replicated in full to every instance. Kafka's `GlobalKTable` (KIP-99).

    Create one with `StreamsBuilder.global_table`. `KStream.join` and `KStream.left_join` can look up any key in it,
    without repartitioning the stream.
    """

    def __init__(self, view: View, queryable_store_name: str | None) -> None:
        self.view = view
        self.queryable_store_name = queryable_store_name
        """The store name for interactive queries, or `None` if the store was not named."""


def filter_rows(
    table: Table,
    predicate: Callable[[Any, Any], bool],
    materialized: Materialized[Any, Any] | None,
    name: str | None,
    *,
    keep: bool,
) -> Table:
    store = _named_store(table, materialized, "KTABLE-FILTER-", table.flow.value_serde)
    operator = TableFilter(table.operator, predicate, wanted=keep, store_name=None if store is None else store.name)
    result = _derive(table, "KTABLE-FILTER-", operator, name, store, materialized, value_serde=table.flow.value_serde)
    result.flow.step.followers.append((operator, None))
    return result


def map_values(
    table: Table, mapper: Callable[[Any, Any], Any], materialized: Materialized[Any, Any] | None, name: str | None
) -> Table:
    store = _named_store(table, materialized, "KTABLE-MAPVALUES-")
    operator = TableMapValues(table.operator, mapper, None if store is None else store.name)
    return _derive(table, "KTABLE-MAPVALUES-", operator, name, store, materialized)


def transform_values(
    table: Table,
    supplier: Callable[[], ValueTransformer],
    stores: tuple[str, ...],
    materialized: Materialized[Any, Any] | None,
    name: str | None,
) -> Table:
    store = None if materialized is None or materialized.name is None else _named_store(table, materialized, "")
    operator = TableTransformValues(table.operator, supplier, None if store is None else store.name)
    return _derive(table, "KTABLE-TRANSFORMVALUES-", operator, name, store, materialized, connected=stores)


def _named_store(
    table: Table, materialized: Materialized[Any, Any] | None, prefix: str, value_serde: Serde[Any] | None = None
) -> Store | None:
    """A table that is derived value by value gets a store only if the user names one."""
    if materialized is None:
        return None
    if materialized.name is None:
        table.flow.plan.new_store_name(prefix)  # Kafka advances its counter for generated names here
        return None
    return Store(materialized.name, True, materialized.with_defaults(table.flow.key_serde, value_serde))


def _derive(
    table: Table,
    prefix: str,
    operator: TableNode,
    name: str | None,
    store: Store | None,
    materialized: Materialized[Any, Any] | None,
    *,
    value_serde: Serde[Any] | None = None,
    connected: tuple[str, ...] = (),
) -> Table:
    flow, key_serde = table.flow, table.flow.key_serde
    stores = () if store is None else (store.key_values(),)
    step = Step(flow.plan.new_name(prefix, name), operator, stores=stores, connected=connected)
    if store is not None:
        step.versioned = store.options.versioned
    elif materialized is not None and "unnamed-materialized" in flow.plan.config._kafka_exact:
        step.versioned = False  # in Kafka, an unnamed Materialized makes the result unversioned
    if materialized is not None:
        key_serde, value_serde = materialized.key_serde or key_serde, materialized.value_serde or value_serde
    return Table(flow.then(step, key_serde=key_serde, value_serde=value_serde), operator, operator.store_name)


def to_stream(table: Table, name: str | None) -> Flow:
    return table.flow.then(Step(table.flow.plan.new_name("KTABLE-TOSTREAM-", name), ToStream()))


def group(
    table: Table,
    selector: Callable[[Any, Any], Any],
    key_serde: Serde[Any] | None,
    value_serde: Serde[Any] | None,
    name: str | None,
) -> Flow:
    operator = TableGroupBy(selector)
    step = Step(table.flow.plan.new_name("KTABLE-SELECT-", name), operator)
    step.followers.append((operator, None))
    table.operator.send_old(force=True)
    return table.flow.then(step, key_serde=key_serde, value_serde=value_serde)


def join(
    this: Table,
    other: Table,
    kind: JoinKind,
    joiner: Callable[[Any, Any], Any],
    materialized: Materialized[Any, Any] | None,
    name: str | None,
    foreign_key: Callable[..., Any] | None = None,
    with_key: bool = False,
    other_partitioner: Partitioner | None = None,
) -> Table:
    if foreign_key is not None:
        extractor = foreign_key if with_key else lambda _, value: foreign_key(value)
        return join_foreign_key(
            this, other, extractor, joiner, materialized, name, other_partitioner, left=kind == "left"
        )
    flow, plan = this.flow, this.flow.plan
    store = None if materialized is None else choose_store(plan, materialized, "KTABLE-MERGE-", flow.key_serde)
    merge_name = plan.new_name("KTABLE-MERGE-", name)
    sources = flow.copartition(other.flow)
    if kind != "inner":
        this.operator.send_old(force=True)
    if kind == "outer":
        other.operator.send_old(force=True)
    this_side = TableJoin(this.operator, other.operator, kind, joiner)
    other_side = TableJoin(
        other.operator, this.operator, "right" if kind == "left" else kind, lambda two, one: joiner(one, two)
    )
    this_name = plan.new_name("KTABLE-JOINTHIS-", name, "-join-this")
    other_name = plan.new_name("KTABLE-JOINOTHER-", name, "-join-other")
    merge = JoinMerge(this_side, other_side, None if store is None else store.name)
    stores = () if store is None else (store.key_values(),)
    these, others = this.operator.view().store_names(), other.operator.view().store_names()

    def write(topology: Topology, _: list[str]) -> None:
        topology.add_node(this_name, this_side, [flow.name])
        topology.add_node(other_name, other_side, [other.flow.name])
        topology.add_node(merge_name, merge, [this_name, other_name], stores)
        topology.connect_processor_and_state_stores(this_name, *others)
        topology.connect_processor_and_state_stores(other_name, *these)

    step = Custom(merge_name, write)
    step.versioned = store is not None and store.options.versioned
    step.followers += [(this_side, flow.step.name), (other_side, other.flow.step.name)]
    plan.add(step, flow.step, other.flow.step)
    keys, values = (flow.key_serde, None) if store is None else (store.options.key_serde, store.options.value_serde)
    return Table(Flow(plan, merge_name, step, sources, keys, values), merge, merge.store_name)


def suppress(table: Table, suppressed: Suppressed) -> Table:
    flow, plan = table.flow, table.flow.plan
    if flow.step.versioned:
        raise TopologyError("suppress() does not support versioned tables", node=flow.name)
    name = suppressed.name or plan.new_name("KTABLE-SUPPRESS-")
    exact = "final-once" in plan.config._kafka_exact
    grace_ms = close_windows(flow.step, exact=exact) if suppressed.wait_ms is None else 0
    if suppressed.name is not None:
        buffer_name = f"{suppressed.name}-store"
    else:
        buffer_name = plan.new_store_name("KTABLE-SUPPRESS-")
        if suppressed.buffer.logging:
            plan.note_generated(changelog=f"{buffer_name}-changelog")
    buffer = _suppress_buffer(buffer_name, flow.key_serde, flow.value_serde, suppressed)
    operator = Suppress(table.operator, suppressed, grace_ms=grace_ms, buffer_name=buffer_name)
    step = _SuppressStep(name, operator, stores=(buffer,))
    step.versioned = False
    return Table(flow.then(step), operator)


class _SuppressStep(Step):
    """Rejects a table that inherits its versioning from an upstream table."""

    def write(self, topology: Topology) -> None:
        if all(is_versioned(parent) for parent in self.parents):
            raise TopologyError("suppress() does not support versioned tables", node=self.name)
        super().write(topology)


def _suppress_buffer(
    name: str, key_serde: Serde[Any] | None, value_serde: Serde[Any] | None, suppressed: Suppressed
) -> StoreBuilder:
    def build(setup: StoreSetup) -> StateStore:
        keys, values = setup.key_serde(key_serde), setup.value_serde(value_serde)
        return SuppressBuffer(name, keys, values, context=setup.context, log=setup.log)

    return StoreBuilder(
        name=name, build=build, logging=suppressed.buffer.logging, log_config=suppressed.buffer.log_config
    )
