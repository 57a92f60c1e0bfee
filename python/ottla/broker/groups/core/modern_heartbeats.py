"""The heartbeat protocol that consumer, share and streams groups have in common.

A heartbeat with member epoch 0 joins the group, and one with a negative epoch leaves it. Every heartbeat that does not
leave goes through the same steps, each of which may produce records:

1. Find or create the member, validate its epoch and update its metadata.
2. Bump the group epoch if the subscriptions or the topics have changed (`ModernGroup.update_epoch`).
3. Compute a new target assignment if the group epoch is ahead of it (`ModernGroup.needs_targets`).
4. Reconcile the member's current assignment with its target, and renew its session.

Each group type implements these steps in `_heartbeat`. This module has the rest: dispatch, error responses, leaving,
session timers and the removal of expired members.

Source: Kafka's `GroupMetadataManager`.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Collection, Iterable
from typing import Any, Generic, TypeVar

from ottla._common.member_events import MemberChange
from ottla._protocol.messages.consumer_group_heartbeat import ConsumerGroupHeartbeatRequest
from ottla._protocol.messages.share_group_heartbeat import ShareGroupHeartbeatRequest
from ottla._protocol.messages.streams_group_heartbeat import StreamsGroupHeartbeatRequest
from ottla.broker.coordinator.core.shard import Instant, Outcome, Reply
from ottla.broker.coordinator.core.timers import Deadline, Timers
from ottla.broker.groups.classic.core.rebalance import Rebalancing
from ottla.broker.groups.core.caller import Caller
from ottla.broker.groups.core.events import MembersRemoved, MemberTimeout, TimerEvent, TimerKind
from ottla.broker.groups.core.group_store import GroupTable
from ottla.broker.groups.core.modern_group import G, M, ModernGroups, Rejected
from ottla.errors import ErrorCode

R = TypeVar("R", bound=ConsumerGroupHeartbeatRequest | ShareGroupHeartbeatRequest | StreamsGroupHeartbeatRequest)


class MemberTimers:
    """The timers of all members of one group type, at most one of each kind per member.

    Timers are not durable: after loading, every member gets its full timeouts again. A timer may outlive its member.
    """

    def __init__(self, timers: Timers[TimerEvent], group_type: str) -> None:
        self._timers = timers
        self._group_type = group_type
        self._running: dict[tuple[TimerKind, str, str], Deadline[Any]] = {}

    def get(self, kind: TimerKind, group_id: str, member_id: str) -> Deadline[MemberTimeout] | None:
        return self._running.get((kind, group_id, member_id))

    def schedule(self, kind: TimerKind, group_id: str, member_id: str, at_ms: int, epoch: int | None = None) -> None:
        """Start a timer, or move one that is running. A new timer's event carries `epoch`."""
        key = (kind, group_id, member_id)
        deadline = self._running.get(key)
        if deadline is None:
            deadline = self._running[key] = Deadline(MemberTimeout(self._group_type, *key, epoch))
        self._timers.schedule(deadline, at_ms)

    def cancel(self, kind: TimerKind, group_id: str, member_id: str) -> None:
        deadline = self._running.pop((kind, group_id, member_id), None)
        if deadline is not None:
            self._timers.cancel(deadline)


