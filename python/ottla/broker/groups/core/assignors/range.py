"""The range assignor: splits each topic into ranges, with the same order of members for every topic.

Members with the same subscriptions get the same partition numbers of all topics with equal partition counts, so records
with the same key in two topics reach the same member. Each topic is balanced separately. The only stickiness comes from
the order of members: static members come first, sorted by instance id, so a restart changes nothing.

Source: Kafka's `RangeAssignor` (4.0 and later, which ignores racks).
"""

from __future__ import annotations

import uuid
from collections.abc import Mapping

from ottla.broker.groups.core.assignors.model import MemberSpec, Target, TopicDescriber


def assign_range(members: Mapping[str, MemberSpec], topics: TopicDescriber) -> dict[str, Target]:
    """Assign the partitions of each subscribed topic to its subscribers."""

    def order(member_id: str) -> tuple[bool, str]:
        instance_id = members[member_id].instance_id
        return instance_id is None, member_id if instance_id is None else instance_id

    subscribers: dict[uuid.UUID, list[str]] = {}
    for member_id in sorted(members, key=order):
        for topic_id in members[member_id].subscribed:
            subscribers.setdefault(topic_id, []).append(member_id)
    found: dict[str, dict[uuid.UUID, frozenset[int]]] = {member_id: {} for member_id in members}
    for topic_id, member_ids in subscribers.items():
        quota, extra = divmod(topics.partition_count(topic_id), len(member_ids))
        start = 0
        for i, member_id in enumerate(member_ids):
            end = start + quota + (i < extra)
            if start < end:
                found[member_id][topic_id] = frozenset(range(start, end))
            start = end
    return dict(found)
