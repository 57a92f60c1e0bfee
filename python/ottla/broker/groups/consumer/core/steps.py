"""The steps of a consumer group heartbeat: update the group epoch and the target assignment, then reconcile.

Both ConsumerGroupHeartbeat and the JoinGroup of a classic member go through them.

Source: Kafka's `GroupMetadataManager` (consumerGroupHeartbeat and what it calls) and `TargetAssignmentBuilder`.
"""

from __future__ import annotations

import uuid
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from itertools import chain

from msgspec.structs import replace

from ottla.broker.coordinator.core.shard import CoordinatorRecord, Instant
from ottla.broker.groups.classic.core.rebalance import Rebalancing
from ottla.broker.groups.consumer.core import expressions
from ottla.broker.groups.consumer.core.group import ConsumerGroup, ConsumerMember, MemberState, Subscriptions
from ottla.broker.groups.consumer.core.reconciliation import Goal, Owned, reconcile
from ottla.broker.groups.consumer.core.records import PartitionMetadataKey, RegularExpressionValue
from ottla.broker.groups.consumer.core.targets import TargetBatches
from ottla.broker.groups.core.assignors import ASSIGNORS
from ottla.broker.groups.core.assignors.model import MemberSpec, Target
from ottla.broker.groups.core.caller import Caller
from ottla.broker.groups.core.group_store import GroupTable
from ottla.broker.groups.core.modern_heartbeats import MemberTimers


@dataclass(slots=True, kw_only=True)
class Step:
    """The working state of one heartbeat. Its records are not replayed yet, so `group` does not reflect them."""

    group: ConsumerGroup
    old: ConsumerMember
    """The member before the heartbeat; a blank one if it is new."""
    now: Instant
    records: list[CoordinatorRecord]
    new: ConsumerMember = field(init=False)
    replaced: ConsumerMember | None = None
    """The static member that this member replaces."""
    subscriptions: Subscriptions = field(init=False)
    """The group's subscriptions after this heartbeat."""
    resolved: dict[str, tuple[str, ...]] = field(default_factory=dict)
    """The regular expressions that this heartbeat resolved, with their topics."""
    subscription_changed: bool = False
    may_defer: bool = False
    """Whether the target assignment and the reconciliation may be deferred to a batch (see `targets`)."""
    is_deferred: bool = False
    has_targets: bool = False
    """Whether `records` contains a new target assignment."""

    @property
    def awaits_topics(self) -> bool:
        """Whether the member is idle until its regular expression is resolved."""
        regex = self.new.regex
        if regex is None or self.new.assigned:
            return False
        return regex not in self.resolved and self.group.regexes.get(regex) is None

    def topics_of(self, regex: str | None) -> tuple[str, ...]:
        return self.resolved[regex] if regex in self.resolved else self.group.topics_of(regex)


def replace_static(
    group: ConsumerGroup, previous: ConsumerMember, member_id: str, now: Instant, written: list[CoordinatorRecord]
) -> Step:
    """Start the step of a static member that rejoins under a new member id and inherits the state of `previous`."""
    member = replace(previous, member_id=member_id, member_epoch=0, previous_member_epoch=0)
    written += group.member_tombstones([previous.member_id])
    target = group.target_record(member_id, group.target_of(previous.member_id))
    written += [group.metadata_record(member), target, group.assignment_record(member)]
    return Step(group=group, old=member, now=now, records=written, replaced=previous)


