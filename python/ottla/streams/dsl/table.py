"""Tables: the last value of each key. Source of names, serdes and of when a store is needed: Kafka's KTableImpl."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Generic, Literal, TypeVar, overload

from ottla.streams.dsl.common import Flow, Place, Store, choose_store
from ottla.streams.dsl.foreign_key import join_foreign_key
from ottla.streams.dsl.plan import Custom, PlanNode, Step, find_grace_ms, is_versioned
from ottla.streams.dsl.stream import KStream
from ottla.streams.errors import TopologyError
from ottla.streams.operators.node import TableNode, View
from ottla.streams.operators.stateless import ToStream
from ottla.streams.operators.table import (
    Suppress,
    TableFilter,
    TableGroupBy,
    TableMapValues,
    TableTransformValues,
    ValueTransformer,
)
from ottla.streams.operators.table_join import JoinMerge, Side, TableJoin
from ottla.streams.options import Materialized, Suppressed
from ottla.streams.processor import context_for
from ottla.streams.serdes import Serde
from ottla.streams.stores.buffers import SuppressBuffer
from ottla.streams.stores.builders import StoreBuilder, StoreSetup
from ottla.streams.stores.typed import StateStore
from ottla.streams.topology import Partitioner, Topology

if TYPE_CHECKING:
    from ottla.streams.dsl.grouped import KGroupedTable

K = TypeVar("K")
V = TypeVar("V")
K2 = TypeVar("K2")
V2 = TypeVar("V2")
R = TypeVar("R")


class GlobalKTable(Generic[K, V]):
    """A table that every instance has whole. Streams are joined with it by any key."""

    __slots__ = ("queryable_store_name", "view")

    def __init__(self, view: View, queryable_store_name: str | None) -> None:
        self.view = view
        self.queryable_store_name = queryable_store_name


class KTable(Flow[K, V]):
    """A table: each record replaces the one before with the same key, and one without a value deletes it.

    Every method makes another table and leaves this one as it is. `materialized` gives the new one a store.
    """

    __slots__ = ("_operator", "queryable_store_name")

    def __init__(self, at: Place, operator: TableNode, queryable_store_name: str | None = None) -> None:
        super().__init__(at)
        self._operator = operator
        self.queryable_store_name = queryable_store_name
        """The store that holds it, if it was given a name."""

    def filter(
        self,
        predicate: Callable[[K, V], bool],
        materialized: Materialized[K, V] | None = None,
        *,
        name: str | None = None,
    ) -> KTable[K, V]:
        """Delete what `predicate(key, value)` is false for."""
        return self._filter(predicate, materialized, name, wanted=True)

    def filter_not(
        self,
        predicate: Callable[[K, V], bool],
        materialized: Materialized[K, V] | None = None,
        *,
        name: str | None = None,
    ) -> KTable[K, V]:
        return self._filter(predicate, materialized, name, wanted=False)

    @overload
    def map_values(
        self,
        mapper: Callable[[V], V2],
        materialized: Materialized[K, V2] | None = None,
        *,
        with_key: Literal[False] = False,
        name: str | None = None,
    ) -> KTable[K, V2]: ...

    @overload
    def map_values(
        self,
        mapper: Callable[[K, V], V2],
        materialized: Materialized[K, V2] | None = None,
        *,
        with_key: Literal[True],
        name: str | None = None,
    ) -> KTable[K, V2]: ...

    def map_values(
        self,
        mapper: Callable[..., Any],
        materialized: Materialized[K, Any] | None = None,
        *,
        with_key: bool = False,
        name: str | None = None,
    ) -> KTable[K, Any]:
        """Other values, as `mapper(value)` says, or `mapper(key, value)` with `with_key`.

        It is not called for deletes.
        """
        function = mapper if with_key else lambda _, value: mapper(value)
        store = self._store(materialized, "KTABLE-MAPVALUES-")
        operator = TableMapValues(self._operator, function, None if store is None else store.name)
        return self._then("KTABLE-MAPVALUES-", operator, name, store, None, is_described=materialized is not None)

    def transform_values(
        self,
        supplier: Callable[[], ValueTransformer],
        *stores: str,
        materialized: Materialized[K, V2] | None = None,
        name: str | None = None,
    ) -> KTable[K, V2]:
        """Other values, from a transformer that may use these stores."""
        named = materialized is not None and materialized.name is not None
        store = self._store(materialized, "") if named else None
        operator = TableTransformValues(self._operator, supplier, None if store is None else store.name, context_for)
        return self._then("KTABLE-TRANSFORMVALUES-", operator, name, store, None, connected=stores)

    @overload
    def to_stream(self, *, name: str | None = None) -> KStream[K, V]: ...

    @overload
    def to_stream(self, selector: Callable[[K, V], K2], *, name: str | None = None) -> KStream[K2, V]: ...

    def to_stream(self, selector: Callable[[K, V], Any] | None = None, *, name: str | None = None) -> KStream[Any, V]:
        """The changes of the table as a stream, with other keys if there is a `selector(key, value)`."""
        at = self._at
        step = Step(at.plan.new_name("KTABLE-TOSTREAM-", name), ToStream())
        at.plan.add(step, at.step)
        stream: KStream[Any, V] = KStream(at._replace(name=step.name, step=step))
        return stream if selector is None else stream.select_key(selector)

    def suppress(self, suppressed: Suppressed) -> KTable[K, V]:
        """Hold changes back, until their window closes or for some time."""
        at, plan = self._at, self._at.plan
        if at.step.versioned:
            raise TopologyError("suppress() does not go with versioned tables", node=at.name)
        name = suppressed.name or plan.new_name("KTABLE-SUPPRESS-")
        grace_ms = find_grace_ms(at.step) if suppressed.wait_ms is None else 0
        if suppressed.name is not None:
            buffer_name = f"{suppressed.name}-store"
        else:
            buffer_name = plan.new_store_name("KTABLE-SUPPRESS-")
            if suppressed.buffer.logging:
                plan.note_generated(changelog=f"{buffer_name}-changelog")
        buffer = _suppress_buffer(buffer_name, at.key_serde, at.value_serde, suppressed)
        operator = Suppress(self._operator, suppressed, grace_ms=grace_ms, buffer_name=buffer_name)
        step = _SuppressStep(name, operator, stores=(buffer,))
        step.versioned = False
        plan.add(step, at.step)
        return KTable(at._replace(name=name, step=step), operator)

    def group_by(
        self,
        selector: Callable[[K, V], tuple[K2, V2]],
        *,
        key_serde: Serde[K2] | None = None,
        value_serde: Serde[V2] | None = None,
        name: str | None = None,
    ) -> KGroupedTable[K2, V2]:
        """Group by another key, with another value, as `selector(key, value)` says."""
        from ottla.streams.dsl.grouped import KGroupedTable

        at = self._at
        operator = TableGroupBy(selector)
        step = Step(at.plan.new_name("KTABLE-SELECT-", name), operator)
        step.followers.append((operator, None))
        at.plan.add(step, at.step)
        self._operator.send_old(force=True)
        return KGroupedTable(Place(at.plan, step.name, step, at.sources, key_serde, value_serde), repartition_name=name)

    def join(
        self,
        other: KTable[Any, V2],
        joiner: Callable[[V, V2], R],
        materialized: Materialized[K, R] | None = None,
        *,
        foreign_key: Callable[..., Any] | None = None,
        with_key: bool = False,
        other_partitioner: Partitioner | None = None,
        name: str | None = None,
    ) -> KTable[K, R]:
        """Join with another table, by its key.

        Args:
            foreign_key: Makes the other table's key of a value (with `with_key`: of key and value) of this one. By
                default both have the same keys.
            other_partitioner: With `foreign_key`: the partition that has a key of the other table, if its producer does
                not use Java's hash. It gets no value.
        """
        if foreign_key is not None:
            return self._join_foreign_key(
                other, joiner, materialized, foreign_key, with_key, name, other_partitioner, left=False
            )
        return self._join(other, joiner, materialized, name, ("inner", "inner"))

    def left_join(
        self,
        other: KTable[Any, V2],
        joiner: Callable[[V, V2 | None], R],
        materialized: Materialized[K, R] | None = None,
        *,
        foreign_key: Callable[..., Any] | None = None,
        with_key: bool = False,
        other_partitioner: Partitioner | None = None,
        name: str | None = None,
    ) -> KTable[K, R]:
        """Like `join`; what finds nothing is joined with None."""
        if foreign_key is not None:
            return self._join_foreign_key(
                other, joiner, materialized, foreign_key, with_key, name, other_partitioner, left=True
            )
        return self._join(other, joiner, materialized, name, ("left", "right"))

    def outer_join(
        self,
        other: KTable[K, V2],
        joiner: Callable[[V | None, V2 | None], R],
        materialized: Materialized[K, R] | None = None,
        *,
        name: str | None = None,
    ) -> KTable[K, R]:
        """Like `left_join`, for the keys of both tables."""
        return self._join(other, joiner, materialized, name, ("outer", "outer"))

    # ---- how ----

    def _store(self, materialized: Materialized[Any, Any] | None, prefix: str) -> Store | None:
        """A store for what is computed from one value: only if it has a name."""
        if materialized is None:
            return None
        if materialized.name is None:
            self._at.plan.new_store_name(prefix)
            return None
        return Store(materialized.name, True, materialized)

    def _then(
        self,
        prefix: str,
        operator: TableNode,
        name: str | None,
        store: Store | None,
        value_serde: Serde[Any] | None,
        *,
        connected: tuple[str, ...] = (),
        is_described: bool = False,
    ) -> KTable[K, Any]:
        at = self._at
        stores = () if store is None else (store.key_values(),)
        step = Step(at.plan.new_name(prefix, name), operator, stores=stores, connected=connected)
        if store is not None:
            step.versioned = store.options.versioned
        elif is_described and at.plan.config.kafka_exact:  # in Kafka a Materialized without a name ends the versions
            step.versioned = False
        if isinstance(operator, TableFilter):
            step.followers.append((operator, None))
        at.plan.add(step, at.step)
        keys = at.key_serde if store is None else store.options.key_serde or at.key_serde
        values = value_serde if store is None else store.options.value_serde or value_serde
        place = at._replace(name=step.name, step=step, key_serde=keys, value_serde=values)
        return KTable(place, operator, None if store is None else store.name)

    def _filter(
        self,
        predicate: Callable[[K, V], bool],
        materialized: Materialized[K, V] | None,
        name: str | None,
        *,
        wanted: bool,
    ) -> KTable[K, V]:
        store = self._store(materialized, "KTABLE-FILTER-")
        operator = TableFilter(
            self._operator, predicate, wanted=wanted, store_name=None if store is None else store.name
        )
        return self._then(
            "KTABLE-FILTER-", operator, name, store, self._at.value_serde, is_described=materialized is not None
        )

    def _join(
        self,
        other: KTable[Any, Any],
        joiner: Callable[[Any, Any], Any],
        materialized: Materialized[Any, Any] | None,
        name: str | None,
        sides: tuple[Side, Side],
    ) -> KTable[K, Any]:
        at, plan = self._at, self._at.plan
        store = None if materialized is None else choose_store(plan, materialized, "KTABLE-MERGE-", at.key_serde)
        merge_name = plan.new_name("KTABLE-MERGE-", name)
        sources = self._copartition([other])
        if sides[0] != "inner":
            self._operator.send_old(force=True)
        if sides[1] == "outer":
            other._operator.send_old(force=True)
        this_side = TableJoin(self._operator, other._operator, sides[0], joiner)
        other_side = TableJoin(other._operator, self._operator, sides[1], lambda two, one: joiner(one, two))
        this_name = plan.new_name("KTABLE-JOINTHIS-", name, "-join-this")
        other_name = plan.new_name("KTABLE-JOINOTHER-", name, "-join-other")
        merge = JoinMerge(this_side, other_side, None if store is None else store.name)
        stores = () if store is None else (store.key_values(),)
        these, others = self._operator.view().store_names(), other._operator.view().store_names()

        def write(topology: Topology, _: list[str]) -> None:
            topology.add_node(this_name, this_side, [at.name])
            topology.add_node(other_name, other_side, [other._at.name])
            topology.add_node(merge_name, merge, [this_name, other_name], stores)
            topology.connect_processor_and_state_stores(this_name, *others)
            topology.connect_processor_and_state_stores(other_name, *these)

        step: PlanNode = Custom(merge_name, write)
        step.versioned = store is not None and store.options.versioned
        step.followers += [(this_side, at.step.name), (other_side, other._at.step.name)]
        plan.add(step, at.step)
        plan.add(step, other._at.step)
        keys = at.key_serde if store is None else store.options.key_serde
        values = None if store is None else store.options.value_serde
        return KTable(
            Place(plan, merge_name, step, sources, keys, values), merge, None if store is None else store.name
        )

    def _join_foreign_key(
        self,
        other: KTable[Any, Any],
        joiner: Callable[..., Any],
        materialized: Materialized[Any, Any] | None,
        foreign_key: Callable[..., Any],
        with_key: bool,
        name: str | None,
        other_partitioner: Partitioner | None,
        *,
        left: bool,
    ) -> KTable[K, Any]:
        function = foreign_key if with_key else lambda _, value: foreign_key(value)
        place, operator, store_name = join_foreign_key(
            (self._at, self._operator),
            (other._at, other._operator),
            function,
            joiner,
            materialized,
            name,
            left=left,
            other_partitioner=other_partitioner,
        )
        return KTable(place, operator, store_name)


class _SuppressStep(Step):
    """Refuses a table that is versioned because the one before it is."""

    def write(self, topology: Topology) -> None:
        if all(is_versioned(parent) for parent in self.parents):
            raise TopologyError("suppress() does not go with versioned tables", node=self.name)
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
