"""The replica placement planner, a pure function that the commands and the controller share.

A plan is built in three steps: the moves that are required (leaving brokers, replication factors), the moves that
improve rack diversity or balance, and the choice of preferred leaders, which copies nothing.

Balancing is a greedy descent. A broker's load has several dimensions, each relative to the mean of all brokers, and a
move is accepted if it lowers the sum of their squares. The descent stops when every broker is within the tolerance, so
a balanced cluster gets no moves. See docs/decisions/balancing.md.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final

from msgspec import Struct

from ottla._common.topic_partition import TopicPartition

TOLERANCE: Final = 0.05
"""The default for the accepted deviation of a broker from the mean."""
BYTES_FLOOR: Final = 1 << 20
TRAFFIC_FLOOR: Final = 32 << 10
"""A smaller mean size or write rate counts as this much, so that noise in a nearly idle cluster moves nothing."""
CORDON: Final = "cordoned.log.dirs"
"""The broker setting that keeps new replicas away (KIP-1066)."""
THROTTLED_REPLICAS: Final = ("leader.replication.throttled.replicas", "follower.replication.throttled.replicas")
_GAIN_MIN: Final = 1e-12
_RANKINGS_PER_BROKER: Final = 16
"""Candidates are ranked again after this fraction of a broker's replicas has moved, not after every move."""


class PartitionLoad(Struct, frozen=True, kw_only=True):
    """A partition's replicas (the preferred leader first) and its load."""

    partition: TopicPartition
    replicas: tuple[int, ...]
    size_bytes: int = 0
    bytes_per_second: float = 0.0
    is_pinned: bool = False
    """The partition counts as load, but does not change."""
    replication_factor: int | None = None
    """The number of replicas that it should have. None keeps the current number."""
    out_of_sync: tuple[int, ...] = ()
    """If the replication factor decreases, these replicas are removed first."""


class Move(Struct, frozen=True, kw_only=True):
    """A change of one partition's replicas, or only of their order."""

    partition: TopicPartition
    before: tuple[int, ...]
    after: tuple[int, ...]

    @property
    def adding(self) -> tuple[int, ...]:
        """The brokers that must copy the partition."""
        return tuple(broker for broker in self.after if broker not in self.before)


def plan_moves(
    partitions: Sequence[PartitionLoad],
    *,
    targets: Collection[int],
    racks: Mapping[int, str | None],
    leaving: Collection[int] = (),
    balance: bool = True,
    tolerance: float = TOLERANCE,
    copies_max: int | None = None,
) -> list[Move]:
    """Plan the replicas of a cluster. The same input gives the same plan.

    Args:
        partitions: All partitions of the cluster.
        targets: The brokers that may receive replicas. Replicas on other brokers stay, unless those are `leaving`.
        racks: The rack of each broker. A broker without one counts as a separate rack.
        leaving: The brokers to empty. A replica stays there only if no target is left for it.
        balance: Also make the moves that only improve rack diversity or the balance of replicas, bytes, traffic and
            leaders.
        tolerance: The accepted deviation of a broker from the mean, as a fraction.
        copies_max: Stop planning after about this many new replicas. The next plan continues.

    Returns:
        The partitions that change, in the order of `partitions`.
    """
    planner = _Planner(partitions, sorted(set(targets) - set(leaving)), racks, tolerance, copies_max)
    if planner.targets:
        planner.place_required(frozenset(leaving))
        while balance and (planner.spread_over_racks() or planner.balance_replicas()):
            continue
        planner.balance_leaders(of_all=balance and not planner.is_exhausted)
    return [
        Move(partition=load.partition, before=load.replicas, after=tuple(replicas))
        for load, replicas in zip(partitions, planner.replicas, strict=True)
        if tuple(replicas) != load.replicas
    ]


