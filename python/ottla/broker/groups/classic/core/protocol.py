"""JoinGroup, SyncGroup, Heartbeat and LeaveGroup of classic groups.

Source: Kafka's `GroupMetadataManager` (classicGroupJoin, -Sync, -Heartbeat, -Leave and what they call).
"""

from __future__ import annotations

from dataclasses import dataclass

from msgspec.structs import replace

from ottla._common.member_events import MemberChange
from ottla._protocol.messages.join_group import JoinGroupRequest, JoinGroupResponse
from ottla._protocol.messages.leave_group import LeaveGroupRequest, LeaveGroupResponse, MemberIdentity, MemberResponse
from ottla._protocol.messages.sync_group import SyncGroupRequest, SyncGroupResponse
from ottla.broker.coordinator.core.shard import CoordinatorRecord, Instant, Outcome, Reply, coordinator_error
from ottla.broker.coordinator.core.timers import Deadline, Timers
from ottla.broker.groups.classic.core.group import ClassicGroup, GroupState, Member
from ottla.broker.groups.classic.core.rebalance import Rebalancing
from ottla.broker.groups.consumer.core.classic_members import ClassicMembers
from ottla.broker.groups.core import records
from ottla.broker.groups.core.caller import Caller
from ottla.broker.groups.core.events import (
    AssignmentStored,
    GroupCreated,
    GroupDowngraded,
    SessionEnds,
    StaticMemberReplaced,
    TimerEvent,
    WriteEvent,
)
from ottla.broker.groups.core.group_store import GroupTable
from ottla.errors import ErrorCode

MEMBER_ID_REQUIRED_VERSION_MIN = 4
SKIP_ASSIGNMENT_VERSION_MIN = 9


@dataclass(slots=True)
class _Join:
    """The context of one JoinGroup request."""

    group: ClassicGroup
    request: JoinGroupRequest
    caller: Caller
    now: Instant
    out: Outcome

    def reject(self, member_id: str, error: ErrorCode) -> None:
        self.out.add(_rejected(self.caller, member_id, error))


def _rejected(caller: Caller, member_id: str, error: ErrorCode) -> Outcome:
    return Outcome().reply(caller.token, JoinGroupResponse(error_code=error, member_id=member_id))


