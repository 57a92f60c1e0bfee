"""Share group (KIP-932) helpers for `GroupContext`: heartbeats, and a share coordinator that responds on demand."""

from __future__ import annotations

import uuid
from collections.abc import Iterable, Mapping
from typing import Any

from ottla._protocol.messages.share_group_heartbeat import ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse
from ottla.broker.groups.core.events import StatesInitializing
from tests.kit.groups.consumers import ModernContext
from tests.kit.groups.context import GROUP


class ShareContext(ModernContext):
    """Adds the requests of share groups, and a fake share coordinator."""

    def set_topics(self, counts: Mapping[str, int], **options: Any) -> None:
        before = self.image
        super().set_topics(counts, **options)
        gone = {t.name: topic_id for topic_id, t in before.topics.items() if topic_id not in self.image.topics}
        if gone:
            self.run(self.machine.on_topics_deleted(gone))

    def begin_beat(self, member_id: str, epoch: int, **fields: Any) -> int:
        caller = self.caller(version=1)
        request = ShareGroupHeartbeatRequest(
            group_id=fields.pop("group_id", GROUP), member_id=member_id, member_epoch=epoch, **fields
        )
        self.run(self.machine.share_heartbeats.heartbeat(request, caller, self.now))
        return caller.token

    def beat(self, member_id: str, epoch: int, **fields: Any) -> ShareGroupHeartbeatResponse:
        response = self.reply_to(self.begin_beat(member_id, epoch, **fields))
        assert isinstance(response, ShareGroupHeartbeatResponse)
        return response

    def enter(self, member_id: str, topics: Iterable[str] = ("topic",), **fields: Any) -> ShareGroupHeartbeatResponse:
        return self.beat(member_id, 0, **{"subscribed_topic_names": tuple(topics)} | fields)

    def respond_to_pending(self, *, fails: bool = False) -> list[StatesInitializing]:
        """Complete or fail the pending share state initializations, and return them."""
        found = self.machine.share_heartbeats.take_initializations()
        for requested in found:
            begun, failed = ({}, requested.topics) if fails else (requested.topics, {})
            self.run(self.machine.share_heartbeats.initialized(requested.group_id, begun, failed))
        return found

    def states(self, group_id: str = GROUP) -> tuple[dict[str, set[int]], dict[str, set[int]], set[str]]:
        """Return the initializing and initialized partitions by topic name, and the topics being deleted."""
        group = self.machine.table.shares.get(group_id)
        states = None if group is None else group.states
        if states is None:
            return {}, {}, set()
        return (
            {topic.name: set(topic.partitions) for topic in states.initializing.values()},
            {topic.name: set(topic.partitions) for topic in states.initialized.values()},
            set(states.deleting.values()),
        )

    def topic_id(self, name: str) -> uuid.UUID:
        return self.image.topic_ids[name]
