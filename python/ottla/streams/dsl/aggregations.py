"""Adds aggregations to the plan: of grouped streams, of cogrouped streams and of grouped tables.

Node names, serdes and retention follow Kafka's KGroupedStreamImpl, TimeWindowedKStreamImpl, SlidingWindowedKStreamImpl,
SessionWindowedKStreamImpl, CogroupedStreamAggregateBuilder and KGroupedTableImpl.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple, TypeAlias

from ottla.streams import serdes
from ottla.streams.dsl.flow import Flow, Store, Table, choose_store
from ottla.streams.dsl.plan import Custom, Plan, PlanNode, Repartition, Step
from ottla.streams.operators.aggregate import StreamAggregate, StreamReduce, TableAggregate
from ottla.streams.operators.count_windows import CountAggregate, counting_store
from ottla.streams.operators.node import TableNode
from ottla.streams.operators.sessions import SessionAggregate
from ottla.streams.operators.table import CogroupMerge
from ottla.streams.operators.windowed import SlidingAggregate, WindowAggregate
from ottla.streams.options import Materialized
from ottla.streams.serdes import Serde
from ottla.streams.stores.builders import StoreBuilder, session_store, window_store
from ottla.streams.topology import Topology
from ottla.streams.windows import MAX_TIME, CountWindows, SessionWindows, SlidingWindows, TimeWindows, UnlimitedWindows

AnyTimeWindows: TypeAlias = TimeWindows | UnlimitedWindows | SlidingWindows | CountWindows
AnyWindows: TypeAlias = AnyTimeWindows | SessionWindows
EmitStrategy: TypeAlias = Literal["on-window-update", "on-window-close"]
_Options: TypeAlias = Materialized[Any, Any] | None
_Fold: TypeAlias = Callable[[Any, Any, Any], Any]


class Functions(NamedTuple):
    """The user's functions of one aggregation."""

    initializer: Callable[[], Any]
    aggregator: _Fold
    merger: _Fold | None = None
    """Only for sessions."""


class Group(NamedTuple):
    """A grouped stream or table."""

    flow: Flow
    name: str | None
    """The user's name for the repartition topic."""
    windows: AnyWindows | None = None
    on_close: bool = False

    def with_emit_strategy(self, strategy: EmitStrategy) -> Group:
        if strategy == "on-window-close" and isinstance(self.windows, UnlimitedWindows):
            raise ValueError("unlimited windows never close")
        return self._replace(on_close=strategy == "on-window-close")


def _increment(key: Any, value: Any, count: int) -> int:
    return count + 1


def _reducing(reducer: Callable[[Any, Any], Any]) -> _Fold:
    return lambda _, value, aggregate: value if aggregate is None else reducer(aggregate, value)


# ---- grouped streams ----


def count(group: Group, materialized: _Options, name: str | None) -> Table:
    flow = group.flow
    if materialized is not None and materialized.name is None and not isinstance(group.windows, SlidingWindows):
        flow.plan.new_store_name("KSTREAM-AGGREGATE-")  # Kafka advances its counter for generated names here
    store = choose_store(flow.plan, materialized, "KSTREAM-AGGREGATE-", flow.key_serde, serdes.LONG)
    operator = _operator(
        group.windows, store, Functions(int, _increment, lambda _, one, two: one + two), group.on_close
    )
    return _add_aggregate(group, "KSTREAM-AGGREGATE-", operator, store, name)


def reduce(group: Group, reducer: Callable[[Any, Any], Any], materialized: _Options, name: str | None) -> Table:
    flow, fold = group.flow, _reducing(reducer)
    store = choose_store(flow.plan, materialized, "KSTREAM-REDUCE-", flow.key_serde, flow.value_serde)
    if group.windows is None:
        return _add_aggregate(group, "KSTREAM-REDUCE-", StreamReduce(store.name, reducer), store, name)
    functions = Functions(lambda: None, fold, lambda key, one, two: fold(key, two, one))
    return _add_aggregate(
        group, "KSTREAM-REDUCE-", _operator(group.windows, store, functions, group.on_close), store, name
    )


def aggregate(group: Group, functions: Functions, materialized: _Options, name: str | None) -> Table:
    store = choose_store(group.flow.plan, materialized, "KSTREAM-AGGREGATE-", group.flow.key_serde)
    operator = _operator(group.windows, store, functions, group.on_close)
    return _add_aggregate(group, "KSTREAM-AGGREGATE-", operator, store, name)


