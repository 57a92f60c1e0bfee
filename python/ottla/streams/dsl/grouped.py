"""Groups, and what is computed from them.

Source of names and serdes: Kafka's KGroupedStreamImpl, KGroupedTableImpl and their builders.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar, overload

from ottla.streams import serdes
from ottla.streams.dsl.cogrouped import CogroupedKStream
from ottla.streams.dsl.common import Flow, Place, Store, choose_store
from ottla.streams.dsl.plan import Custom, PlanNode, Repartition, Step
from ottla.streams.dsl.table import KTable
from ottla.streams.dsl.windowed import AnyTimeWindows, SessionWindowedKStream, TimeWindowedKStream
from ottla.streams.operators.aggregate import StreamAggregate, StreamReduce, TableAggregate, TableReduce
from ottla.streams.operators.node import TableNode
from ottla.streams.options import Materialized
from ottla.streams.serdes import Serde
from ottla.streams.topology import Topology
from ottla.streams.windows import SessionWindows

K = TypeVar("K")
V = TypeVar("V")
R = TypeVar("R")


class KGroupedStream(Flow[K, V]):
    """Records of a stream by their keys."""

    __slots__ = ("_needs_repartition", "_repartition", "_repartition_name")

    def __init__(self, at: Place, *, needs_repartition: bool, repartition_name: str | None) -> None:
        super().__init__(at)
        self._needs_repartition = needs_repartition
        self._repartition_name = repartition_name
        self._repartition: Repartition | None = None

    def count(self, materialized: Materialized[K, int] | None = None, *, name: str | None = None) -> KTable[K, int]:
        """How many records each key has had. Those without a value do not count."""
        if materialized is not None and materialized.name is None:
            self._at.plan.new_store_name("KSTREAM-AGGREGATE-")
        store = choose_store(self._at.plan, materialized, "KSTREAM-AGGREGATE-", self._at.key_serde, serdes.LONG)
        return self._aggregate(StreamAggregate(store.name, int, count_one), "KSTREAM-AGGREGATE-", store, name)

    def reduce(
        self, reducer: Callable[[V, V], V], materialized: Materialized[K, V] | None = None, *, name: str | None = None
    ) -> KTable[K, V]:
        """What `reducer(so far, value)` makes of all values, beginning with the first."""
        at = self._at
        store = choose_store(at.plan, materialized, "KSTREAM-REDUCE-", at.key_serde, at.value_serde)
        return self._aggregate(StreamReduce(store.name, reducer), "KSTREAM-REDUCE-", store, name)

    def aggregate(
        self,
        initializer: Callable[[], R],
        aggregator: Callable[[K, V, R], R],
        materialized: Materialized[K, R] | None = None,
        *,
        name: str | None = None,
    ) -> KTable[K, R]:
        """What `aggregator(key, value, so far)` makes of all values, beginning with `initializer()`."""
        store = choose_store(self._at.plan, materialized, "KSTREAM-AGGREGATE-", self._at.key_serde)
        operator = StreamAggregate(store.name, initializer, aggregator)
        return self._aggregate(operator, "KSTREAM-AGGREGATE-", store, name)

    def cogroup(self, aggregator: Callable[[K, V, R], R]) -> CogroupedKStream[K, R]:
        """Begin an aggregate to which several streams add, each with an aggregator of its own."""
        return CogroupedKStream(self._at, [(self, aggregator)])

    @overload
    def windowed_by(self, windows: SessionWindows) -> SessionWindowedKStream[K, V]: ...

    @overload
    def windowed_by(self, windows: AnyTimeWindows) -> TimeWindowedKStream[K, V]: ...

    def windowed_by(self, windows: Any) -> Any:
        """Group by windows of time too."""
        if isinstance(windows, SessionWindows):
            return SessionWindowedKStream(self, windows)
        return TimeWindowedKStream(self, windows)

    def _aggregate(self, operator: TableNode, prefix: str, store: Store, name: str | None) -> KTable[K, Any]:
        step = Step(self._at.plan.new_name(prefix, name), operator, stores=(store.key_values(),))
        step.versioned = store.options.versioned
        return self.add_aggregate(step, operator, store, store.options.key_serde)

    def add_aggregate(
        self, step: Step, operator: TableNode, store: Store, key_serde: Serde[Any] | None
    ) -> KTable[Any, Any]:
        """Put an aggregate behind the group, and a repartition topic between them if there has to be one."""
        at = self._at
        parent, sources = at.step, at.sources
        if self._needs_repartition:
            given = self._repartition_name
            names = at.plan.repartition_names(given or store.name, given=given is not None or store.is_named)
            if self._repartition is None or given is None:
                self._repartition = Repartition(names, at.key_serde, at.value_serde, can_merge=True)
            at.plan.add(self._repartition, at.step)
            parent, sources = self._repartition, frozenset([self._repartition.name])
        at.plan.add(step, parent)
        place = Place(at.plan, step.name, step, sources, key_serde, store.options.value_serde)
        return KTable(place, operator, store.name if store.is_named else None)


def count_one(key: Any, value: Any, count: int) -> int:
    return count + 1


def count_one_less(key: Any, value: Any, count: int) -> int:
    return count - 1


class KGroupedTable(Flow[K, V]):
    """Rows of a table by another key. Each aggregate needs a way to add a value and one to take it out again."""

    __slots__ = ("_repartition", "_repartition_name")

    def __init__(self, at: Place, *, repartition_name: str | None) -> None:
        super().__init__(at)
        self._repartition_name = repartition_name
        self._repartition: PlanNode | None = None

    def count(self, materialized: Materialized[K, int] | None = None, *, name: str | None = None) -> KTable[K, int]:
        """How many rows each group has now."""
        store = choose_store(self._at.plan, materialized, "KTABLE-AGGREGATE-", self._at.key_serde, serdes.LONG)
        return self._aggregate(
            TableAggregate(store.name, int, count_one, count_one_less), "KTABLE-AGGREGATE-", store, name
        )

    def reduce(
        self,
        adder: Callable[[V, V], V],
        subtractor: Callable[[V, V], V],
        materialized: Materialized[K, V] | None = None,
        *,
        name: str | None = None,
    ) -> KTable[K, V]:
        at = self._at
        store = choose_store(at.plan, materialized, "KTABLE-AGGREGATE-", at.key_serde, at.value_serde)
        return self._aggregate(TableReduce(store.name, adder, subtractor), "KTABLE-REDUCE-", store, name)

    def aggregate(
        self,
        initializer: Callable[[], R],
        adder: Callable[[K, V, R], R],
        subtractor: Callable[[K, V, R], R],
        materialized: Materialized[K, R] | None = None,
        *,
        name: str | None = None,
    ) -> KTable[K, R]:
        """What is left of `initializer()` after all rows were added, and those that changed taken out."""
        store = choose_store(self._at.plan, materialized, "KTABLE-AGGREGATE-", self._at.key_serde)
        operator = TableAggregate(store.name, initializer, adder, subtractor)
        return self._aggregate(operator, "KTABLE-AGGREGATE-", store, name)

    def _aggregate(self, operator: TableNode, prefix: str, store: Store, name: str | None) -> KTable[K, Any]:
        at, plan = self._at, self._at.plan
        sink = plan.new_name("KSTREAM-SINK-", name, "-sink")
        source = plan.new_name("KSTREAM-SOURCE-", name, "-source")
        step = Step(plan.new_name(prefix, name), operator, stores=(store.key_values(),))
        topic = f"{self._repartition_name or store.name}-repartition"
        if self._repartition is None or self._repartition_name is None:
            self._repartition = _changes_topic(topic, sink, source, at)
        plan.add(self._repartition, at.step)
        step.versioned = store.options.versioned
        plan.add(step, self._repartition)
        sources = frozenset([self._repartition.name])
        place = Place(plan, step.name, step, sources, store.options.key_serde, store.options.value_serde)
        return KTable(place, operator, store.name if store.is_named else None)


def _changes_topic(topic: str, sink: str, source: str, at: Place) -> PlanNode:
    """A repartition topic for changes of a table."""
    changes = serdes.changed(at.value_serde or at.plan.config.default_value_serde)

    def write(topology: Topology, parents: list[str]) -> None:
        topology.add_internal_topic(topic)
        topology.add_sink(sink, topic, *parents, key_serde=at.key_serde, value_serde=changes)
        topology.add_source(source, topic, key_serde=at.key_serde, value_serde=changes)

    return Custom(source, write)
