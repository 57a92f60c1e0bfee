"""The cluster metadata at one offset of the log: immutable, freely shared, and replaced as a whole.

An image is the result of replaying all records up to that offset. `MetadataImage.records` returns the shortest list of
records that rebuilds it, which is the content of a snapshot. `ottla.broker.metadata.core.delta` builds new images.
"""

from __future__ import annotations

import uuid
from collections.abc import Hashable, Iterable, Iterator, Mapping
from functools import lru_cache
from operator import attrgetter
from types import MappingProxyType
from typing import Any, Final, NamedTuple, TypeAlias, TypeVar, cast

from msgspec import Struct
from msgspec.structs import replace

from ottla.broker.metadata.core.held_records import KeyedRecord
from ottla.broker.metadata.core.records import (
    DIRECTORIES_UNWRITABLE,
    DIRECTORY_CORRUPT,
    DIRECTORY_FAILED,
    DIRECTORY_FULL,
    DIRECTORY_LOST,
    DIRECTORY_MIGRATING,
    DIRECTORY_UNASSIGNED,
    METADATA_VERSION,
    METADATA_VERSION_FEATURE,
    NO_LEADER_CHANGE,
    BrokerRegistrationChangeRecord,
    ConfigRecord,
    Endpoint,
    FeatureLevelRecord,
    FeatureRange,
    MetadataRecord,
    NoOpRecord,
    PartitionChangeRecord,
    PartitionRecord,
    ProducerIdsRecord,
    RegisterBrokerRecord,
    RegisterControllerRecord,
    TopicRecord,
)

K = TypeVar("K")
V = TypeVar("V")
HeldT = TypeVar("HeldT", bound=KeyedRecord)

SHARED_VALUES_MAX: Final = 4096

Replica: TypeAlias = tuple[uuid.UUID, int]
"""Topic id and partition index. The id distinguishes a recreated topic from an earlier one with the same name."""


def read_only(mapping: Mapping[K, V]) -> Mapping[K, V]:
    """Return a read-only view."""
    return MappingProxyType(mapping)


@lru_cache(maxsize=SHARED_VALUES_MAX)
def _shared(value: Hashable) -> Any:
    """Return a recently seen value that is equal. Most partitions are in one of a few states, and can share them."""
    return value


class ConfigResource(NamedTuple):
    """A resource that has a configuration.

    `type` is 2 for a topic, 4 for a broker (empty name: all brokers), 16 for client metrics and 32 for a group.
    """

    type: int
    name: str


class PartitionRegistration(Struct, frozen=True, kw_only=True, gc=False, cache_hash=True):
    """The replicas, leader and epochs of one partition.

    `leader_epoch` increases whenever a change sets the leader, `partition_epoch` with every change.
    """

    replicas: tuple[int, ...]
    isr: tuple[int, ...]
    leader: int
    leader_epoch: int
    partition_epoch: int
    removing_replicas: tuple[int, ...] = ()
    adding_replicas: tuple[int, ...] = ()
    directories: tuple[uuid.UUID | None, ...] = ()
    leader_recovery_state: int = 0
    eligible_leader_replicas: tuple[int, ...] = ()
    last_known_elr: tuple[int, ...] = ()

    @property
    def preferred_leader(self) -> int:
        """The first replica."""
        return self.replicas[0]

    def directory_of(self, broker_id: int) -> uuid.UUID:
        """Return the log directory of a broker's replica, or a reserved id such as `DIRECTORY_UNASSIGNED`."""
        for replica, directory in zip(self.replicas, self.directories, strict=False):
            if replica == broker_id:
                return directory or DIRECTORY_MIGRATING
        return DIRECTORY_UNASSIGNED

    def is_corrupt(self, broker_id: int) -> bool:
        """Return whether a broker has reported that its replica is corrupt. A sole replica never does."""
        return self.directory_of(broker_id) == DIRECTORY_CORRUPT

    def directories_allow(self, isr: Iterable[int], *, topic: str, min_isr: int) -> bool:
        """Return whether the log directories of the replicas that `isr` adds let them join the ISR.

        A failed log may recover shorter than the leader believes, and a full one cannot append. Internal topics (`__*`)
        can still append to the reserved space, so their full replicas may join an ISR that is smaller than `min_isr`.
        A corrupt replica may join only a leader that is corrupt too, which otherwise could never acknowledge a write.
        """
        barred = set(DIRECTORIES_UNWRITABLE)
        if topic.startswith("__") and len(self.isr) < min_isr:
            barred.remove(DIRECTORY_FULL)
        if self.is_corrupt(self.leader):
            barred.remove(DIRECTORY_CORRUPT)
        return not any(replica not in self.isr and self.directory_of(replica) in barred for replica in isr)

    @classmethod
    def of(cls, record: PartitionRecord) -> PartitionRegistration:
        registration = cls(
            replicas=_shared(record.replicas),
            isr=_shared(record.isr),
            leader=record.leader,
            leader_epoch=record.leader_epoch,
            partition_epoch=record.partition_epoch,
            removing_replicas=record.removing_replicas,
            adding_replicas=record.adding_replicas,
            directories=_shared(record.directories),
            leader_recovery_state=record.leader_recovery_state,
            eligible_leader_replicas=record.eligible_leader_replicas or (),
            last_known_elr=record.last_known_elr or (),
        )
        shared: PartitionRegistration = _shared(registration)
        return shared

    def merge(self, change: PartitionChangeRecord) -> PartitionRegistration:
        """Return the partition with a change applied. New replicas without a directory are unassigned."""
        return _merged(self, _CHANGED_FIELDS(change))

    def record(self, topic_id: uuid.UUID, partition_id: int) -> PartitionRecord:
        return PartitionRecord(
            partition_id=partition_id,
            topic_id=topic_id,
            replicas=self.replicas,
            isr=self.isr,
            removing_replicas=self.removing_replicas,
            adding_replicas=self.adding_replicas,
            leader=self.leader,
            leader_epoch=self.leader_epoch,
            partition_epoch=self.partition_epoch,
            directories=self.directories,
            leader_recovery_state=self.leader_recovery_state,
            eligible_leader_replicas=self.eligible_leader_replicas or None,
            last_known_elr=self.last_known_elr or None,
        )


