"""The logical plan: the graph that DSL calls build, which is optimized and then written to a `Topology`.

Generated names and the order of nodes match Kafka's, because the topics and stores of deployed applications depend on
them. Source: Kafka's InternalStreamsBuilder and its graph nodes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any, NamedTuple, Protocol

from ottla.streams.config import StreamsConfig
from ottla.streams.core.heap import Heap
from ottla.streams.errors import TopologyError
from ottla.streams.names import checked_name
from ottla.streams.node_specs import Partitioner
from ottla.streams.operators.node import Node, PassThrough, TableNode
from ottla.streams.operators.sessions import SessionAggregate
from ottla.streams.operators.stateless import SkipNullKeys
from ottla.streams.operators.stream_join import SelfJoin
from ottla.streams.operators.windowed import SlidingAggregate
from ottla.streams.serdes import Serde
from ottla.streams.stores.builders import StoreBuilder
from ottla.streams.topology import Topology


class FollowsVersions(Protocol):
    """An operator that ignores out-of-order updates if its upstream table is versioned (KIP-914)."""

    versioned: bool


class PlanNode:
    """A step of the plan. Source: Kafka's GraphNode."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.parents: dict[PlanNode, None] = {}
        self.children: dict[PlanNode, None] = {}
        self.priority = 0
        self.changes_key = False
        self.changes_value = False
        self.is_merge = False
        self.is_written = False
        self.joins_null_keys = False
        """Whether this join emits results for null keys, so upstream repartition steps must not drop them."""
        self.versioned: bool | None = None
        """Whether the output is a versioned table. None inherits that from the parents."""
        self.grace_ms: int | None = None
        """How long the step's windows accept records after their end."""
        self.followers: list[tuple[FollowsVersions, str | None]] = []
        """Operators to mark as versioned if the named parent is. A name of None matches any parent."""

    def add(self, child: PlanNode) -> None:
        self.children[child] = None
        child.parents[self] = None

    def remove(self, child: PlanNode) -> None:
        del self.children[child]
        del child.parents[self]

    def parent_names(self) -> list[str]:
        return [parent.name for parent in self.parents]

    def write(self, topology: Topology) -> None:
        """Add the step's nodes, stores and topics to the topology."""


class Step(PlanNode):
    """One processor node, with the stores that it owns and the names of other stores that it reads."""

    def __init__(
        self, name: str, operator: Node, *, stores: Iterable[StoreBuilder] = (), connected: Iterable[str] = ()
    ) -> None:
        super().__init__(name)
        self.operator = operator
        self.stores = tuple(stores)
        self.connected = tuple(connected)

    def write(self, topology: Topology) -> None:
        topology.add_node(self.name, self.operator, self.parent_names(), self.stores)
        if self.connected:
            topology.connect_processor_and_state_stores(self.name, *self.connected)


class MaterializedStep(Step):
    """A table whose store is created only if something needs it by the time the topology is built."""

    def __init__(self, name: str, operator: TableNode, store: StoreBuilder, *, versioned: bool) -> None:
        super().__init__(name, operator, stores=(store,))
        self._table, self.versioned = operator, versioned

    def write(self, topology: Topology) -> None:
        stores = () if self._table.store_name is None else self.stores
        topology.add_node(self.name, self.operator, self.parent_names(), stores)


class Custom(PlanNode):
    """A step that a function writes to the topology."""

    def __init__(self, name: str, write: Callable[[Topology, list[str]], None]) -> None:
        super().__init__(name)
        self._write = write

    def write(self, topology: Topology) -> None:
        self._write(topology, self.parent_names())


class StreamSource(PlanNode):
    """Reads topics as a stream. Sources of the same topics are merged."""

    def __init__(self, name: str, topics: tuple[str, ...], pattern: str | None, options: dict[str, Any]) -> None:
        super().__init__(name)
        self.topics = topics
        self.pattern = pattern
        self.options = options

    def write(self, topology: Topology) -> None:
        topology.add_source(self.name, *self.topics, pattern=self.pattern, **self.options)

    def absorb(self, other: StreamSource) -> None:
        if self.options.get("offset_reset") != other.options.get("offset_reset"):
            raise TopologyError(f"{self.name} and {other.name} read the same topics with different offset resets")
        for child in list(other.children):
            other.remove(child)
            self.add(child)


