"""The uniform assignor: balances partition counts as far as subscriptions allow, and is sticky.

Balance comes first, then stickiness, then racks: a partition that must move goes to a member with free capacity,
preferably in a rack of its replicas. With equal subscriptions, the counts differ by at most one. Otherwise no chain of
moves from member to member can improve the balance, so the sum of the squared counts is minimal (a semi-matching
without a cost-reducing path, Harvey et al. 2006).

Kafka's `UniformAssignor` has the same first two goals. Since 4.0 it ignores racks, and with different subscriptions it
tries only single moves.
"""

from __future__ import annotations

import heapq
import itertools
from collections import deque
from collections.abc import Iterable, Mapping
from typing import Final, TypeAlias

from ottla.broker.groups.core.assignors.model import MemberSpec, Target, TopicDescriber

Partition: TypeAlias = tuple[int, int]
"""The index of a topic in `_Subscribed`, and the partition number."""

NEAR_CANDIDATES: Final = 16
"""How many equally loaded members are searched for one in a matching rack."""


class _Subscribed:
    """All subscribed topics, indexed in the order of their ids.

    Indexes replace topic ids because hashing a UUID would dominate the thousands of partition lookups.
    """

    def __init__(self, members: Mapping[str, MemberSpec], topics: TopicDescriber) -> None:
        distinct = {id(spec.subscribed): spec.subscribed for spec in members.values()}
        self.ids = sorted(set().union(*distinct.values()))
        self.counts = [topics.partition_count(topic_id) for topic_id in self.ids]
        """The partition count of each topic."""
        self.are_equal = len(set(distinct.values())) == 1
        """Whether all members have the same subscription."""
        self._topics = topics
        self.index_of = {topic_id: index for index, topic_id in enumerate(self.ids)}
        self._indexes = {
            key: frozenset(self.index_of[topic_id] for topic_id in subscribed) for key, subscribed in distinct.items()
        }

    def indexes(self, spec: MemberSpec) -> frozenset[int]:
        """Return the indexes of a member's topics."""
        return self._indexes[id(spec.subscribed)]

    def racks_of(self, at: Partition) -> frozenset[str]:
        return self._topics.racks_of(self.ids[at[0]], at[1])

    def as_target(self, partitions: Iterable[Partition]) -> Target:
        found: dict[int, list[int]] = {}
        for index, partition in partitions:
            found.setdefault(index, []).append(partition)
        return {self.ids[index]: frozenset(numbers) for index, numbers in found.items()}


def assign_uniform(members: Mapping[str, MemberSpec], topics: TopicDescriber) -> dict[str, Target]:
    """Assign all partitions of the subscribed topics to their subscribers."""
    if not members:
        return {}
    subscribed = _Subscribed(members, topics)
    owned, free = _keep(members, subscribed)
    if subscribed.are_equal:
        _fill_equally(members, subscribed, owned, free)
    else:
        _fill_by_subscription(members, subscribed, owned, free)
    return {member_id: subscribed.as_target(partitions) for member_id, partitions in owned.items()}


def _keep(
    members: Mapping[str, MemberSpec], topics: _Subscribed
) -> tuple[dict[str, dict[Partition, None]], list[Partition]]:
    """Return the partitions that each member may keep, in a stable order, and the free ones, ordered by topic."""
    owned: dict[str, dict[Partition, None]] = {}
    taken: set[Partition] = set()
    for member_id, spec in members.items():
        mine = owned[member_id] = {}
        indexes = topics.indexes(spec)
        for topic_id, partitions in spec.current.items():
            index = topics.index_of.get(topic_id)
            if index is None or index not in indexes:
                continue
            count = topics.counts[index]
            for partition in sorted(partitions):
                at = (index, partition)
                if partition < count and at not in taken:
                    taken.add(at)
                    mine[at] = None
    free = [
        at
        for index, count in enumerate(topics.counts)
        for at in zip(itertools.repeat(index), range(count), strict=False)
        if at not in taken
    ]
    return owned, free