_CHANGED_FIELDS: Final = attrgetter(
    *("replicas", "isr", "leader", "removing_replicas", "adding_replicas", "directories", "leader_recovery_state"),
    *("eligible_leader_replicas", "last_known_elr"),
)


@lru_cache(maxsize=SHARED_VALUES_MAX)
def _merged(before: PartitionRegistration, change: tuple[Any, ...]) -> PartitionRegistration:
    """Apply the `_CHANGED_FIELDS` of a record. A failover applies the same few changes to all partitions."""
    replicas, isr, leader, removing, adding, directories, recovery, eligible, last_known = change
    if directories is None and replicas is not None:
        known = dict(zip(before.replicas, before.directories, strict=False))
        directories = tuple(known.get(replica, DIRECTORY_UNASSIGNED) for replica in replicas)
    sets_leader = leader != NO_LEADER_CHANGE
    return PartitionRegistration(
        replicas=before.replicas if replicas is None else _shared(replicas),
        isr=before.isr if isr is None else _shared(isr),
        leader=leader if sets_leader else before.leader,
        leader_epoch=before.leader_epoch + sets_leader,
        partition_epoch=before.partition_epoch + 1,
        removing_replicas=before.removing_replicas if removing is None else removing,
        adding_replicas=before.adding_replicas if adding is None else adding,
        directories=before.directories if directories is None else _shared(directories),
        leader_recovery_state=before.leader_recovery_state if recovery == -1 else recovery,
        eligible_leader_replicas=before.eligible_leader_replicas if eligible is None else eligible,
        last_known_elr=before.last_known_elr if last_known is None else last_known,
    )


class TopicImage(Struct, frozen=True, kw_only=True):
    """A topic and its partitions, whose indexes run from 0 without gaps."""

    name: str
    topic_id: uuid.UUID
    partitions: Mapping[int, PartitionRegistration]

    def records(self) -> Iterator[MetadataRecord]:
        yield TopicRecord(name=self.name, topic_id=self.topic_id)
        for index in sorted(self.partitions):
            yield self.partitions[index].record(self.topic_id, index)


class BrokerRegistration(Struct, frozen=True, kw_only=True):
    """A registered broker. `broker_epoch` is the offset of its registration. A fenced broker is out of service."""

    broker_id: int
    broker_epoch: int
    incarnation_id: uuid.UUID
    end_points: tuple[Endpoint, ...] = ()
    features: tuple[FeatureRange, ...] = ()
    rack: str | None = None
    fenced: bool = True
    in_controlled_shutdown: bool = False
    log_dirs: tuple[uuid.UUID | None, ...] = ()
    cordoned_log_dirs: tuple[uuid.UUID | None, ...] | None = None

    @property
    def is_live(self) -> bool:
        """Whether the broker may lead and hold new partitions."""
        return not self.fenced and not self.in_controlled_shutdown

    def endpoint(self, listener_name: str) -> Endpoint | None:
        """Return the broker's endpoint for this listener, falling back to its first endpoint."""
        return next((e for e in self.end_points if e.name == listener_name), next(iter(self.end_points), None))

    def has_directory(self, directory: uuid.UUID) -> bool:
        """Return whether a log directory is online. Of the reserved ids, only those of failed and lost logs are not."""
        if directory in (DIRECTORY_UNASSIGNED, DIRECTORY_MIGRATING, DIRECTORY_FULL, DIRECTORY_CORRUPT):
            return True
        return directory not in (DIRECTORY_FAILED, DIRECTORY_LOST) and (not self.log_dirs or directory in self.log_dirs)

    @classmethod
    def of(cls, record: RegisterBrokerRecord) -> BrokerRegistration:
        return cls(
            broker_id=record.broker_id,
            broker_epoch=record.broker_epoch,
            incarnation_id=record.incarnation_id,
            end_points=record.end_points,
            features=record.features,
            rack=record.rack,
            fenced=record.fenced,
            in_controlled_shutdown=record.in_controlled_shutdown,
            log_dirs=record.log_dirs,
            cordoned_log_dirs=record.cordoned_log_dirs,
        )

    def merge(self, change: BrokerRegistrationChangeRecord) -> BrokerRegistration:
        return replace(
            self,
            fenced=self.fenced if change.fenced == 0 else change.fenced > 0,
            in_controlled_shutdown=self.in_controlled_shutdown or change.in_controlled_shutdown > 0,
            log_dirs=change.log_dirs or self.log_dirs,
            cordoned_log_dirs=self.cordoned_log_dirs if change.cordoned_log_dirs is None else change.cordoned_log_dirs,
        )

    def record(self) -> RegisterBrokerRecord:
        return RegisterBrokerRecord(
            broker_id=self.broker_id,
            incarnation_id=self.incarnation_id,
            broker_epoch=self.broker_epoch,
            end_points=self.end_points,
            features=self.features,
            rack=self.rack,
            fenced=self.fenced,
            in_controlled_shutdown=self.in_controlled_shutdown,
            log_dirs=self.log_dirs,
            cordoned_log_dirs=self.cordoned_log_dirs,
        )


