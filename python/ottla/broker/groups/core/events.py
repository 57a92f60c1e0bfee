"""The internal events of the group coordinator: expired timers, and the results of writes."""

from __future__ import annotations

import uuid
from collections.abc import Mapping
from typing import Literal, NamedTuple, TypeAlias

from ottla._protocol.messages.join_group import JoinGroupRequestProtocol
from ottla.broker.groups.share.core.group import NamedSet


class SessionEnds(NamedTuple):
    """The session of a member or pending member of a classic group has expired."""

    group_id: str
    member_id: str


class JoinPhaseEnds(NamedTuple):
    group_id: str


class SyncPhaseEnds(NamedTuple):
    group_id: str


class ExpiryCheckDue(NamedTuple):
    """It is time to check for expired offsets and groups."""


TimerKind: TypeAlias = Literal["session", "revocation", "join_or_sync"]
"""What a member must do in time: send a heartbeat, acknowledge a revocation, or (a classic member of a consumer group)
send its next JoinGroup or SyncGroup."""


class MemberTimeout(NamedTuple):
    """A timer of a member of a consumer, share or streams group has expired."""

    group_type: str
    kind: TimerKind
    group_id: str
    member_id: str
    member_epoch: int | None
    """If set, the timeout applies only while the member is still at this epoch."""


class TargetsDue(NamedTuple):
    """The quiet period of a consumer group's deferred heartbeats has ended."""

    group_id: str


class RecoveryDue(NamedTuple):
    """After a rollback or a failed write, restore missing timers and drop superseded classic groups."""


TimerEvent: TypeAlias = (
    SessionEnds | JoinPhaseEnds | SyncPhaseEnds | ExpiryCheckDue | MemberTimeout | TargetsDue | RecoveryDue
)


class GroupCreated(NamedTuple):
    group_id: str


class AssignmentStored(NamedTuple):
    """The event for the write of a classic group leader's assignment for one generation."""

    group_id: str
    generation_id: int
    assignments: Mapping[str, bytes]


class StaticMemberReplaced(NamedTuple):
    """A static member rejoined a stable group under a new member id. The `old_` fields allow undoing that."""

    group_id: str
    group_instance_id: str
    member_id: str
    old_member_id: str
    old_leader_id: str | None
    old_protocols: tuple[JoinGroupRequestProtocol, ...]
    old_rebalance_timeout_ms: int
    old_session_timeout_ms: int
    may_skip_assignment: bool
    """Whether the client supports JoinGroup 9, so that a leader can be instructed to skip the assignment (KIP-814)."""


class GroupDowngraded(NamedTuple):
    """A consumer group with only classic members was converted to a classic group."""

    group_id: str


class MembersRemoved(NamedTuple):
    """Members were removed from a consumer, share or streams group."""

    group_id: str


class TargetsWritten(NamedTuple):
    """The event for the write of a consumer group's new target assignment."""

    group_id: str


class HeartbeatDeferred(NamedTuple):
    """The event for the write of a consumer group heartbeat that waits for the next target assignment."""

    group_id: str
    token: int


class StatesInitializing(NamedTuple):
    """A share group recorded that the state of these partitions is to be initialized."""

    group_id: str
    state_epoch: int
    topics: Mapping[uuid.UUID, NamedSet]
    followed: frozenset[uuid.UUID] = frozenset()
    """The topics whose partitions are newer than the group's subscription, and therefore start at offset 0."""


WriteEvent: TypeAlias = GroupCreated | AssignmentStored | StaticMemberReplaced | GroupDowngraded
Then: TypeAlias = WriteEvent | MembersRemoved | TargetsWritten | HeartbeatDeferred | StatesInitializing
"""The events that a write can carry, to learn whether it was committed or failed."""