def _add_aggregate(group: Group, prefix: str, operator: TableNode, store: Store, name: str | None) -> Table:
    """Add the aggregation step, after a repartition topic if the keys may have changed."""
    flow, plan, windows = group.flow, group.flow.plan, group.windows
    builder = _store_builder(plan, windows, store, group.on_close)
    step = Step(plan.new_name(prefix, name), operator, stores=(builder,))
    step.versioned, step.grace_ms = windows is None and store.options.versioned, _grace_ms(windows)
    parent, sources = flow.step, flow.sources
    if flow.needs_repartition:
        names = plan.repartition_names(group.name or store.name, given=group.name is not None or store.is_named)
        if flow.repartition is None or group.name is None:
            flow.repartition = Repartition(names, flow.key_serde, flow.value_serde, can_merge=True)
        plan.add(flow.repartition, flow.step)
        parent, sources = flow.repartition, frozenset([flow.repartition.name])
    plan.add(step, parent)
    result = Flow(plan, step.name, step, sources, _key_serde(plan, windows, store), store.options.value_serde)
    return Table(result, operator, store.queryable_name)


# ---- cogrouped streams ----


@dataclass(slots=True)
class Cogroup:
    """Grouped streams that aggregate into one store, each with its aggregator (KIP-150)."""

    aggregators: dict[Group, _Fold]
    _parents: dict[Group, PlanNode] = field(default_factory=dict)

    def aggregate(
        self,
        windows: AnyWindows | None,
        initializer: Callable[[], Any],
        merger: _Fold | None,
        materialized: _Options,
        name: str | None,
    ) -> Table:
        """Add an aggregation step for each stream, and a node that merges their results."""
        plan, prefix = next(iter(self.aggregators)).flow.plan, "COGROUPKSTREAM-AGGREGATE-"
        store = choose_store(plan, materialized, prefix)
        builder = _store_builder(plan, windows, store, False)
        sources = self._repartition(plan, store)
        steps, operators = [], []
        for number, (group, aggregator) in enumerate(self.aggregators.items()):
            operator = _operator(windows, store, Functions(initializer, aggregator, merger), False)
            step = Step(plan.new_name(prefix, name, f"-cogroup-agg-{number}"), operator, stores=(builder,))
            step.versioned, step.grace_ms = store.options.versioned if windows is None else None, _grace_ms(windows)
            plan.add(step, self._parents[group])
            steps.append(step)
            operators.append(operator)
        merge = CogroupMerge(operators, store.name)
        last = Step(plan.new_name("COGROUPKSTREAM-MERGE-", name, "-cogroup-merge"), merge)
        plan.add(last, *steps)
        result = Flow(plan, last.name, last, sources, _key_serde(plan, windows, store), store.options.value_serde)
        return Table(result, merge, store.queryable_name)

    def _repartition(self, plan: Plan, store: Store) -> frozenset[str]:
        """Repartition the streams that need it. Returns the sources, which must be co-partitioned."""
        sources: set[str] = set()
        prefix = store.name
        for number, group in enumerate(self.aggregators):
            flow = group.flow
            if not flow.needs_repartition:
                self._parents[group] = flow.step
                sources |= flow.sources
                continue
            names = plan.repartition_names(group.name or prefix, given=group.name is not None or store.is_named)
            if group.name is None and "unnamed-cogroup" not in plan.config._kafka_exact:
                prefix = f"{store.name}-{number + 1}"  # Kafka reuses the name for the next topic and fails
            if group not in self._parents:
                self._parents[group] = Repartition(names, flow.key_serde, flow.value_serde, can_merge=True)
                plan.add(self._parents[group], flow.step)
            sources.add(self._parents[group].name)
        plan.topology.copartitioned.append(sources)
        return frozenset(sources)


# ---- what depends on the kind of window ----


def _operator(windows: AnyWindows | None, store: Store, functions: Functions, on_close: bool) -> TableNode:
    initializer, aggregator, merger = functions
    if windows is None:
        return StreamAggregate(store.name, initializer, aggregator)
    if isinstance(windows, SessionWindows):
        assert merger is not None
        return SessionAggregate(windows, store.name, initializer, aggregator, merger, on_close=on_close)
    if isinstance(windows, CountWindows):
        return CountAggregate(windows, store.name, initializer, aggregator, on_close=on_close)
    if isinstance(windows, SlidingWindows):
        return SlidingAggregate(windows, store.name, initializer, aggregator, on_close=on_close)
    return WindowAggregate(windows, store.name, initializer, aggregator, on_close=on_close)


def _size(windows: AnyTimeWindows) -> int:
    """The distance from a window's start to its end: in records for count windows, otherwise in milliseconds."""
    if isinstance(windows, CountWindows):
        return windows.size
    return windows.time_difference_ms if isinstance(windows, SlidingWindows) else windows.size_ms


def _grace_ms(windows: AnyWindows | None) -> int | None:
    """How long a window accepts records after its end. None if it does not close by time."""
    if windows is None or isinstance(windows, CountWindows):
        return None
    return windows.grace_ms + (windows.inactivity_gap_ms if isinstance(windows, SessionWindows) else 0)


