"""The phases of a classic rebalance: collect the members, let the leader assign, distribute the assignment.

Source: Kafka's `GroupMetadataManager` (prepareRebalance, completeClassicGroupJoin, expirePendingSync,
tryCompleteInitialRebalanceElseSchedule and what they call).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from ottla._common.member_events import MemberChange
from ottla._protocol.messages.join_group import JoinGroupResponse
from ottla._protocol.messages.sync_group import SyncGroupResponse
from ottla.broker.coordinator.core.shard import Instant, Outcome, Reply
from ottla.broker.coordinator.core.timers import Timers
from ottla.broker.groups.classic.core.group import ClassicGroup, GroupState, Member
from ottla.broker.groups.core import records
from ottla.broker.groups.core.config import GroupConfig
from ottla.broker.groups.core.events import TimerEvent
from ottla.broker.groups.core.member_history import MemberHistory
from ottla.errors import ErrorCode

FIRST_GENERATION: Final = 1


class Rebalancing:
    """Moves classic groups through the phases. Also holds the settings and member history of all group types."""

    def __init__(self, timers: Timers[TimerEvent], config: GroupConfig) -> None:
        self._timers = timers
        self.config = config
        self.history = MemberHistory()

    def renew_session(self, member: Member, now: Instant) -> None:
        self._timers.schedule(member.session, now.now_ms + member.session_timeout_ms)

    def prepare_or_complete(self, group: ClassicGroup, now: Instant, out: Outcome) -> None:
        """After a membership change, start a rebalance, or complete the join phase of the running one if possible."""
        if group.can_rebalance:
            self.prepare(group, now, out)
        else:
            self.complete_if_ready(group, now, out)

    def prepare(self, group: ClassicGroup, now: Instant, out: Outcome) -> None:
        """Start the join phase."""
        if group.state is GroupState.COMPLETING_REBALANCE:
            self.propagate(group, {}, ErrorCode.REBALANCE_IN_PROGRESS, now, out)
        self.cancel_sync_phase(group)
        is_initial = group.state is GroupState.EMPTY
        group.transition_to(GroupState.PREPARING_REBALANCE, wall_ms=now.wall_ms)
        if is_initial:
            # More members are likely to join a new group right away. The delay avoids a rebalance for each of them.
            delay_ms = self.config.group_initial_rebalance_delay_ms
            group.initial_delay_ms = delay_ms
            group.initial_delay_left_ms = max(group.rebalance_timeout_ms - delay_ms, 0)
            self._timers.schedule(group.join_phase, now.now_ms + delay_ms)
        elif group.all_joined:
            self.complete_join(group, now, out)
        else:
            self._timers.schedule(group.join_phase, now.now_ms + group.rebalance_timeout_ms)

    def complete_if_ready(self, group: ClassicGroup, now: Instant, out: Outcome) -> None:
        """End the join phase if all members have joined. An initial join phase first waits for its delay."""
        if (
            group.state is GroupState.PREPARING_REBALANCE
            and (group.previous_state is not GroupState.EMPTY or group.awaits_pending)
            and group.all_joined
        ):
            self.complete_join(group, now, out)

    def on_join_phase_ends(self, group: ClassicGroup, now: Instant, out: Outcome) -> None:
        assert group.state is GroupState.PREPARING_REBALANCE
        delay_ms, wait_ms = group.initial_delay_ms, min(self.config.newcomers_wait_ms, group.initial_delay_left_ms)
        if delay_ms is None or group.awaits_pending:
            self.complete_join(group, now, out)
        elif group.member_added and group.initial_delay_left_ms:
            group.member_added = False
            next_delay_ms = min(self.config.group_initial_rebalance_delay_ms, group.initial_delay_left_ms)
            group.initial_delay_left_ms = max(group.initial_delay_left_ms - delay_ms, 0)
            group.initial_delay_ms = next_delay_ms
            self._timers.schedule(group.join_phase, now.now_ms + next_delay_ms)
        elif group.pending_members and wait_ms:
            # Wait for the pending members. Otherwise the first few members would form a generation, and all would have
            # to join again.
            group.awaits_pending = True
            self._timers.schedule(group.join_phase, now.now_ms + wait_ms)
        else:
            self.complete_join(group, now, out)

    def complete_join(self, group: ClassicGroup, now: Instant, out: Outcome) -> None:
        """End the join phase. Dynamic members that have not rejoined are removed; static members stay."""
        self._timers.cancel(group.join_phase)
        group.initial_delay_ms = None
        group.member_added = group.awaits_pending = False
        for member in [m for m in group.not_rejoined() if not m.is_static]:
            self._record_late(group, member, now)
            group.remove(member.member_id)
        if group.members and not group.elect_joined_leader():
            # Only static members that have not rejoined are left. Wait until one rejoins or their sessions expire.
            self._timers.schedule(group.join_phase, now.now_ms + group.rebalance_timeout_ms)
            return
        group.start_generation(wall_ms=now.wall_ms)
        if group.state is GroupState.EMPTY:
            out.write([records.group_metadata(group.group_id, group.to_record({}))])
            return
        replies = []
        for member in group.members.values():
            token = group.unpark_join(member)
            if token is not None:
                replies.append(Reply(token, self.joined(group, member)))
            self.renew_session(member, now)
            member.is_new = False
            group.pending_sync.add(member.member_id)
        if group.generation_id == FIRST_GENERATION and replies:
            # A member may describe its group right after joining, so the group's creation must be committed first.
            out.write((), *replies)
        else:
            out.replies += replies
        self._timers.schedule(group.sync_phase, now.now_ms + group.rebalance_timeout_ms)

    @staticmethod
    def joined(group: ClassicGroup, member: Member) -> JoinGroupResponse:
        """Build the JoinGroup response for the current generation. The leader's response lists all members."""
        return JoinGroupResponse(
            generation_id=group.generation_id,
            protocol_type=group.protocol_type,
            protocol_name=group.protocol_name or None,
            leader=group.leader_id or "",
            member_id=member.member_id,
            members=group.joined_members() if group.leader_id == member.member_id else (),
        )

    def propagate(
        self, group: ClassicGroup, assignments: Mapping[str, bytes], error: ErrorCode, now: Instant, out: Outcome
    ) -> None:
        """Set every member's assignment, and complete the parked SyncGroup requests."""
        assert group.state is GroupState.COMPLETING_REBALANCE
        is_stored = error is ErrorCode.NONE
        for member in group.members.values():
            member.assignment = assignments.get(member.member_id, b"")
            token, member.sync_token = member.sync_token, None
            if token is not None:
                out.reply(
                    token,
                    SyncGroupResponse(
                        error_code=error,
                        protocol_type=group.protocol_type if is_stored else None,
                        protocol_name=group.protocol_name if is_stored else None,
                        assignment=member.assignment,
                    ),
                )
                # A session timeout is ignored while the member waits for a response, so the session must be restarted
                # here.
                self.renew_session(member, now)

    def synced(self, group: ClassicGroup, member: Member) -> None:
        """Note a member's SyncGroup. Once all members have synced, the sync phase can no longer time out."""
        group.pending_sync.discard(member.member_id)
        if not group.pending_sync:
            self._timers.cancel(group.sync_phase)

    def cancel_sync_phase(self, group: ClassicGroup) -> None:
        group.pending_sync.clear()
        self._timers.cancel(group.sync_phase)

    def on_sync_phase_ends(self, group: ClassicGroup, now: Instant, out: Outcome) -> None:
        """Remove the members that sent no SyncGroup within the rebalance timeout."""
        assert group.state in (GroupState.COMPLETING_REBALANCE, GroupState.STABLE)
        for member_id in list(group.pending_sync):
            self._record_late(group, group.members[member_id], now)
            self.drop(group, group.members[member_id], out)
        self.prepare(group, now, out)

    def on_session_ends(self, group: ClassicGroup, member_id: str, now: Instant, out: Outcome) -> None:
        if member_id in group.pending_members:
            group.remove(member_id)
            self.complete_if_ready(group, now, out)
            return
        member = group.members[member_id]
        if not member.is_awaiting_response:
            waited_ms = self.config.new_member_join_timeout_ms if member.is_new else member.session_timeout_ms
            self.history.add(group.group_id, member_id, member, MemberChange.SESSION_TIMEOUT, now, waited_ms=waited_ms)
            self.remove(group, member, now, out)

    def _record_late(self, group: ClassicGroup, member: Member, now: Instant) -> None:
        change = MemberChange.REBALANCE_TIMEOUT
        self.history.add(group.group_id, member.member_id, member, change, now, waited_ms=group.rebalance_timeout_ms)

    def remove(self, group: ClassicGroup, member: Member, now: Instant, out: Outcome) -> None:
        """Remove a member and rebalance without it."""
        self.drop(group, member, out)
        self.prepare_or_complete(group, now, out)

    @staticmethod
    def drop(group: ClassicGroup, member: Member, out: Outcome) -> None:
        """Remove a member and fail its parked requests."""
        token = group.unpark_join(member)
        if token is not None:
            # A client that is still alive rejoins after this error.
            out.reply(token, JoinGroupResponse(error_code=ErrorCode.UNKNOWN_MEMBER_ID))
        token, member.sync_token = member.sync_token, None
        if token is not None:
            out.reply(token, SyncGroupResponse(error_code=ErrorCode.UNKNOWN_MEMBER_ID))
        group.remove(member.member_id)
