"""Metadata deltas: records are replayed into a delta, which then builds the next image.

A delta can be read like the metadata with its records applied, so the active controller works on one directly. It
copies only what it changes (a topic, the topic map), never the whole image. A record that contradicts the metadata
means a corrupt log or a bug: replaying it raises an exception, and processing must stop.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Hashable, Iterable, Mapping
from typing import Any, Final, Generic, TypeAlias, TypeVar, cast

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
from ottla.broker.metadata.core.image import (
    EMPTY_IMAGE,
    BrokerRegistration,
    ConfigResource,
    HeldT,
    MetadataImage,
    PartitionRegistration,
    TopicImage,
    read_only,
)
from ottla.broker.metadata.core.records import (
    METADATA_VERSION,
    METADATA_VERSION_FEATURE,
    AbortTransactionRecord,
    BeginTransactionRecord,
    BrokerRegistrationChangeRecord,
    ClearElrRecord,
    ConfigRecord,
    EndTransactionRecord,
    FeatureLevelRecord,
    FenceBrokerRecord,
    MetadataRecord,
    NoOpRecord,
    PartitionChangeRecord,
    PartitionRecord,
    ProducerIdsRecord,
    RegisterBrokerRecord,
    RegisterControllerRecord,
    RemoveTopicRecord,
    TopicRecord,
    UnfenceBrokerRecord,
    UnregisterBrokerRecord,
    UnregisterControllerRecord,
    ZkMigrationStateRecord,
)

K = TypeVar("K")
V = TypeVar("V")

TOPIC_RESOURCE: Final = 2

_ChangedTopic: TypeAlias = tuple[uuid.UUID, dict[int, PartitionRegistration], set[int]]


class InconsistentMetadata(Exception):
    """A record contradicts the metadata that precedes it."""


class _CopyOnWrite(Generic[K, V]):
    """A mapping that is copied on its first modification."""

    __slots__ = ("_owned", "now")

    def __init__(self, base: Mapping[K, V]) -> None:
        self.now: Mapping[K, V] = base
        self._owned = False

    def own(self) -> dict[K, V]:
        if not self._owned:
            self.now = dict(self.now)
            self._owned = True
        return self.now  # type: ignore[return-value]

    def freeze(self) -> Mapping[K, V]:
        if self._owned:
            self.now = read_only(self.now)
            self._owned = False
        return self.now


class MetadataDelta:
    """The metadata with the records since `base` applied, and a summary of the changes.

    Attributes:
        base: The image that the delta started from.
        changed_partitions: Indexes of the created or changed partitions, by topic id, without removed topics.
        removed_topics: Topics of `base` that were removed.
        changed_configs: Resources with a key set or removed, including removed topics.
        changed_brokers: Brokers that were registered, changed or unregistered.
    """

    def __init__(self, base: MetadataImage = EMPTY_IMAGE) -> None:
        self.base = base
        self.changed_partitions: dict[uuid.UUID, set[int]] = {}
        self.removed_topics: dict[uuid.UUID, TopicImage] = {}
        self.changed_configs: set[ConfigResource] = set()
        self.changed_brokers: set[int] = set()
        self._topics = _CopyOnWrite(base.topics)
        self._topic_ids = _CopyOnWrite(base.topic_ids)
        self._partitions: dict[uuid.UUID, dict[int, PartitionRegistration]] = {}
        """Partitions of the modified topics. Each topic's image exposes them through a read-only view."""
        self._current: _ChangedTopic | None = None
        """The last changed topic's id, partitions and changed indexes. It saves hashing the id for each record."""
        self._brokers = _CopyOnWrite(base.brokers)
        self._controllers = _CopyOnWrite(base.controllers)
        self._configs = _CopyOnWrite(base.configs)
        self._features = _CopyOnWrite(base.features)
        self._held = {kind: _CopyOnWrite(records) for kind, records in base.held.items()}
        self._next_producer_id = base.next_producer_id
        self.cluster_id = base.cluster_id
        self._transaction: list[MetadataRecord] | None = None

    def image(self, *, offset: int, epoch: int) -> MetadataImage:
        """Build the image whose last record is at `offset`. No more records may be replayed afterwards."""
        if self._transaction is not None:
            raise InconsistentMetadata("the records end within a metadata transaction")
        return MetadataImage(
            offset=offset,
            epoch=epoch,
            topics=self._topics.freeze(),
            topic_ids=self._topic_ids.freeze(),
            brokers=self._brokers.freeze(),
            controllers=self._controllers.freeze(),
            configs=self._configs.freeze(),
            features=self._features.freeze(),
            next_producer_id=self._next_producer_id,
            cluster_id=self.cluster_id,
            held=read_only({kind: records.freeze() for kind, records in self._held.items() if records.now}),
        )

    @property
    def is_in_transaction(self) -> bool:
        """Whether a metadata transaction is open, so that no image can be built yet."""
        return self._transaction is not None

    @property
    def topics(self) -> Mapping[uuid.UUID, TopicImage]:
        return self._topics.now

    @property
    def topic_ids(self) -> Mapping[str, uuid.UUID]:
        return self._topic_ids.now

    @property
    def brokers(self) -> Mapping[int, BrokerRegistration]:
        return self._brokers.now

    @property
    def controllers(self) -> Mapping[int, RegisterControllerRecord]:
        return self._controllers.now

    @property
    def configs(self) -> Mapping[ConfigResource, Mapping[str, str]]:
        return self._configs.now

    @property
    def features(self) -> Mapping[str, int]:
        return self._features.now

    @property
    def held(self) -> Mapping[str, Mapping[Hashable, KeyedRecord]]:
        return {kind: records.now for kind, records in self._held.items()}

    def records_of_type(self, kind: type[HeldT]) -> Iterable[HeldT]:
        """Return the ACLs, quotas, credentials or tokens, depending on `kind`."""
        records = self._held.get(kind.__holds__)
        return cast("Iterable[HeldT]", () if records is None else records.now.values())

    @property
    def metadata_version(self) -> int:
        """The metadata.version at which records are written."""
        return self._features.now.get(METADATA_VERSION_FEATURE, METADATA_VERSION)

    @property
    def next_producer_id(self) -> int:
        return self._next_producer_id

    def topic(self, name: str) -> TopicImage | None:
        topic_id = self._topic_ids.now.get(name)
        return None if topic_id is None else self._topics.now[topic_id]

    def config(self, resource_type: int, resource_name: str) -> Mapping[str, str]:
        """Return the dynamic configuration of a resource, which may be empty."""
        return self._configs.now.get(ConfigResource(resource_type, resource_name), {})

    def replay_all(self, records: Iterable[MetadataRecord]) -> MetadataDelta:
        for record in records:
            self.replay(record)
        return self

    def replay(self, record: MetadataRecord) -> None:
        """Apply one record, or raise `InconsistentMetadata`."""
        if self._transaction is None:
            _REPLAY[type(record)](self, record)
        elif isinstance(record, EndTransactionRecord):
            records, self._transaction = self._transaction, None
            self.replay_all(records)
        elif isinstance(record, AbortTransactionRecord):
            self._transaction = None
        else:
            self._transaction.append(record)

    def _replay_topic(self, record: TopicRecord) -> None:
        if record.name in self._topic_ids.now or record.topic_id in self._topics.now:
            raise InconsistentMetadata(f"topic {record.name!r} ({record.topic_id}) exists already")
        partitions: dict[int, PartitionRegistration] = {}
        topic = TopicImage(name=record.name, topic_id=record.topic_id, partitions=read_only(partitions))
        self._partitions[record.topic_id] = partitions
        self._topics.own()[record.topic_id] = topic
        self._topic_ids.own()[record.name] = record.topic_id
        self.changed_partitions[record.topic_id] = set()

    def _own_partitions(self, topic_id: uuid.UUID) -> _ChangedTopic:
        if self._current is not None and self._current[0] is topic_id:
            return self._current
        partitions = self._partitions.get(topic_id)
        if partitions is None:
            topic = self._topics.now.get(topic_id)
            if topic is None:
                raise InconsistentMetadata(f"a partition's topic {topic_id} does not exist")
            partitions = dict(topic.partitions)
            self._partitions[topic_id] = partitions
            self._topics.own()[topic_id] = TopicImage(
                name=topic.name, topic_id=topic_id, partitions=read_only(partitions)
            )
            self.changed_partitions[topic_id] = set()
        self._current = topic_id, partitions, self.changed_partitions[topic_id]
        return self._current

    def _replay_partition(self, record: PartitionRecord) -> None:
        _, partitions, changed = self._own_partitions(record.topic_id)
        partitions[record.partition_id] = PartitionRegistration.of(record)
        changed.add(record.partition_id)

    def _replay_partition_change(self, record: PartitionChangeRecord) -> None:
        _, partitions, changed = self._own_partitions(record.topic_id)
        partition = partitions.get(record.partition_id)
        if partition is None:
            raise InconsistentMetadata(f"partition {record.partition_id} of topic {record.topic_id} does not exist")
        partitions[record.partition_id] = partition.merge(record)
        changed.add(record.partition_id)

    def _replay_clear_elr(self, record: ClearElrRecord) -> None:
        for topic in list(self._topics.now.values()):
            if record.topic_name in ("", topic.name):
                for index, partition in topic.partitions.items():
                    if partition.eligible_leader_replicas or partition.last_known_elr:
                        self._replay_partition_change(
                            PartitionChangeRecord(
                                partition_id=index,
                                topic_id=topic.topic_id,
                                eligible_leader_replicas=(),
                                last_known_elr=(),
                            )
                        )

    def _replay_remove_topic(self, record: RemoveTopicRecord) -> None:
        topic = self._topics.now.get(record.topic_id)
        if topic is None:
            raise InconsistentMetadata(f"topic {record.topic_id} is removed but does not exist")
        del self._topics.own()[record.topic_id]
        del self._topic_ids.own()[topic.name]
        self._current = None
        self._partitions.pop(record.topic_id, None)
        self.changed_partitions.pop(record.topic_id, None)
        if record.topic_id in self.base.topics:
            self.removed_topics[record.topic_id] = self.base.topics[record.topic_id]
        resource = ConfigResource(TOPIC_RESOURCE, topic.name)
        if resource in self._configs.now:
            del self._configs.own()[resource]
            self._note_config_change(resource)

    def _replay_config(self, record: ConfigRecord) -> None:
        resource = ConfigResource(record.resource_type, record.resource_name)
        values = dict(self._configs.now.get(resource, {}))
        if record.value is None:
            values.pop(record.name, None)
        else:
            values[record.name] = record.value
        if values:
            self._configs.own()[resource] = read_only(values)
        else:
            self._configs.own().pop(resource, None)
        self._note_config_change(resource)

    def _note_config_change(self, resource: ConfigResource) -> None:
        """The controller keeps one delta for its whole term, so a resource that came and went must leave no trace."""
        if resource in self._configs.now or resource in self.base.configs:
            self.changed_configs.add(resource)
        else:
            self.changed_configs.discard(resource)

    def _replay_register_broker(self, record: RegisterBrokerRecord) -> None:
        self._brokers.own()[record.broker_id] = BrokerRegistration.of(record)
        self.changed_brokers.add(record.broker_id)

    def _registered(self, broker_id: int, broker_epoch: int) -> BrokerRegistration:
        broker = self._brokers.now.get(broker_id)
        if broker is None or broker.broker_epoch != broker_epoch:
            raise InconsistentMetadata(f"broker {broker_id} is not registered with epoch {broker_epoch}")
        return broker

    def _replay_broker_change(self, record: BrokerRegistrationChangeRecord) -> None:
        broker = self._registered(record.broker_id, record.broker_epoch)
        self._brokers.own()[record.broker_id] = broker.merge(record)
        self.changed_brokers.add(record.broker_id)

    def _replay_fence_broker(self, record: FenceBrokerRecord) -> None:
        self._replay_broker_change(
            BrokerRegistrationChangeRecord(broker_id=record.broker_id, broker_epoch=record.broker_epoch, fenced=1)
        )

    def _replay_unfence_broker(self, record: UnfenceBrokerRecord) -> None:
        self._replay_broker_change(
            BrokerRegistrationChangeRecord(broker_id=record.broker_id, broker_epoch=record.broker_epoch, fenced=-1)
        )

    def _replay_unregister_broker(self, record: UnregisterBrokerRecord) -> None:
        self._registered(record.broker_id, record.broker_epoch)
        del self._brokers.own()[record.broker_id]
        self.changed_brokers.add(record.broker_id)

    def _replay_register_controller(self, record: RegisterControllerRecord) -> None:
        self._controllers.own()[record.controller_id] = record

    def _replay_unregister_controller(self, record: UnregisterControllerRecord) -> None:
        if record.controller_id not in self._controllers.now:
            raise InconsistentMetadata(f"controller {record.controller_id} is not registered")
        del self._controllers.own()[record.controller_id]

    def _replay_held(self, record: KeyedRecord) -> None:
        records = self._held.setdefault(record.__holds__, _CopyOnWrite({})).own()
        if record.removes:
            records.pop(record.subject(), None)
        else:
            records[record.subject()] = record

    def _replay_feature_level(self, record: FeatureLevelRecord) -> None:
        if record.feature_level:
            self._features.own()[record.name] = record.feature_level
        else:
            self._features.own().pop(record.name, None)

    def _replay_producer_ids(self, record: ProducerIdsRecord) -> None:
        if record.next_producer_id < self._next_producer_id:
            raise InconsistentMetadata(
                f"producer ids go back from {self._next_producer_id} to {record.next_producer_id}"
            )
        self._next_producer_id = record.next_producer_id

    def _replay_begin_transaction(self, _record: BeginTransactionRecord) -> None:
        self._transaction = []

    def _replay_outside_transaction(self, record: MetadataRecord) -> None:
        raise InconsistentMetadata(f"{type(record).__name__} outside a metadata transaction")

    def _replay_no_op(self, record: NoOpRecord) -> None:
        self.cluster_id = record.cluster_id or self.cluster_id

    def _replay_nothing(self, _record: ZkMigrationStateRecord) -> None:
        return


