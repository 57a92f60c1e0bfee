"""Aggregates to which several streams add. Source of names: Kafka's CogroupedStreamAggregateBuilder."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Generic, TypeVar, overload

from ottla.streams import serdes
from ottla.streams.dsl.common import Flow, Place, Store, choose_store
from ottla.streams.dsl.plan import PlanNode, Repartition, Step
from ottla.streams.dsl.windowed import (
    AnyTimeWindows,
    session_builder,
    time_aggregate,
    time_store,
    window_size_ms,
    windowed_key_serde,
)
from ottla.streams.operators.aggregate import StreamAggregate
from ottla.streams.operators.node import TableNode
from ottla.streams.operators.sessions import SessionAggregate
from ottla.streams.operators.table import CogroupMerge
from ottla.streams.options import Materialized
from ottla.streams.serdes import Serde
from ottla.streams.stores.builders import StoreBuilder
from ottla.streams.windows import CountWindows, SessionWindows, Windowed

if TYPE_CHECKING:
    from ottla.streams.dsl.grouped import KGroupedStream
    from ottla.streams.dsl.table import KTable

K = TypeVar("K")
V = TypeVar("V")
R = TypeVar("R")


class CogroupedKStream(Flow[K, R]):
    """Grouped streams with the same keys, each with its aggregator."""

    __slots__ = ("_groups", "_parents")

    def __init__(self, at: Place, groups: list[tuple[KGroupedStream[K, Any], Callable[..., Any]]]) -> None:
        super().__init__(at._replace(key_serde=None, value_serde=None))
        self._groups = groups
        self._parents: dict[int, PlanNode] = {}

    def cogroup(self, group: KGroupedStream[K, V], aggregator: Callable[[K, V, R], R]) -> CogroupedKStream[K, R]:
        """Add another stream."""
        for place, (known, _) in enumerate(self._groups):
            if known is group:
                self._groups[place] = (group, aggregator)
                return self
        self._groups.append((group, aggregator))
        return self

    @overload
    def windowed_by(self, windows: SessionWindows) -> SessionWindowedCogroupedKStream[K, R]: ...

    @overload
    def windowed_by(self, windows: AnyTimeWindows) -> TimeWindowedCogroupedKStream[K, R]: ...

    def windowed_by(self, windows: Any) -> Any:
        """Group by windows of time too."""
        if isinstance(windows, SessionWindows):
            return SessionWindowedCogroupedKStream(self, windows)
        return TimeWindowedCogroupedKStream(self, windows)

    def aggregate(
        self, initializer: Callable[[], R], materialized: Materialized[K, R] | None = None, *, name: str | None = None
    ) -> KTable[K, R]:
        """What the aggregators make of all values, beginning with `initializer()`."""
        store = choose_store(self._at.plan, materialized, "COGROUPKSTREAM-AGGREGATE-")
        return self.build(
            store,
            store.key_values(),
            lambda aggregator: StreamAggregate(store.name, initializer, aggregator),
            name,
            versioned=store.options.versioned,
            key_serde=store.options.key_serde,
        )

    def build(
        self,
        store: Store,
        builder: StoreBuilder,
        operator_for: Callable[[Callable[..., Any]], TableNode],
        name: str | None,
        *,
        key_serde: Serde[Any] | None,
        versioned: bool | None = None,
        grace_ms: int | None = None,
    ) -> KTable[Any, Any]:
        """An aggregate for each stream, all with one store, and a node where they come together."""
        from ottla.streams.dsl.table import KTable

        plan = self._at.plan
        sources = self._repartition(store)
        steps, operators = [], []
        for number, (_, aggregator) in enumerate(self._groups):
            operator = operator_for(aggregator)
            step = Step(
                plan.new_name("COGROUPKSTREAM-AGGREGATE-", name, f"-cogroup-agg-{number}"), operator, stores=(builder,)
            )
            step.versioned = versioned
            step.grace_ms = grace_ms
            plan.add(step, self._parents[number])
            steps.append(step)
            operators.append(operator)
        merge = CogroupMerge(operators, store.name)
        last = Step(plan.new_name("COGROUPKSTREAM-MERGE-", name, "-cogroup-merge"), merge)
        plan.add(last, *steps)
        place = Place(plan, last.name, last, sources, key_serde, store.options.value_serde)
        return KTable(place, merge, store.name if store.is_named else None)

    def _repartition(self, store: Store) -> frozenset[str]:
        """Returns the sources, whose topics need the same number of partitions."""
        plan = self._at.plan
        sources: set[str] = set()
        prefix = store.name
        for number, (group, _) in enumerate(self._groups):
            at = group._at
            if not group._needs_repartition:
                self._parents[number] = at.step
                sources |= at.sources
                continue
            given = group._repartition_name
            names = plan.repartition_names(given or prefix, given=given is not None or store.is_named)
            if given is None and not plan.config.kafka_exact:  # Kafka gives the next topic the same name, and fails
                prefix = f"{store.name}-{number + 1}"
            if number not in self._parents:
                step = Repartition(names, at.key_serde, at.value_serde, can_merge=True)
                plan.add(step, at.step)
                self._parents[number] = step
            sources.add(self._parents[number].name)
        plan.topology.copartitioned.append(sources)
        return frozenset(sources)


class TimeWindowedCogroupedKStream(Generic[K, R]):
    """Cogrouped streams by hopping, tumbling, unlimited or sliding windows."""

    __slots__ = ("_cogrouped", "_windows")

    def __init__(self, cogrouped: CogroupedKStream[K, R], windows: AnyTimeWindows) -> None:
        self._cogrouped = cogrouped
        self._windows = windows

    def aggregate(
        self, initializer: Callable[[], R], materialized: Materialized[K, R] | None = None, *, name: str | None = None
    ) -> KTable[Windowed[K], R]:
        """What the aggregators make of the values in each window."""
        plan, windows = self._cogrouped._at.plan, self._windows
        store = choose_store(plan, materialized, "COGROUPKSTREAM-AGGREGATE-")
        keys = windowed_key_serde(plan, store)
        return self._cogrouped.build(
            store,
            time_store(windows, store),
            lambda aggregator: time_aggregate(windows, store, initializer, aggregator, on_close=False),
            name,
            key_serde=None if keys is None else serdes.time_windowed(keys, window_size_ms(windows)),
            grace_ms=None if isinstance(windows, CountWindows) else windows.grace_ms,
        )


class SessionWindowedCogroupedKStream(Generic[K, R]):
    """Cogrouped streams by sessions."""

    __slots__ = ("_cogrouped", "_windows")

    def __init__(self, cogrouped: CogroupedKStream[K, R], windows: SessionWindows) -> None:
        self._cogrouped = cogrouped
        self._windows = windows

    def aggregate(
        self,
        initializer: Callable[[], R],
        merger: Callable[[K, R, R], R],
        materialized: Materialized[K, R] | None = None,
        *,
        name: str | None = None,
    ) -> KTable[Windowed[K], R]:
        """What the aggregators make of the values in each session. `merger(key, one, other)` joins two sessions."""
        plan, windows = self._cogrouped._at.plan, self._windows
        store = choose_store(plan, materialized, "COGROUPKSTREAM-AGGREGATE-")
        keys = windowed_key_serde(plan, store)
        return self._cogrouped.build(
            store,
            session_builder(windows, store),
            lambda aggregator: SessionAggregate(windows, store.name, initializer, aggregator, merger, on_close=False),
            name,
            key_serde=None if keys is None else serdes.session_windowed(keys),
            grace_ms=windows.grace_ms + windows.inactivity_gap_ms,
        )
