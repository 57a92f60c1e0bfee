"""Members of a consumer group that use the classic protocol, during a migration (KIP-848).

They see their member epoch as the generation. JoinGroup acts as a full heartbeat, SyncGroup returns the current
assignment, and Heartbeat makes the member rejoin whenever reconciliation can make progress.

Source: Kafka's `GroupMetadataManager` (classicGroupJoinToConsumerGroup, -Sync-, -Heartbeat-, -Leave-).
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from ottla._common.member_events import MemberChange
from ottla._protocol.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse
from ottla._protocol.messages.leave_group import MemberIdentity
from ottla._protocol.messages.sync_group import SyncGroupRequest, SyncGroupResponse
from ottla.broker.coordinator.core.shard import CoordinatorRecord, Instant, Outcome, Reply
from ottla.broker.groups.classic.core.rebalance import Rebalancing
from ottla.broker.groups.classic.core.subscription import CONSUMER_PROTOCOL_TYPE, encode_assignment, parse_subscription
from ottla.broker.groups.consumer.core.group import ConsumerGroup, ConsumerMember, MemberState
from ottla.broker.groups.consumer.core.heartbeats import ConsumerHeartbeats
from ottla.broker.groups.consumer.core.records import ClassicMemberMetadata, ClassicProtocol
from ottla.broker.groups.consumer.core.steps import Step, replace_static
from ottla.broker.groups.core.caller import Caller
from ottla.broker.groups.core.config import MigrationPolicy
from ottla.broker.groups.core.group_store import GroupTable
from ottla.broker.groups.core.modern_group import Rejected
from ottla.errors import ErrorCode

MEMBER_ID_REQUIRED_VERSION_MIN = 4


class ClassicMembers:
    """Handles JoinGroup, SyncGroup, Heartbeat and LeaveGroup for consumer groups."""

    def __init__(self, table: GroupTable, heartbeats: ConsumerHeartbeats, rebalancing: Rebalancing) -> None:
        self._table = table
        self._heartbeats = heartbeats
        self._rebalancing = rebalancing
        self._timers = heartbeats.timers

    def join(self, group: ConsumerGroup, request: JoinGroupRequest, caller: Caller, now: Instant) -> Outcome:
        written: list[CoordinatorRecord] = []
        try:
            response = self._join(group, request, caller, now, written)
        except Rejected as error:
            return Outcome().reply(caller.token, JoinGroupResponse(error_code=error.code))
        return Outcome().write(written, Reply(caller.token, response))

    def _join(
        self,
        group: ConsumerGroup,
        request: JoinGroupRequest,
        caller: Caller,
        now: Instant,
        written: list[CoordinatorRecord],
    ) -> JoinGroupResponse:
        if self._rebalancing.config.migration_policy is MigrationPolicy.DISABLED:
            raise Rejected(ErrorCode.INCONSISTENT_GROUP_PROTOCOL, "Groups may not be of both kinds.")
        member_id = request.member_id or caller.unique_id
        group.check_capacity(member_id, self._rebalancing.config.consumer_group_max_size)
        _check_protocols(group, request.protocol_type, request.protocols)
        instance_id = request.group_instance_id
        is_new = not request.member_id
        if is_new and instance_id is None and caller.api_version >= MEMBER_ID_REQUIRED_VERSION_MIN:
            return JoinGroupResponse(error_code=ErrorCode.MEMBER_ID_REQUIRED, member_id=member_id)
        subscription = parse_subscription(request.protocols[0].metadata)
        if subscription is None:
            raise Rejected(ErrorCode.INCONSISTENT_GROUP_PROTOCOL, "The subscription cannot be read.")
        if instance_id is not None and is_new and (previous := group.static_member(instance_id)) is not None:
            step = replace_static(group, previous, member_id, now, written)
        elif instance_id is not None and not is_new:
            step = Step(group=group, old=group.find_static_member(member_id, instance_id), now=now, records=written)
        else:
            step = Step(group=group, old=group.find_member(member_id, create=True), now=now, records=written)
        before = step.old.metadata
        metadata = replace(
            before,
            instance_id=instance_id or before.instance_id,
            rack_id=subscription.rack_id or before.rack_id,
            client_id=caller.client_id,
            client_host=caller.client_host,
            subscribed_topic_names=tuple(sorted(set(subscription.topics))),
            subscribed_topic_regex="",
            rebalance_timeout_ms=request.rebalance_timeout_ms,
            classic_member_metadata=ClassicMemberMetadata(
                session_timeout_ms=request.session_timeout_ms,
                supported_protocols=tuple(ClassicProtocol(name=p.name, metadata=p.metadata) for p in request.protocols),
            ),
        )
        step.new = step.old.with_metadata(metadata)
        topic_ids = self._table.topics.image.topic_ids
        owned = {topic_ids[name]: parts for name, parts in subscription.owned.items() if name in topic_ids}
        self._heartbeats.steps.take(step, owned, caller)
        self._renew_session(group, step.new, now)
        self._timers.cancel("join_or_sync", group.group_id, member_id)
        self._await_join_or_sync(group, step.new, now)
        return JoinGroupResponse(
            member_id=member_id,
            generation_id=step.new.member_epoch,
            protocol_type=CONSUMER_PROTOCOL_TYPE,
            protocol_name=request.protocols[0].name,
        )

    def _renew_session(self, group: ConsumerGroup, member: ConsumerMember, now: Instant) -> None:
        at_ms = now.now_ms + _classic(member).session_timeout_ms
        self._timers.schedule("session", group.group_id, member.member_id, at_ms)

    def _await_join_or_sync(self, group: ConsumerGroup, member: ConsumerMember, now: Instant) -> None:
        """Start the rebalance timeout for the member's next JoinGroup or SyncGroup, unless it is already running."""
        if self._timers.get("join_or_sync", group.group_id, member.member_id) is None:
            at_ms = now.now_ms + member.metadata.rebalance_timeout_ms
            self._timers.schedule("join_or_sync", group.group_id, member.member_id, at_ms)

    def sync(self, group: ConsumerGroup, request: SyncGroupRequest, caller: Caller, now: Instant) -> Outcome:
        try:
            member = self._classic_member(group, request.member_id, request.group_instance_id, request.generation_id)
            (protocol, *_) = _classic(member).supported_protocols
            if request.protocol_type not in (None, CONSUMER_PROTOCOL_TYPE) or (
                request.protocol_name not in (None, protocol.name)
            ):
                raise Rejected(ErrorCode.INCONSISTENT_GROUP_PROTOCOL, "That is not the protocol of the group.")
            if group.assignment_epoch > member.member_epoch and member.state is not MemberState.UNREVOKED_PARTITIONS:
                self._await_join_or_sync(group, member, now)
                raise Rejected(ErrorCode.REBALANCE_IN_PROGRESS, "There is a new assignment to join for.")
        except Rejected as error:
            return Outcome().reply(caller.token, SyncGroupResponse(error_code=error.code))
        self._timers.cancel("join_or_sync", group.group_id, member.member_id)
        self._renew_session(group, member, now)
        subscription = parse_subscription(protocol.metadata)
        topics = self._table.topics
        partitions = {name: p for t, p in member.assigned.items() if (name := topics.name_of(t)) is not None}
        response = SyncGroupResponse(
            protocol_type=request.protocol_type,
            protocol_name=request.protocol_name,
            assignment=encode_assignment(partitions, version=0 if subscription is None else subscription.version),
        )
        return Outcome().write((), Reply(caller.token, response))

    def heartbeat(
        self, group: ConsumerGroup, member_id: str, instance_id: str | None, generation_id: int, now: Instant
    ) -> ErrorCode:
        try:
            member = self._classic_member(group, member_id, instance_id, generation_id)
        except Rejected as error:
            return error.code
        self._renew_session(group, member, now)
        if (
            member.member_epoch < group.assignment_epoch
            or member.state is MemberState.UNREVOKED_PARTITIONS
            or (member.state is MemberState.UNRELEASED_PARTITIONS and not group.is_waiting(member))
        ):
            self._await_join_or_sync(group, member, now)
            return ErrorCode.REBALANCE_IN_PROGRESS
        return ErrorCode.NONE

    def leave(
        self, group: ConsumerGroup, identities: tuple[MemberIdentity, ...], now: Instant
    ) -> tuple[list[ErrorCode], Outcome]:
        """Remove members of either protocol (admin clients remove static ones this way). Returns an error for each."""
        leaving: dict[str, ConsumerMember] = {}
        errors = []
        for identity in identities:
            instance_id = identity.group_instance_id
            member = group.members.get(identity.member_id) if instance_id is None else group.static_member(instance_id)
            if member is None:
                errors.append(ErrorCode.UNKNOWN_MEMBER_ID)
            elif instance_id is not None and identity.member_id not in ("", member.member_id):
                errors.append(ErrorCode.FENCED_INSTANCE_ID)
            else:
                errors.append(ErrorCode.NONE)
                leaving[member.member_id] = member
                self._rebalancing.history.add(
                    group.group_id, member.member_id, member.metadata, MemberChange.LEFT, now, reason=identity.reason
                )
        out = Outcome()
        if leaving:
            self._heartbeats.remove_members(group, leaving.values(), now, out)
        return errors, out

    def _classic_member(
        self, group: ConsumerGroup, member_id: str, instance_id: str | None, generation_id: int
    ) -> ConsumerMember:
        """Return the classic member that a request names, after validating its generation.

        Raises:
            Rejected: The request is invalid or not allowed.
        """
        member = (
            group.members.get(member_id) if instance_id is None else group.find_static_member(member_id, instance_id)
        )
        if member is None or not member.is_classic:
            raise Rejected(ErrorCode.UNKNOWN_MEMBER_ID, f"{member_id} is no member by the classic protocol.")
        if generation_id != member.member_epoch:
            raise Rejected(ErrorCode.ILLEGAL_GENERATION, f"The member is at {member.member_epoch}.")
        return member


def _classic(member: ConsumerMember) -> ClassicMemberMetadata:
    assert member.metadata.classic_member_metadata is not None
    return member.metadata.classic_member_metadata


def _check_protocols(group: ConsumerGroup, protocol_type: str, protocols: tuple[JoinGroupRequestProtocol, ...]) -> None:
    """Require a protocol that the joining member shares with all classic members.

    Raises:
        Rejected: The request is invalid or not allowed.
    """
    named: list[Mapping[str, None]] = [
        {p.name: None for p in _classic(m).supported_protocols} for _, m in group.members.items() if m.is_classic
    ]
    if protocol_type != CONSUMER_PROTOCOL_TYPE or not any(all(p.name in n for n in named) for p in protocols):
        raise Rejected(ErrorCode.INCONSISTENT_GROUP_PROTOCOL, "No protocol is common to all members.")
