"""ConsumerGroupHeartbeat (KIP-848): joining, staying in and leaving a consumer group.

This module identifies the member and builds the response. `steps` updates the epochs and assignments, and
`modern_heartbeats` has the parts that all group types share.

Source: Kafka's `GroupMetadataManager` (consumerGroupHeartbeat, consumerGroupLeave and what they call).
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from msgspec.structs import replace

from ottla._protocol.messages import consumer_group_heartbeat as wire
from ottla._protocol.messages.consumer_group_heartbeat import (
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
)
from ottla.broker.coordinator.core.shard import CoordinatorRecord, Instant, Outcome, Reply
from ottla.broker.coordinator.core.timers import Timers
from ottla.broker.groups.classic.core.group import ClassicGroup, GroupState
from ottla.broker.groups.classic.core.rebalance import Rebalancing
from ottla.broker.groups.consumer.core import expressions
from ottla.broker.groups.consumer.core.group import STATIC_LEAVE_EPOCH, ConsumerGroup, ConsumerMember
from ottla.broker.groups.consumer.core.heartbeat_request import changes_nothing, check, describes_nothing
from ottla.broker.groups.consumer.core.migration import as_replayed, downgrade, upgrade
from ottla.broker.groups.consumer.core.reconciliation import Owned
from ottla.broker.groups.consumer.core.records import MemberMetadataValue
from ottla.broker.groups.consumer.core.steps import Step, Steps, replace_static
from ottla.broker.groups.consumer.core.targets import DeferredHeartbeat, TargetBatches
from ottla.broker.groups.core import records
from ottla.broker.groups.core.assignors.model import Target
from ottla.broker.groups.core.caller import Caller
from ottla.broker.groups.core.events import GroupDowngraded, HeartbeatDeferred, TargetsWritten, TimerEvent
from ottla.broker.groups.core.group_store import GroupTable
from ottla.broker.groups.core.modern_group import Rejected
from ottla.broker.groups.core.modern_heartbeats import ModernHeartbeats
from ottla.errors import ErrorCode


class ConsumerHeartbeats(ModernHeartbeats[ConsumerGroup, ConsumerMember, ConsumerGroupHeartbeatRequest]):
    """Handles the heartbeats of consumer groups."""

    def __init__(self, table: GroupTable, rebalancing: Rebalancing, timers: Timers[TimerEvent]) -> None:
        super().__init__(table, table.consumers, rebalancing, timers)
        self.batches = TargetBatches(timers)
        self.steps = Steps(table, rebalancing, self.timers, self.batches)

    def _validate(self, request: ConsumerGroupHeartbeatRequest, caller: Caller) -> None:
        check(request, caller.api_version, self._rebalancing.config.consumer_assignors)

    def _bare_response(self, caller: Caller, **fields: Any) -> ConsumerGroupHeartbeatResponse:
        return ConsumerGroupHeartbeatResponse(**fields)

    def _session_timeout_ms(self, group_id: str, member: ConsumerMember) -> int:
        classic = member.metadata.classic_member_metadata
        return (classic or self._rebalancing.config.consumer_group(group_id)).session_timeout_ms

    def _restore_member_timers(self, group_id: str, member: ConsumerMember, now: Instant) -> None:
        super()._restore_member_timers(group_id, member, now)
        running = self.timers.get("revocation", group_id, member.member_id)
        if running is None or running.event.member_epoch != member.member_epoch:
            self.steps.reset_revocation_timer(group_id, member, now)

    # The heartbeat cache

    def is_settled(self, request: ConsumerGroupHeartbeatRequest, caller: Caller) -> bool:
        """Whether the response to this heartbeat stays the same until the group changes, and so may be cached."""
        return changes_nothing(request, caller, self._groups.get(request.group_id))

    def on_heard(self, group_id: str, member_id: str, heard_ms: int) -> None:
        """Extend a session for a heartbeat that the heartbeat cache responded to at `heard_ms`."""
        group = self._groups.get(group_id)
        member = None if group is None else group.members.get(member_id)
        if member is not None and (session := self.timers.get("session", group_id, member_id)) is not None:
            Timers.extend(session, heard_ms + self._session_timeout_ms(group_id, member))

    # Joining and regular heartbeats

    def _heartbeat(self, request: ConsumerGroupHeartbeatRequest, caller: Caller, now: Instant, out: Outcome) -> None:
        if not changes_nothing(request, caller, self._groups.get(request.group_id)):
            self._update_member(request, caller, now, out)
            return
        config = self._rebalancing.config.consumer_group(request.group_id)
        self.timers.schedule("session", request.group_id, request.member_id, now.now_ms + config.session_timeout_ms)
        response = ConsumerGroupHeartbeatResponse(
            member_id=request.member_id,
            member_epoch=request.member_epoch,
            heartbeat_interval_ms=config.heartbeat_interval_ms,
        )
        out.write((), Reply(caller.token, response))

    def _update_member(
        self, request: ConsumerGroupHeartbeatRequest, caller: Caller, now: Instant, out: Outcome
    ) -> None:
        written: list[CoordinatorRecord] = []
        group_id, config = request.group_id, self._rebalancing.config
        joins = request.member_epoch == 0
        classic = self._table.groups.get(group_id) if joins else None
        if classic is not None:
            group = self._from_classic(classic, written)
        elif joins and self._table.get_modern(group_id) is None:
            group = self._groups.get_or_blank(group_id)
        else:
            group = self.find_group(group_id)
        member_id = request.member_id or caller.unique_id
        group.check_capacity(member_id, config.consumer_group_max_size)
        owned = _owned(request)
        step = _identify(group, member_id, request, owned, now, written)
        step.new = _updated(step.old, request, caller)
        step.may_defer = classic is None
        self.steps.take(step, owned, caller)
        timeout_ms = config.consumer_group(group_id).session_timeout_ms
        self.timers.schedule("session", group_id, member_id, now.now_ms + timeout_ms)
        is_full_request = joins or (
            request.rebalance_timeout_ms != -1
            and (request.subscribed_topic_names is not None or request.subscribed_topic_regex is not None)
            and request.topic_partitions is not None
        )
        if step.is_deferred:
            out.write(written, then=HeartbeatDeferred(group_id, caller.token) if written else None)
            deferred = DeferredHeartbeat(
                token=caller.token,
                member_id=member_id,
                owned=owned,
                subscription_changed=step.subscription_changed,
                assigned=step.old.assigned,
                is_full_request=is_full_request,
            )
            self.batches.defer(group_id, deferred, now, quiet_ms=config.targets_quiet_ms)
        else:
            response = self._response(step, with_assignment=is_full_request or step.new.assigned != step.old.assigned)
            self._write(group_id, written, [Reply(caller.token, response)], out, has_targets=step.has_targets)
        if classic is not None:
            # Fail the upgraded group's parked requests, so that their members rejoin. The other members learn of the
            # upgrade from their next request.
            self._table.release(classic, ErrorCode.REBALANCE_IN_PROGRESS, out)
            for member in classic.members.values():
                self.timers.schedule("session", group_id, member.member_id, now.now_ms + member.session_timeout_ms)

    def _write(
        self, group_id: str, written: list[CoordinatorRecord], replies: list[Reply], out: Outcome, *, has_targets: bool
    ) -> None:
        if has_targets and not self.batches.is_open(group_id):
            self.batches.open(group_id)
            out.write(written, *replies, then=TargetsWritten(group_id))
        else:
            out.write(written, *replies)

    def _response(self, step: Step, *, with_assignment: bool) -> ConsumerGroupHeartbeatResponse:
        interval_ms = self._rebalancing.config.consumer_group(step.group.group_id).heartbeat_interval_ms
        if step.awaits_topics:
            interval_ms = min(interval_ms, expressions.LOOKUP_INTERVAL_MS)
        return ConsumerGroupHeartbeatResponse(
            member_id=step.new.member_id,
            member_epoch=step.new.member_epoch,
            heartbeat_interval_ms=interval_ms,
            assignment=_wire_assignment(step.new) if with_assignment else None,
        )

    def _from_classic(self, classic: ClassicGroup, written: list[CoordinatorRecord]) -> ConsumerGroup:
        """Convert a classic group, with its members, to the consumer group that a new member joins."""
        group_id = classic.group_id
        if classic.state is GroupState.EMPTY:
            if group_id in self._table.metadata:
                written.append(records.group_metadata_tombstone(group_id))
            return self._groups.get_or_blank(group_id)
        config = self._rebalancing.config
        if not config.migration_policy.may_upgrade:
            raise Rejected(ErrorCode.GROUP_ID_NOT_FOUND, f"{group_id} is a classic group, and may not change that.")
        if len(classic.members) > config.consumer_group_max_size:
            raise Rejected(ErrorCode.GROUP_ID_NOT_FOUND, f"{group_id} has too many members for a consumer group.")
        written += upgrade(classic, self._table.topics)
        return as_replayed(group_id, written)

    # Deferred heartbeats

    def complete_deferred(self, group_id: str, now: Instant) -> Outcome:
        """Close the group's batch: compute the target assignment if it is stale, and reconcile each waiting member."""
        out = Outcome()
        deferred = self.batches.close(group_id)
        if not deferred:
            return out
        group = self._groups.get_or_blank(group_id)
        written: list[CoordinatorRecord] = []
        targets: Mapping[str, Target] = {}
        target_epoch = group.assignment_epoch
        if target_epoch < group.epoch:
            step = Step(group=group, old=ConsumerMember(member_id=""), now=now, records=written)
            step.subscriptions = group.subscriptions
            targets = self.steps.compute_targets(step, [member for _, member in group.members.items()], group.epoch)
            target_epoch = group.epoch
        replies = []
        reconciled: dict[str, ConsumerMember] = {}
        for each in deferred:
            member = reconciled.get(each.member_id) or group.members.get(each.member_id)
            try:
                if member is None or member.member_epoch == STATIC_LEAVE_EPOCH:
                    raise Rejected(ErrorCode.UNKNOWN_MEMBER_ID, f"{each.member_id} has left {group_id} meanwhile.")
                step = Step(group=group, old=member, now=now, records=written)
                step.new, step.subscription_changed = member, each.subscription_changed
                target = targets.get(each.member_id, group.target_of(each.member_id))
                self.steps.reconcile(step, target_epoch, target, each.owned)
                reconciled[each.member_id] = step.new
                is_changed = step.new.assigned != each.assigned
                response = self._response(step, with_assignment=each.is_full_request or is_changed)
            except Rejected as error:
                response = ConsumerGroupHeartbeatResponse(error_code=error.code, error_message=error.message)
            replies.append(Reply(each.token, response))
        self._write(group_id, written, replies, out, has_targets=bool(targets))
        return out

    def on_targets_failed(self, group_id: str, error: ErrorCode) -> Outcome:
        """Fail the heartbeats that waited for a target assignment whose write was lost or timed out."""
        return Outcome(replies=[Reply(each.token, None, error) for each in self.batches.close(group_id)])

    def on_deferred_failed(self, event: HeartbeatDeferred, error: ErrorCode) -> Outcome:
        """Fail a deferred heartbeat whose own write was lost or timed out."""
        was_waiting = self.batches.discard(event.group_id, event.token)
        return Outcome(replies=[Reply(event.token, None, error)] if was_waiting else [])

    # Leaving

    def _leave(self, request: ConsumerGroupHeartbeatRequest, caller: Caller, now: Instant, out: Outcome) -> None:
        if request.instance_id is None:
            super()._leave(request, caller, now, out)
            return
        group = self.find_group(request.group_id)
        member = group.find_static_member(request.member_id, request.instance_id)
        reply = self._leave_reply(request, caller)
        if request.member_epoch == STATIC_LEAVE_EPOCH:
            # The static member keeps its partitions. Assignment epoch 0 lets it commit their offsets after it rejoins
            # with a new member id.
            assigned = {t: dict.fromkeys(epochs, 0) for t, epochs in member.assigned.items()}
            away = replace(member, member_epoch=STATIC_LEAVE_EPOCH, assigned=assigned, revoking={})
            out.write([group.assignment_record(away)], reply)
        else:
            self.remove_members(group, [member], now, out, reply)

    def remove_members(
        self, group: ConsumerGroup, members: Collection[ConsumerMember], now: Instant, out: Outcome, *replies: Reply
    ) -> None:
        """Remove members, and downgrade the group to a classic group if only classic members remain."""
        config = self._rebalancing.config
        stay = len(group.members) - len(members)
        stay_classic = group.classic_count - sum(member.is_classic for member in members)
        if not stay or stay_classic < stay or stay > config.group_max_size or not config.migration_policy.may_downgrade:
            super().remove_members(group, members, now, out, *replies)
            return
        classic = downgrade(group, {member.member_id for member in members}, self._table.topics, wall_ms=now.wall_ms)
        written = [*group.tombstones(), records.group_metadata(group.group_id, classic)]
        out.write(written, *replies, then=GroupDowngraded(group.group_id))

    def _on_removed(self, group_id: str, member_id: str) -> None:
        """Leave the timers running, so that the member keeps its deadlines if the removal is rolled back."""