class TableSourceStep(PlanNode):
    """Reads a topic into a table. With `reuse.ktable.source.topics`, the topic is also the changelog."""

    def __init__(
        self, name: str, source_name: str, topic: str, operator: Any, store: StoreBuilder, options: dict[str, Any]
    ) -> None:
        super().__init__(name)
        self.source_name = source_name
        self.topic = topic
        self.operator = operator
        self.store = store
        self.options = options
        self.reuses_topic = False

    def write(self, topology: Topology) -> None:
        topology.add_source(self.source_name, self.topic, **self.options)
        stores = [self.store] if self.operator.store_name is not None else []
        topology.add_node(self.name, self.operator, [self.source_name], stores)
        if self.reuses_topic and stores:
            self.store.logging = False
            topology.changelogs[self.store.name] = self.topic


class Repartition(PlanNode):
    """Writes a stream to an internal topic by its new keys, and reads it back."""

    def __init__(
        self,
        names: RepartitionNames,
        key_serde: Serde[Any] | None,
        value_serde: Serde[Any] | None,
        *,
        can_merge: bool,
        partitioner: Partitioner | None = None,
        partitions: int | None = None,
    ) -> None:
        super().__init__(names.source)
        self.names = names
        self.key_serde = key_serde
        self.value_serde = value_serde
        self.can_merge = can_merge
        """Whether `merge.repartition.topics` may combine it with others."""
        self.partitioner = partitioner
        self.partitions = partitions
        self.keeps_null_keys = True

    def write(self, topology: Topology) -> None:
        names = self.names
        serdes: dict[str, Any] = {"key_serde": self.key_serde, "value_serde": self.value_serde}
        topology.add_internal_topic(names.topic, self.partitions)
        topology.add_node(names.filter, PassThrough() if self.keeps_null_keys else SkipNullKeys(), self.parent_names())
        topology.add_sink(names.sink, names.topic, names.filter, partitioner=self.partitioner, **serdes)
        topology.add_source(names.source, names.topic, **serdes)


class RepartitionNames(NamedTuple):
    """The names of a repartition topic and of the nodes around it."""

    topic: str
    sink: str
    filter: str
    source: str


class StreamJoinStep(PlanNode):
    """Joins two streams: one node for each side, and one that merges their results."""

    def __init__(
        self,
        name: str,
        *,
        window_nodes: tuple[str, str],
        sides: tuple[tuple[str, Node], tuple[str, Node]],
        stores: tuple[StoreBuilder, StoreBuilder],
        unmatched: StoreBuilder | None,
        self_join: SelfJoin,
    ) -> None:
        super().__init__(name)
        self.window_nodes = window_nodes
        """The nodes that write each side's records to its window store."""
        self.sides = sides
        self.stores = stores
        self.unmatched = unmatched
        self.self_join = self_join
        self.is_self_join = False

    def write(self, topology: Topology) -> None:
        left_store, right_store = self.stores
        if self.is_self_join:
            topology.add_node(self.name, self.self_join, [self.window_nodes[0]], [left_store])
            return
        shared = [self.unmatched] if self.unmatched is not None else []
        for (name, node), parent, store in zip(self.sides, self.window_nodes, (right_store, left_store), strict=True):
            topology.add_node(name, node, [parent], [store, *shared])
        topology.add_node(self.name, PassThrough(), [name for name, _ in self.sides])