_REPLAY: Final[Mapping[type[MetadataRecord], Callable[[MetadataDelta, Any], None]]] = {
    TopicRecord: MetadataDelta._replay_topic,
    PartitionRecord: MetadataDelta._replay_partition,
    PartitionChangeRecord: MetadataDelta._replay_partition_change,
    ClearElrRecord: MetadataDelta._replay_clear_elr,
    RemoveTopicRecord: MetadataDelta._replay_remove_topic,
    ConfigRecord: MetadataDelta._replay_config,
    RegisterBrokerRecord: MetadataDelta._replay_register_broker,
    BrokerRegistrationChangeRecord: MetadataDelta._replay_broker_change,
    UnregisterBrokerRecord: MetadataDelta._replay_unregister_broker,
    RegisterControllerRecord: MetadataDelta._replay_register_controller,
    FeatureLevelRecord: MetadataDelta._replay_feature_level,
    ProducerIdsRecord: MetadataDelta._replay_producer_ids,
    BeginTransactionRecord: MetadataDelta._replay_begin_transaction,
    EndTransactionRecord: MetadataDelta._replay_outside_transaction,
    AbortTransactionRecord: MetadataDelta._replay_outside_transaction,
    NoOpRecord: MetadataDelta._replay_no_op,
    ZkMigrationStateRecord: MetadataDelta._replay_nothing,
    FenceBrokerRecord: MetadataDelta._replay_fence_broker,
    UnfenceBrokerRecord: MetadataDelta._replay_unfence_broker,
    UnregisterControllerRecord: MetadataDelta._replay_unregister_controller,
    ClientQuotaRecord: MetadataDelta._replay_held,
    UserScramCredentialRecord: MetadataDelta._replay_held,
    RemoveUserScramCredentialRecord: MetadataDelta._replay_held,
    AccessControlEntryRecord: MetadataDelta._replay_held,
    RemoveAccessControlEntryRecord: MetadataDelta._replay_held,
    DelegationTokenRecord: MetadataDelta._replay_held,
    RemoveDelegationTokenRecord: MetadataDelta._replay_held,
}
