"""Streams: each record stands for itself. Source of names and serdes: Kafka's KStreamImpl."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, Literal, TypeVar, overload

from ottla.client.lowlevel import partition_for
from ottla.streams.dsl.common import Flow, Place, choose_store
from ottla.streams.dsl.joins import join_streams, join_table
from ottla.streams.dsl.plan import Custom, PlanNode, Repartition, Step
from ottla.streams.names import checked_name
from ottla.streams.operators import stateless
from ottla.streams.operators.batched import MapAsync, MapBatches
from ottla.streams.operators.node import Node
from ottla.streams.operators.table import TableSource
from ottla.streams.options import Materialized, StreamJoined
from ottla.streams.processor import FixedKeyProcessor, Processor, UserNode
from ottla.streams.serdes import Serde, WindowedSerde
from ottla.streams.topology import Partitioner, TopicExtractor, Topology
from ottla.streams.windows import JoinWindows

if TYPE_CHECKING:
    from ottla.streams.dsl.grouped import KGroupedStream
    from ottla.streams.dsl.table import GlobalKTable, KTable

K = TypeVar("K")
V = TypeVar("V")
K2 = TypeVar("K2")
V2 = TypeVar("V2")
R = TypeVar("R")


class KStream(Flow[K, V]):
    """A stream of records with keys and values.

    Every method makes another stream and leaves this one as it is. `name` names its node, and what is called after
    that.
    """

    __slots__ = ("_needs_repartition", "_repartitions")

    def __init__(self, at: Place, *, needs_repartition: bool = False) -> None:
        super().__init__(at)
        self._needs_repartition = needs_repartition
        """Its keys were changed, so that records of a key may be in any partition."""
        self._repartitions: Repartition | None = None

    # ---- without state ----

    def filter(self, predicate: Callable[[K, V], bool], *, name: str | None = None) -> KStream[K, V]:
        """Only records for which `predicate(key, value)` is true."""
        return self._then("KSTREAM-FILTER-", stateless.Filter(predicate), name)

    def filter_not(self, predicate: Callable[[K, V], bool], *, name: str | None = None) -> KStream[K, V]:
        return self._then("KSTREAM-FILTER-", stateless.FilterNot(predicate), name)

    def select_key(self, mapper: Callable[[K, V], K2], *, name: str | None = None) -> KStream[K2, V]:
        """Other keys, as `mapper(key, value)` says."""
        return self._then("KSTREAM-KEY-SELECT-", stateless.SelectKey(mapper), name, new_key=True)

    def map(self, mapper: Callable[[K, V], tuple[K2, V2]], *, name: str | None = None) -> KStream[K2, V2]:
        """Other keys and values."""
        return self._then("KSTREAM-MAP-", stateless.Map(mapper), name, new_key=True, new_value=True)

    @overload
    def map_values(
        self, mapper: Callable[[V], V2], *, with_key: Literal[False] = False, name: str | None = None
    ) -> KStream[K, V2]: ...

    @overload
    def map_values(
        self, mapper: Callable[[K, V], V2], *, with_key: Literal[True], name: str | None = None
    ) -> KStream[K, V2]: ...

    def map_values(
        self, mapper: Callable[..., Any], *, with_key: bool = False, name: str | None = None
    ) -> KStream[K, Any]:
        """Other values, as `mapper(value)` says, or `mapper(key, value)` with `with_key`."""
        operator = stateless.MapValuesWithKey(mapper) if with_key else stateless.MapValues(mapper)
        return self._then("KSTREAM-MAPVALUES-", operator, name, new_value=True)

    def map_async(
        self,
        mapper: Callable[[V], Awaitable[V2]],
        *,
        concurrency: int = 16,
        ordered: bool = True,
        name: str | None = None,
    ) -> KStream[K, V2]:
        """Other values, from `await mapper(value)`, for so many records at a time: for calls of other services.

        Results are there before the next commit, so that exactly once holds. They come in the order of the records, or,
        with `ordered=False`, as they are ready. `mapper` runs on asyncio.
        """
        if concurrency < 1:
            raise ValueError(f"concurrency must be at least 1, got {concurrency}")
        return self._then(
            "KSTREAM-MAPASYNC-", MapAsync(mapper, concurrency=concurrency, ordered=ordered), name, new_value=True
        )

    def map_batches(
        self, function: Callable[[Any], Any], *, max_records: int = 10_000, name: str | None = None
    ) -> KStream[K, Any]:
        """Other values, many at a time: for Polars, NumPy, or a model.

        `function` gets a `pyarrow.RecordBatch` with the columns key, value and timestamp, and returns one value for
        each row: an Arrow array, a Polars series, an array of NumPy, or a list. A batch ends when no more records
        wait, or with the next commit. If `function` raises, the processing handler judges each record of the batch.
        """
        if max_records < 1:
            raise ValueError(f"max_records must be at least 1, got {max_records}")
        return self._then("KSTREAM-MAPBATCHES-", MapBatches(function, max_records=max_records), name, new_value=True)

    def flat_map(
        self, mapper: Callable[[K, V], Iterable[tuple[K2, V2]]], *, name: str | None = None
    ) -> KStream[K2, V2]:
        """Any number of records for each."""
        return self._then("KSTREAM-FLATMAP-", stateless.FlatMap(mapper), name, new_key=True, new_value=True)

    @overload
    def flat_map_values(
        self, mapper: Callable[[V], Iterable[V2]], *, with_key: Literal[False] = False, name: str | None = None
    ) -> KStream[K, V2]: ...

    @overload
    def flat_map_values(
        self, mapper: Callable[[K, V], Iterable[V2]], *, with_key: Literal[True], name: str | None = None
    ) -> KStream[K, V2]: ...

    def flat_map_values(
        self, mapper: Callable[..., Iterable[Any]], *, with_key: bool = False, name: str | None = None
    ) -> KStream[K, Any]:
        """Any number of values for each, as `mapper(value)` says, or `mapper(key, value)` with `with_key`."""
        function = mapper if with_key else lambda _, value: mapper(value)
        return self._then("KSTREAM-FLATMAPVALUES-", stateless.FlatMapValues(function), name, new_value=True)

    def peek(self, action: Callable[[K, V], object], *, name: str | None = None) -> KStream[K, V]:
        """Call `action(key, value)` and pass the record on."""
        return self._then("KSTREAM-PEEK-", stateless.Peek(action), name)

    def foreach(self, action: Callable[[K, V], object], *, name: str | None = None) -> None:
        """Call `action(key, value)`."""
        self._then("KSTREAM-FOREACH-", stateless.Peek(action), name)

    def print(
        self, write: Callable[[str], object] = print, *, label: str | None = None, name: str | None = None
    ) -> None:
        """Have each record written as text, by default to the standard output."""
        shown = label or self._at.name
        self._then("KSTREAM-PRINTER-", stateless.Peek(lambda key, value: write(f"[{shown}]: {key}, {value}")), name)

    def merge(self, other: KStream[K, V], *, name: str | None = None) -> KStream[K, V]:
        """The records of both streams, without an order between them."""
        at, others = self._at, other._at
        step = Step(at.plan.new_name("KSTREAM-MERGE-", name), stateless.PassThrough())
        step.is_merge = True
        at.plan.add(step, at.step, others.step)
        place = Place(at.plan, step.name, step, at.sources | others.sources)
        return KStream(place, needs_repartition=self._needs_repartition or other._needs_repartition)

    def split(self, *, name: str | None = None) -> BranchedKStream[K, V]:
        """Begin to divide the stream. `name` begins the names of the branches."""
        return BranchedKStream(self, name)

    def process(
        self, supplier: Callable[[], Processor[K, V, K2, V2]], *stores: str, name: str | None = None
    ) -> KStream[K2, V2]:
        """Run a processor, connected to these stores."""
        return self._process("KSTREAM-PROCESSOR-", UserNode(supplier), stores, name, keeps_key=False)

    def process_values(
        self, supplier: Callable[[], FixedKeyProcessor[K, V, V2]], *stores: str, name: str | None = None
    ) -> KStream[K, V2]:
        """Run a processor that leaves the keys as they are."""
        return self._process("KSTREAM-PROCESSVALUES-", UserNode(supplier, fixed_key=True), stores, name, keeps_key=True)

    # ---- topics and tables ----

    def to(
        self,
        topic: str | TopicExtractor,
        *,
        key_serde: Serde[K] | None = None,
        value_serde: Serde[V] | None = None,
        partitioner: Partitioner | None = None,
        name: str | None = None,
    ) -> None:
        """Write to a topic, or to the one that a function of key, value and metadata says.

        Without a `partitioner`, all windows of a key go to the partition of that key.
        """
        at = self._at
        sink = at.plan.new_name("KSTREAM-SINK-", name)
        keys, values = key_serde or at.key_serde, value_serde or at.value_serde
        if partitioner is None and isinstance(keys, WindowedSerde):
            partitioner = partial(_partition_of_windowed, keys.inner)

        def write(topology: Topology, parents: list[str]) -> None:
            topology.add_sink(sink, topic, *parents, key_serde=keys, value_serde=values, partitioner=partitioner)

        at.plan.add(Custom(sink, write), at.step)

    def repartition(
        self,
        *,
        name: str | None = None,
        key_serde: Serde[K] | None = None,
        value_serde: Serde[V] | None = None,
        partitions: int | None = None,
        partitioner: Partitioner | None = None,
    ) -> KStream[K, V]:
        """Send the stream through a topic of the application's own, by its present keys."""
        at = self._at
        prefix = checked_name(name) if name is not None else at.plan.new_name("KSTREAM-REPARTITION-")
        values = value_serde or at.value_serde
        names = at.plan.repartition_names(prefix, given=name is not None)
        step = Repartition(names, key_serde, values, can_merge=False, partitioner=partitioner, partitions=partitions)
        at.plan.add(step, at.step)
        return KStream(Place(at.plan, names.source, step, frozenset([names.source]), key_serde or at.key_serde, values))

    def to_table(self, materialized: Materialized[K, V] | None = None, *, name: str | None = None) -> KTable[K, V]:
        """A table with the last value of each key."""
        from ottla.streams.dsl.table import KTable

        at = self._at
        table_name = at.plan.new_name("KSTREAM-TOTABLE-", name)
        store = choose_store(
            at.plan, materialized, "KSTREAM-TOTABLE-", *(None, None) if materialized else (at.key_serde, at.value_serde)
        )
        keys, values = store.options.key_serde or at.key_serde, store.options.value_serde or at.value_serde
        parent, sources = at.step, at.sources
        if self._needs_repartition:
            names = at.plan.repartition_names(table_name, given=name is not None)
            parent = Repartition(names, keys, values, can_merge=True)
            at.plan.add(parent, at.step)
            sources = frozenset([names.source])
        operator = TableSource(store.name, queryable=store.is_named)
        step = MaterializedStep(table_name, operator, store.key_values())
        step.versioned = store.options.versioned
        at.plan.add(step, parent)
        return KTable(
            Place(at.plan, table_name, step, sources, keys, values), operator, store.name if store.is_named else None
        )

    def group_by_key(
        self, *, key_serde: Serde[K] | None = None, value_serde: Serde[V] | None = None, name: str | None = None
    ) -> KGroupedStream[K, V]:
        """Group by the present keys. `name` names the repartition topic, should there have to be one."""
        from ottla.streams.dsl.grouped import KGroupedStream

        at = self._at._replace(
            key_serde=key_serde or self._at.key_serde, value_serde=value_serde or self._at.value_serde
        )
        return KGroupedStream(at, needs_repartition=self._needs_repartition, repartition_name=name)

    def group_by(
        self,
        selector: Callable[[K, V], K2],
        *,
        key_serde: Serde[K2] | None = None,
        value_serde: Serde[V] | None = None,
        name: str | None = None,
    ) -> KGroupedStream[K2, V]:
        """Group by other keys, as `selector(key, value)` says."""
        from ottla.streams.dsl.grouped import KGroupedStream

        at = self._at
        step = Step(at.plan.new_name("KSTREAM-KEY-SELECT-", name), stateless.SelectKey(selector))
        step.changes_key = True
        at.plan.add(step, at.step)
        place = Place(at.plan, step.name, step, at.sources, key_serde, value_serde or at.value_serde)
        return KGroupedStream(place, needs_repartition=True, repartition_name=name)

    # ---- joins ----

    @overload
    def join(
        self,
        other: KStream[K, V2],
        joiner: Callable[[V, V2], R],
        windows: JoinWindows,
        *,
        with_key: Literal[False] = False,
        joined: StreamJoined[K, V, V2] | None = None,
    ) -> KStream[K, R]: ...

    @overload
    def join(
        self,
        other: KTable[K, V2],
        joiner: Callable[[V, V2], R],
        *,
        with_key: Literal[False] = False,
        grace_ms: int | None = None,
        key_serde: Serde[K] | None = None,
        value_serde: Serde[V] | None = None,
        name: str | None = None,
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
        """Join with what the other side has for the key. `joiner` takes both values, and the key first with `with_key`.

        Args:
            other: Another stream, with the `windows` in which records of both meet; a table; or a global table, with
                a `selector` that makes
                its key of a record's key and value.
            grace_ms: With a versioned table: how long records wait for its late changes.
            joined: Names, serdes and stores of a join with a stream.
        """
        return self._join(other, joiner, arguments, options, left=False, outer=False)

    @overload
    def left_join(
        self,
        other: KStream[K, V2],
        joiner: Callable[[V, V2 | None], R],
        windows: JoinWindows,
        *,
        with_key: Literal[False] = False,
        joined: StreamJoined[K, V, V2] | None = None,
    ) -> KStream[K, R]: ...

    @overload
    def left_join(
        self,
        other: KTable[K, V2],
        joiner: Callable[[V, V2 | None], R],
        *,
        with_key: Literal[False] = False,
        grace_ms: int | None = None,
        key_serde: Serde[K] | None = None,
        value_serde: Serde[V] | None = None,
        name: str | None = None,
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
        """Like `join`; a record that finds nothing is joined with None."""
        return self._join(other, joiner, arguments, options, left=True, outer=False)

    @overload
    def outer_join(
        self,
        other: KStream[K, V2],
        joiner: Callable[[V | None, V2 | None], R],
        windows: JoinWindows,
        *,
        with_key: Literal[False] = False,
        joined: StreamJoined[K, V, V2] | None = None,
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
        self,
        other: KStream[K, Any],
        joiner: Callable[..., Any],
        windows: JoinWindows,
        *,
        with_key: bool = False,
        joined: StreamJoined[K, V, Any] | None = None,
    ) -> KStream[K, Any]:
        """Like `left_join`, for the records of both streams."""
        return self._join(other, joiner, (windows,), {"with_key": with_key, "joined": joined}, left=True, outer=True)

    # ---- how ----

    def _join(
        self,
        other: Any,
        joiner: Callable[..., Any],
        arguments: tuple[Any, ...],
        options: dict[str, Any],
        *,
        left: bool,
        outer: bool,
    ) -> KStream[K, Any]:
        function = joiner if options.pop("with_key", False) else lambda _, one, two: joiner(one, two)
        if isinstance(other, KStream):
            return join_streams(self, other, function, *arguments, left=left, outer=outer, **options)
        return join_table(self, other, function, *arguments, left=left, **options)

    def _then(
        self, prefix: str, operator: Node, name: str | None, *, new_key: bool = False, new_value: bool = False
    ) -> KStream[Any, Any]:
        at = self._at
        step = Step(at.plan.new_name(prefix, name), operator)
        step.changes_key = new_key
        step.changes_value = new_value and not new_key
        at.plan.add(step, at.step)
        place = Place(
            at.plan,
            step.name,
            step,
            at.sources,
            None if new_key else at.key_serde,
            None if new_value else at.value_serde,
        )
        return KStream(place, needs_repartition=new_key or self._needs_repartition)

    def _process(
        self, prefix: str, operator: UserNode, stores: tuple[str, ...], name: str | None, *, keeps_key: bool
    ) -> KStream[Any, Any]:
        at = self._at
        step = Step(checked_name(name) if name is not None else at.plan.new_name(prefix), operator, connected=stores)
        at.plan.add(step, at.step)
        place = Place(at.plan, step.name, step, at.sources, at.key_serde if keeps_key else None)
        return KStream(place, needs_repartition=self._needs_repartition or not keeps_key)

    def _by_key(
        self, name: str, key_serde: Serde[Any] | None, value_serde: Serde[Any] | None, *, given: bool
    ) -> KStream[K, V]:
        """This stream, through a repartition topic if its keys were changed."""
        if not self._needs_repartition:
            return self
        at = self._at
        keys, values = key_serde or at.key_serde, value_serde or at.value_serde
        names = at.plan.repartition_names(name, given=given)
        if self._repartitions is None or name != at.name:
            self._repartitions = Repartition(names, keys, values, can_merge=True)
            at.plan.add(self._repartitions, at.step)
        step = self._repartitions
        return KStream(Place(at.plan, names.source, step, frozenset([step.name]), keys, values))


def _partition_of_windowed(inner: Serde[Any], topic: str, key: Any, value: Any, partitions: int) -> list[int] | None:
    """Kafka's WindowedStreamPartitioner."""
    return None if key is None else [partition_for(inner.serialize(key.key), partitions)]


class MaterializedStep(Step):
    """A table whose store is there only if something needs it by the time the topology is built."""

    def write(self, topology: Topology) -> None:
        operator: Any = self.operator
        topology.add_node(
            self.name, operator, self.parent_names(), self.stores if operator.store_name is not None else ()
        )

    def __init__(self, name: str, operator: Node, store: Any) -> None:
        super().__init__(name, operator, stores=(store,))


class BranchedKStream(Flow[K, V]):
    """A stream that is being divided: each record goes to the first branch that wants it."""

    __slots__ = ("_branches", "_operator", "_splitter", "_stream")

    def __init__(self, stream: KStream[K, V], name: str | None) -> None:
        super().__init__(stream._at)
        self._stream = stream
        self._operator = stateless.Branch()
        self._splitter: PlanNode = Step(self._at.plan.new_name("KSTREAM-BRANCH-", name), self._operator)
        self._at.plan.add(self._splitter, self._at.step)
        self._branches: dict[str, KStream[K, V]] = {}

    def branch(
        self,
        predicate: Callable[[K, V], bool],
        *,
        name: str | None = None,
        chain: Callable[[KStream[K, V]], KStream[K, V] | None] | None = None,
    ) -> BranchedKStream[K, V]:
        """A branch for records for which `predicate(key, value)` is true.

        Args:
            chain: Called with the branch; what it returns is in the result instead, None leaves the branch out of it.
        """
        self._operator.predicates.append(predicate)
        return self._branch(str(len(self._operator.predicates)) if name is None else name, chain)

    def default_branch(
        self, *, name: str | None = None, chain: Callable[[KStream[K, V]], KStream[K, V] | None] | None = None
    ) -> Mapping[str, KStream[K, V]]:
        """One more branch for the rest. Returns all, each under the splitter's name with its own behind."""
        return self._branch("0" if name is None else name, chain)._branches

    def no_default_branch(self) -> Mapping[str, KStream[K, V]]:
        """Leave the rest out. Returns the branches."""
        return self._branches

    def _branch(
        self, name: str, chain: Callable[[KStream[K, V]], KStream[K, V] | None] | None
    ) -> BranchedKStream[K, V]:
        at = self._at
        step = Step(self._splitter.name + name, stateless.PassThrough())
        at.plan.new_name("")  # a number is used up
        at.plan.add(step, self._splitter)
        place = at._replace(name=step.name, step=step)
        branch: KStream[K, V] | None = KStream(place, needs_repartition=self._stream._needs_repartition)
        if chain is not None and branch is not None:
            branch = chain(branch)
        if branch is not None:
            self._branches[step.name] = branch
        return self