class Membership:
    """Handles the membership requests of the classic protocol."""

    def __init__(
        self,
        table: GroupTable,
        rebalancing: Rebalancing,
        classic_members: ClassicMembers,
        timers: Timers[TimerEvent],
    ) -> None:
        """`classic_members` handles the requests that address a consumer group."""
        self._table = table
        self._classic_members = classic_members
        self._rebalancing = rebalancing
        self._timers = timers

    # Joining

    def join(self, request: JoinGroupRequest, caller: Caller, now: Instant) -> Outcome:
        """Respond immediately with an error or the current generation, or park the request for the join phase."""
        self._table.note_change(request.group_id)
        if caller.api_version == 0:
            request = replace(request, rebalance_timeout_ms=request.session_timeout_ms)
        config = self._rebalancing.config
        if not request.group_id or not records.fits_in_key(request.group_id):
            return _rejected(caller, request.member_id, ErrorCode.INVALID_GROUP_ID)
        if not config.group_min_session_timeout_ms <= request.session_timeout_ms <= config.group_max_session_timeout_ms:
            return _rejected(caller, request.member_id, ErrorCode.INVALID_SESSION_TIMEOUT)
        streams = self._table.streams.get(request.group_id)
        if self._table.shares.get(request.group_id) is not None or (streams is not None and len(streams.members)):
            return _rejected(caller, "", ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
        # An empty streams group is converted to a classic group, which keeps its offsets.
        converted: list[CoordinatorRecord] = [] if streams is None else streams.tombstones()
        consumers = self._table.consumers.get(request.group_id)
        if consumers is not None:
            if len(consumers.members):
                return self._classic_members.join(consumers, request, caller, now)
            # An empty consumer group is converted to a classic group.
            converted = consumers.tombstones()
        group = self._table.groups.get(request.group_id)
        is_created = group is None
        if group is None:
            if request.member_id:
                return _rejected(caller, request.member_id, ErrorCode.UNKNOWN_MEMBER_ID)
            group = self._table.create(request.group_id, wall_ms=now.wall_ms)
        out = Outcome()
        join = _Join(group, request, caller, now, out)
        if not self._has_capacity(group, request.member_id):
            existing = group.members.get(request.member_id)
            if existing is not None:
                self._rebalancing.drop(group, existing, out)
            join.reject("", ErrorCode.GROUP_MAX_SIZE_REACHED)
            self._drop_pending(join)
        elif not group.supports(request.protocol_type, request.protocols):
            join.reject(request.member_id, ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
            self._drop_pending(join)
        elif request.member_id:
            self._join_known(join)
        elif request.group_instance_id is not None:
            self._join_static(join, request.group_instance_id)
        else:
            self._join_dynamic(join)
        if is_created and not out.writes:
            # Persist the new group, so that it survives a coordinator failover.
            out.write(
                [records.empty_group_metadata(group.group_id, wall_ms=group.state_timestamp_ms)],
                then=GroupCreated(group.group_id),
            )
        if converted:
            # Delay the replies until the conversion is committed, so that a later describe request sees the classic
            # group.
            first = out.writes[0]
            first.records, first.replies = [*converted, *first.records], [*first.replies, *out.replies]
            out.replies = []
        return out

    def _has_capacity(self, group: ClassicGroup, member_id: str) -> bool:
        """Whether `group.max.size` admits this member. Known members stay, unless the limit was lowered."""
        limit = self._rebalancing.config.group_max_size
        member = group.members.get(member_id)
        match group.state:
            case GroupState.EMPTY:
                return True
            case GroupState.PREPARING_REBALANCE:
                # Count the rejoined members only, so that an oversized group rejects the last ones to rejoin.
                return (member is not None and member.join_token is not None) or group.awaiting_join < limit
            case _:
                return member is not None or len(group.members) < limit

    def _drop_pending(self, join: _Join) -> None:
        """Drop the pending member id of a rejected client.

        The rebalance may be waiting only for this client. Kafka keeps waiting until the session or the rebalance times
        out.
        """
        if join.request.member_id in join.group.pending_members:
            join.group.remove(join.request.member_id)
        self._rebalancing.complete_if_ready(join.group, join.now, join.out)

    def _join_dynamic(self, join: _Join) -> None:
        group, caller = join.group, join.caller
        member_id = f"{caller.client_id}-{caller.unique_id}"
        if caller.api_version < MEMBER_ID_REQUIRED_VERSION_MIN:
            self._add(join, member_id)
            return
        # The client must rejoin with this id, so that a client that reconnects and retries while it waits does not
        # become a member twice (KIP-394).
        session: Deadline[TimerEvent] = Deadline(SessionEnds(group.group_id, member_id))
        group.pending_members[member_id] = session
        self._timers.schedule(session, join.now.now_ms + join.request.session_timeout_ms)
        join.reject(member_id, ErrorCode.MEMBER_ID_REQUIRED)

    def _join_static(self, join: _Join, group_instance_id: str) -> None:
        """Join a static member without a member id: a new one, or a restarted one that resumes its place (KIP-345)."""
        group, now, out = join.group, join.now, join.out
        member_id = f"{group_instance_id}-{join.caller.unique_id}"
        old_member_id = group.static_members.get(group_instance_id)
        if old_member_id is None:
            self._add(join, member_id)
            return
        old = group.members[old_member_id]
        self._fence(group, old, out)
        undo = StaticMemberReplaced(
            group_id=group.group_id,
            group_instance_id=group_instance_id,
            member_id=member_id,
            old_member_id=old_member_id,
            old_leader_id=group.leader_id,
            old_protocols=old.protocols,
            old_rebalance_timeout_ms=old.rebalance_timeout_ms,
            old_session_timeout_ms=old.session_timeout_ms,
            may_skip_assignment=join.caller.api_version >= SKIP_ASSIGNMENT_VERSION_MIN,
        )
        member = group.rename_static_member(old_member_id, member_id)
        self._rebalancing.renew_session(member, now)
        self._update(join, member)
        if group.state is GroupState.STABLE:
            if group.select_protocol() == group.protocol_name:
                # Only the id changes, so no rebalance is needed. But the id must be durable before it is used.
                assignments = {m.member_id: m.assignment for m in group.members.values()}
                out.write([records.group_metadata(group.group_id, group.to_record(assignments))], then=undo)
            else:
                self._rebalancing.prepare_or_complete(group, now, out)
        elif group.state is GroupState.COMPLETING_REBALANCE:
            # The leader may be assigning partitions to the old id right now.
            self._rebalancing.prepare(group, now, out)
        else:
            self._rebalancing.complete_if_ready(group, now, out)

    def _join_known(self, join: _Join) -> None:
        """Join a member or pending member that supplies its member id."""
        group, request = join.group, join.request
        if request.member_id in group.pending_members:
            if request.group_instance_id is not None:
                # Only dynamic members can be pending. Kafka fails with an exception here, hence this error code.
                join.reject("", ErrorCode.UNKNOWN_SERVER_ERROR)
                self._drop_pending(join)
            else:
                self._add(join, request.member_id)
            return
        error = group.check_member(request.member_id, request.group_instance_id)
        if error is not ErrorCode.NONE:
            join.reject(request.member_id, error)
            return
        member = group.members[request.member_id]
        is_unchanged = member.protocols == request.protocols
        if (is_unchanged and group.state is GroupState.COMPLETING_REBALANCE) or (
            is_unchanged and group.state is GroupState.STABLE and group.leader_id != member.member_id
        ):
            # Nothing has changed (the member may have missed the response), so return the current generation. The
            # leader of a stable group is excluded: it rejoins to trigger a rebalance, for example after partitions were
            # added.
            join.out.reply(join.caller.token, self._rebalancing.joined(group, member))
            return
        if group.state is GroupState.STABLE:
            self._record(join, member, MemberChange.REJOINED)
        self._update(join, member)
        self._rebalancing.prepare_or_complete(group, join.now, join.out)

    def _record(self, join: _Join, member: Member, change: MemberChange) -> None:
        history = self._rebalancing.history
        history.add(join.group.group_id, member.member_id, member, change, join.now, reason=join.request.reason)

    def _add(self, join: _Join, member_id: str) -> None:
        group, request, caller = join.group, join.request, join.caller
        if group.state is GroupState.PREPARING_REBALANCE and group.previous_state is GroupState.EMPTY:
            group.member_added = True
        pending = group.pending_members.get(member_id)
        if pending is not None:
            self._timers.cancel(pending)
        member = Member(
            member_id=member_id,
            group_instance_id=request.group_instance_id,
            client_id=caller.client_id,
            client_host=caller.client_host,
            rebalance_timeout_ms=request.rebalance_timeout_ms,
            session_timeout_ms=request.session_timeout_ms,
            protocol_type=request.protocol_type,
            protocols=request.protocols,
            session=Deadline(SessionEnds(group.group_id, member_id)),
            is_new=True,
            join_token=caller.token,
        )
        group.add(member)
        self._record(join, member, MemberChange.JOINED)
        # The member cannot send heartbeats before it gets a response. A separate timeout keeps clients that disconnect
        # and retry during a long rebalance from piling up.
        timeout_ms = self._rebalancing.config.new_member_join_timeout_ms
        self._timers.schedule(member.session, join.now.now_ms + timeout_ms)
        self._rebalancing.prepare_or_complete(group, join.now, join.out)

    @staticmethod
    def _update(join: _Join, member: Member) -> None:
        request = join.request
        join.group.update(
            member,
            request.protocols,
            rebalance_timeout_ms=request.rebalance_timeout_ms,
            session_timeout_ms=request.session_timeout_ms,
        )
        superseded = join.group.park_join(member, join.caller.token)
        if superseded is not None:
            response = JoinGroupResponse(error_code=ErrorCode.REBALANCE_IN_PROGRESS, member_id=member.member_id)
            join.out.reply(superseded, response)

    @staticmethod
    def _fence(group: ClassicGroup, member: Member, out: Outcome) -> None:
        """Fail the parked requests of a static member that a new incarnation replaces."""
        token = group.unpark_join(member)
        if token is not None:
            out.reply(token, JoinGroupResponse(error_code=ErrorCode.FENCED_INSTANCE_ID, member_id=member.member_id))
        token, member.sync_token = member.sync_token, None
        if token is not None:
            out.reply(token, SyncGroupResponse(error_code=ErrorCode.FENCED_INSTANCE_ID))

    # Syncing

    def sync(self, request: SyncGroupRequest, caller: Caller, now: Instant) -> Outcome:
        """Respond with the assignment, or park the request until the leader's assignment is committed."""
        self._table.note_change(request.group_id)
        out = Outcome()
        if not request.group_id:
            return out.reply(caller.token, SyncGroupResponse(error_code=ErrorCode.INVALID_GROUP_ID))
        consumers = self._table.consumers.get(request.group_id)
        if consumers is not None:
            return self._classic_members.sync(consumers, request, caller, now)
        group = self._table.groups.get(request.group_id)
        if group is None or group.state is GroupState.EMPTY:
            return out.reply(caller.token, SyncGroupResponse(error_code=ErrorCode.UNKNOWN_MEMBER_ID))
        error = group.check_member(request.member_id, request.group_instance_id)
        if error is ErrorCode.NONE:
            error = self._check_sync(group, request)
        if error is not ErrorCode.NONE:
            return out.reply(caller.token, SyncGroupResponse(error_code=error))
        member = group.members[request.member_id]
        self._rebalancing.synced(group, member)
        if group.state is GroupState.STABLE:
            return out.reply(
                caller.token,
                SyncGroupResponse(
                    protocol_type=group.protocol_type, protocol_name=group.protocol_name, assignment=member.assignment
                ),
            )
        if member.sync_token is not None:
            out.reply(member.sync_token, SyncGroupResponse(error_code=ErrorCode.REBALANCE_IN_PROGRESS))
        member.sync_token = caller.token
        if group.leader_id == member.member_id:
            assignments = {a.member_id: a.assignment for a in request.assignments}
            out.write(
                [records.group_metadata(group.group_id, group.to_record(assignments))],
                then=AssignmentStored(group.group_id, group.generation_id, assignments),
            )
        return out

    @staticmethod
    def _check_sync(group: ClassicGroup, request: SyncGroupRequest) -> ErrorCode:
        if request.generation_id != group.generation_id:
            return ErrorCode.ILLEGAL_GENERATION
        if (request.protocol_type is not None and group.protocol_type not in (None, request.protocol_type)) or (
            request.protocol_name is not None and group.protocol_name not in (None, request.protocol_name)
        ):
            return ErrorCode.INCONSISTENT_GROUP_PROTOCOL
        if group.state is GroupState.PREPARING_REBALANCE:
            return ErrorCode.REBALANCE_IN_PROGRESS
        return ErrorCode.NONE

    # Heartbeats and leaving

    def heartbeat(
        self, group_id: str, member_id: str, group_instance_id: str | None, generation_id: int, now: Instant
    ) -> ErrorCode:
        """Renew a member's session. The caller builds the response, which does not depend on any write."""
        if not group_id:
            return ErrorCode.INVALID_GROUP_ID
        consumers = self._table.consumers.get(group_id)
        if consumers is not None:
            return self._classic_members.heartbeat(consumers, member_id, group_instance_id, generation_id, now)
        group = self._table.groups.get(group_id)
        if group is None:
            return ErrorCode.UNKNOWN_MEMBER_ID
        error = group.check_member(member_id, group_instance_id)
        if error is not ErrorCode.NONE:
            return error
        if generation_id != group.generation_id:
            return ErrorCode.ILLEGAL_GENERATION
        member = group.members[member_id]
        self._timers.schedule(member.session, now.now_ms + member.session_timeout_ms)
        if group.state is GroupState.PREPARING_REBALANCE:
            return ErrorCode.REBALANCE_IN_PROGRESS
        return ErrorCode.NONE

    def is_settled(self, group_id: str) -> bool:
        """Whether successful heartbeat responses stay the same until the group changes, and so may be cached."""
        group = self._table.groups.get(group_id)
        return group is not None and group.state is GroupState.STABLE and self._table.consumers.get(group_id) is None

    def on_heard(self, group_id: str, member_id: str, heard_ms: int) -> None:
        """Extend a session for a heartbeat that the heartbeat cache responded to at `heard_ms`."""
        group = self._table.groups.get(group_id)
        member = None if group is None else group.members.get(member_id)
        if member is not None:
            self._timers.extend(member.session, heard_ms + member.session_timeout_ms)

    def leave(self, request: LeaveGroupRequest, caller: Caller, now: Instant) -> Outcome:
        """Remove members. Before version 3, a request names a single member."""
        is_batch = caller.api_version >= 3
        self._table.note_change(request.group_id)
        identities = request.members if is_batch else (MemberIdentity(member_id=request.member_id),)
        if not request.group_id:
            return Outcome().reply(caller.token, LeaveGroupResponse(error_code=ErrorCode.INVALID_GROUP_ID))
        out = Outcome()
        consumers = self._table.consumers.get(request.group_id)
        group = self._table.groups.get(request.group_id) if consumers is None else None
        changes = Outcome()
        if consumers is not None:
            errors, changes = self._classic_members.leave(consumers, identities, now)
        else:
            errors = [
                ErrorCode.UNKNOWN_MEMBER_ID if group is None else self._leave_one(group, identity, now, out)
                for identity in identities
            ]
        if group is not None and ErrorCode.NONE in errors:
            if group.state in (GroupState.STABLE, GroupState.COMPLETING_REBALANCE):
                self._rebalancing.prepare_or_complete(group, now, changes)
            else:
                self._rebalancing.complete_if_ready(group, now, changes)
        if is_batch:
            response = LeaveGroupResponse(
                members=tuple(
                    MemberResponse(member_id=i.member_id, group_instance_id=i.group_instance_id, error_code=error)
                    for i, error in zip(identities, errors, strict=True)
                )
            )
        else:
            response = LeaveGroupResponse(error_code=errors[0])
        if changes.writes:
            write = changes.writes[-1]
            write.replies = (*write.replies, Reply(caller.token, response))
        else:
            out.reply(caller.token, response)
        return out.add(changes)

    def _leave_one(self, group: ClassicGroup, identity: MemberIdentity, now: Instant, out: Outcome) -> ErrorCode:
        member_id = identity.member_id
        if not member_id:
            # An administrator removes a static member by its instance id alone (KIP-345).
            if identity.group_instance_id is None or identity.group_instance_id not in group.static_members:
                return ErrorCode.UNKNOWN_MEMBER_ID
            member_id = group.static_members[identity.group_instance_id]
        elif member_id in group.pending_members:
            group.remove(member_id)
            return ErrorCode.NONE
        else:
            error = group.check_member(member_id, identity.group_instance_id)
            if error is not ErrorCode.NONE:
                return error
        member = group.members[member_id]
        self._rebalancing.history.add(group.group_id, member_id, member, MemberChange.LEFT, now, reason=identity.reason)
        self._rebalancing.drop(group, member, out)
        return ErrorCode.NONE

    # Results of writes

    def on_committed(self, event: WriteEvent, now: Instant) -> Outcome:
        out = Outcome()
        group = self._table.groups.get(event.group_id)
        match event:
            case GroupDowngraded() if group is not None:
                self._on_downgraded(group, now, out)
            case AssignmentStored() if group is not None and self._is_current(group, event):
                self._rebalancing.propagate(group, event.assignments, ErrorCode.NONE, now, out)
                group.transition_to(GroupState.STABLE, wall_ms=now.wall_ms)
            case StaticMemberReplaced() if group is not None and group.state is GroupState.STABLE:
                member = group.members.get(event.member_id)
                token = None if member is None else group.unpark_join(member)
                if member is not None and token is not None:
                    out.reply(token, self._rejoined(group, member, event))
                    self._rebalancing.renew_session(member, now)
        return out

    def on_failed(self, event: WriteEvent, error: ErrorCode, now: Instant) -> Outcome:
        out = Outcome()
        group = self._table.groups.get(event.group_id)
        error = coordinator_error(error)
        match event:
            case _ if group is None:
                return out
            case GroupCreated():
                is_superseded = self._table.consumers.get(event.group_id) is not None
                if is_superseded or not self._table.is_durable(event.group_id):
                    self._table.evict(event.group_id, error, out)
            case GroupDowngraded():
                self._on_downgraded(group, now, out)
            case AssignmentStored():
                if self._is_current(group, event):
                    self._rebalancing.propagate(group, {}, error, now, out)
                    self._rebalancing.prepare_or_complete(group, now, out)
            case StaticMemberReplaced():
                self._restore_static(group, event, error, now, out)
        return out

    def on_rolled_back(self) -> None:
        """Restore the stored ids of static members whose write was lost after it had already timed out."""
        for group in self._table.groups.values():
            if group.state is not GroupState.STABLE:
                continue
            for group_instance_id, member_id in list(group.static_members.items()):
                member = group.members[member_id]
                stored = self._table.static_member_id(group.group_id, group_instance_id)
                # `on_failed` handles a member whose JoinGroup request is still waiting for the write.
                if member.join_token is None and stored not in (None, member_id):
                    ends_ms = member.session.at_ms
                    group.rename_static_member(member_id, stored)
                    if ends_ms is not None:
                        self._timers.schedule(member.session, ends_ms)

    def _on_downgraded(self, group: ClassicGroup, now: Instant, out: Outcome) -> None:
        """Make the members of a downgraded consumer group rejoin."""
        self._restore_sessions(group, now)
        if group.state is GroupState.STABLE:
            self._rebalancing.prepare(group, now, out)

    def after_rollback(self, now: Instant, out: Outcome) -> None:
        """Handle groups whose type a rollback has changed."""
        for group_id in self._table.superseded():
            self._table.evict(group_id, ErrorCode.NOT_COORDINATOR, out)
        for group in self._table.groups.values():
            self._restore_sessions(group, now)

    def _restore_sessions(self, group: ClassicGroup, now: Instant) -> None:
        """Start a session for every member that needs one and has none."""
        for member in group.members.values():
            if member.session.at_ms is None and not member.is_awaiting_response:
                self._rebalancing.renew_session(member, now)

    @staticmethod
    def _is_current(group: ClassicGroup, event: AssignmentStored) -> bool:
        return group.state is GroupState.COMPLETING_REBALANCE and group.generation_id == event.generation_id

    def _rejoined(self, group: ClassicGroup, member: Member, event: StaticMemberReplaced) -> JoinGroupResponse:
        response = self._rebalancing.joined(group, member)
        if event.may_skip_assignment:
            return replace(response, skip_assignment=group.leader_id == member.member_id)
        # An older client that sees itself as leader would compute an assignment, so report the former leader id.
        return replace(response, leader=event.old_leader_id or "", members=())

    def _restore_static(
        self, group: ClassicGroup, event: StaticMemberReplaced, error: ErrorCode, now: Instant, out: Outcome
    ) -> None:
        """Handle the failed write of a new member id: fail the JoinGroup, and keep the id that the log has."""
        if group.static_members.get(event.group_instance_id) != event.member_id:
            return
        member = group.members[event.member_id]
        token = group.unpark_join(member)
        if token is None:
            return  # a rebalance has completed the request in the meantime, so the new id stays
        out.reply(
            token,
            JoinGroupResponse(
                error_code=error,
                generation_id=group.generation_id,
                protocol_type=group.protocol_type,
                protocol_name=group.protocol_name or None,
                leader=event.old_leader_id or "",
            ),
        )
        # Restore the member id that is stored in the log. That is normally the previous id, but may be an even older id
        # if two writes were lost, or the new id if the write only timed out.
        member_id = self._table.static_member_id(event.group_id, event.group_instance_id) or event.old_member_id
        if member_id != event.member_id:
            group.update(
                member,
                event.old_protocols,
                rebalance_timeout_ms=event.old_rebalance_timeout_ms,
                session_timeout_ms=event.old_session_timeout_ms,
            )
            group.rename_static_member(event.member_id, member_id)
        self._rebalancing.renew_session(member, now)
