"""The records of the metadata log (`__cluster_metadata-0`), byte for byte as Apache Kafka writes them.

The value of a log record is a frame: the frame version, the record's key and its version, each an unsigned varint,
then the fields in the flexible encoding (KIP-482). Each class below holds the newest layout of its record; a field
says since which version there is one. Records are written in the version that Kafka writes at the cluster's
metadata.version, so that the Kafka that wrote a log can read it again. A null directory id stands for the all-zero one.

All kinds of Apache Kafka 4.4 are here, also those of functions that are not served yet: see `held_records`.
Source of keys and layouts: the schemas in Apache Kafka 4.4.0; KIP-631 for the meaning.
"""

import uuid
from collections.abc import Mapping
from typing import ClassVar, Final

from ottla._common.frozen import frozen
from ottla._protocol.codec import version_codec
from ottla._protocol.errors import MalformedMessage
from ottla.broker.metadata.core.held_records import (
    AccessControlEntryRecord,
    ClientQuotaRecord,
    DelegationTokenRecord,
    RemoveAccessControlEntryRecord,
    RemoveDelegationTokenRecord,
    RemoveUserScramCredentialRecord,
    UserScramCredentialRecord,
)
from ottla.broker.metadata.core.layout import Flexible, of
from ottla.broker.metadata.core.layout import MetadataRecord as MetadataRecord  # noqa: PLC0414  # for who reads records

METADATA_VERSION_FEATURE: Final = "metadata.version"
METADATA_VERSION: Final = 33
"""The level of metadata.version of a new cluster: Kafka's 4.4-IV2."""

_FRAME_VERSION: Final = 1

NO_LEADER: Final = -1
"""Leader of a partition that nobody leads."""
NO_LEADER_CHANGE: Final = -2
"""In a PartitionChangeRecord: leader and leader epoch stay as they are."""

DIRECTORY_MIGRATING: Final = uuid.UUID(int=0)
DIRECTORY_UNASSIGNED: Final = uuid.UUID(int=1)
DIRECTORY_LOST: Final = uuid.UUID(int=2)
"""Ids that are no directory's."""
DIRECTORY_FAILED: Final = uuid.UUID(int=3)
"""Ottla's own, among the ids that Kafka reserves: the replica's log is offline, and is not known to lack records."""


class MalformedRecord(Exception):
    """A value in the metadata log that is no record of this version of the software."""


@frozen
class Endpoint(Flexible):
    """A listener of a broker or controller. security_protocol: 0 PLAINTEXT, 1 SSL, 2 SASL_PLAINTEXT, 3 SASL_SSL."""

    name: str = of("string")
    host: str = of("string")
    port: int = of("uint16")
    security_protocol: int = of("int16", 0)


@frozen
class FeatureRange(Flexible):
    """The levels of one feature that a broker or controller can run at."""

    name: str = of("string")
    min_supported_version: int = of("int16")
    max_supported_version: int = of("int16")


@frozen
class RegisterBrokerRecord(MetadataRecord):
    """A broker has started. Its epoch is the offset of this record."""

    __api_key__: ClassVar = 0
    __highest__: ClassVar = 4
    broker_id: int = of("int32")
    is_migrating_zk_broker: bool = of("bool", False, since=2)
    incarnation_id: uuid.UUID = of("uuid")
    broker_epoch: int = of("int64")
    end_points: tuple[Endpoint, ...] = of("struct")
    features: tuple[FeatureRange, ...] = of("struct")
    rack: str | None = of("string")
    fenced: bool = of("bool", True)
    in_controlled_shutdown: bool = of("bool", False, since=1)
    log_dirs: tuple[uuid.UUID | None, ...] = of("uuid", (), tag=0, since=3)
    cordoned_log_dirs: tuple[uuid.UUID | None, ...] | None = of("uuid", None, tag=1, since=4)


@frozen
class UnregisterBrokerRecord(MetadataRecord):
    """A broker is gone for good."""

    __api_key__: ClassVar = 1
    broker_id: int = of("int32")
    broker_epoch: int = of("int64")


@frozen
class TopicRecord(MetadataRecord):
    """A topic exists; its partitions follow."""

    __api_key__: ClassVar = 2
    name: str = of("string")
    topic_id: uuid.UUID = of("uuid")


@frozen
class PartitionRecord(MetadataRecord):
    """A partition in full: at its creation, and in snapshots."""

    __api_key__: ClassVar = 3
    __highest__: ClassVar = 2
    partition_id: int = of("int32")
    topic_id: uuid.UUID = of("uuid")
    replicas: tuple[int, ...] = of("int32")
    isr: tuple[int, ...] = of("int32")
    removing_replicas: tuple[int, ...] = of("int32", ())
    adding_replicas: tuple[int, ...] = of("int32", ())
    leader: int = of("int32")
    leader_epoch: int = of("int32")
    partition_epoch: int = of("int32")
    directories: tuple[uuid.UUID | None, ...] = of("uuid", (), since=1)
    leader_recovery_state: int = of("int8", 0, tag=0)
    eligible_leader_replicas: tuple[int, ...] | None = of("int32", None, tag=1, since=2)
    last_known_elr: tuple[int, ...] | None = of("int32", None, tag=2, since=2)