class Plan:
    """The graph, and the counter for generated names."""

    def __init__(self, config: StreamsConfig) -> None:
        self.config = config
        self.topology = Topology()
        self.root = PlanNode("root")
        self._number = 0
        self._priority = 0
        self._groups: dict[PlanNode, list[Repartition]] = {}
        """For each step that changes keys, the repartition steps that it causes."""
        self._nodes: list[PlanNode] = []
        self._generated: dict[str, list[str]] = {"changelog topics": [], "stores": [], "repartition topics": []}

    # ---- names ----

    def new_name(self, prefix: str, given: str | None = None, suffix: str = "") -> str:
        """The given name with its suffix, or else a generated name.

        A number is consumed in both cases, as in Kafka, because later generated names depend on it.
        """
        generated = f"{prefix}{self._number:010}"
        self._number += 1
        return generated if given is None else checked_name(given + suffix)

    def new_store_name(self, prefix: str) -> str:
        return self.new_name(f"{prefix}STATE-STORE-")

    def note_generated(
        self, *, store: str | None = None, changelog: str | None = None, repartition: str | None = None
    ) -> None:
        """Record a generated name, for `ensure.explicit.internal.resource.naming`."""
        for names, name in zip(self._generated.values(), (changelog, store, repartition), strict=True):
            if name is not None:
                names.append(name)

    # ---- steps ----

    def add(self, child: PlanNode, *parents: PlanNode) -> None:
        for parent in parents:
            parent.add(child)
            child.priority = self._priority
            self._priority += 1
            if child.changes_key:
                self._groups[child] = []
            elif isinstance(child, Repartition) and child.can_merge:
                changer = _key_changing_parent(child)
                if changer is not None and child not in self._groups[changer]:
                    self._groups[changer].append(child)
        if child not in self._nodes:
            self._nodes.append(child)

    def build(self) -> Topology:
        self._merge_sources()
        self._optimize()
        self._propagate_versioning()
        self._write()
        if self.config.explicit_names and any(self._generated.values()):
            missing = "; ".join(f"{kind}: {', '.join(names)}" for kind, names in self._generated.items() if names)
            raise TopologyError(
                f"ensure.explicit.internal.resource.naming is set, but these names are generated: {missing}"
            )
        return self.topology

    def _write(self) -> None:
        written = {self.root}
        pending: Heap[PlanNode] = Heap(lambda node: node.priority)
        for child in self.root.children:
            pending.push(child)
        while len(pending):
            node = pending.pop()
            if node not in written and all(parent in written for parent in node.parents):
                if not node.is_written:  # an earlier `build` may have written it
                    node.write(self.topology)
                node.is_written = True
                written.add(node)
                for child in node.children:
                    pending.push(child)

    def _merge_sources(self) -> None:
        by_topic: dict[str, StreamSource] = {}
        for node in list(self.root.children):
            if not isinstance(node, StreamSource):
                continue
            for topic in node.topics or (f"pattern {node.pattern}",):
                first = by_topic.setdefault(topic, node)
                if first is node:
                    continue
                if first.topics != node.topics:
                    raise TopologyError(f"{first.name} and {node.name} both read {topic}, but not the same topics")
                first.absorb(node)
                self.root.remove(node)
                break

    def _optimize(self) -> None:
        wanted = self.config.optimizations
        if "reuse.ktable.source.topics" in wanted:
            for node in self._nodes:
                if isinstance(node, TableSourceStep):
                    node.reuses_topic = node.store.ttl_ms is None  # an input topic has no tombstones for expired keys
        if "merge.repartition.topics" in wanted:
            self._merge_repartitions()
        if "single.store.self.join" in wanted:
            for node in self._nodes:
                if isinstance(node, StreamJoinStep) and len(node.parents) == 1 and not node.is_written:
                    (parent,) = node.parents
                    parent.remove(next(child for child in parent.children if child.name == node.window_nodes[1]))
                    node.is_self_join = True
        keeps: set[PlanNode] = set()
        for node in _bottom_up(self.root):
            if any(child.joins_null_keys or child in keeps for child in node.children):
                keeps.add(node)
            if isinstance(node, Repartition):
                node.keeps_null_keys = node in keeps

    def _merge_repartitions(self) -> None:
        """Use one topic after a key-changing step, instead of one for each join or aggregation that follows it."""
        self._move_after_merges()
        for changer, repartitions in self._groups.items():
            if not repartitions:
                continue
            first = repartitions[0]
            merged = Repartition(
                self.repartition_names(first.names.topic, given=True),
                next((each.key_serde for each in repartitions if each.key_serde is not None), None),
                next((each.value_serde for each in repartitions if each.value_serde is not None), None),
                can_merge=True,
            )
            merged.priority = changer.priority
            for replaced in repartitions:
                child = _child_towards(changer, replaced)
                if child is None and "failures" in self.config._kafka_exact:
                    raise TopologyError(f"Kafka cannot merge the topic of {replaced.name}", node=replaced.name)
                if child is None:  # an earlier merge has inserted a topic between `changer` and `replaced`
                    continue
                merged.add(child)
                changer.remove(child)
                parents = list(replaced.parents)
                for follower in list(replaced.children):
                    for parent in parents:
                        parent.add(follower)
                    replaced.remove(follower)
                for parent in parents:
                    parent.remove(replaced)
                for group in self.topology.copartitioned:
                    if replaced.name in group:
                        group.remove(replaced.name)
                        group.add(merged.name)
            changer.add(merged)
            repartitions.clear()

    def _move_after_merges(self) -> None:
        """If several re-keyed streams are merged, place the shared topic after the merge."""
        moved: list[PlanNode] = []
        downstream: dict[PlanNode, list[PlanNode]] = {}
        for merge in self._nodes:
            if merge.is_merge:
                downstream[merge] = [
                    changer
                    for changer, repartitions in self._groups.items()
                    if all(_child_towards(merge, each) for each in repartitions) and _child_towards(changer, merge)
                ]
        for merge, changers in downstream.items():
            repartitions = list(dict.fromkeys(each for changer in changers for each in self._groups[changer]))
            moved += changers
            self._groups[merge] = repartitions
        for changer in moved:
            self._groups.pop(changer, None)

    def repartition_names(self, prefix: str, *, given: bool) -> RepartitionNames:
        """Name a repartition topic and its nodes. `given` says that the user chose the prefix."""
        topic = prefix if prefix.endswith("-repartition") else f"{prefix}-repartition"
        if not given:
            self.note_generated(repartition=topic)
        sink, filter_, source = (
            self.new_name("KSTREAM-SINK-"),
            self.new_name("KSTREAM-FILTER-"),
            self.new_name("KSTREAM-SOURCE-"),
        )
        if prefix.startswith("KSTREAM") and prefix[-11:-10] == "-" and prefix[-10:].isdigit():
            return RepartitionNames(topic, sink, filter_, source)
        return RepartitionNames(topic, f"{topic}-sink", f"{topic}-filter", f"{topic}-source")

    def _propagate_versioning(self) -> None:
        for node in self._nodes:
            for parent in node.parents:
                if is_versioned(parent):
                    for operator, name in node.followers:
                        if name is None or name == parent.name:
                            operator.versioned = True


