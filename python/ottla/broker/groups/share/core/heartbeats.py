"""ShareGroupHeartbeat (KIP-932): joining, staying in and leaving a share group.

Besides the common steps (`modern_heartbeats`), a heartbeat finds subscribed partitions that have no state in the share
coordinator yet. Once its write is committed, they appear in `take_initializations`. The runtime then has the share
coordinator initialize them and reports the result to `initialized`. The next heartbeat can assign them.

Source: Kafka's `GroupMetadataManager` (shareGroupHeartbeat, shareGroupLeave and what they call) and
`GroupCoordinatorService` (request validation, persisterInitialize).
"""

from __future__ import annotations

import uuid
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any

from msgspec.structs import replace

from ottla._protocol.messages import share_group_heartbeat as wire
from ottla._protocol.messages.share_group_heartbeat import ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse
from ottla.broker.coordinator.core.shard import CoordinatorRecord, Instant, Outcome, Reply
from ottla.broker.coordinator.core.timers import Timers
from ottla.broker.groups.classic.core.rebalance import Rebalancing
from ottla.broker.groups.core.assignors.model import MemberSpec, Target
from ottla.broker.groups.core.assignors.simple import assign_all, assign_simple
from ottla.broker.groups.core.caller import Caller
from ottla.broker.groups.core.events import StatesInitializing, TimerEvent
from ottla.broker.groups.core.group_store import GroupTable
from ottla.broker.groups.core.modern_group import LEAVE_EPOCH, Rejected
from ottla.broker.groups.core.modern_heartbeats import ModernHeartbeats
from ottla.broker.groups.share.core.group import NamedSet, ShareGroup, ShareMember, StatePartitions, union
from ottla.broker.groups.share.core.records import ShareMemberMetadataValue
from ottla.errors import ErrorCode

MEMBER_ID_LENGTH_MAX = 36
INITIALIZING_HEARTBEAT_MS = 100
"""The heartbeat interval while the members of a group that assigns all partitions wait for their initialization."""