@frozen
class ConfigRecord(MetadataRecord):
    """One configuration key of one resource; a null value removes it."""

    __api_key__: ClassVar = 4
    resource_type: int = of("int8")
    resource_name: str = of("string")
    name: str = of("string")
    value: str | None = of("string")


@frozen
class PartitionChangeRecord(MetadataRecord):
    """What changed in a partition. A set `leader` raises the leader epoch, even if it names the same broker."""

    __api_key__: ClassVar = 5
    __highest__: ClassVar = 2
    partition_id: int = of("int32")
    topic_id: uuid.UUID = of("uuid")
    isr: tuple[int, ...] | None = of("int32", None, tag=0)
    leader: int = of("int32", NO_LEADER_CHANGE, tag=1)
    replicas: tuple[int, ...] | None = of("int32", None, tag=2)
    removing_replicas: tuple[int, ...] | None = of("int32", None, tag=3)
    adding_replicas: tuple[int, ...] | None = of("int32", None, tag=4)
    leader_recovery_state: int = of("int8", -1, tag=5)
    eligible_leader_replicas: tuple[int, ...] | None = of("int32", None, tag=6, since=2)
    last_known_elr: tuple[int, ...] | None = of("int32", None, tag=7, since=2)
    directories: tuple[uuid.UUID | None, ...] | None = of("uuid", None, tag=8, since=1)


@frozen
class FenceBrokerRecord(MetadataRecord):
    """A broker was fenced; Kafka writes a BrokerRegistrationChangeRecord since 3.3."""

    __api_key__: ClassVar = 7
    broker_id: int = of("int32")
    broker_epoch: int = of("int64")


@frozen
class UnfenceBrokerRecord(MetadataRecord):
    """A broker was unfenced; Kafka writes a BrokerRegistrationChangeRecord since 3.3."""

    __api_key__: ClassVar = 8
    broker_id: int = of("int32")
    broker_epoch: int = of("int64")


@frozen
class RemoveTopicRecord(MetadataRecord):
    """A topic and its partitions are gone."""

    __api_key__: ClassVar = 9
    topic_id: uuid.UUID = of("uuid")


@frozen
class FeatureLevelRecord(MetadataRecord):
    """A feature is finalised at a level; 0 removes it."""

    __api_key__: ClassVar = 12
    name: str = of("string")
    feature_level: int = of("int16")


@frozen
class ProducerIdsRecord(MetadataRecord):
    """A block of producer ids was given to a broker; `next_producer_id` is the first that was not."""

    __api_key__: ClassVar = 15
    broker_id: int = of("int32")
    broker_epoch: int = of("int64")
    next_producer_id: int = of("int64")


@frozen
class BrokerRegistrationChangeRecord(MetadataRecord):
    """A broker was fenced (1), unfenced (-1), or began its controlled shutdown (1); 0 is no change."""

    __api_key__: ClassVar = 17
    __highest__: ClassVar = 3
    broker_id: int = of("int32")
    broker_epoch: int = of("int64")
    fenced: int = of("int8", 0, tag=0)
    in_controlled_shutdown: int = of("int8", 0, tag=1, since=1)
    log_dirs: tuple[uuid.UUID | None, ...] = of("uuid", (), tag=2, since=2)
    cordoned_log_dirs: tuple[uuid.UUID | None, ...] | None = of("uuid", None, tag=3, since=3)


@frozen
class NoOpRecord(MetadataRecord):
    """Nothing; moves the end of the log. The first controller of a cluster says with one which id the cluster has: in a
    tagged field of our own, which Kafka skips."""

    __api_key__: ClassVar = 20
    cluster_id: str | None = of("string", None, tag=10_000)


@frozen
class ZkMigrationStateRecord(MetadataRecord):
    """How far a cluster had got on its way from ZooKeeper; to Kafka 4 it says nothing any more."""

    __api_key__: ClassVar = 21
    zk_migration_state: int = of("int8")


@frozen
class BeginTransactionRecord(MetadataRecord):
    """The records up to the end of the metadata transaction take effect together (KIP-868)."""

    __api_key__: ClassVar = 23
    name: str | None = of("string", None, tag=0)


@frozen
class EndTransactionRecord(MetadataRecord):
    """The metadata transaction takes effect."""

    __api_key__: ClassVar = 24