def throttle_entries(moves: Iterable[Move]) -> dict[tuple[str, str], set[str]]:
    """Return the `partition:broker` entries that throttle these moves, by topic and setting (KIP-73)."""
    entries: dict[tuple[str, str], set[str]] = {}
    for move in moves:
        topic, index = move.partition
        for key, brokers in zip(THROTTLED_REPLICAS, (move.before, move.adding), strict=True):
            if move.adding:
                entries.setdefault((topic, key), set()).update(f"{index}:{broker}" for broker in brokers)
    return entries


class _Loads:
    """The load of each target, in dimensions that are scaled to a mean of 1 (or less, below the floor)."""

    def __init__(
        self,
        weights: Sequence[Sequence[float]],
        floors: Sequence[float],
        holders: Sequence[Sequence[int]],
        targets: Sequence[int],
        tolerance: float,
    ) -> None:
        totals = {broker: [0.0] * len(floors) for broker in targets}
        for weight, brokers in zip(weights, holders, strict=True):
            for broker in brokers:
                if broker in totals:
                    totals[broker] = [a + b for a, b in zip(totals[broker], weight, strict=True)]
        means = [sum(column) / len(targets) for column in zip(*totals.values(), strict=True)]
        scales = [max(mean, floor) for mean, floor in zip(means, floors, strict=True)]

        def scaled(values: Sequence[float]) -> list[float]:
            return [value / scale for value, scale in zip(values, scales, strict=True)]

        self.weights = [scaled(weight) for weight in weights]
        self.of = {broker: scaled(total) for broker, total in totals.items()}
        self._means, self._tolerance = scaled(means), tolerance + _GAIN_MIN
        columns = [[weight[d] for weight in self.weights if weight[d]] for d in range(len(floors))]
        self._smallest = [min(column, default=0.0) for column in columns]

    def add(self, number: int, broker: int, sign: int) -> None:
        if broker in self.of:
            self.of[broker] = [x + sign * w for x, w in zip(self.of[broker], self.weights[number], strict=True)]

    def shift(self, number: int, source: int, target: int) -> None:
        self.add(number, source, -1)
        self.add(number, target, 1)

    def cost(self, number: int, broker: int) -> float:
        """Return how loaded a broker is in the dimensions in which this partition is heavy."""
        return sum(x * w for x, w in zip(self.of[broker], self.weights[number], strict=True))

    def gain(self, number: int, source: int, target: int) -> float:
        """Return half of the decrease of the sum of squares if this partition moves."""
        return sum(
            w * (a - b - w) for w, a, b in zip(self.weights[number], self.of[source], self.of[target], strict=True)
        )

    def is_within_share(self, number: int, source: int, target: int) -> bool:
        """Return whether a move is still needed, and takes neither broker past the mean."""
        weight = self.weights[number]
        mean, step = sum(w * m for w, m in zip(weight, self._means, strict=True)), sum(w * w for w in weight)
        is_within = self.cost(number, target) + step <= mean <= self.cost(number, source) - step
        return is_within and self.gain(number, source, target) > _GAIN_MIN and self.imbalance(source, target) > 0

    def imbalance(self, source: int, target: int) -> float:
        """Return by how much `source` exceeds `target`, in the dimensions in which either is out of tolerance."""
        return sum(
            a - b
            for a, b, mean, smallest in zip(self.of[source], self.of[target], self._means, self._smallest, strict=True)
            if max(a - mean, mean - b) > self._tolerance and a - b > smallest + _GAIN_MIN
        )

    def pairs(self) -> list[tuple[int, int]]:
        """Return each (source, target) that is out of balance, the worst first."""
        found = sorted((-round(self.imbalance(a, b), 9), a, b) for a in self.of for b in self.of)
        return [(source, target) for imbalance, source, target in found if imbalance]


