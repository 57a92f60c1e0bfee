"""The state machine of the group coordinator for one partition of `__consumer_offsets`. A `Shard` drives it."""

from __future__ import annotations

import uuid
from collections.abc import Mapping
from typing import Any, Final, assert_never

from ottla._protocol.messages.consumer_group_describe import DescribedGroup
from ottla.broker.coordinator.core.record_schema import RecordKind
from ottla.broker.coordinator.core.shard import Instant, LoadedRecord, Outcome, TransactionMarker
from ottla.broker.coordinator.core.timers import Deadline, Timers
from ottla.broker.groups.classic.core.protocol import Membership
from ottla.broker.groups.classic.core.rebalance import Rebalancing
from ottla.broker.groups.consumer.core.classic_members import ClassicMembers
from ottla.broker.groups.consumer.core.heartbeats import ConsumerHeartbeats
from ottla.broker.groups.core import events
from ottla.broker.groups.core.config import GroupConfig
from ottla.broker.groups.core.group_admin import GroupAdmin
from ottla.broker.groups.core.group_store import GroupTable
from ottla.broker.groups.core.modern_heartbeats import ModernHeartbeats
from ottla.broker.groups.core.offsets import Offsets
from ottla.broker.groups.core.topic_metadata import Topics
from ottla.broker.groups.core.transactional_offsets import TransactionalOffsets
from ottla.broker.groups.share.core.admin import ShareStates
from ottla.broker.groups.share.core.heartbeats import ShareHeartbeats
from ottla.broker.groups.streams.core.heartbeats import StreamsHeartbeats
from ottla.errors import ErrorCode

DECISIONS_PER_TICK_MAX: Final = 16
"""Bounds the work of one tick. If thousands of timers expire together, further ticks follow immediately."""


