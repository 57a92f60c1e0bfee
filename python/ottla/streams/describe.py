"""Renders a topology exactly as Kafka's `Topology.describe()` does, so that the two can be compared.

This requires two of Java's iteration orders: stores and topics are listed in HashSet order, and the neighbors of a node
in the order of a TreeSet whose sort keys change while it is filled.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final

from ottla.streams.node_specs import NodeSpec, ProcessorSpec, SourceSpec

_MASK: Final = (1 << 32) - 1


def java_hash_order(names: Collection[str]) -> list[str]:
    """Sort names into the iteration order of Java's HashSet."""
    buckets = 16
    while len(names) > buckets * 3 // 4:
        buckets *= 2

    def bucket(name: str) -> int:
        code = 0
        for unit in _units(name):
            code = (code * 31 + unit) & _MASK
        return (code ^ (code >> 16)) & (buckets - 1)

    return sorted(names, key=bucket)


def _units(name: str) -> list[int]:
    data = name.encode("utf-16-be")
    return [data[position] << 8 | data[position + 1] for position in range(0, len(data), 2)]


class _Described:
    __slots__ = ("name", "predecessors", "size", "successors")

    def __init__(self, name: str) -> None:
        self.name = name
        self.size = 1
        """The number of downstream nodes, including this one, counted once per path."""
        self.predecessors, self.successors = _TreeSet(), _TreeSet()

    def rank(self) -> tuple[int, str]:
        return -self.size, self.name


class _TreeSet:
    """A red-black tree. Ranks change after insertion, so the tree's shape determines where a later node goes."""

    __slots__ = ("is_red", "node", "sides")

    def __init__(self) -> None:
        self.node: _Described | None = None
        self.is_red = False
        self.sides: list[_TreeSet] = []

    def __iter__(self) -> Iterator[_Described]:
        if self.node is not None:
            yield from (*self.sides[0], self.node, *self.sides[1])

    def add(self, node: _Described) -> None:
        self._insert(node)
        self.is_red = False

    def _insert(self, node: _Described) -> None:
        if self.node is None:
            self.node, self.is_red, self.sides = node, True, [_TreeSet(), _TreeSet()]
        if self.node is node:
            return
        side = int(node.rank() > self.node.rank())
        child, other = self.sides[side], self.sides[1 - side]
        child._insert(node)
        if not (child.is_red and any(each.is_red for each in child.sides)):
            return
        if other.is_red:
            self.is_red, child.is_red, other.is_red = True, False, False
            return
        if child.sides[1 - side].is_red:
            child._lift(1 - side)
        self._lift(side)

    def _lift(self, side: int) -> None:
        """Rotate the child on this side up. Colors stay with their positions."""
        child = self.sides[side]
        self.node, child.node = child.node, self.node
        self.sides[side], child.sides[side] = child.sides[side], child.sides[1 - side]
        child.sides[1 - side], self.sides[1 - side] = self.sides[1 - side], child


def _grow(node: _Described, by: int) -> None:
    node.size += by
    for predecessor in node.predecessors:
        _grow(predecessor, by)


def _names(nodes: Iterable[_Described]) -> str:
    return ", ".join(node.name for node in nodes) or "none"


def _set(names: Collection[str]) -> str:
    return f"[{', '.join(java_hash_order(names))}]"


def _node(specs: Mapping[str, NodeSpec], node: _Described) -> str:
    spec = specs[node.name]
    if isinstance(spec, SourceSpec):
        topics = spec.pattern.pattern if spec.pattern is not None else _set(spec.topics)
        return f"    Source: {node.name} (topics: {topics})\n      --> {_names(node.successors)}\n"
    if isinstance(spec, ProcessorSpec):
        return (
            f"    Processor: {node.name} (stores: {_set(spec.stores)})\n"
            f"      --> {_names(node.successors)}\n      <-- {_names(node.predecessors)}\n"
        )
    topic = f"topic: {spec.topic}" if isinstance(spec.topic, str) else f"extractor class: {spec.topic}"
    return f"    Sink: {node.name} ({topic})\n      <-- {_names(node.predecessors)}\n"


def _linked(specs: Mapping[str, NodeSpec], names: Iterable[str]) -> list[_Described]:
    nodes = {name: _Described(name) for name in java_hash_order(list(names))}
    for node in nodes.values():
        for parent in specs[node.name].parents:
            predecessor = nodes[parent]
            node.predecessors.add(predecessor)
            predecessor.successors.add(node)
            _grow(predecessor, node.size)
    return list(nodes.values())


def describe(specs: Mapping[str, NodeSpec], subtopologies: Iterable[tuple[list[str], bool]]) -> str:
    """Render the nodes. Each sub-topology is given as (node names, whether it belongs to a global store)."""
    text = ["Topologies:\n "]
    for number, (names, is_global) in enumerate(subtopologies):
        nodes = _linked(specs, names)
        if is_global:
            text.append(f"  Sub-topology: {number} for global store (will not generate tasks)\n")
            nodes.sort(key=lambda node: isinstance(specs[node.name], ProcessorSpec))
            text += [_node(specs, node) for node in nodes]
        else:
            ordered = sorted(nodes, key=_Described.rank)
            text.append(f"  Sub-topology: {number}\n{''.join(_node(specs, node) for node in ordered)}\n")
    return "".join(text)