class ModernHeartbeats(ABC, Generic[G, M, R]):
    """Handles heartbeat requests of type `R` for groups of type `G` with members of type `M`."""

    def __init__(
        self, table: GroupTable, groups: ModernGroups[G], rebalancing: Rebalancing, timers: Timers[TimerEvent]
    ) -> None:
        self._table = table
        self._groups = groups
        self._rebalancing = rebalancing
        self.type_name = groups.group_type.type_name
        self.timers = MemberTimers(timers, self.type_name)

    # Implemented by each group type

    @abstractmethod
    def _validate(self, request: R, caller: Caller) -> None:
        """Check the request's fields, without regard to the group.

        Raises:
            Rejected: The request is invalid or not allowed.
        """

    @abstractmethod
    def _heartbeat(self, request: R, caller: Caller, now: Instant, out: Outcome) -> None:
        """Handle a heartbeat of a member that joins or stays.

        Raises:
            Rejected: The request is invalid or not allowed.
        """

    @abstractmethod
    def _bare_response(self, caller: Caller, **fields: Any) -> object:
        """Build a response without an assignment, for an error or a leaving member."""

    @abstractmethod
    def _session_timeout_ms(self, group_id: str, member: M) -> int:
        """Return how long the member may go without a heartbeat."""

    # Requests

    def heartbeat(self, request: R, caller: Caller, now: Instant) -> Outcome:
        """Handle one request. A successful response is held until the state that it reports is committed."""
        out = Outcome()
        try:
            self._validate(request, caller)
            if request.member_epoch < 0:
                self._leave(request, caller, now, out)
            else:
                self._heartbeat(request, caller, now, out)
        except Rejected as error:
            response = self._bare_response(caller, error_code=error.code, error_message=error.message)
            return Outcome().reply(caller.token, response)
        if request.member_epoch <= 0:
            change = MemberChange.LEFT if request.member_epoch else MemberChange.JOINED
            self._rebalancing.history.add(request.group_id, request.member_id, caller, change, now)
        return out

    def find_group(self, group_id: str) -> G:
        """Return an existing group.

        Raises:
            Rejected: GROUP_ID_NOT_FOUND.
        """
        group = self._groups.get(group_id)
        if group is None:
            raise Rejected(ErrorCode.GROUP_ID_NOT_FOUND, f"There is no {self.type_name} group {group_id}.")
        return group

    def _leave(self, request: R, caller: Caller, now: Instant, out: Outcome) -> None:
        group = self.find_group(request.group_id)
        self.remove_members(group, [group.find_member(request.member_id)], now, out, self._leave_reply(request, caller))

    def _leave_reply(self, request: R, caller: Caller) -> Reply:
        response = self._bare_response(caller, member_id=request.member_id, member_epoch=request.member_epoch)
        return Reply(caller.token, response)

    def remove_members(self, group: G, members: Collection[M], now: Instant, out: Outcome, *replies: Reply) -> None:
        """Remove members that left or were fenced. `replies` are held until the removal is committed."""
        for member in members:
            self._on_removed(group.group_id, member.member_id)
        out.write(group.removal_records(members, self._table.topics), *replies, then=MembersRemoved(group.group_id))

    def _on_removed(self, group_id: str, member_id: str) -> None:
        self.timers.cancel("session", group_id, member_id)

    # Timers

    def restore_timers(self, now: Instant) -> None:
        """Start the timers that members lack after loading, a rollback or a failed removal."""
        for group in self._groups:
            for _, member in group.members.items():
                self._restore_member_timers(group.group_id, member, now)

    def _restore_member_timers(self, group_id: str, member: M, now: Instant) -> None:
        if self.timers.get("session", group_id, member.member_id) is None:
            timeout_ms = self._session_timeout_ms(group_id, member)
            self.timers.schedule("session", group_id, member.member_id, now.now_ms + timeout_ms)

    def fence_expired(self, events: Iterable[MemberTimeout], now: Instant, out: Outcome) -> None:
        """Remove the members whose timers expired in one tick.

        Each group gets a single write, because no record is replayed before the tick ends.
        """
        fenced: dict[str, dict[str, M]] = {}
        for event in events:
            group_id, member_id = event.group_id, event.member_id
            group = self._groups.get(group_id)
            member = None if group is None else group.members.get(member_id)
            if member is None or event.member_epoch not in (None, member.member_epoch):
                continue
            fenced.setdefault(group_id, {})[member_id] = member
            if event.kind == "session":
                change, waited_ms = MemberChange.SESSION_TIMEOUT, self._session_timeout_ms(group_id, member)
            else:
                change, waited_ms = MemberChange.REBALANCE_TIMEOUT, member.metadata.rebalance_timeout_ms
            if member.metadata is not None:
                self._rebalancing.history.add(group_id, member_id, member.metadata, change, now, waited_ms=waited_ms)
        for group_id, members in fenced.items():
            self.remove_members(self._groups.get_or_blank(group_id), members.values(), now, out)
