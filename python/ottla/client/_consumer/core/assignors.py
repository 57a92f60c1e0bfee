"""The assignors of classic groups, which the group leader runs.

Names and user data match Kafka's `RangeAssignor`, `RoundRobinAssignor`, `StickyAssignor` and
`CooperativeStickyAssignor`, so Java members can share the group. Results may differ where Kafka guarantees nothing.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace

from ottla._common.topic_partition import TopicPartition
from ottla.client._consumer.core.consumer_protocol import (
    NO_GENERATION,
    MalformedSubscription,
    MemberSubscription,
    Reader,
    encode_partitions,
)

Subscriptions = Mapping[str, MemberSubscription]
"""By member id."""
Assignment = dict[str, list[TopicPartition]]


def assign_range(subscriptions: Subscriptions, counts: Mapping[str, int]) -> Assignment:
    """Consecutive partitions of each topic to each member in the order of member ids."""
    assignment: Assignment = {member: [] for member in subscriptions}
    for topic in _topics(subscriptions):
        members = sorted(m for m, s in subscriptions.items() if topic in s.topics)
        share, extra = divmod(counts.get(topic, 0), len(members))
        start = 0
        for i, member in enumerate(members):
            size = share + (i < extra)
            assignment[member] += [TopicPartition(topic, p) for p in range(start, start + size)]
            start += size
    return assignment


def assign_round_robin(subscriptions: Subscriptions, counts: Mapping[str, int]) -> Assignment:
    """Assign all partitions in order, cycling through the members that subscribe to each topic."""
    assignment: Assignment = {member: [] for member in subscriptions}
    members = sorted(subscriptions)
    turn = 0
    for topic in _topics(subscriptions):
        for partition in range(counts.get(topic, 0)):
            while topic not in subscriptions[members[turn % len(members)]].topics:
                turn += 1
            assignment[members[turn % len(members)]].append(TopicPartition(topic, partition))
            turn += 1
    return assignment


def assign_sticky(subscriptions: Subscriptions, counts: Mapping[str, int]) -> Assignment:
    """Balance as evenly as subscriptions allow, moving a partition only to improve the balance."""
    readers = {t: sorted(m for m, s in subscriptions.items() if t in s.topics) for t in _topics(subscriptions)}
    partitions = {TopicPartition(topic, p) for topic in readers for p in range(counts.get(topic, 0))}
    assignment: dict[str, set[TopicPartition]] = {member: set() for member in subscriptions}
    for partition, owner in _owners(subscriptions).items():
        if partition in partitions and owner in readers[partition.topic]:
            assignment[owner].add(partition)
            partitions.discard(partition)

    def load(member: str) -> int:
        return len(assignment[member])

    for partition in sorted(partitions):
        assignment[min(readers[partition.topic], key=load)].add(partition)
    # The loop terminates, because each move lowers the sum of the squares of the members' partition counts.
    while (move := _move(assignment, readers)) is not None:
        partition, giver, taker = move
        assignment[giver].discard(partition)
        assignment[taker].add(partition)
    return {member: sorted(share) for member, share in assignment.items()}


def _move(
    assignment: Mapping[str, set[TopicPartition]], readers: Mapping[str, list[str]]
) -> tuple[TopicPartition, str, str] | None:
    """Find a (partition, from, to) move that improves the balance, or `None` if there is none."""
    lightest = {topic: min(members, key=lambda m: len(assignment[m])) for topic, members in readers.items()}
    for giver in sorted(assignment, key=lambda m: len(assignment[m]), reverse=True):
        for topic, taker in lightest.items():
            if len(assignment[giver]) > len(assignment[taker]) + 1:
                given = max((p for p in assignment[giver] if p.topic == topic), default=None)
                if given is not None:
                    return given, giver, taker
    return None


def _owners(subscriptions: Subscriptions) -> dict[TopicPartition, str]:
    """Resolve ownership claims: the newest generation wins, and a tie leaves the partition unowned."""
    claims: dict[TopicPartition, list[tuple[int, str]]] = {}
    for member, subscription in subscriptions.items():
        for partition in subscription.owned:
            claims.setdefault(partition, []).append((subscription.generation_id, member))
    owners = {}
    for partition, claimants in claims.items():
        newest, owner = max(claimants)
        if sum(generation_id == newest for generation_id, _ in claimants) == 1:
            owners[partition] = owner
    return owners


def assign_eager_sticky(subscriptions: Subscriptions, counts: Mapping[str, int]) -> Assignment:
    """`assign_sticky` for members that revoke everything first; user data lists what they owned."""
    return assign_sticky({member: _with_user_data(s) for member, s in subscriptions.items()}, counts)


def _with_user_data(subscription: MemberSubscription) -> MemberSubscription:
    if not subscription.user_data:
        return subscription
    reader = Reader(subscription.user_data)
    try:
        owned = tuple(reader.partitions())
        generation_id = reader.unpack("i") if reader.position < len(subscription.user_data) else NO_GENERATION
    except MalformedSubscription:
        return subscription  # another assignor's format: treat the member as new
    return replace(subscription, owned=owned, generation_id=generation_id)


def assign_cooperative_sticky(subscriptions: Subscriptions, counts: Mapping[str, int]) -> Assignment:
    """`assign_sticky` in two steps (KIP-429): what one member still owns, another one gets in the next rebalance."""
    assignment = assign_sticky(subscriptions, counts)
    owners = _owners(subscriptions)
    return {
        member: [partition for partition in share if owners.get(partition, member) == member]
        for member, share in assignment.items()
    }


def _topics(subscriptions: Subscriptions) -> list[str]:
    return sorted({topic for subscription in subscriptions.values() for topic in subscription.topics})


def _no_user_data(owned: list[TopicPartition], generation_id: int) -> None:
    return None


@dataclass(frozen=True, slots=True)
class Assignor:
    """A partition assignor for classic groups.

    Attributes:
        name: The protocol name, which all members must share.
        assign: Maps subscriptions and partition counts by topic to each member's partitions. Runs on the client thread.
        is_cooperative: Members keep their partitions during a rebalance if all their assignors set this (KIP-429).
        user_data: Builds a member's subscription user data from its previous partitions and generation.
        assigned_user_data: Builds the assignment user data for a member id, after `assign`.
    """

    name: str
    assign: Callable[[Subscriptions, Mapping[str, int]], Assignment]
    is_cooperative: bool = False
    user_data: Callable[[list[TopicPartition], int], bytes | None] = _no_user_data
    assigned_user_data: Callable[[str], bytes | None] = lambda member_id: None


RANGE = Assignor("range", assign_range)
ROUND_ROBIN = Assignor("roundrobin", assign_round_robin)
STICKY = Assignor(
    "sticky",
    assign_eager_sticky,
    user_data=lambda owned, generation_id: encode_partitions(owned) + struct.pack(">i", generation_id),
)
COOPERATIVE_STICKY = Assignor(
    "cooperative-sticky",
    assign_cooperative_sticky,
    is_cooperative=True,
    user_data=lambda owned, generation_id: struct.pack(">i", generation_id),
)
ASSIGNORS = {assignor.name: assignor for assignor in (RANGE, ROUND_ROBIN, STICKY, COOPERATIVE_STICKY)}
