"""The fluent types of the DSL.

They return one another, so they share this module. Each is a typed facade: `stream`, `table`, `joins` and
`aggregations` build the plan.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any, Generic, Literal, Self, TypeAlias, TypedDict, TypeVar, Unpack, overload

from ottla.streams.dsl import aggregations, joins, stream, table
from ottla.streams.dsl.aggregations import AnyTimeWindows, AnyWindows, Cogroup, EmitStrategy, Functions, Group
from ottla.streams.dsl.flow import Flow, Table
from ottla.streams.dsl.table import GlobalKTable
from ottla.streams.node_specs import Partitioner, TopicExtractor
from ottla.streams.operators import stateless
from ottla.streams.operators.batched import MapAsync, MapBatches
from ottla.streams.operators.node import Node
from ottla.streams.options import Materialized, StreamJoined, Suppressed
from ottla.streams.processor import FixedKeyProcessor, Processor, ValueTransformer
from ottla.streams.serdes import Serde
from ottla.streams.windows import JoinWindows, SessionWindows, Windowed

K = TypeVar("K")
V = TypeVar("V")
K2 = TypeVar("K2")
V2 = TypeVar("V2")
R = TypeVar("R")

_Chain: TypeAlias = "Callable[[KStream[K, V]], KStream[K, V] | None]"


class _StreamJoin(TypedDict, Generic[K, V, V2], total=False):
    with_key: Literal[False]
    joined: StreamJoined[K, V, V2] | None


class _TableJoin(TypedDict, Generic[K, V], total=False):
    with_key: Literal[False]
    grace_ms: int | None
    key_serde: Serde[K] | None
    value_serde: Serde[V] | None
    name: str | None


class KStream(Generic[K, V]):
    def __init__(self, flow: Flow) -> None:
        self._flow = flow

    def _apply(self, kind: str, operator: Node, name: str | None, **changes: bool) -> KStream[Any, Any]:
        return KStream(stream.apply(self._flow, kind, operator, name, **changes))

    def filter(self, predicate: Callable[[K, V], bool], *, name: str | None = None) -> KStream[K, V]:
        return self._apply("FILTER", stateless.Filter(predicate), name)

    def filter_not(self, predicate: Callable[[K, V], bool], *, name: str | None = None) -> KStream[K, V]:
        return self._apply("FILTER", stateless.FilterNot(predicate), name)

    def select_key(self, mapper: Callable[[K, V], K2], *, name: str | None = None) -> KStream[K2, V]:
        return self._apply("KEY-SELECT", stateless.SelectKey(mapper), name, new_key=True)

    def map(self, mapper: Callable[[K, V], tuple[K2, V2]], *, name: str | None = None) -> KStream[K2, V2]:
        return self._apply("MAP", stateless.Map(mapper), name, new_key=True, new_value=True)

    @overload
    def map_values(
        self, mapper: Callable[[V], V2], *, with_key: Literal[False] = False, name: str | None = None
    ) -> KStream[K, V2]: ...
    @overload
    def map_values(
        self, mapper: Callable[[K, V], V2], *, with_key: Literal[True], name: str | None = None
    ) -> KStream[K, V2]: ...
    def map_values(
        self, mapper: Callable[..., V2], *, with_key: bool = False, name: str | None = None
    ) -> KStream[K, V2]:
        operator = stateless.MapValuesWithKey(mapper) if with_key else stateless.MapValues(mapper)
        return self._apply("MAPVALUES", operator, name, new_value=True)

    def map_async(
        self,
        mapper: Callable[[V], Awaitable[V2]],
        *,
        concurrency: int = 16,
        ordered: bool = True,
        name: str | None = None,
    ) -> KStream[K, V2]:
        return self._apply("MAPASYNC", MapAsync(mapper, concurrency=concurrency, ordered=ordered), name, new_value=True)

    def map_batches(
        self, function: Callable[[Any], Any], *, max_records: int = 10_000, name: str | None = None
    ) -> KStream[K, Any]:
        return self._apply("MAPBATCHES", MapBatches(function, max_records=max_records), name, new_value=True)

    def flat_map(
        self, mapper: Callable[[K, V], Iterable[tuple[K2, V2]]], *, name: str | None = None
    ) -> KStream[K2, V2]:
        return self._apply("FLATMAP", stateless.FlatMap(mapper), name, new_key=True, new_value=True)

    @overload
    def flat_map_values(
        self, mapper: Callable[[V], Iterable[V2]], *, with_key: Literal[False] = False, name: str | None = None
    ) -> KStream[K, V2]: ...
    @overload
    def flat_map_values(
        self, mapper: Callable[[K, V], Iterable[V2]], *, with_key: Literal[True], name: str | None = None
    ) -> KStream[K, V2]: ...
    def flat_map_values(
        self, mapper: Callable[..., Iterable[V2]], *, with_key: bool = False, name: str | None = None
    ) -> KStream[K, V2]:
        function = mapper if with_key else lambda _, value: mapper(value)
        return self._apply("FLATMAPVALUES", stateless.FlatMapValues(function), name, new_value=True)

    def peek(self, action: Callable[[K, V], object], *, name: str | None = None) -> KStream[K, V]:
        return self._apply("PEEK", stateless.Peek(action), name)

    def foreach(self, action: Callable[[K, V], object], *, name: str | None = None) -> None:
        self._apply("FOREACH", stateless.Peek(action), name)

    def print(
        self, write: Callable[[str], object] = print, *, label: str | None = None, name: str | None = None
    ) -> None:
        shown = label or self._flow.name
        self._apply("PRINTER", stateless.Peek(lambda key, value: write(f"[{shown}]: {key}, {value}")), name)

    def merge(self, other: KStream[K, V], *, name: str | None = None) -> KStream[K, V]:
        return KStream(stream.merge(self._flow, other._flow, name))

    def split(self, *, name: str | None = None) -> BranchedKStream[K, V]:
        return BranchedKStream(stream.Splitter(self._flow, name))

    def process(
        self, supplier: Callable[[], Processor[K, V, K2, V2]], *stores: str, name: str | None = None
    ) -> KStream[K2, V2]:
        return KStream(stream.process(self._flow, supplier, stores, name, fixed_key=False))

    def process_values(
        self, supplier: Callable[[], FixedKeyProcessor[K, V, V2]], *stores: str, name: str | None = None
    ) -> KStream[K, V2]:
        return KStream(stream.process(self._flow, supplier, stores, name, fixed_key=True))

    def to(
        self,
        topic: str | TopicExtractor,
        *,
        key_serde: Serde[K] | None = None,
        value_serde: Serde[V] | None = None,
        partitioner: Partitioner | None = None,
        name: str | None = None,
    ) -> None:
        stream.to(self._flow, topic, key_serde, value_serde, partitioner, name)

    def repartition(
        self,
        *,
        name: str | None = None,
        key_serde: Serde[K] | None = None,
        value_serde: Serde[V] | None = None,
        partitions: int | None = None,
        partitioner: Partitioner | None = None,
    ) -> KStream[K, V]:
        return KStream(stream.repartition(self._flow, name, key_serde, value_serde, partitions, partitioner))

    def to_table(self, materialized: Materialized[K, V] | None = None, *, name: str | None = None) -> KTable[K, V]:
        return KTable(stream.to_table(self._flow, materialized, name))

    def group_by_key(
        self, *, key_serde: Serde[K] | None = None, value_serde: Serde[V] | None = None, name: str | None = None
    ) -> KGroupedStream[K, V]:
        return KGroupedStream(Group(stream.group(self._flow, None, key_serde, value_serde, name), name))

    def group_by(
        self,
        selector: Callable[[K, V], K2],
        *,
        key_serde: Serde[K2] | None = None,
        value_serde: Serde[V] | None = None,
        name: str | None = None,
    ) -> KGroupedStream[K2, V]:
        return KGroupedStream(Group(stream.group(self._flow, selector, key_serde, value_serde, name), name))

    @overload
    def join(
        self,
        other: KStream[K, V2],
        joiner: Callable[[V, V2], R],
        windows: JoinWindows,
        **options: Unpack[_StreamJoin[K, V, V2]],
    ) -> KStream[K, R]: ...
    @overload
    def join(
        self, other: KTable[K, V2], joiner: Callable[[V, V2], R], **options: Unpack[_TableJoin[K, V]]
    ) -> KStream[K, R]: ...
    @overload
    def join(
        self,
        other: GlobalKTable[K2, V2],
        joiner: Callable[[V, V2], R],
        *,
        selector: Callable[[K, V], K2],
        with_key: Literal[False] = False,
        name: str | None = None,
    ) -> KStream[K, R]: ...
    @overload
    def join(
        self, other: Any, joiner: Callable[..., R], *arguments: JoinWindows, with_key: Literal[True], **options: Any
    ) -> KStream[K, R]: ...
    def join(self, other: Any, joiner: Callable[..., Any], *arguments: Any, **options: Any) -> KStream[K, Any]:
        return self._join(other, joiner, *arguments, left=False, **options)

    @overload
    def left_join(
        self,
        other: KStream[K, V2],
        joiner: Callable[[V, V2 | None], R],
        windows: JoinWindows,
        **options: Unpack[_StreamJoin[K, V, V2]],
    ) -> KStream[K, R]: ...
    @overload
    def left_join(
        self, other: KTable[K, V2], joiner: Callable[[V, V2 | None], R], **options: Unpack[_TableJoin[K, V]]
    ) -> KStream[K, R]: ...
    @overload
    def left_join(
        self,
        other: GlobalKTable[K2, V2],
        joiner: Callable[[V, V2 | None], R],
        *,
        selector: Callable[[K, V], K2],
        with_key: Literal[False] = False,
        name: str | None = None,
    ) -> KStream[K, R]: ...
    @overload
    def left_join(
        self, other: Any, joiner: Callable[..., R], *arguments: JoinWindows, with_key: Literal[True], **options: Any
    ) -> KStream[K, R]: ...
    def left_join(self, other: Any, joiner: Callable[..., Any], *arguments: Any, **options: Any) -> KStream[K, Any]:
        return self._join(other, joiner, *arguments, left=True, **options)

    @overload
    def outer_join(
        self,
        other: KStream[K, V2],
        joiner: Callable[[V | None, V2 | None], R],
        windows: JoinWindows,
        **options: Unpack[_StreamJoin[K, V, V2]],
    ) -> KStream[K, R]: ...
    @overload
    def outer_join(
        self,
        other: KStream[K, V2],
        joiner: Callable[[K, V | None, V2 | None], R],
        windows: JoinWindows,
        *,
        with_key: Literal[True],
        joined: StreamJoined[K, V, V2] | None = None,
    ) -> KStream[K, R]: ...
    def outer_join(
        self, other: KStream[K, V2], joiner: Callable[..., R], windows: JoinWindows, **options: Any
    ) -> KStream[K, R]:
        return self._join(other, joiner, windows, left=True, outer=True, **options)

    def _join(self, other: Any, joiner: Callable[..., Any], *arguments: Any, **options: Any) -> KStream[K, Any]:
        function = joiner if options.pop("with_key", False) else lambda _, one, two: joiner(one, two)
        if isinstance(other, KStream):
            return KStream(joins.join_streams(self._flow, other._flow, function, *arguments, **options))
        right = other.view if isinstance(other, GlobalKTable) else other._table
        return KStream(joins.join_table(self._flow, right, function, *arguments, **options))


class BranchedKStream(Generic[K, V]):
    def __init__(self, splitter: stream.Splitter) -> None:
        self._splitter = splitter
        self._branches: dict[str, KStream[K, V]] = {}

    def branch(
        self, predicate: Callable[[K, V], bool], *, name: str | None = None, chain: _Chain[K, V] | None = None
    ) -> Self:
        self._add(self._splitter.branch(predicate, name), chain)
        return self

    def default_branch(
        self, *, name: str | None = None, chain: _Chain[K, V] | None = None
    ) -> Mapping[str, KStream[K, V]]:
        self._add(self._splitter.branch(None, name), chain)
        return self._branches

    def no_default_branch(self) -> Mapping[str, KStream[K, V]]:
        return self._branches

    def _add(self, flow: Flow, chain: _Chain[K, V] | None) -> None:
        if (branch := KStream[K, V](flow) if chain is None else chain(KStream(flow))) is not None:
            self._branches[flow.name] = branch


class KTable(Generic[K, V]):
    def __init__(self, planned: Table) -> None:
        self._table = planned
        self.queryable_store_name = planned.queryable_store_name

    def filter(
        self,
        predicate: Callable[[K, V], bool],
        materialized: Materialized[K, V] | None = None,
        *,
        name: str | None = None,
    ) -> KTable[K, V]:
        return KTable(table.filter_rows(self._table, predicate, materialized, name, keep=True))

    def filter_not(
        self,
        predicate: Callable[[K, V], bool],
        materialized: Materialized[K, V] | None = None,
        *,
        name: str | None = None,
    ) -> KTable[K, V]:
        return KTable(table.filter_rows(self._table, predicate, materialized, name, keep=False))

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
        mapper: Callable[..., V2],
        materialized: Materialized[K, V2] | None = None,
        *,
        with_key: bool = False,
        name: str | None = None,
    ) -> KTable[K, V2]:
        function = mapper if with_key else lambda _, value: mapper(value)
        return KTable(table.map_values(self._table, function, materialized, name))

    def transform_values(
        self,
        supplier: Callable[[], ValueTransformer],
        *stores: str,
        materialized: Materialized[K, V2] | None = None,
        name: str | None = None,
    ) -> KTable[K, V2]:
        return KTable(table.transform_values(self._table, supplier, stores, materialized, name))

    @overload
    def to_stream(self, *, name: str | None = None) -> KStream[K, V]: ...
    @overload
    def to_stream(self, selector: Callable[[K, V], K2], *, name: str | None = None) -> KStream[K2, V]: ...
    def to_stream(self, selector: Callable[[K, V], Any] | None = None, *, name: str | None = None) -> KStream[Any, V]:
        changes: KStream[Any, V] = KStream(table.to_stream(self._table, name))
        return changes if selector is None else changes.select_key(selector)

    def suppress(self, suppressed: Suppressed) -> KTable[K, V]:
        return KTable(table.suppress(self._table, suppressed))

    def group_by(
        self,
        selector: Callable[[K, V], tuple[K2, V2]],
        *,
        key_serde: Serde[K2] | None = None,
        value_serde: Serde[V2] | None = None,
        name: str | None = None,
    ) -> KGroupedTable[K2, V2]:
        return KGroupedTable(Group(table.group(self._table, selector, key_serde, value_serde, name), name))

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
        options = materialized, name, foreign_key, with_key, other_partitioner
        return KTable(table.join(self._table, other._table, "inner", joiner, *options))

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
        options = materialized, name, foreign_key, with_key, other_partitioner
        return KTable(table.join(self._table, other._table, "left", joiner, *options))

    def outer_join(
        self,
        other: KTable[K, V2],
        joiner: Callable[[V | None, V2 | None], R],
        materialized: Materialized[K, R] | None = None,
        *,
        name: str | None = None,
    ) -> KTable[K, R]:
        return KTable(table.join(self._table, other._table, "outer", joiner, materialized, name))


class _Grouped(Generic[K, V, K2]):
    """What all grouped streams offer. `K2` is the key type of the result: `K` or `Windowed[K]`."""

    def __init__(self, group: Group) -> None:
        self._group = group

    def count(self, materialized: Materialized[K, int] | None = None, *, name: str | None = None) -> KTable[K2, int]:
        return KTable(aggregations.count(self._group, materialized, name))

    def reduce(
        self, reducer: Callable[[V, V], V], materialized: Materialized[K, V] | None = None, *, name: str | None = None
    ) -> KTable[K2, V]:
        return KTable(aggregations.reduce(self._group, reducer, materialized, name))


class _GroupedWithoutMerger(_Grouped[K, V, K2]):
    """Grouped streams whose aggregates never merge, which is all but sessions."""

    def aggregate(
        self,
        initializer: Callable[[], R],
        aggregator: Callable[[K, V, R], R],
        materialized: Materialized[K, R] | None = None,
        *,
        name: str | None = None,
    ) -> KTable[K2, R]:
        return KTable(aggregations.aggregate(self._group, Functions(initializer, aggregator), materialized, name))


class KGroupedStream(_GroupedWithoutMerger[K, V, K], Generic[K, V]):
    def cogroup(self, aggregator: Callable[[K, V, R], R]) -> CogroupedKStream[K, R]:
        return CogroupedKStream(Cogroup({self._group: aggregator}))

    @overload
    def windowed_by(self, windows: SessionWindows) -> SessionWindowedKStream[K, V]: ...
    @overload
    def windowed_by(self, windows: AnyTimeWindows) -> TimeWindowedKStream[K, V]: ...
    def windowed_by(self, windows: AnyWindows) -> Any:
        group = self._group._replace(windows=windows)
        return SessionWindowedKStream(group) if isinstance(windows, SessionWindows) else TimeWindowedKStream(group)


class TimeWindowedKStream(_GroupedWithoutMerger[K, V, Windowed[K]], Generic[K, V]):
    def emit_strategy(self, strategy: EmitStrategy) -> Self:
        self._group = self._group.with_emit_strategy(strategy)
        return self


class SessionWindowedKStream(_Grouped[K, V, Windowed[K]], Generic[K, V]):
    def emit_strategy(self, strategy: EmitStrategy) -> Self:
        self._group = self._group.with_emit_strategy(strategy)
        return self

    def aggregate(
        self,
        initializer: Callable[[], R],
        aggregator: Callable[[K, V, R], R],
        merger: Callable[[K, R, R], R],
        materialized: Materialized[K, R] | None = None,
        *,
        name: str | None = None,
    ) -> KTable[Windowed[K], R]:
        functions = Functions(initializer, aggregator, merger)
        return KTable(aggregations.aggregate(self._group, functions, materialized, name))


class _Cogrouped(Generic[K, R, K2]):
    """Cogrouped streams whose aggregates never merge. `K2` is the key type of the result: `K` or `Windowed[K]`."""

    def __init__(self, cogroup: Cogroup, windows: AnyTimeWindows | None = None) -> None:
        self._cogroup, self._windows = cogroup, windows

    def aggregate(
        self, initializer: Callable[[], R], materialized: Materialized[K, R] | None = None, *, name: str | None = None
    ) -> KTable[K2, R]:
        return KTable(self._cogroup.aggregate(self._windows, initializer, None, materialized, name))


class CogroupedKStream(_Cogrouped[K, R, K], Generic[K, R]):
    def cogroup(self, group: KGroupedStream[K, V], aggregator: Callable[[K, V, R], R]) -> Self:
        self._cogroup.aggregators[group._group] = aggregator
        return self

    @overload
    def windowed_by(self, windows: SessionWindows) -> SessionWindowedCogroupedKStream[K, R]: ...
    @overload
    def windowed_by(self, windows: AnyTimeWindows) -> TimeWindowedCogroupedKStream[K, R]: ...
    def windowed_by(self, windows: AnyWindows) -> Any:
        if isinstance(windows, SessionWindows):
            return SessionWindowedCogroupedKStream(self._cogroup, windows)
        return TimeWindowedCogroupedKStream(self._cogroup, windows)


class TimeWindowedCogroupedKStream(_Cogrouped[K, R, Windowed[K]], Generic[K, R]):
    """Cogrouped streams with tumbling, hopping, sliding, unlimited or count windows (KIP-150)."""


class SessionWindowedCogroupedKStream(Generic[K, R]):
    def __init__(self, cogroup: Cogroup, windows: SessionWindows) -> None:
        self._cogroup, self._windows = cogroup, windows

    def aggregate(
        self,
        initializer: Callable[[], R],
        merger: Callable[[K, R, R], R],
        materialized: Materialized[K, R] | None = None,
        *,
        name: str | None = None,
    ) -> KTable[Windowed[K], R]:
        return KTable(self._cogroup.aggregate(self._windows, initializer, merger, materialized, name))


class KGroupedTable(Generic[K, V]):
    def __init__(self, group: Group) -> None:
        self._group = group

    def count(self, materialized: Materialized[K, int] | None = None, *, name: str | None = None) -> KTable[K, int]:
        return KTable(aggregations.count_table(self._group, materialized, name))

    def reduce(
        self,
        adder: Callable[[V, V], V],
        subtractor: Callable[[V, V], V],
        materialized: Materialized[K, V] | None = None,
        *,
        name: str | None = None,
    ) -> KTable[K, V]:
        return KTable(aggregations.reduce_table(self._group, adder, subtractor, materialized, name))

    def aggregate(
        self,
        initializer: Callable[[], R],
        adder: Callable[[K, V, R], R],
        subtractor: Callable[[K, V, R], R],
        materialized: Materialized[K, R] | None = None,
        *,
        name: str | None = None,
    ) -> KTable[K, R]:
        return KTable(aggregations.aggregate_table(self._group, initializer, adder, subtractor, materialized, name))
