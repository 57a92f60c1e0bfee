"""Reconciliation: how a member's current assignment converges on its target assignment.

1. STABLE: a new target arrives.
2. UNREVOKED_PARTITIONS: the member revokes the partitions that are not in the target, and acknowledges that.
3. UNRELEASED_PARTITIONS: it moves to the new epoch with the free partitions, and waits for the rest.
4. STABLE again.

A partition moves only after a heartbeat of its previous owner no longer lists it, so it never has two owners.

Source: Kafka's `CurrentAssignmentBuilder`.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Collection, Mapping
from typing import TypeAlias

from msgspec import Struct

from ottla.broker.groups.consumer.core.group import Assignment, ConsumerMember, MemberState
from ottla.broker.groups.core.assignors.model import Target
from ottla.broker.groups.core.modern_group import Rejected
from ottla.errors import ErrorCode

Owned: TypeAlias = Mapping[uuid.UUID, Collection[int]]
"""The partitions that a member reports to own, by topic id."""


class Goal(Struct, frozen=True, kw_only=True):
    """The input of one reconciliation step."""

    epoch: int
    """The assignment epoch of `target`."""
    target: Target
    subscribed: frozenset[uuid.UUID]
    """The existing topics that the member subscribes to. Other topics in `target` are ignored."""
    subscription_changed: bool
    """Whether this heartbeat changed the subscription, which `target` may not reflect yet."""
    owned: Owned | None
    """The partitions that the member reports to own. None if the request omits them, which means unchanged."""
    is_taken: Callable[[uuid.UUID, int], bool]
    """Whether another member owns a partition."""


def reconcile(member: ConsumerMember, goal: Goal) -> ConsumerMember:
    """Return the member after one step, or unchanged if none is possible.

    Raises:
        Rejected: FENCED_MEMBER_EPOCH.
    """
    match member.state:
        case MemberState.STABLE:
            if member.member_epoch != goal.epoch:
                return _advance(member, goal, member.member_epoch)
            return _drop_unsubscribed(member, goal) if goal.subscription_changed else member
        case MemberState.UNREVOKED_PARTITIONS if _still_owns(goal.owned, member.revoking):
            return _drop_unsubscribed(member, goal) if goal.subscription_changed else member
        case MemberState.UNREVOKED_PARTITIONS | MemberState.UNRELEASED_PARTITIONS:
            return _advance(member, goal, member.member_epoch)
        case MemberState.UNKNOWN:
            # A newer release wrote this state. The member can safely move to a known state only if it owns no
            # partitions.
            if goal.owned is None or goal.owned:
                raise Rejected(
                    ErrorCode.FENCED_MEMBER_EPOCH, "The member's state is not known. It has to start over with nothing."
                )
            return _advance(member, goal, goal.epoch)


def _still_owns(owned: Owned | None, revoking: Assignment) -> bool:
    if owned is None:
        return True
    return any(p in revoking.get(topic_id, ()) for topic_id, partitions in owned.items() for p in partitions)


def _drop_unsubscribed(member: ConsumerMember, goal: Goal) -> ConsumerMember:
    """Revoke the topics that the member no longer subscribes to. The next target assignment handles the rest."""
    dropped = {t: epochs for t, epochs in member.assigned.items() if t not in goal.subscribed}
    if not dropped:
        return member
    assigned = {t: epochs for t, epochs in member.assigned.items() if t in goal.subscribed}
    revoking = {t: dict(epochs) for t, epochs in member.revoking.items()}
    for topic_id, epochs in dropped.items():
        revoking.setdefault(topic_id, {}).update(epochs)
    if _still_owns(goal.owned, revoking):
        return _moved(member, member.member_epoch, MemberState.UNREVOKED_PARTITIONS, assigned, revoking)
    # The member has already released the unsubscribed partitions.
    return _moved(member, member.member_epoch, member.state, assigned, member.revoking)


def _advance(member: ConsumerMember, goal: Goal, member_epoch: int) -> ConsumerMember:
    assigned: dict[uuid.UUID, dict[int, int]] = {}
    revoking: dict[uuid.UUID, dict[int, int]] = {}
    free: dict[uuid.UUID, list[int]] = {}
    waits = False
    for topic_id in dict.fromkeys([*member.assigned, *goal.target]):
        target = goal.target.get(topic_id, frozenset()) if topic_id in goal.subscribed else frozenset()
        had = member.assigned.get(topic_id, {})
        # The member still owns the partitions pending revocation, so they may be assigned to it again.
        giving = member.revoking.get(topic_id, ())
        keeps = {p: epoch for p, epoch in had.items() if p in target}
        if keeps:
            assigned[topic_id] = keeps
        if len(keeps) < len(had):
            revoking[topic_id] = {p: epoch for p, epoch in had.items() if p not in target}
        for partition in sorted(target - had.keys()):
            if partition not in giving and goal.is_taken(topic_id, partition):
                waits = True
            else:
                free.setdefault(topic_id, []).append(partition)
    if revoking and _still_owns(goal.owned, revoking):
        return _moved(member, member_epoch, MemberState.UNREVOKED_PARTITIONS, assigned, revoking)
    for topic_id, partitions in free.items():
        assigned.setdefault(topic_id, {}).update(dict.fromkeys(partitions, goal.epoch))
    state = MemberState.UNRELEASED_PARTITIONS if waits else MemberState.STABLE
    return _moved(member, goal.epoch, state, assigned, {})


def _moved(
    member: ConsumerMember, epoch: int, state: MemberState, assigned: Assignment, revoking: Assignment
) -> ConsumerMember:
    return member.moved(epoch, member.member_epoch, state, assigned, revoking)
