"""A classic group in memory: its state, members, protocol votes and parked requests.

                      member joins or leaves, leader rejoins
        +-------------------------------------------------------------+
        v                                                             |
    PreparingRebalance --all joined, or time is up--> CompletingRebalance --assignment stored--> Stable
        |        ^                                                    |                            |
        |        +------------- member joins or leaves ---------------+----------------------------+
        +--no members---> Empty --first member joins--> PreparingRebalance

Only the content of `GroupMetadataValue` is durable: an Empty or a Stable group. Everything else (rebalance progress,
parked requests, timers) is rebuilt or lost when another broker loads the shard; the requests of clients then fail and
are retried. This module changes one group and has no clock; `rebalance` drives the phases.

Source: Kafka's `ClassicGroup`, `ClassicGroupMember`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from ottla._protocol.messages.join_group import JoinGroupRequestProtocol, JoinGroupResponseMember
from ottla.broker.coordinator.core.timers import Deadline
from ottla.broker.groups.classic.core.subscription import CONSUMER_PROTOCOL_TYPE, subscribed_topics
from ottla.broker.groups.core.events import JoinPhaseEnds, SessionEnds, SyncPhaseEnds, TimerEvent
from ottla.broker.groups.core.records import GroupMetadataValue, MemberMetadata
from ottla.errors import ErrorCode


class GroupState(StrEnum):
    """The state of a classic group, spelled as in responses."""

    EMPTY = "Empty"
    PREPARING_REBALANCE = "PreparingRebalance"
    COMPLETING_REBALANCE = "CompletingRebalance"
    STABLE = "Stable"
    DEAD = "Dead"
    """Only reported when an unknown group is described."""


_PREVIOUS: Final = {
    GroupState.PREPARING_REBALANCE: {GroupState.EMPTY, GroupState.COMPLETING_REBALANCE, GroupState.STABLE},
    GroupState.COMPLETING_REBALANCE: {GroupState.PREPARING_REBALANCE},
    GroupState.STABLE: {GroupState.COMPLETING_REBALANCE},
    GroupState.EMPTY: {GroupState.PREPARING_REBALANCE},
}


@dataclass(slots=True, eq=False, kw_only=True)
class Member:
    """A member of a classic group."""

    member_id: str
    group_instance_id: str | None
    client_id: str
    client_host: str
    rebalance_timeout_ms: int
    session_timeout_ms: int
    protocol_type: str
    protocols: tuple[JoinGroupRequestProtocol, ...]
    session: Deadline[TimerEvent]
    assignment: bytes = b""
    is_new: bool = False
    """The member's first JoinGroup is still parked. It cannot send heartbeats yet, so that request has a timeout."""
    join_token: int | None = None
    sync_token: int | None = None

    @property
    def is_static(self) -> bool:
        return self.group_instance_id is not None

    @property
    def is_awaiting_response(self) -> bool:
        """Whether the member waits for a response from the coordinator, so that its session must not expire."""
        return not self.is_new and (self.join_token is not None or self.sync_token is not None)

    def metadata(self, protocol_name: str | None) -> bytes:
        for protocol in self.protocols:
            if protocol.name == protocol_name:
                return protocol.metadata
        raise ValueError(f"{self.member_id} does not support {protocol_name}")