class ShareHeartbeats(ModernHeartbeats[ShareGroup, ShareMember, ShareGroupHeartbeatRequest]):
    """Handles the heartbeats of share groups."""

    def __init__(self, table: GroupTable, rebalancing: Rebalancing, timers: Timers[TimerEvent]) -> None:
        super().__init__(table, table.shares, rebalancing, timers)
        self._initializations: list[StatesInitializing] = []

    def _validate(self, request: ShareGroupHeartbeatRequest, caller: Caller) -> None:
        problem = None
        if not 0 < len(request.member_id) <= MEMBER_ID_LENGTH_MAX or not request.member_id.strip():
            problem = f"A member id has 1 to {MEMBER_ID_LENGTH_MAX} characters."
        elif not request.group_id.strip():
            problem = "There is no group id."
        elif request.rack_id is not None and not request.rack_id.strip():
            problem = "The rack id is empty."
        elif request.member_epoch == 0 and not request.subscribed_topic_names:
            problem = "A member that joins has to subscribe."
        elif request.member_epoch < LEAVE_EPOCH:
            problem = f"There is no member epoch {request.member_epoch}."
        if problem is not None:
            raise Rejected(ErrorCode.INVALID_REQUEST, problem)

    def _bare_response(self, caller: Caller, **fields: Any) -> ShareGroupHeartbeatResponse:
        return ShareGroupHeartbeatResponse(**fields)

    def _session_timeout_ms(self, group_id: str, member: ShareMember) -> int:
        return self._rebalancing.config.share_group(group_id).session_timeout_ms

    def find_or_create_group(self, group_id: str) -> ShareGroup:
        """Return the group, or a blank one.

        Raises:
            Rejected: GROUP_ID_NOT_FOUND if it is of another type.
        """
        if group_id in self._table.groups or self._table.is_consumer_or_streams(group_id):
            raise Rejected(ErrorCode.GROUP_ID_NOT_FOUND, f"Group {group_id} is not a share group.")
        return self._groups.get_or_blank(group_id)

    def _heartbeat(self, request: ShareGroupHeartbeatRequest, caller: Caller, now: Instant, out: Outcome) -> None:
        joins, topics = request.member_epoch == 0, self._table.topics
        group = self.find_or_create_group(request.group_id) if joins else self.find_group(request.group_id)
        config = self._rebalancing.config.share_group(group.group_id)
        group.check_capacity(request.member_id, self._rebalancing.config.share_group_max_size)
        old = group.find_member(request.member_id, create=joins)
        old.check_epoch(request.member_epoch)
        new = _updated(old, request, caller)
        records = [group.metadata_record(new)] if new.metadata != old.metadata else []

        subscribers = group.subscribers - Counter(old.topics) + Counter(new.topics)
        epoch, target_epoch = group.epoch, group.assignment_epoch
        force = new.topics != old.topics or (target_epoch >= epoch and group.has_unassigned(topics.image.topics))
        force |= target_epoch >= epoch and group.assigns_all != config.assigns_all
        if force or group.needs_topic_check:
            epoch = group.update_epoch(topics.hash_of(subscribers), records, force=force)

        target = group.target_of(new.member_id)
        # Assigning everything changes no other member's target, so a new member need not wait for the interval.
        interval_ms = 0 if config.assigns_all else config.assignment_interval_ms
        if group.needs_targets(epoch, interval_ms=interval_ms, wall_ms=now.wall_ms):
            group.assigns_all = config.assigns_all
            targets = self._compute_targets(group, new)
            records += group.target_records(targets, epoch, now.wall_ms)
            target_epoch, target = epoch, targets[new.member_id]

        if epoch != group.epoch or new.member_epoch != target_epoch:
            new = self._reconciled(new, target_epoch, target)
        if (new.member_epoch, new.assigned) != (old.member_epoch, old.assigned):
            records.append(group.assignment_record(new))
        initializing = self._initialize(group, subscribers, epoch, now, records)
        self.timers.schedule("session", group.group_id, new.member_id, now.now_ms + config.session_timeout_ms)
        with_assignment = joins or request.subscribed_topic_names is not None or new.assigned != old.assigned
        heartbeat_ms = config.heartbeat_interval_ms
        if config.assigns_all and group.requested_ms:
            heartbeat_ms = min(heartbeat_ms, INITIALIZING_HEARTBEAT_MS)
        response = ShareGroupHeartbeatResponse(
            member_id=new.member_id,
            member_epoch=new.member_epoch,
            heartbeat_interval_ms=heartbeat_ms,
            assignment=_wire_assignment(new.assigned) if with_assignment else None,
        )
        out.write(records, Reply(caller.token, response), then=initializing)

    def _compute_targets(self, group: ShareGroup, updated: ShareMember) -> Mapping[str, Target]:
        specs = {
            member_id: MemberSpec(
                subscribed=self._table.topics.ids_of(member.topics),
                current=group.target_of(member_id),
                rack_id=member.metadata.rack_id,
            )
            for member_id, member in {**dict(group.members.items()), updated.member_id: updated}.items()
        }
        initialized = (group.states or StatePartitions()).initialized
        assignable = {topic_id: topic.partitions for topic_id, topic in initialized.items() if topic.partitions}
        return (assign_all if group.assigns_all else assign_simple)(specs, assignable)

    def _reconciled(self, member: ShareMember, epoch: int, target: Target) -> ShareMember:
        """Return the member with its target assignment, limited to the topics that it subscribes to."""
        subscribed = self._table.topics.ids_of(member.topics)
        assigned = {topic_id: found for topic_id, found in target.items() if topic_id in subscribed}
        if member.member_epoch == epoch:
            return replace(member, assigned=assigned)
        return replace(member, member_epoch=epoch, previous_member_epoch=member.member_epoch, assigned=assigned)

    # Initializing the state of partitions

    def _initialize(
        self, group: ShareGroup, subscribed: Iterable[str], epoch: int, now: Instant, records: list[CoordinatorRecord]
    ) -> StatesInitializing | None:
        """Record the partitions that need initialization, including those whose earlier request has timed out."""
        states, topics = group.states, self._table.topics
        retry_ms = self._rebalancing.config.share_initialize_retry_interval_ms
        known: Mapping[uuid.UUID, NamedSet] = {}
        if states is not None:
            recent = {
                topic_id: topic
                for topic_id, topic in states.initializing.items()
                if (requested := group.requested_ms.get(topic_id)) is not None and now.now_ms - requested < retry_ms
            }
            known = union(states.initialized, recent)
        missing = {}
        for topic_id in topics.ids_of(subscribed):
            has = known[topic_id].partitions if topic_id in known else frozenset()
            lacks = frozenset(range(topics.partition_count(topic_id))) - has
            if lacks:
                missing[topic_id] = NamedSet(topics.name_of(topic_id) or "", lacks)
        if not missing:
            return None
        records.append((states or StatePartitions()).with_initializing(missing).record(group.group_id))
        for topic_id in missing:
            group.requested_ms[topic_id] = now.now_ms
        # `share.auto.offset.reset` would skip what was written to an added partition before this point (KAFKA-20742).
        followed = frozenset(() if states is None else missing.keys() & states.initialized.keys())
        return StatesInitializing(group.group_id, epoch, missing, followed)

    def on_committed(self, event: StatesInitializing) -> None:
        self._initializations.append(event)

    def on_failed(self, event: StatesInitializing) -> None:
        """Handle a write that was lost or timed out: the next heartbeat requests the initialization again."""
        if (group := self._groups.get(event.group_id)) is not None:
            for topic_id in event.topics:
                group.requested_ms.pop(topic_id, None)

    def take_initializations(self) -> list[StatesInitializing]:
        """Return and clear the initializations that the runtime must request from the share coordinator."""
        found, self._initializations = self._initializations, []
        return found

    def initialized(
        self, group_id: str, topics: Mapping[uuid.UUID, NamedSet], failed: Mapping[uuid.UUID, NamedSet]
    ) -> Outcome:
        """Record the result of an initialization. The next heartbeat retries the `failed` partitions."""
        group = self._table.shares.get(group_id)
        states = None if group is None else group.states
        if group is None or states is None:
            return Outcome()
        for topic_id in (*topics, *failed):
            group.requested_ms.pop(topic_id, None)
        # Do not bring back topics that were deleted in the meantime.
        there = {topic_id: topic for topic_id, topic in topics.items() if topic_id in self._table.topics.image.topics}
        return Outcome().write(
            [states.without_initializing(union(topics, failed)).with_initialized(there).record(group_id)]
        )


def _updated(member: ShareMember, request: ShareGroupHeartbeatRequest, caller: Caller) -> ShareMember:
    """Return the member with the request's metadata. Fields that the request omits keep their values."""
    before, names = member.metadata, request.subscribed_topic_names
    metadata = ShareMemberMetadataValue(
        rack_id=before.rack_id if request.rack_id is None else request.rack_id,
        client_id=caller.client_id,
        client_host=caller.client_host,
        subscribed_topic_names=before.subscribed_topic_names if names is None else tuple(sorted(set(names))),
    )
    return member.with_metadata(metadata)


def _wire_assignment(assigned: Target) -> wire.Assignment:
    topics = (wire.TopicPartitions(topic_id=t, partitions=tuple(sorted(found))) for t, found in assigned.items())
    return wire.Assignment(topic_partitions=tuple(topics))
