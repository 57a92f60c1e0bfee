"""Warns of topics that are not synced, although a queue, a coordinator or a service relies on that."""

from __future__ import annotations

from collections.abc import Iterator

from ottla._common.storage_conditions import ConditionKind
from ottla._common.topics import SYNC_ENABLE
from ottla._protocol.messages.describe_log_dirs import StorageCondition
from ottla.broker.config import BrokerConfig, ResourceType
from ottla.broker.config.sync import can_lose_tail, sync_required_by
from ottla.broker.metadata.runtime import MetadataPublisher, Published
from ottla.broker.observability.event_log import EventLog

log = EventLog("storage")


class UnsyncedTopics:
    def __init__(self, metadata: MetadataPublisher) -> None:
        self._metadata = metadata
        self._config: BrokerConfig | None = None
        self._users: dict[str, str] = {}
        """By unsynced topic, what relies on its syncs."""

    def on_published(self, published: Published) -> None:
        image, delta = published.image, published.delta
        if published.config != self._config:
            self._config, names = published.config, {*image.topic_ids, *self._users}
        else:
            names = {resource.name for resource in delta.changed_configs if resource.type == ResourceType.TOPIC}
            names.update(topic.name for topic in delta.removed_topics.values())
            names.update(image.topics[topic_id].name for topic_id in delta.changed_partitions)
        for name in sorted(names):
            overrides = image.config(ResourceType.TOPIC, name)
            user = sync_required_by(name, overrides) if name in image.topic_ids else ""
            if not user or not can_lose_tail(overrides, published.config):
                self._users.pop(name, None)
            elif name not in self._users:
                self._users[name] = user
                remedy = f"ottla configs set topic {name} {SYNC_ENABLE}=true"
                log.unlimited_warning("topic_not_synced", topic=name, required_by=user, remedy=remedy)

    def conditions(self) -> Iterator[StorageCondition]:
        """Yield each topic on one broker only: the leader of its first partition."""
        for name, user in self._users.items():
            partition = self._metadata.image.partition(name, 0)
            if partition is not None and partition.leader == self._metadata.node_id:
                reason = f"it has {SYNC_ENABLE}=false, but {user} relies on its records surviving a power failure"
                yield StorageCondition(kind=ConditionKind.UNSYNCED, topic=name, reason=reason)