def _key_serde(plan: Plan, windows: AnyWindows | None, store: Store) -> Serde[Any] | None:
    """The key serde of the result. For windowed keys, Kafka does not fall back on the application's default."""
    if windows is None:
        return store.options.key_serde
    inner = store.options.key_serde or (
        None if "default-serdes" in plan.config._kafka_exact else plan.config.default_key_serde
    )
    if inner is None:
        return None
    if isinstance(windows, SessionWindows):
        return serdes.session_windowed(inner)
    return serdes.time_windowed(inner, _size(windows))


def _store_builder(plan: Plan, windows: AnyWindows | None, store: Store, on_close: bool) -> StoreBuilder:
    if windows is None:
        return store.key_values()
    options = store.window_options()
    if isinstance(windows, CountWindows):
        return counting_store(store.name, options.key_serde, options.value_serde, logging=options.logging)
    if isinstance(windows, SessionWindows):
        builder = session_store(
            store.name,
            _retention_ms(store, windows.inactivity_gap_ms + windows.grace_ms, "sessions"),
            options.key_serde,
            options.value_serde,
            slack_ms=windows.inactivity_gap_ms + 1,
            by_time=on_close,
            caching=options.caching and not on_close,
            logging=options.logging,
        )
    else:
        is_sliding = isinstance(windows, SlidingWindows)
        builder = window_store(
            store.name,
            _retention_ms(
                store, min(_size(windows) * (2 if is_sliding else 1) + windows.grace_ms, MAX_TIME), "windows"
            ),
            _size(windows),
            options.key_serde,
            options.value_serde,
            aligned=not is_sliding,
            # A record whose own window has closed still counts in later ones, which start from earlier aggregates.
            slack_ms=_size(windows) + 1 if is_sliding and "late-sliding" not in plan.config._kafka_exact else 0,
            by_time=on_close,
            headers=None,
            # Windows that are emitted on close gain nothing from a cache. Kafka still caches them, except for sliding
            # windows.
            caching=options.caching
            and (not on_close or ("window-close" in plan.config._kafka_exact and not is_sliding)),
            logging=options.logging,
        )
    builder.log_config, builder.in_memory = options.log_config, options.in_memory
    return builder


def _retention_ms(store: Store, needed_ms: int, what: str) -> int:
    """Raises ValueError if the store would expire windows that still accept records."""
    given_ms = store.options.retention_ms
    if given_ms is not None and given_ms < needed_ms:
        raise ValueError(
            f"store {store.name}: retention_ms must be at least {needed_ms} for its {what}, got {given_ms}"
        )
    return needed_ms if given_ms is None else given_ms


# ---- grouped tables ----


def count_table(group: Group, materialized: _Options, name: str | None) -> Table:
    return aggregate_table(group, int, _increment, lambda _, __, count: count - 1, materialized, name, serdes.LONG)


def reduce_table(
    group: Group,
    adder: Callable[[Any, Any], Any],
    subtractor: Callable[[Any, Any], Any],
    materialized: _Options,
    name: str | None,
) -> Table:
    add, subtract, values = _reducing(adder), _reducing(subtractor), group.flow.value_serde
    return aggregate_table(group, lambda: None, add, subtract, materialized, name, values, "KTABLE-REDUCE-")


def aggregate_table(
    group: Group,
    initializer: Callable[[], Any],
    adder: _Fold,
    subtractor: _Fold,
    materialized: _Options,
    name: str | None,
    value_serde: Serde[Any] | None = None,
    prefix: str = "KTABLE-AGGREGATE-",
) -> Table:
    """Add a repartition topic for the table's changes, and the aggregation step after it."""
    flow, plan = group.flow, group.flow.plan
    store = choose_store(plan, materialized, "KTABLE-AGGREGATE-", flow.key_serde, value_serde)
    if store.options.ttl_ms is not None:
        raise ValueError(
            f"store {store.name}: an aggregate of a table cannot expire while its rows remain, because they are "
            "subtracted from it later. Set ttl_ms on the table that is grouped"
        )
    sink = plan.new_name("KSTREAM-SINK-", name, "-sink")
    source = plan.new_name("KSTREAM-SOURCE-", name, "-source")
    operator = TableAggregate(store.name, initializer, adder, subtractor)
    step = Step(plan.new_name(prefix, name), operator, stores=(store.key_values(),))
    step.versioned = store.options.versioned
    topic = f"{group.name or store.name}-repartition"
    changes = serdes.changed(flow.value_serde or plan.config.default_value_serde)

    def write(topology: Topology, parents: list[str]) -> None:
        topology.add_internal_topic(topic)
        topology.add_sink(sink, topic, *parents, key_serde=flow.key_serde, value_serde=changes)
        topology.add_source(source, topic, key_serde=flow.key_serde, value_serde=changes)

    if flow.repartition is None or group.name is None:
        flow.repartition = Custom(source, write)
    plan.add(flow.repartition, flow.step)
    plan.add(step, flow.repartition)
    sources = frozenset([flow.repartition.name])
    result = Flow(plan, step.name, step, sources, store.options.key_serde, store.options.value_serde)
    return Table(result, operator, store.queryable_name)