_EMPTY: Final[Mapping[str, str]] = read_only({})
_NO_RECORDS: Final[Mapping[Hashable, KeyedRecord]] = read_only({})


class MetadataImage(Struct, frozen=True, kw_only=True):
    """The cluster metadata up to and including `offset`. `offset` and `epoch` are those of the last record."""

    offset: int = -1
    epoch: int = -1
    topics: Mapping[uuid.UUID, TopicImage] = read_only({})
    topic_ids: Mapping[str, uuid.UUID] = read_only({})
    brokers: Mapping[int, BrokerRegistration] = read_only({})
    controllers: Mapping[int, RegisterControllerRecord] = read_only({})
    configs: Mapping[ConfigResource, Mapping[str, str]] = read_only({})
    features: Mapping[str, int] = read_only({})
    next_producer_id: int = 0
    cluster_id: str | None = None
    """The id that the nodes agreed on, or None if the cluster has only ever had one controller."""
    held: Mapping[str, Mapping[Hashable, KeyedRecord]] = read_only({})
    """ACLs, quotas, credentials and tokens, by collection and key."""

    def records_by_key(self, kind: type[KeyedRecord]) -> Mapping[Hashable, KeyedRecord]:
        """Return one collection by key. If it is unchanged, this is the same object as in the previous image."""
        return self.held.get(kind.__holds__, _NO_RECORDS)

    def records_of_type(self, kind: type[HeldT]) -> Iterable[HeldT]:
        """Return the records of one collection, typed as `kind`."""
        return cast("Iterable[HeldT]", self.records_by_key(kind).values())

    @property
    def metadata_version(self) -> int:
        """The metadata.version at which records are written."""
        return self.features.get(METADATA_VERSION_FEATURE, METADATA_VERSION)

    def topic(self, name: str) -> TopicImage | None:
        topic_id = self.topic_ids.get(name)
        return None if topic_id is None else self.topics[topic_id]

    def partition(self, name: str, index: int) -> PartitionRegistration | None:
        topic = self.topic(name)
        return None if topic is None else topic.partitions.get(index)

    def is_online(self, partition: PartitionRegistration, replica: int) -> bool:
        """Return whether a replica's broker is unfenced and its log directory is online."""
        broker = self.brokers.get(replica)
        return broker is not None and not broker.fenced and broker.has_directory(partition.directory_of(replica))

    def config(self, resource_type: int, resource_name: str) -> Mapping[str, str]:
        """Return the dynamic configuration of a resource, which may be empty."""
        return self.configs.get(ConfigResource(resource_type, resource_name), _EMPTY)

    def records(self) -> Iterator[MetadataRecord]:
        """Yield the records that rebuild this image: the content of a snapshot.

        Features come first, so that a reader knows the versions of the records that follow.
        """
        for name in sorted(self.features, key=lambda name: (name != METADATA_VERSION_FEATURE, name)):
            yield FeatureLevelRecord(name=name, feature_level=self.features[name])
        yield from (self.controllers[controller_id] for controller_id in sorted(self.controllers))
        yield from (self.brokers[broker_id].record() for broker_id in sorted(self.brokers))
        for name in sorted(self.topic_ids):
            yield from self.topics[self.topic_ids[name]].records()
        for resource in sorted(self.configs):
            for key, value in sorted(self.configs[resource].items()):
                yield ConfigRecord(resource_type=resource.type, resource_name=resource.name, name=key, value=value)
        if self.next_producer_id:
            yield ProducerIdsRecord(broker_id=-1, broker_epoch=-1, next_producer_id=self.next_producer_id)
        if self.cluster_id is not None:
            yield NoOpRecord(cluster_id=self.cluster_id)
        for records in self.held.values():
            yield from records.values()


EMPTY_IMAGE: Final = MetadataImage()
