"""The difference between two metadata images, expressed as records.

A node that has fallen far behind gets a snapshot instead of the records that it missed. Its metadata listeners still
need to know what changed, so the difference is converted back into records.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

from ottla.broker.config.mirror import base_epoch
from ottla.broker.metadata.core.held_records import (
    AccessControlEntryRecord,
    ClientQuotaRecord,
    DelegationTokenRecord,
    KeyedRecord,
    RemoveAccessControlEntryRecord,
    RemoveDelegationTokenRecord,
    RemoveUserScramCredentialRecord,
    UserScramCredentialRecord,
)
from ottla.broker.metadata.core.image import MetadataImage, TopicImage
from ottla.broker.metadata.core.records import (
    ConfigRecord,
    FeatureLevelRecord,
    MetadataRecord,
    NoOpRecord,
    ProducerIdsRecord,
    RemoveTopicRecord,
    UnregisterBrokerRecord,
    UnregisterControllerRecord,
)

TOPIC_RESOURCE: Final = 2


def records_between(before: MetadataImage, after: MetadataImage) -> Iterator[MetadataRecord]:
    """Yield the records that turn `before` into `after`, apart from the offset."""
    for name in before.features.keys() - after.features.keys():
        yield FeatureLevelRecord(name=name, feature_level=0)
    for name, level in after.features.items():
        if before.features.get(name) != level:
            yield FeatureLevelRecord(name=name, feature_level=level)
    yield from _nodes(before, after)
    gone = [topic for topic in before.topics.values() if not _survives(topic, before, after)]
    gone_ids = {topic.topic_id for topic in gone}
    yield from (RemoveTopicRecord(topic_id=topic.topic_id) for topic in gone)
    for topic_id, topic in after.topics.items():
        old = before.topics.get(topic_id)
        if old is None or topic_id in gone_ids:
            yield from topic.records()
        elif old is not topic:
            for index, partition in topic.partitions.items():
                if old.partitions.get(index) != partition:
                    yield partition.record(topic_id, index)
    yield from _configs(before, after, {topic.name for topic in gone})
    if after.next_producer_id != before.next_producer_id:
        yield ProducerIdsRecord(broker_id=-1, broker_epoch=-1, next_producer_id=after.next_producer_id)
    if after.cluster_id != before.cluster_id:
        yield NoOpRecord(cluster_id=after.cluster_id)
    for kind in before.held.keys() | after.held.keys():
        held, wanted = before.held.get(kind, {}), after.held.get(kind, {})
        for key in held.keys() - wanted.keys():
            yield _REMOVALS[type(held[key])](held[key])
        yield from (record for key, record in wanted.items() if held.get(key) != record)


def _survives(topic: TopicImage, before: MetadataImage, after: MetadataImage) -> bool:
    """A topic that is deleted and copied from another cluster has the same id, but a higher base epoch."""
    later = after.topics.get(topic.topic_id)
    if later is None:
        return False
    return base_epoch(before.config(TOPIC_RESOURCE, topic.name)) == base_epoch(after.config(TOPIC_RESOURCE, later.name))


def _nodes(before: MetadataImage, after: MetadataImage) -> Iterator[MetadataRecord]:
    for controller_id in before.controllers.keys() - after.controllers.keys():
        yield UnregisterControllerRecord(controller_id=controller_id)
    for controller_id, controller in after.controllers.items():
        if before.controllers.get(controller_id) != controller:
            yield controller
    for broker_id in before.brokers.keys() - after.brokers.keys():
        yield UnregisterBrokerRecord(broker_id=broker_id, broker_epoch=before.brokers[broker_id].broker_epoch)
    for broker_id, broker in after.brokers.items():
        if before.brokers.get(broker_id) != broker:
            yield broker.record()


def _configs(before: MetadataImage, after: MetadataImage, removed_topics: set[str]) -> Iterator[MetadataRecord]:
    """Yield the configuration changes. Removing a topic clears its configuration, even if its name is reused."""
    for resource in before.configs.keys() | after.configs.keys():
        is_gone = resource.type == TOPIC_RESOURCE and resource.name in removed_topics
        old: Mapping[str, str] = {} if is_gone else before.configs.get(resource, {})
        new = after.configs.get(resource, {})
        for name in old.keys() | new.keys():
            if old.get(name) != new.get(name):
                yield ConfigRecord(
                    resource_type=resource.type, resource_name=resource.name, name=name, value=new.get(name)
                )


_REMOVALS: Final[Mapping[type[KeyedRecord], Callable[[Any], KeyedRecord]]] = {
    AccessControlEntryRecord: lambda held: RemoveAccessControlEntryRecord(id=held.id),
    ClientQuotaRecord: lambda held: ClientQuotaRecord(entity=held.entity, key=held.key, value=held.value, remove=True),
    DelegationTokenRecord: lambda held: RemoveDelegationTokenRecord(token_id=held.token_id),
    UserScramCredentialRecord: lambda held: RemoveUserScramCredentialRecord(name=held.name, mechanism=held.mechanism),
}