def is_versioned(node: PlanNode) -> bool:
    """Whether the output of a step is a versioned table."""
    if node.versioned is not None:
        return node.versioned
    return bool(node.parents) and all(is_versioned(parent) for parent in node.parents)


def close_windows(node: PlanNode, *downstream: str, exact: bool) -> int:
    """Prepare the windows upstream for final results. Returns how long after their ends they may still change.

    Raises TopologyError if there are no windows.
    """
    if node.grace_ms is not None:
        operator = node.operator if isinstance(node, Step) and not exact else None
        if isinstance(operator, SessionAggregate):
            operator.is_final = True
        return node.grace_ms + isinstance(operator, SessionAggregate | SlidingAggregate)  # their ends are inclusive
    if not node.parents:
        raise TopologyError(f"until_window_closes needs windows in {'->'.join(downstream)}", node=downstream[-1])
    return max(close_windows(parent, node.name, *downstream, exact=exact) for parent in node.parents)


def _find_upstream(node: PlanNode, wanted: Callable[[PlanNode], bool]) -> PlanNode | None:
    """The first step that satisfies `wanted`, searching depth-first from `node` towards the root."""
    if wanted(node):
        return node
    for parent in node.parents:
        if wanted(parent):
            return parent
        found = _find_upstream(parent, wanted)
        if found is not None:
            return found
    return None


def _child_towards(first: PlanNode, last: PlanNode) -> PlanNode | None:
    """The child of `first` on the path to `last`. It may be `last` itself."""
    return _find_upstream(last, lambda node: first in node.parents)


def _key_changing_parent(node: PlanNode) -> PlanNode | None:
    """The nearest upstream step that changes keys, unless a step in between changes values."""
    changer = _find_upstream(node, lambda each: each.changes_key)
    return changer if changer is _find_upstream(node, lambda each: each.changes_key or each.changes_value) else None


def _bottom_up(node: PlanNode, seen: set[PlanNode] | None = None) -> Iterator[PlanNode]:
    seen = set() if seen is None else seen
    if node not in seen:
        seen.add(node)
        for child in node.children:
            yield from _bottom_up(child, seen)
        yield node