class GroupMachine:
    """Groups and their offsets. Callers send each request to the component that handles it.

    Attributes:
        membership: Classic groups.
        heartbeats: Consumer groups.
        share_heartbeats: The members of share groups.
        share_states: Admin operations on share groups.
        streams_heartbeats: Streams groups.
        offsets: Offset commits, fetches and deletions.
        transactional_offsets: Offset commits in transactions.
        directory: Describing, listing and deleting groups.
    """

    def __init__(self, config: GroupConfig, topics: Topics | None = None) -> None:
        self.table = GroupTable()
        self._timers: Timers[events.TimerEvent] = Timers()
        self._rebalancing = Rebalancing(self._timers, config)
        self.history = self._rebalancing.history
        self._expiry: Deadline[events.TimerEvent] = Deadline(events.ExpiryCheckDue())
        self._recovery: Deadline[events.TimerEvent] = Deadline(events.RecoveryDue())
        self.heartbeats = ConsumerHeartbeats(self.table, self._rebalancing, self._timers)
        self.share_heartbeats = ShareHeartbeats(self.table, self._rebalancing, self._timers)
        self.streams_heartbeats = StreamsHeartbeats(self.table, self._rebalancing, self._timers)
        self._modern: dict[str, ModernHeartbeats[Any, Any, Any]] = {
            each.type_name: each for each in (self.heartbeats, self.share_heartbeats, self.streams_heartbeats)
        }
        self.share_states = ShareStates(self.table, self.share_heartbeats)
        self.follow(topics or Topics())
        classic_members = ClassicMembers(self.table, self.heartbeats, self._rebalancing)
        self.membership = Membership(self.table, self._rebalancing, classic_members, self._timers)
        self.offsets = Offsets(self.table, self._rebalancing)
        self.transactional_offsets = TransactionalOffsets(self.table, self._rebalancing)
        self.directory = GroupAdmin(self.table, self.offsets, self.history)

    def configure(self, config: GroupConfig) -> None:
        """Apply new settings. Running timers keep their deadlines."""
        self._rebalancing.config = config

    def follow(self, topics: Topics) -> None:
        """Switch to new topic metadata."""
        self.table.follow(topics)

    def describe_consumers(self, group_id: str) -> DescribedGroup:
        """Describe the committed state of a consumer group."""
        default = self._rebalancing.config.consumer_assignors[0]
        return self.directory.describe_consumers(group_id, default_assignor=default)

    def replay(self, record: LoadedRecord) -> None:
        self.table.replay(record)

    def replay_marker(self, marker: TransactionMarker) -> None:
        self.table.replay_marker(marker)

    def commit(self, high_watermark: int) -> None:
        self.table.commit(high_watermark)

    def rollback(self, end_offset: int) -> None:
        self.table.rollback(end_offset)
        self.membership.on_rolled_back()
        self._timers.schedule(self._recovery, 0)

    def on_loaded(self, now: Instant) -> Outcome:
        """Build the in-memory state, and give every member a full session timeout."""
        self.table.go_live()
        out = Outcome()
        for group in self.table.groups.values():
            for member in group.members.values():
                self._rebalancing.renew_session(member, now)
            if len(group.members) > self._rebalancing.config.group_max_size:
                # The maximum group size was lowered. A rebalance lets all members commit their offsets, and keeps the
                # members that rejoin first.
                self._rebalancing.prepare(group, now, out)
        for heartbeats in self._modern.values():
            heartbeats.restore_timers(now)
        self._schedule_expiry(now)
        return out

    def load_report(self) -> Mapping[str, object]:
        """Count the loaded groups, the records of unsupported kinds and the malformed records."""
        table = self.table
        report: dict[str, object] = {"groups": len(table.groups) + sum(1 for _ in table.consumers)}
        if shares := sum(1 for _ in table.shares):
            report["share_groups"] = shares
        if streams := sum(1 for _ in table.streams):
            report["streams_groups"] = streams
        kinds = {kind: RecordKind(kind).name for kind in table.foreign_records if kind in list(RecordKind)}
        for kind, count in sorted(table.foreign_records.items()):
            report[f"ignored_{kinds.get(kind, f'kind_{kind}').lower()}"] = count
        if table.malformed_records:
            report["malformed"] = table.malformed_records
        return report

    def on_committed(self, then: object, now: Instant) -> Outcome:
        assert isinstance(then, events.Then)
        self.table.note_change(then.group_id)
        if isinstance(then, events.WriteEvent):
            return self.membership.on_committed(then, now)
        if isinstance(then, events.TargetsWritten):
            return self.heartbeats.complete_deferred(then.group_id, now)
        if isinstance(then, events.StatesInitializing):
            self.share_heartbeats.on_committed(then)
        return Outcome()

    def on_failed(self, then: object, error: ErrorCode, now: Instant) -> Outcome:
        assert isinstance(then, events.Then)
        self.table.note_change(then.group_id)
        if isinstance(then, events.MembersRemoved | events.GroupDowngraded):
            # The failed write may leave members with expired timers in the group, so schedule new timers.
            self._timers.schedule(self._recovery, 0)
        if isinstance(then, events.WriteEvent):
            return self.membership.on_failed(then, error, now)
        if isinstance(then, events.TargetsWritten):
            return self.heartbeats.on_targets_failed(then.group_id, error)
        if isinstance(then, events.HeartbeatDeferred):
            return self.heartbeats.on_deferred_failed(then, error)
        if isinstance(then, events.StatesInitializing):
            self.share_heartbeats.on_failed(then)
        return Outcome()

    def on_heard(self, group_id: str, member_id: str, heard_ms: int) -> None:
        """Extend a session for a heartbeat that the heartbeat cache responded to at `heard_ms`."""
        if self.table.consumers.get(group_id) is not None:
            self.heartbeats.on_heard(group_id, member_id, heard_ms)
        else:
            self.membership.on_heard(group_id, member_id, heard_ms)

    def on_topics_deleted(self, deleted: Mapping[str, uuid.UUID]) -> Outcome:
        """Delete the offsets and share group state of deleted topics, given as topic ids by name."""
        out = Outcome()
        changes = self.offsets.tombstones_of_topics(deleted) + self.share_states.on_topics_deleted(deleted.values())
        return out.write_each(changes) if changes else out

    def on_tick(self, now: Instant) -> Outcome:
        """Handle a bounded number of expired timers. If more are due, `next_deadline_ms` reports it."""
        out = Outcome()
        expired: list[events.MemberTimeout] = []
        while len(out.writes) + len(out.replies) + len(expired) < DECISIONS_PER_TICK_MAX:
            event = self._timers.pop_due(now.now_ms)
            if event is None:
                break
            if not isinstance(event, events.ExpiryCheckDue | events.RecoveryDue):
                self.table.note_change(event.group_id)
            match event:
                case events.SessionEnds(group_id, member_id):
                    self._rebalancing.on_session_ends(self.table.groups[group_id], member_id, now, out)
                case events.JoinPhaseEnds(group_id):
                    self._rebalancing.on_join_phase_ends(self.table.groups[group_id], now, out)
                case events.SyncPhaseEnds(group_id):
                    self._rebalancing.on_sync_phase_ends(self.table.groups[group_id], now, out)
                case events.MemberTimeout(group_type, kind, group_id, member_id):
                    self._modern[group_type].timers.cancel(kind, group_id, member_id)
                    expired.append(event)
                case events.TargetsDue(group_id):
                    out.add(self.heartbeats.complete_deferred(group_id, now))
                case events.RecoveryDue():
                    self.membership.after_rollback(now, out)
                    for heartbeats in self._modern.values():
                        heartbeats.restore_timers(now)
                case events.ExpiryCheckDue():
                    if self.directory.expire(now, out, writes_max=DECISIONS_PER_TICK_MAX):
                        self._schedule_expiry(now)
                    else:
                        self._timers.schedule(self._expiry, now.now_ms)
                case _:
                    assert_never(event)
        for group_type, heartbeats in self._modern.items():
            heartbeats.fence_expired([event for event in expired if event.group_type == group_type], now, out)
        return out

    def next_deadline_ms(self) -> int | None:
        return self._timers.next_deadline_ms()

    def _schedule_expiry(self, now: Instant) -> None:
        interval_ms = self._rebalancing.config.offsets_retention_check_interval_ms
        self._timers.schedule(self._expiry, now.now_ms + interval_ms)