class _Planner:
    """A plan in progress. Partitions are identified by their position in the input."""

    def __init__(
        self,
        partitions: Sequence[PartitionLoad],
        targets: Sequence[int],
        racks: Mapping[int, str | None],
        tolerance: float,
        copies_max: int | None,
    ) -> None:
        self.targets = targets
        self.replicas = [list(load.replicas) for load in partitions]
        self._partitions, self._racks, self._tolerance = partitions, racks, tolerance
        self._copies_left = float("inf") if copies_max is None else copies_max
        self._movable = [number for number, load in enumerate(partitions) if not load.is_pinned]
        self._topic_counts = Counter((load.partition.topic, broker) for load in partitions for broker in load.replicas)
        self._hosted: dict[int, set[int]] = {broker: set() for broker in targets}
        for number in self._movable:
            for broker in self._hosted.keys() & self.replicas[number]:
                self._hosted[broker].add(number)

    @property
    def is_exhausted(self) -> bool:
        return self._copies_left <= 0

    def _measure(self) -> None:
        weights = [(1, load.size_bytes, load.bytes_per_second) for load in self._partitions]
        self._loads = _Loads(weights, (1, BYTES_FLOOR, TRAFFIC_FLOOR), self.replicas, self.targets, self._tolerance)

    def _crowding(self, number: int, broker: int, *, without: int | None = None) -> int:
        """Count the partition's other replicas in a broker's rack."""
        if (rack := self._racks.get(broker)) is None:
            return 0
        return sum(self._racks.get(other) == rack for other in self.replicas[number] if other not in (broker, without))

    def _replace(self, number: int, old: int | None, new: int | None) -> None:
        replicas, topic = self.replicas[number], self._partitions[number].partition.topic
        place = len(replicas) if old is None else replicas.index(old)
        replicas[place : place + 1] = [] if new is None else [new]
        if old is not None:
            self._hosted.get(old, set()).discard(number)
            self._loads.add(number, old, -1)
            self._topic_counts[topic, old] -= 1
        if new is not None:
            self._hosted[new].add(number)
            self._loads.add(number, new, 1)
            self._topic_counts[topic, new] += 1
            self._copies_left -= 1

    def _best_target(self, number: int, *, replacing: int | None = None) -> int | None:
        topic = self._partitions[number].partition.topic

        def rank(broker: int) -> tuple[float, ...]:
            crowding, cost = self._crowding(number, broker, without=replacing), self._loads.cost(number, broker)
            return crowding, round(cost, 12), self._topic_counts[topic, broker]

        return min((broker for broker in self.targets if broker not in self.replicas[number]), key=rank, default=None)

    def _most_dispensable(self, number: int) -> int:
        load = self._partitions[number]

        def rank(broker: int) -> tuple[float, ...]:
            is_target = broker in self._hosted
            cost = self._loads.cost(number, broker) if is_target else 0
            return not is_target, broker in load.out_of_sync, self._crowding(number, broker), cost

        return max(reversed(self.replicas[number]), key=rank)

    def place_required(self, leaving: frozenset[int]) -> None:
        """Change replication factors and empty the leaving brokers. Heavy partitions are placed first."""
        self._measure()
        for number in sorted(self._movable, key=lambda number: -sum(self._loads.weights[number])):
            replicas = self.replicas[number]
            factor = self._partitions[number].replication_factor or len(replicas)
            if self.is_exhausted:
                return
            while len(replicas) > factor:
                self._replace(number, self._most_dispensable(number), None)
            for old in [*(broker for broker in replicas if broker in leaving), *[None] * (factor - len(replicas))]:
                if (new := self._best_target(number, replacing=old)) is not None:
                    self._replace(number, old, new)
        self._measure()  # the mean loads have changed

    def spread_over_racks(self) -> bool:
        """Move replicas out of racks that have more than necessary. Return whether any moved."""
        has_moved = False
        for number in self._movable if any(self._racks.values()) else ():
            for old in self.replicas[number][::-1]:
                if old in self._hosted and (crowding := self._crowding(number, old)) and not self.is_exhausted:
                    new = self._best_target(number, replacing=old)
                    if new is not None and self._crowding(number, new, without=old) < crowding:
                        self._replace(number, old, new)
                        has_moved = True
        return has_moved

    def balance_replicas(self) -> bool:
        """Move replicas while that improves the balance. Return whether any moved."""
        has_moved = False
        while not self.is_exhausted and any(self._relieve(*pair) for pair in self._loads.pairs()):
            has_moved = True
        return has_moved

    def _relieve(self, source: int, target: int) -> bool:
        """Move the most useful replicas between two brokers. Return whether any moved."""
        loads, ranked, seen = self._loads, [], Counter[str]()
        for number in sorted(self._hosted[source] - self._hosted[target]):
            gain = loads.gain(number, source, target)
            if gain > _GAIN_MIN and self._crowding(number, target, without=source) <= self._crowding(number, source):
                # Among moves with equal gain, prefer the one that spreads a topic more evenly over the brokers, because
                # topics differ in ways that their sizes do not show.
                topic = self._partitions[number].partition.topic
                here, there = self._topic_counts[topic, source], self._topic_counts[topic, target]
                surplus = (here - there - 2 * seen[topic] - 1) / (here + there)
                seen[topic] += 1
                ranked.append((-round(gain, 12), -surplus, number))
        for place, (_, _, number) in enumerate(sorted(ranked)[: 1 + len(self._hosted[source]) // _RANKINGS_PER_BROKER]):
            if place and (self.is_exhausted or not loads.is_within_share(number, source, target)):
                break
            self._replace(number, source, target)
        return bool(ranked)

    def balance_leaders(self, *, of_all: bool) -> None:
        """Reorder the replicas of all partitions, or of the changed ones, to even out leaders and their traffic."""
        weights = [(1, load.bytes_per_second) for load in self._partitions]
        leaders = [replicas[:1] for replicas in self.replicas]
        loads = _Loads(weights, (1, TRAFFIC_FLOOR), leaders, self.targets, self._tolerance)
        options: dict[int, dict[int, set[int]]] = {broker: {} for broker in self.targets}
        """By leader and follower, the partitions whose leadership can move between the two."""

        def entries(number: int) -> Iterator[set[int]]:
            leader, *followers = self.replicas[number]
            if leader in options:
                yield from (options[leader].setdefault(other, set()) for other in followers if other in options)

        def transfer(number: int, source: int, target: int) -> None:
            for entry in entries(number):
                entry.discard(number)
            self.replicas[number].sort(key=lambda broker: broker != target)
            for entry in entries(number):
                entry.add(number)
            loads.shift(number, source, target)

        def relieve(source: int, target: int) -> bool:
            direct = options[source].get(target, ())
            ranked = sorted((-round(loads.gain(number, source, target), 12), number) for number in direct)
            has_moved = False
            for _, number in ranked[: 1 + len(ranked) // _RANKINGS_PER_BROKER]:
                if not loads.imbalance(source, target) or loads.gain(number, source, target) <= _GAIN_MIN:
                    break
                transfer(number, source, target)
                has_moved = True
            return has_moved

        def relieve_indirectly(source: int, target: int) -> bool:
            """Pass a leadership along a chain of brokers, for two that have no suitable partition in common."""
            steps = [
                (min(options[a][b], key=lambda n: (weights[n][1], n)), a, b) for a, b in _path(options, source, target)
            ]
            gain = 0.0
            for step in steps:
                gain += loads.gain(*step)
                loads.shift(*step)
            for number, a, b in steps:
                loads.shift(number, b, a)
            for step in steps if gain > _GAIN_MIN else ():
                transfer(*step)
            return gain > _GAIN_MIN

        for number in self._movable:
            if of_all or tuple(self.replicas[number]) != self._partitions[number].replicas:
                for entry in entries(number):
                    entry.add(number)
        while any(step(*pair) for step in (relieve, relieve_indirectly) for pair in loads.pairs()):
            continue


def _path(edges: Mapping[int, Mapping[int, Collection[int]]], source: int, target: int) -> list[tuple[int, int]]:
    """Return the edges of a shortest path over the non-empty edges, or nothing if there is none."""
    paths: dict[int, list[tuple[int, int]]] = {source: []}
    queue = deque([source])
    while queue and target not in paths:
        node = queue.popleft()
        for following in sorted(edges[node]):
            if edges[node][following] and following not in paths:
                paths[following] = [*paths[node], (node, following)]
                queue.append(following)
    return paths.get(target, [])