def _identify(
    group: ConsumerGroup,
    member_id: str,
    request: ConsumerGroupHeartbeatRequest,
    owned: Owned | None,
    now: Instant,
    written: list[CoordinatorRecord],
) -> Step:
    """Find or create the member, or let it replace the static member that has its instance id."""
    joins, instance_id = request.member_epoch == 0, request.instance_id
    if instance_id is not None and not joins:
        member = group.find_static_member(member_id, instance_id)
    elif instance_id is not None and (previous := group.static_member(instance_id)) is not None:
        if not previous.is_classic and previous.member_epoch != STATIC_LEAVE_EPOCH:
            raise Rejected(ErrorCode.UNRELEASED_INSTANCE_ID, f"{instance_id} is in use by {previous.member_id}.")
        return replace_static(group, previous, member_id, now, written)
    else:
        member = group.find_member(member_id, create=joins)
    member.check_epoch(request.member_epoch, lambda: owned is not None and _is_subset(owned, member))
    return Step(group=group, old=member, now=now, records=written)


def _is_subset(owned: Owned, member: ConsumerMember) -> bool:
    return all(p in member.assigned.get(topic_id, ()) for topic_id, partitions in owned.items() for p in partitions)


def _updated(member: ConsumerMember, request: ConsumerGroupHeartbeatRequest, caller: Caller) -> ConsumerMember:
    """Return the member with the request's metadata. Fields that the request omits keep their values."""
    if describes_nothing(request, caller, member):
        return member
    before = member.metadata
    names = request.subscribed_topic_names
    has_timeout = request.rebalance_timeout_ms != -1
    metadata = MemberMetadataValue(
        instance_id=before.instance_id if request.instance_id is None else request.instance_id,
        rack_id=before.rack_id if request.rack_id is None else request.rack_id,
        client_id=caller.client_id,
        client_host=caller.client_host,
        subscribed_topic_names=before.subscribed_topic_names if names is None else tuple(sorted(set(names))),
        subscribed_topic_regex=(
            before.subscribed_topic_regex if request.subscribed_topic_regex is None else request.subscribed_topic_regex
        ),
        rebalance_timeout_ms=request.rebalance_timeout_ms if has_timeout else before.rebalance_timeout_ms,
        server_assignor=before.server_assignor if request.server_assignor is None else request.server_assignor,
        classic_member_metadata=None,
    )
    return member.with_metadata(metadata)


def _owned(request: ConsumerGroupHeartbeatRequest) -> Owned | None:
    if request.topic_partitions is None:
        return None
    return {t.topic_id: t.partitions for t in request.topic_partitions if t.topic_id is not None}


def _wire_assignment(member: ConsumerMember) -> wire.Assignment:
    return wire.Assignment(
        topic_partitions=tuple(
            wire.ConsumerGroupHeartbeatResponseTopicPartitions(topic_id=topic_id, partitions=tuple(sorted(epochs)))
            for topic_id, epochs in member.assigned.items()
        )
    )
