"""Sans-I/O membership in a classic group: UNJOINED, JOINING, SYNCING, STABLE, and back on a rebalance.

The driver sends each `*_request` and passes the response to the matching `on_*` method. The member id survives a rejoin
unless the coordinator no longer knows it. Source: Kafka's `ConsumerCoordinator` and `AbstractCoordinator`, KIP-394 and
KIP-345.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum, auto

from ottla._common.topic_partition import TopicPartition
from ottla._protocol.messages.heartbeat import HeartbeatRequest, HeartbeatResponse
from ottla._protocol.messages.join_group import (
    JoinGroupRequest,
    JoinGroupRequestProtocol,
    JoinGroupResponse,
)
from ottla._protocol.messages.leave_group import LeaveGroupRequest, MemberIdentity
from ottla._protocol.messages.sync_group import SyncGroupRequest, SyncGroupRequestAssignment, SyncGroupResponse
from ottla.client._consumer.core.assignors import Assignor
from ottla.client._consumer.core.consumer_protocol import (
    MalformedSubscription,
    MemberSubscription,
    decode_assignment_with_user_data,
    decode_subscription,
    encode_assignment,
    encode_subscription,
)
from ottla.errors import ErrorCode, KafkaError

COORDINATOR_LOST = frozenset({ErrorCode.NOT_COORDINATOR, ErrorCode.COORDINATOR_NOT_AVAILABLE})
_REJOIN = frozenset({ErrorCode.REBALANCE_IN_PROGRESS})
_EVICTED = frozenset({ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.ILLEGAL_GENERATION})


class MemberState(Enum):
    """The phase of a classic member's rebalance."""

    UNJOINED = auto()
    JOINING = auto()
    SYNCING = auto()
    STABLE = auto()


class Outcome(Enum):
    """The next step that the caller must take after a response."""

    CONTINUE = auto()
    ASSIGNED = auto()
    BACK_OFF = auto()
    FIND_COORDINATOR = auto()