@frozen
class AbortTransactionRecord(MetadataRecord):
    """The metadata transaction never happened."""

    __api_key__: ClassVar = 25
    reason: str | None = of("string", None, tag=0)


@frozen
class RegisterControllerRecord(MetadataRecord):
    """A controller has started."""

    __api_key__: ClassVar = 27
    controller_id: int = of("int32")
    incarnation_id: uuid.UUID = of("uuid")
    zk_migration_ready: bool = of("bool", False)
    end_points: tuple[Endpoint, ...] = of("struct")
    features: tuple[FeatureRange, ...] = of("struct")


@frozen
class ClearElrRecord(MetadataRecord):
    """The eligible leader replicas of one topic, or of all (empty name), are forgotten."""

    __api_key__: ClassVar = 28
    topic_name: str = of("string")


@frozen
class UnregisterControllerRecord(MetadataRecord):
    """A controller is gone for good (KIP-1155)."""

    __api_key__: ClassVar = 29
    controller_id: int = of("int32")


RECORD_TYPES: Final[Mapping[int, type[MetadataRecord]]] = {
    cls.__api_key__: cls
    for cls in (
        RegisterBrokerRecord,
        UnregisterBrokerRecord,
        TopicRecord,
        PartitionRecord,
        ConfigRecord,
        PartitionChangeRecord,
        FenceBrokerRecord,
        UnfenceBrokerRecord,
        RemoveTopicRecord,
        DelegationTokenRecord,
        UserScramCredentialRecord,
        FeatureLevelRecord,
        ClientQuotaRecord,
        ProducerIdsRecord,
        BrokerRegistrationChangeRecord,
        AccessControlEntryRecord,
        RemoveAccessControlEntryRecord,
        NoOpRecord,
        ZkMigrationStateRecord,
        RemoveUserScramCredentialRecord,
        BeginTransactionRecord,
        EndTransactionRecord,
        AbortTransactionRecord,
        RemoveDelegationTokenRecord,
        RegisterControllerRecord,
        ClearElrRecord,
        UnregisterControllerRecord,
    )
}

_VERSIONS: Final[Mapping[type[MetadataRecord], tuple[tuple[int, int], ...]]] = {
    RegisterBrokerRecord: ((30, 4), (17, 3), (8, 2), (0, 1)),
    PartitionRecord: ((23, 2), (17, 1), (0, 0)),
    PartitionChangeRecord: ((23, 2), (17, 1), (0, 0)),
    BrokerRegistrationChangeRecord: ((30, 3), (17, 2), (0, 1)),
}
"""From which metadata.version on a record is written in which version, the newest first; others have one version.
Source: MetadataVersion of Apache Kafka 4.4.0, asked."""


def versionof(record: MetadataRecord, metadata_version: int = METADATA_VERSION) -> int:
    """The version that a record is written in. What a cluster at that level does not know is left out."""
    levels = _VERSIONS.get(type(record), ())
    version = next((version for level, version in levels if metadata_version >= level), 0)
    if not isinstance(record, BrokerRegistrationChangeRecord):
        return version
    # the lowest that holds what it says
    needed = (
        3
        if record.cordoned_log_dirs is not None
        else 2
        if record.log_dirs
        else int(bool(record.in_controlled_shutdown))
    )
    return min(version, needed)


def encode_record(record: MetadataRecord, metadata_version: int = METADATA_VERSION) -> bytes:
    """Return the value that this record has in the log of a cluster at that level."""
    cls, version = type(record), versionof(record, metadata_version)
    return version_codec(cls, version).encode(record, bytes((_FRAME_VERSION, cls.__api_key__, version)))


def decode_record(value: bytes) -> MetadataRecord:
    """Return the record in a value of the log. Raises MalformedRecord (also for a kind or version unknown here)."""
    if len(value) < 3 or value[0] != _FRAME_VERSION or max(value[1], value[2]) > 0x7F:
        raise MalformedRecord(f"no metadata record: frame {value[:3].hex()!r}, expected version {_FRAME_VERSION}")
    cls = RECORD_TYPES.get(value[1])
    if cls is None:
        raise MalformedRecord(f"metadata record of unknown kind {value[1]}: a later version of Kafka wrote it")
    if value[2] > cls.__highest__:
        raise MalformedRecord(f"{cls.__name__} version {value[2]} is above {cls.__highest__}")
    record: MetadataRecord
    try:
        record, size = version_codec(cls, value[2]).decode_at(value, 3)
    except MalformedMessage as error:
        raise MalformedRecord(f"{cls.__name__} version {value[2]}: {error}") from error
    if size != len(value) - 3:
        raise MalformedRecord(f"{cls.__name__} version {value[2]} takes {size} of {len(value) - 3} bytes")
    return record
