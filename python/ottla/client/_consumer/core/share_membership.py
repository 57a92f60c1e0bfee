"""Membership in a share group (KIP-932): heartbeats send the subscription and receive the assignment."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

from ottla._protocol.messages.share_group_heartbeat import ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse
from ottla.client._consumer.core.share_session import Place
from ottla.errors import ErrorCode, KafkaError

LEAVE_EPOCH: Final = -1
_FENCED: Final = frozenset({ErrorCode.FENCED_MEMBER_EPOCH, ErrorCode.UNKNOWN_MEMBER_ID})


@dataclass(slots=True, kw_only=True)
class ShareMembership:
    group_id: str
    member_id: str
    topics: tuple[str, ...] = ()
    rack_id: str | None = None
    member_epoch: int = 0
    """0: not joined."""
    assignment: tuple[Place, ...] = ()
    interval_ms: int = 0
    """The time until the next heartbeat."""
    _sent_topics: tuple[str, ...] = field(default=())

    def heartbeat_request(self) -> ShareGroupHeartbeatRequest:
        joins = self.member_epoch == 0
        is_new = joins or self.topics != self._sent_topics
        self._sent_topics = self.topics
        return ShareGroupHeartbeatRequest(
            group_id=self.group_id,
            member_id=self.member_id,
            member_epoch=self.member_epoch,
            rack_id=self.rack_id if joins else None,
            subscribed_topic_names=self.topics if is_new else None,
        )

    def on_heartbeat(self, response: ShareGroupHeartbeatResponse) -> None:
        """Apply a response, or raise its error. An evicted member rejoins with the next heartbeat."""
        is_deleted = response.error_code is ErrorCode.GROUP_ID_NOT_FOUND and self.member_epoch > 0
        if response.error_code in _FENCED or is_deleted:
            self.on_lost()
            return
        if response.error_code is not ErrorCode.NONE:
            self._sent_topics = ()  # resend the subscription
            raise KafkaError(response.error_code, response.error_message)
        self.member_epoch, self.interval_ms = response.member_epoch, response.heartbeat_interval_ms
        if response.assignment is not None:
            self.assignment = tuple(
                (topic.topic_id, partition)
                for topic in response.assignment.topic_partitions
                if topic.topic_id is not None
                for partition in topic.partitions
            )

    def on_lost(self) -> None:
        self.member_epoch, self.assignment, self.interval_ms = 0, (), 0

    def on_unknown(self) -> None:
        """Rejoin after a heartbeat without a response. Fetching continues: leaders do not check the membership."""
        self.member_epoch = 0

    def leave_request(self) -> ShareGroupHeartbeatRequest | None:
        """Build the leave heartbeat, or `None` if the member never joined."""
        if self.member_epoch == 0 and not self.assignment:
            return None
        return ShareGroupHeartbeatRequest(
            group_id=self.group_id, member_id=self.member_id, member_epoch=LEAVE_EPOCH, subscribed_topic_names=None
        )