def _fill_equally(
    members: Mapping[str, MemberSpec],
    topics: _Subscribed,
    owned: dict[str, dict[Partition, None]],
    free: list[Partition],
) -> None:
    """Balance equal subscriptions: every member gets the quota, and those that own the most get the remainder."""
    quota, extra = divmod(len(free) + sum(map(len, owned.values())), len(members))
    capacity: dict[str, int] = {}
    for i, member_id in enumerate(sorted(members, key=lambda m: -len(owned[m]))):
        mine = owned[member_id]
        allowed = quota + (i < extra)
        while len(mine) > allowed:
            free.append(mine.popitem()[0])
        if len(mine) < allowed:
            capacity[member_id] = allowed - len(mine)

    def give(member_id: str, at: Partition) -> None:
        owned[member_id][at] = None
        capacity[member_id] -= 1
        if not capacity[member_id]:
            del capacity[member_id]

    by_rack: dict[str, list[str]] = {}
    for member_id in capacity:
        rack = members[member_id].rack_id
        if rack is not None:
            by_rack.setdefault(rack, []).append(member_id)
    far: list[Partition] = []
    for at in free:
        near = None
        if by_rack:
            candidates = [m for rack in topics.racks_of(at) for m in by_rack.get(rack, ()) if m in capacity]
            near = max(candidates, key=lambda m: (capacity[m], m), default=None)
        if near is None:
            far.append(at)
        else:
            give(near, at)
    for at in far:
        give(next(iter(capacity)), at)


def _fill_by_subscription(
    members: Mapping[str, MemberSpec],
    topics: _Subscribed,
    owned: dict[str, dict[Partition, None]],
    free: list[Partition],
) -> None:
    subscribers: dict[int, list[str]] = {}
    for member_id, spec in members.items():
        for index in topics.indexes(spec):
            subscribers.setdefault(index, []).append(member_id)
    # Assign topics with few subscribers first, because topics with more subscribers can even out the load afterwards.
    free.sort(key=lambda at: (len(subscribers[at[0]]), at))
    for index, partitions in itertools.groupby(free, key=lambda at: at[0]):
        heap = [(len(owned[m]), i, m) for i, m in enumerate(subscribers[index])]
        heapq.heapify(heap)
        for at in partitions:
            load, i, taker = _pop_near(heap, members, topics.racks_of(at))
            owned[taker][at] = None
            heapq.heappush(heap, (load + 1, i, taker))
    changed = True
    while changed:
        changed = False
        least = min(map(len, owned.values()))
        for member_id in sorted(members, key=lambda m: -len(owned[m])):
            while len(owned[member_id]) > least + 1 and _move_along_chain(member_id, subscribers, owned):
                changed = True


def _pop_near(
    heap: list[tuple[int, int, str]], members: Mapping[str, MemberSpec], racks: frozenset[str]
) -> tuple[int, int, str]:
    """Pop a least loaded member, preferring one in `racks` among the first few."""
    candidates = [heapq.heappop(heap)]
    if not racks:
        return candidates[0]
    while heap and heap[0][0] == candidates[0][0] and len(candidates) < NEAR_CANDIDATES:
        candidates.append(heapq.heappop(heap))
    chosen = next((c for c in candidates if members[c[2]].rack_id in racks), candidates[0])
    for candidate in candidates:
        if candidate is not chosen:
            heapq.heappush(heap, candidate)
    return chosen


def _move_along_chain(
    first: str,
    subscribers: Mapping[int, list[str]],
    owned: dict[str, dict[Partition, None]],
) -> bool:
    """Shift a partition along the shortest chain of members from `first` to one that owns at least two fewer."""
    limit = len(owned[first]) - 2
    came_by: dict[str, tuple[str, Partition]] = {}
    seen_topics: set[int] = set()
    queue = deque([first])
    while queue:
        giver = queue.popleft()
        for at in owned[giver]:
            if at[0] in seen_topics:
                continue
            seen_topics.add(at[0])
            for taker in subscribers[at[0]]:
                if taker == first or taker in came_by:
                    continue
                came_by[taker] = (giver, at)
                if len(owned[taker]) <= limit:
                    while taker != first:
                        giver, at = came_by[taker]
                        del owned[giver][at]
                        owned[taker][at] = None
                        taker = giver
                    return True
                queue.append(taker)
    return False