class Steps:
    """Runs the steps of a heartbeat."""

    def __init__(
        self, table: GroupTable, rebalancing: Rebalancing, timers: MemberTimers, batches: TargetBatches
    ) -> None:
        self._table = table
        self._rebalancing = rebalancing
        self._timers = timers
        self._batches = batches

    def take(self, step: Step, owned: Owned | None, caller: Caller) -> None:
        """Run all steps for `step.new`, which has the member's updated metadata."""
        group, config = step.group, self._rebalancing.config
        if step.new is step.old and step.replaced is None:
            step.subscriptions = group.subscriptions
        else:
            step.subscriptions = group.subscriptions.copy().count(step.replaced or step.old, -1).count(step.new, 1)
            if step.new.metadata != step.old.metadata:
                step.records.append(group.metadata_record(step.new))
        regex_changed = self._resolve(step, caller)
        names_changed = step.new.metadata.subscribed_topic_names != step.old.metadata.subscribed_topic_names
        step.subscription_changed = names_changed or step.new.regex != step.old.regex
        epoch = self._update_epoch(step, force=names_changed or regex_changed)
        interval_ms = config.consumer_group(group.group_id).assignment_interval_ms
        stored_id = (step.replaced or step.new).member_id
        if not group.needs_targets(epoch, interval_ms=interval_ms, wall_ms=step.now.wall_ms):
            self.reconcile(step, group.assignment_epoch, group.target_of(stored_id), owned)
        elif step.may_defer and (config.targets_quiet_ms or self._batches.is_open(group.group_id)):
            step.is_deferred = True
        else:
            members = dict(group.members.items())
            if step.replaced is not None:
                members.pop(stored_id, None)
            members[step.new.member_id] = step.new
            self.reconcile(step, epoch, self.compute_targets(step, members.values(), epoch)[step.new.member_id], owned)

    def _resolve(self, step: Step, caller: Caller) -> bool:
        """Resolve the regular expressions that are due; return whether the subscribed topics changed."""
        group, old, new = step.group, step.old.regex, step.new.regex
        if old != new:
            if old is not None and old not in step.subscriptions.regexes:
                step.records.append(group.regex_record(old, None))
            if new is None or group.regexes.get(new) is not None:
                return True
            expressions.check(new)
            return False
        if not step.subscriptions.regexes:
            return False
        image = self._table.topics.image
        wanted = expressions.due(
            {regex: group.regexes.get(regex) for regex in step.subscriptions.regexes},
            self._table.topics,
            wall_ms=step.now.wall_ms,
            refresh_interval_ms=self._rebalancing.config.consumer_regex_refresh_interval_ms,
        )
        is_changed = False
        for regex, matching in expressions.resolve(wanted, image.topic_ids).items():
            topics = step.resolved[regex] = tuple(filter(caller.may_describe, matching))
            is_changed = is_changed or topics != group.topics_of(regex)
            value = RegularExpressionValue(topics=topics, version=image.offset, timestamp_ms=step.now.wall_ms)
            step.records.append(group.regex_record(regex, value))
        return is_changed

    def _update_epoch(self, step: Step, *, force: bool) -> int:
        """Return the group epoch, bumped if the subscriptions (`force`) or the topics have changed."""
        group = step.group
        if not force and not group.needs_topic_check:
            return group.epoch
        subscribed = chain(step.subscriptions.names, *map(step.topics_of, step.subscriptions.regexes))
        epoch = group.update_epoch(self._table.topics.hash_of(subscribed), step.records, force=force)
        if group.has_legacy_metadata:
            step.records.append(group.group_record(PartitionMetadataKey, None))
        return epoch

    def compute_targets(self, step: Step, members: Iterable[ConsumerMember], epoch: int) -> Mapping[str, Target]:
        """Compute the target assignment of `members` for `epoch`, and add its records to the step."""
        group, topics = step.group, self._table.topics
        inherits = {} if step.replaced is None else {step.new.member_id: step.replaced.member_id}
        topic_ids: dict[tuple[tuple[str, ...], str | None], frozenset[uuid.UUID]] = {}
        specs = {}
        for member in members:
            member_id, metadata = member.member_id, member.metadata
            subscription = metadata.subscribed_topic_names, member.regex
            subscribed = topic_ids.get(subscription)
            if subscribed is None:
                subscribed = topic_ids[subscription] = topics.ids_of({*subscription[0], *step.topics_of(member.regex)})
            current = group.target_of(inherits.get(member_id, member_id))
            specs[member_id] = MemberSpec(
                subscribed=subscribed, current=current, instance_id=metadata.instance_id, rack_id=metadata.rack_id
            )
        assignor = step.subscriptions.assignor(self._rebalancing.config.consumer_assignors[0])
        targets = ASSIGNORS[assignor](specs, topics)
        step.records += group.target_records(targets, epoch, step.now.wall_ms)
        step.has_targets = True
        return targets

    def reconcile(self, step: Step, target_epoch: int, target: Target, owned: Owned | None) -> None:
        """Move the member's current assignment one step towards its target."""
        before, group, topics = step.new, step.group, self._table.topics
        if not step.subscription_changed and before.is_reconciled(target_epoch):
            return
        mine = {None, before.member_id, None if step.replaced is None else step.replaced.member_id}
        goal = Goal(
            epoch=target_epoch,
            target=target,
            subscribed=topics.ids_of({*before.metadata.subscribed_topic_names, *step.topics_of(before.regex)}),
            subscription_changed=step.subscription_changed,
            owned=owned,
            is_taken=lambda topic_id, partition: group.owners.get((topic_id, partition)) not in mine,
        )
        step.new = reconcile(before, goal)
        if step.new != before:
            step.records.append(group.assignment_record(step.new))
            self.reset_revocation_timer(group.group_id, step.new, step.now)

    def reset_revocation_timer(self, group_id: str, member: ConsumerMember, now: Instant) -> None:
        """Give a member that must revoke partitions its rebalance timeout to do so; otherwise cancel the timer."""
        self._timers.cancel("revocation", group_id, member.member_id)
        if member.state is MemberState.UNREVOKED_PARTITIONS and not member.is_classic:
            at_ms = now.now_ms + member.metadata.rebalance_timeout_ms
            self._timers.schedule("revocation", group_id, member.member_id, at_ms, member.member_epoch)