class ClassicGroup:
    """One group. Members keep the order in which they joined."""

    __slots__ = (
        "_support",
        "awaiting_join",
        "awaits_pending",
        "generation_id",
        "group_id",
        "initial_delay_left_ms",
        "initial_delay_ms",
        "join_phase",
        "leader_id",
        "member_added",
        "members",
        "pending_members",
        "pending_sync",
        "previous_state",
        "protocol_name",
        "protocol_type",
        "state",
        "state_timestamp_ms",
        "static_members",
        "subscribed",
        "sync_phase",
    )

    def __init__(self, group_id: str, *, state_timestamp_ms: int) -> None:
        """Create an empty group. `state_timestamp_ms` is in Unix milliseconds."""
        self.group_id: Final = group_id
        self.state = GroupState.EMPTY
        self.previous_state: GroupState | None = None
        self.state_timestamp_ms = state_timestamp_ms
        self.protocol_type: str | None = None
        self.protocol_name: str | None = None
        self.generation_id = 0
        self.leader_id: str | None = None
        self.members: dict[str, Member] = {}
        self.static_members: dict[str, str] = {}
        self.pending_members: dict[str, Deadline[TimerEvent]] = {}
        """Member ids issued with MEMBER_ID_REQUIRED and not yet used, each with its deadline."""
        self.awaiting_join = 0
        self.pending_sync: set[str] = set()
        """Members of this generation that have not sent SyncGroup yet."""
        self.subscribed: frozenset[str] | None = None
        """The subscribed topics. None if the members are not consumers or a subscription cannot be parsed."""
        self.member_added = False
        """Whether a member joined during the initial rebalance delay, which extends the delay."""
        self.initial_delay_ms: int | None = None
        self.initial_delay_left_ms = 0
        self.awaits_pending = False
        """Whether the initial rebalance delay is over, and the group waits only for pending members."""
        self.join_phase: Deadline[TimerEvent] = Deadline(JoinPhaseEnds(group_id))
        self.sync_phase: Deadline[TimerEvent] = Deadline(SyncPhaseEnds(group_id))
        self._support: Counter[str] = Counter()

    @classmethod
    def from_record(cls, group_id: str, value: GroupMetadataValue) -> ClassicGroup:
        """Build a group from its record: Stable with its members, or Empty."""
        group = cls(group_id, state_timestamp_ms=value.current_state_timestamp_ms)
        group.state = GroupState.STABLE if value.members else GroupState.EMPTY
        group.generation_id = value.generation
        group.protocol_type = value.protocol_type or None
        group.protocol_name = (value.protocol or "") if value.members else value.protocol
        for m in value.members:
            has_timeout = m.rebalance_timeout_ms != -1  # version 0 of the record has no rebalance timeout
            group.add(
                Member(
                    member_id=m.member_id,
                    group_instance_id=m.group_instance_id,
                    client_id=m.client_id,
                    client_host=m.client_host,
                    rebalance_timeout_ms=m.rebalance_timeout_ms if has_timeout else m.session_timeout_ms,
                    session_timeout_ms=m.session_timeout_ms,
                    protocol_type=value.protocol_type,
                    protocols=(JoinGroupRequestProtocol(name=value.protocol or "", metadata=m.subscription),),
                    session=Deadline(SessionEnds(group_id, m.member_id)),
                    assignment=m.assignment,
                )
            )
        group.leader_id = value.leader
        group.subscribed = group.compute_subscribed()
        return group

    def to_record(self, assignments: Mapping[str, bytes]) -> GroupMetadataValue:
        """Build the group's record. Members that are missing from `assignments` get an empty assignment."""
        return GroupMetadataValue(
            protocol_type=self.protocol_type or "",
            generation=self.generation_id,
            protocol=self.protocol_name,
            leader=self.leader_id,
            current_state_timestamp_ms=self.state_timestamp_ms,
            members=tuple(
                MemberMetadata(
                    member_id=m.member_id,
                    group_instance_id=m.group_instance_id,
                    client_id=m.client_id,
                    client_host=m.client_host,
                    rebalance_timeout_ms=m.rebalance_timeout_ms,
                    session_timeout_ms=m.session_timeout_ms,
                    subscription=m.metadata(self.protocol_name),
                    assignment=assignments.get(m.member_id, b""),
                )
                for m in self.members.values()
            ),
        )

    # State

    def transition_to(self, state: GroupState, *, wall_ms: int) -> None:
        assert self.state in _PREVIOUS[state], f"{self.group_id}: {self.state} to {state}"
        self.previous_state, self.state = self.state, state
        self.state_timestamp_ms = wall_ms

    @property
    def can_rebalance(self) -> bool:
        return self.state in _PREVIOUS[GroupState.PREPARING_REBALANCE]

    @property
    def is_consumer_group(self) -> bool:
        return self.protocol_type == CONSUMER_PROTOCOL_TYPE

    @property
    def all_joined(self) -> bool:
        """Whether every member has rejoined and no member is pending."""
        return self.awaiting_join == len(self.members) and not self.pending_members

    @property
    def rebalance_timeout_ms(self) -> int:
        """The longest rebalance timeout of any member."""
        return max((m.rebalance_timeout_ms for m in self.members.values()), default=0)

    def is_subscribed_to(self, topic: str) -> bool:
        """Whether the offsets of `topic` are in use. If a subscription cannot be parsed, all topics count as used."""
        return self.is_consumer_group if self.subscribed is None else topic in self.subscribed

    # Members

    def add(self, member: Member) -> None:
        assert member.member_id not in self.members
        if member.group_instance_id is not None:
            assert member.group_instance_id not in self.static_members
            self.static_members[member.group_instance_id] = member.member_id
        if not self.members:
            self.protocol_type = member.protocol_type
        assert self.protocol_type == member.protocol_type
        if self.leader_id is None:
            self.leader_id = member.member_id
        self.members[member.member_id] = member
        self._count(member.protocols, 1)
        self.awaiting_join += member.join_token is not None
        self.pending_members.pop(member.member_id, None)

    def remove(self, member_id: str) -> None:
        """Remove a member or pending member. It must have no parked request."""
        member = self.members.pop(member_id, None)
        if member is not None:
            assert member.sync_token is None
            assert member.join_token is None
            member.session.at_ms = None
            self._count(member.protocols, -1)
            if member.group_instance_id is not None:
                del self.static_members[member.group_instance_id]
            if self.leader_id == member_id:
                self.leader_id = next(iter(self.members), None)
        pending = self.pending_members.pop(member_id, None)
        if pending is not None:
            pending.at_ms = None
        self.pending_sync.discard(member_id)

    def rename_static_member(self, old_member_id: str, new_member_id: str) -> Member:
        """Give a static member a new member id. It must have no parked request."""
        member = self.members.pop(old_member_id)
        assert member.group_instance_id is not None
        assert member.join_token is None
        assert member.sync_token is None
        member.session.at_ms = None
        member.member_id = new_member_id
        member.session = Deadline(SessionEnds(self.group_id, new_member_id))
        member.is_new = False
        self.members[new_member_id] = member
        self.static_members[member.group_instance_id] = new_member_id
        if self.leader_id == old_member_id:
            self.leader_id = new_member_id
        if old_member_id in self.pending_sync:
            self.pending_sync.remove(old_member_id)
            self.pending_sync.add(new_member_id)
        return member

    def update(
        self,
        member: Member,
        protocols: tuple[JoinGroupRequestProtocol, ...],
        *,
        rebalance_timeout_ms: int,
        session_timeout_ms: int,
    ) -> None:
        self._count(member.protocols, -1)
        member.protocols = protocols
        self._count(protocols, 1)
        member.rebalance_timeout_ms = rebalance_timeout_ms
        member.session_timeout_ms = session_timeout_ms

    def park_join(self, member: Member, token: int) -> int | None:
        """Park a JoinGroup until the join phase ends. Returns the token of the request that it supersedes."""
        superseded, member.join_token = member.join_token, token
        self.awaiting_join += superseded is None
        return superseded

    def unpark_join(self, member: Member) -> int | None:
        token, member.join_token = member.join_token, None
        self.awaiting_join -= token is not None
        return token

    def check_member(self, member_id: str, group_instance_id: str | None) -> ErrorCode:
        """Return NONE, UNKNOWN_MEMBER_ID, or FENCED_INSTANCE_ID if another member now has the instance id."""
        if group_instance_id is not None:
            existing = self.static_members.get(group_instance_id)
            if existing is None:
                return ErrorCode.UNKNOWN_MEMBER_ID
            if existing != member_id:
                return ErrorCode.FENCED_INSTANCE_ID
        return ErrorCode.NONE if member_id in self.members else ErrorCode.UNKNOWN_MEMBER_ID

    def not_rejoined(self) -> Iterator[Member]:
        return (m for m in self.members.values() if m.join_token is None)

    def elect_joined_leader(self) -> bool:
        """Make sure that the leader is a member that has rejoined. Returns False if none has."""
        if self.leader_id is None:
            return False
        # A leader loaded from the log may not be a member: Kafka writes groups whose leader was just removed.
        leader = self.members.get(self.leader_id)
        if leader is None or leader.join_token is None:
            joined = next((m.member_id for m in self.members.values() if m.join_token is not None), None)
            if joined is None:
                return False
            self.leader_id = joined
        return True

    # Protocols

    def supports(self, protocol_type: str, protocols: tuple[JoinGroupRequestProtocol, ...]) -> bool:
        """Whether a member may join: it needs the group's protocol type, and a protocol that all members support."""
        if self.state is GroupState.EMPTY:
            return bool(protocol_type) and bool(protocols)
        if self.protocol_type != protocol_type:
            return False
        member_count = len(self.members)
        return any(self._support.get(protocol.name, 0) == member_count for protocol in protocols)

    def select_protocol(self) -> str:
        """Select the protocol by vote: each member votes for its first protocol that all members support."""
        candidates = {name for name, count in self._support.items() if count == len(self.members)}
        if len(candidates) == 1:
            return candidates.pop()
        votes = Counter(next(p.name for p in m.protocols if p.name in candidates) for m in self.members.values())
        return max(votes, key=lambda name: votes[name])

    def start_generation(self, *, wall_ms: int) -> None:
        """End the join phase: move to CompletingRebalance, or to Empty if no member is left."""
        self.generation_id += 1
        self.protocol_name = self.select_protocol() if self.members else None
        self.subscribed = self.compute_subscribed()
        self.transition_to(
            GroupState.COMPLETING_REBALANCE if self.members else GroupState.EMPTY,
            wall_ms=wall_ms,
        )
        self.pending_sync.clear()

    def compute_subscribed(self) -> frozenset[str] | None:
        if not self.is_consumer_group:
            return None
        if not self.members:
            return frozenset()
        if self.protocol_name is None:
            return None
        topics: set[str] = set()
        # Most members have identical metadata, so parse each distinct value once.
        for metadata in {member.metadata(self.protocol_name) for member in self.members.values()}:
            subscribed = subscribed_topics(metadata)
            if subscribed is None:
                return None
            topics |= subscribed
        return frozenset(topics)

    def joined_members(self) -> tuple[JoinGroupResponseMember, ...]:
        """Return the member list for the leader's JoinGroup response."""
        return tuple(
            JoinGroupResponseMember(
                member_id=m.member_id,
                group_instance_id=m.group_instance_id,
                metadata=m.metadata(self.protocol_name),
            )
            for m in self.members.values()
        )

    def _count(self, protocols: tuple[JoinGroupRequestProtocol, ...], change: int) -> None:
        for name in {p.name for p in protocols}:
            self._support[name] += change
            if not self._support[name]:
                del self._support[name]