@dataclass(slots=True, kw_only=True)
class Membership:
    """The sans-I/O state machine of a classic group member. `ClassicMember` sends its requests.

    The constructor's timeouts and intervals are the Kafka settings of the same names. The `on_*` methods raise
    `KafkaError` for errors that rejoining cannot fix.
    """

    group_id: str
    assignors: tuple[Assignor, ...]
    session_timeout_ms: int
    rebalance_timeout_ms: int
    heartbeat_interval_ms: int
    group_instance_id: str | None = None
    topics: list[str] = field(default_factory=list)
    state: MemberState = MemberState.UNJOINED
    member_id: str = ""
    generation_id: int = -1
    assignment: list[TopicPartition] = field(default_factory=list)
    user_data: bytes | None = None
    """The user data that the leader sent with the assignment."""
    losses: int = 0
    """How often the member has left or been evicted. Others may then have read the same records."""
    _assigned_in: int = -1
    """The generation of `assignment`."""
    _protocol: str = ""
    _assignments: tuple[SyncGroupRequestAssignment, ...] = ()
    _heartbeat_due_ms: int = 0

    @property
    def is_cooperative(self) -> bool:
        """Whether partitions are kept during a rebalance (KIP-429)."""
        return all(assignor.is_cooperative for assignor in self.assignors)

    def join_request(self) -> JoinGroupRequest:
        """Enter `JOINING`, and build the JoinGroup request."""
        assert self.state in (MemberState.UNJOINED, MemberState.JOINING)
        self.state = MemberState.JOINING
        owned, generation_id = self.assignment, self._assigned_in

        def metadata(assignor: Assignor) -> bytes:
            return encode_subscription(
                MemberSubscription(
                    topics=tuple(self.topics),
                    owned=tuple(owned) if self.is_cooperative else (),
                    generation_id=generation_id,
                    user_data=assignor.user_data(owned, generation_id),
                )
            )

        return JoinGroupRequest(
            group_id=self.group_id,
            session_timeout_ms=self.session_timeout_ms,
            rebalance_timeout_ms=self.rebalance_timeout_ms,
            member_id=self.member_id,
            group_instance_id=self.group_instance_id,
            protocol_type="consumer",
            protocols=tuple(JoinGroupRequestProtocol(name=a.name, metadata=metadata(a)) for a in self.assignors),
        )

    def on_join(
        self, response: JoinGroupResponse, counts: Callable[[set[str]], Mapping[str, int]], *, now_ms: int
    ) -> Outcome:
        """Apply a JoinGroup response. A leader computes the assignment, with partition counts from `counts`.

        Raises:
            KafkaError: The response has an error that rejoining cannot fix. On the leader, also if the group chose an
                unknown assignor or a member's subscription is malformed.
        """
        if response.error_code is ErrorCode.MEMBER_ID_REQUIRED:
            self.member_id = response.member_id
            return Outcome.CONTINUE
        if response.error_code is not ErrorCode.NONE:
            return self._on_error(response.error_code)
        self.member_id, self.generation_id = response.member_id, response.generation_id
        self._protocol = response.protocol_name or ""
        self._assignments = ()
        if response.leader == response.member_id and not response.skip_assignment:
            self._assignments = self._assign(response, counts)
        self.state = MemberState.SYNCING
        self._heartbeat_due_ms = now_ms + self.heartbeat_interval_ms
        return Outcome.CONTINUE

    def topics_to_assign(self, response: JoinGroupResponse) -> set[str]:
        """Return the topics of all members if this member leads a consumer group; otherwise none."""
        topics: set[str] = set()
        for member in response.members if self.assignors else ():
            with suppress(MalformedSubscription):  # `on_join` raises this error later
                topics.update(decode_subscription(member.metadata).topics)
        return topics

    def _assign(
        self, response: JoinGroupResponse, counts: Callable[[set[str]], Mapping[str, int]]
    ) -> tuple[SyncGroupRequestAssignment, ...]:
        assignor = next((a for a in self.assignors if a.name == self._protocol), None)
        if assignor is None:
            raise KafkaError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL, f"the group chose {self._protocol!r}")
        subscriptions: dict[str, MemberSubscription] = {}
        for member in response.members:
            try:
                subscriptions[member.member_id] = decode_subscription(member.metadata)
            except MalformedSubscription as error:
                text = f"member {member.member_id} sent a subscription that does not parse: {error}"
                raise KafkaError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL, text) from error
        shares = assignor.assign(subscriptions, counts({t for s in subscriptions.values() for t in s.topics}))
        return tuple(
            SyncGroupRequestAssignment(
                member_id=member, assignment=encode_assignment(partitions, assignor.assigned_user_data(member))
            )
            for member, partitions in shares.items()
        )

    def sync_request(self) -> SyncGroupRequest:
        """Build the SyncGroup request. The leader's request carries the assignments."""
        assert self.state is MemberState.SYNCING
        return SyncGroupRequest(
            group_id=self.group_id,
            generation_id=self.generation_id,
            member_id=self.member_id,
            group_instance_id=self.group_instance_id,
            protocol_type="consumer",
            protocol_name=self._protocol,
            assignments=self._assignments,
        )

    def on_sync(self, response: SyncGroupResponse) -> Outcome:
        """Apply a SyncGroup response, which has this member's assignment.

        Raises:
            KafkaError: The response has an error that rejoining cannot fix.
            MalformedSubscription: The assignment cannot be parsed.
        """
        if response.error_code is not ErrorCode.NONE:
            return self._on_error(response.error_code)
        owned = self.assignment
        self.assignment, self.user_data = decode_assignment_with_user_data(response.assignment)
        self._assigned_in = self.generation_id
        self.state = MemberState.STABLE
        if self.is_cooperative and not set(owned) <= set(self.assignment):
            # The next rebalance assigns the partitions that this member revokes now.
            self.state = MemberState.UNJOINED
        return Outcome.ASSIGNED

    def heartbeat_due_ms(self) -> int | None:
        """Return when the next heartbeat is due, or `None` while there is no generation to keep alive."""
        # A member that must join again keeps its session until the application polls (KIP-62).
        return self._heartbeat_due_ms if self.state is not MemberState.JOINING and self.generation_id >= 0 else None

    def heartbeat_request(self, *, now_ms: int) -> HeartbeatRequest:
        """Build a heartbeat, and schedule the next one."""
        self._heartbeat_due_ms = now_ms + self.heartbeat_interval_ms
        return HeartbeatRequest(
            group_id=self.group_id,
            generation_id=self.generation_id,
            member_id=self.member_id,
            group_instance_id=self.group_instance_id,
        )

    def on_heartbeat(self, response: HeartbeatResponse, *, generation_id: int) -> Outcome:
        """Apply the response to a heartbeat of `generation_id`. One for an older generation is ignored.

        Raises:
            KafkaError: The response has an error that rejoining cannot fix.
        """
        if response.error_code is ErrorCode.NONE or generation_id != self.generation_id:
            return Outcome.CONTINUE
        if self.state is MemberState.JOINING or (self.state is MemberState.SYNCING and response.error_code in _REJOIN):
            return Outcome.CONTINUE  # the JoinGroup or SyncGroup response will report the same error
        return self._on_error(response.error_code)

    def on_commit_error(self, code: ErrorCode) -> Outcome:
        """Apply the error of a rejected commit, which may mean that the member was evicted."""
        return self._on_error(code) if code in _REJOIN | _EVICTED | COORDINATOR_LOST else Outcome.BACK_OFF

    def request_rejoin(self) -> None:
        """Join again, keeping the member id: the subscription or its topics' partitions changed."""
        self.state = MemberState.UNJOINED

    def leave_request(self) -> LeaveGroupRequest | None:
        """Build the LeaveGroup request; `None` for a member that never joined, or a static one."""
        if not self.member_id or self.group_instance_id is not None:
            return None
        member = MemberIdentity(member_id=self.member_id, reason="the consumer is being closed")
        return LeaveGroupRequest(group_id=self.group_id, member_id=self.member_id, members=(member,))

    def on_left(self) -> None:
        """Reset the member after it has left the group."""
        self.state, self.member_id, self.generation_id = MemberState.UNJOINED, "", -1
        self.assignment, self.losses = [], self.losses + 1

    def _on_error(self, code: ErrorCode) -> Outcome:
        if code in COORDINATOR_LOST:
            if self.state in (MemberState.JOINING, MemberState.SYNCING):
                self.state = MemberState.UNJOINED
            return Outcome.FIND_COORDINATOR
        if code is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS:
            if self.state is not MemberState.STABLE:
                self.state = MemberState.UNJOINED
            return Outcome.BACK_OFF
        if code in _REJOIN:
            self.state = MemberState.UNJOINED
            return Outcome.CONTINUE
        if code in _EVICTED:
            if code is ErrorCode.UNKNOWN_MEMBER_ID:
                self.member_id = ""
            self.state, self.generation_id, self.losses = MemberState.UNJOINED, -1, self.losses + 1
            if self.is_cooperative:
                self.assignment = []  # other members may already own these partitions
            return Outcome.CONTINUE
        raise KafkaError(code, f"group {self.group_id!r}: {code.name}")

    def on_disconnect(self) -> None:
        """Restart a rebalance in progress after the connection to the coordinator was lost."""
        if self.state in (MemberState.JOINING, MemberState.SYNCING):
            self.state = MemberState.UNJOINED
