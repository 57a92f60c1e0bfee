"""The records of the metadata log (`__cluster_metadata-0`), byte for byte as Apache Kafka writes them.

The value of a log record is a frame: the frame version, the record's API key and its version, each an unsigned varint,
then the fields in the flexible encoding (KIP-482). Each class has the latest layout of its record, and each field
declares the version that introduced it. Records are written in the version that Kafka writes at the cluster's
metadata.version, so that the Kafka release that wrote a log can read it again. A directory id of None is the all-zero
id.

All record types of Apache Kafka 4.4 are supported; some are defined in `held_records`. Keys and layouts follow the
schemas of Apache Kafka 4.4.0. See KIP-631 for their meaning.
"""

import uuid
from collections.abc import Mapping
from functools import cache
from typing import Annotated, ClassVar, Final

from msgspec import Struct

from ottla._native import MessageCodec
from ottla._protocol.codec import record_codec
from ottla._protocol.errors import MalformedMessage
from ottla._protocol.schema import Int8, Int16, Int32, Int64, UInt16, Wire
from ottla.broker.metadata.core.held_records import (
    AccessControlEntryRecord,
    ClientQuotaRecord,
    DelegationTokenRecord,
    RemoveAccessControlEntryRecord,
    RemoveDelegationTokenRecord,
    RemoveUserScramCredentialRecord,
    UserScramCredentialRecord,
)
from ottla.broker.metadata.core.layout import MetadataRecord as MetadataRecord  # noqa: PLC0414  # for who reads records

METADATA_VERSION_FEATURE: Final = "metadata.version"
METADATA_VERSION: Final = 33
"""The level of metadata.version of a new cluster: Kafka's 4.4-IV2."""

_FRAME_VERSION: Final = 1

NO_LEADER: Final = -1
"""The leader id of a leaderless partition."""
NO_LEADER_CHANGE: Final = -2
"""In a PartitionChangeRecord, leaves the leader and the leader epoch unchanged."""

DIRECTORY_MIGRATING: Final = uuid.UUID(int=0)
DIRECTORY_UNASSIGNED: Final = uuid.UUID(int=1)
DIRECTORY_LOST: Final = uuid.UUID(int=2)
"""Reserved ids, which no real directory has."""
DIRECTORY_FAILED: Final = uuid.UUID(int=3)
"""An Ottla extension in Kafka's reserved range: the replica's log is offline, but not known to have lost records."""
DIRECTORY_FULL: Final = uuid.UUID(int=4)
"""Another extension: the replica cannot take writes, because its disk is full or its log could not be created."""
DIRECTORY_CORRUPT: Final = uuid.UUID(int=5)
"""Another extension: the replica's log is online, but some of its records are corrupt or missing."""
DIRECTORIES_UNWRITABLE: Final = (DIRECTORY_LOST, DIRECTORY_FAILED, DIRECTORY_FULL, DIRECTORY_CORRUPT)
"""A replica with one of these may not join the ISR, except as `PartitionRegistration.directories_allow` says."""


class MalformedRecord(Exception):
    """A value in the metadata log that this release cannot decode."""


class Endpoint(Struct, frozen=True, kw_only=True):
    """A listener of a broker or controller. security_protocol: 0 PLAINTEXT, 1 SSL, 2 SASL_PLAINTEXT, 3 SASL_SSL."""

    name: str
    host: str
    port: UInt16
    security_protocol: Int16 = 0


class FeatureRange(Struct, frozen=True, kw_only=True):
    """The levels of one feature that a broker or controller supports."""

    name: str
    min_supported_version: Int16
    max_supported_version: Int16


class RegisterBrokerRecord(MetadataRecord, frozen=True, kw_only=True):
    """The registration of a broker at startup. Its epoch is the offset of this record."""

    __api_key__: ClassVar = 0
    __highest__: ClassVar = 4
    broker_id: Int32
    is_migrating_zk_broker: Annotated[bool, Wire(since=2)] = False
    incarnation_id: uuid.UUID
    broker_epoch: Int64
    end_points: tuple[Endpoint, ...]
    features: tuple[FeatureRange, ...]
    rack: str | None
    fenced: bool = True
    in_controlled_shutdown: Annotated[bool, Wire(since=1)] = False
    log_dirs: Annotated[tuple[uuid.UUID | None, ...], Wire(tag=0, since=3)] = ()
    cordoned_log_dirs: Annotated[tuple[uuid.UUID | None, ...] | None, Wire(tag=1, since=4)] = None


class UnregisterBrokerRecord(MetadataRecord, frozen=True, kw_only=True):
    """The permanent removal of a broker."""

    __api_key__: ClassVar = 1
    broker_id: Int32
    broker_epoch: Int64


class TopicRecord(MetadataRecord, frozen=True, kw_only=True):
    """The creation of a topic. The records of its partitions follow."""

    __api_key__: ClassVar = 2
    name: str
    topic_id: uuid.UUID


class PartitionRecord(MetadataRecord, frozen=True, kw_only=True):
    """The full state of a partition, written at its creation and in snapshots."""

    __api_key__: ClassVar = 3
    __highest__: ClassVar = 2
    partition_id: Int32
    topic_id: uuid.UUID
    replicas: tuple[Int32, ...]
    isr: tuple[Int32, ...]
    removing_replicas: tuple[Int32, ...] = ()
    adding_replicas: tuple[Int32, ...] = ()
    leader: Int32
    leader_epoch: Int32
    partition_epoch: Int32
    directories: Annotated[tuple[uuid.UUID | None, ...], Wire(since=1)] = ()
    leader_recovery_state: Annotated[Int8, Wire(tag=0)] = 0
    eligible_leader_replicas: Annotated[tuple[Int32, ...] | None, Wire(tag=1, since=2)] = None
    last_known_elr: Annotated[tuple[Int32, ...] | None, Wire(tag=2, since=2)] = None


class ConfigRecord(MetadataRecord, frozen=True, kw_only=True):
    """One configuration key of one resource; a null value removes it."""

    __api_key__: ClassVar = 4
    resource_type: Int8
    resource_name: str
    name: str
    value: str | None


class PartitionChangeRecord(MetadataRecord, frozen=True, kw_only=True):
    """A change to a partition. Setting `leader` bumps the leader epoch, even if the broker is the same."""

    __api_key__: ClassVar = 5
    __highest__: ClassVar = 2
    partition_id: Int32
    topic_id: uuid.UUID
    isr: Annotated[tuple[Int32, ...] | None, Wire(tag=0)] = None
    leader: Annotated[Int32, Wire(tag=1)] = NO_LEADER_CHANGE
    replicas: Annotated[tuple[Int32, ...] | None, Wire(tag=2)] = None
    removing_replicas: Annotated[tuple[Int32, ...] | None, Wire(tag=3)] = None
    adding_replicas: Annotated[tuple[Int32, ...] | None, Wire(tag=4)] = None
    leader_recovery_state: Annotated[Int8, Wire(tag=5)] = -1
    eligible_leader_replicas: Annotated[tuple[Int32, ...] | None, Wire(tag=6, since=2)] = None
    last_known_elr: Annotated[tuple[Int32, ...] | None, Wire(tag=7, since=2)] = None
    directories: Annotated[tuple[uuid.UUID | None, ...] | None, Wire(tag=8, since=1)] = None


class FenceBrokerRecord(MetadataRecord, frozen=True, kw_only=True):
    """The fencing of a broker. Since 3.3, Kafka writes a BrokerRegistrationChangeRecord instead."""

    __api_key__: ClassVar = 7
    broker_id: Int32
    broker_epoch: Int64


class UnfenceBrokerRecord(MetadataRecord, frozen=True, kw_only=True):
    """The unfencing of a broker. Since 3.3, Kafka writes a BrokerRegistrationChangeRecord instead."""

    __api_key__: ClassVar = 8
    broker_id: Int32
    broker_epoch: Int64


class RemoveTopicRecord(MetadataRecord, frozen=True, kw_only=True):
    """The deletion of a topic and its partitions."""

    __api_key__: ClassVar = 9
    topic_id: uuid.UUID


class FeatureLevelRecord(MetadataRecord, frozen=True, kw_only=True):
    """The finalized level of a feature. Level 0 removes the feature."""

    __api_key__: ClassVar = 12
    name: str
    feature_level: Int16


class ProducerIdsRecord(MetadataRecord, frozen=True, kw_only=True):
    """The allocation of a block of producer ids to a broker. `next_producer_id` is the first unallocated id."""

    __api_key__: ClassVar = 15
    broker_id: Int32
    broker_epoch: Int64
    next_producer_id: Int64


class BrokerRegistrationChangeRecord(MetadataRecord, frozen=True, kw_only=True):
    """A change to a broker's registration.

    `fenced` is 1 to fence and -1 to unfence. `in_controlled_shutdown` is 1 to begin a controlled shutdown. 0 means no
    change.
    """

    __api_key__: ClassVar = 17
    __highest__: ClassVar = 3
    broker_id: Int32
    broker_epoch: Int64
    fenced: Annotated[Int8, Wire(tag=0)] = 0
    in_controlled_shutdown: Annotated[Int8, Wire(tag=1, since=1)] = 0
    log_dirs: Annotated[tuple[uuid.UUID | None, ...], Wire(tag=2, since=2)] = ()
    cordoned_log_dirs: Annotated[tuple[uuid.UUID | None, ...] | None, Wire(tag=3, since=3)] = None


class NoOpRecord(MetadataRecord, frozen=True, kw_only=True):
    """A record that only advances the end of the log.

    The first controller of a cluster also uses one to record the cluster id, in a custom tagged field that Kafka skips.
    """

    __api_key__: ClassVar = 20
    cluster_id: Annotated[str | None, Wire(tag=10000)] = None


class ZkMigrationStateRecord(MetadataRecord, frozen=True, kw_only=True):
    """The state of a migration from ZooKeeper. Kafka 4 ignores it."""

    __api_key__: ClassVar = 21
    zk_migration_state: Int8


class BeginTransactionRecord(MetadataRecord, frozen=True, kw_only=True):
    """The start of a metadata transaction, whose records take effect atomically (KIP-868)."""

    __api_key__: ClassVar = 23
    name: Annotated[str | None, Wire(tag=0)] = None


class EndTransactionRecord(MetadataRecord, frozen=True, kw_only=True):
    """The commit of a metadata transaction."""

    __api_key__: ClassVar = 24


class AbortTransactionRecord(MetadataRecord, frozen=True, kw_only=True):
    """The abort of a metadata transaction, which discards its records."""

    __api_key__: ClassVar = 25
    reason: Annotated[str | None, Wire(tag=0)] = None


class RegisterControllerRecord(MetadataRecord, frozen=True, kw_only=True):
    """The registration of a controller at startup."""

    __api_key__: ClassVar = 27
    controller_id: Int32
    incarnation_id: uuid.UUID
    zk_migration_ready: bool = False
    end_points: tuple[Endpoint, ...]
    features: tuple[FeatureRange, ...]


class ClearElrRecord(MetadataRecord, frozen=True, kw_only=True):
    """A record that clears the eligible leader replicas of one topic, or of all topics if the name is empty."""

    __api_key__: ClassVar = 28
    topic_name: str


class UnregisterControllerRecord(MetadataRecord, frozen=True, kw_only=True):
    """The permanent removal of a controller (KIP-1155)."""

    __api_key__: ClassVar = 29
    controller_id: Int32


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
"""Pairs of (lowest metadata.version, record version), newest first. Other record types have only one version.
The values were obtained from MetadataVersion of Apache Kafka 4.4.0.
"""


@cache
def _highest_version(cls: type[MetadataRecord], metadata_version: int) -> int:
    return next((version for level, version in _VERSIONS.get(cls, ()) if metadata_version >= level), 0)


def versionof(record: MetadataRecord, metadata_version: int = METADATA_VERSION) -> int:
    """Return the version to write a record in. Fields that are unknown at this metadata.version are omitted."""
    version = _highest_version(type(record), metadata_version)
    if type(record) is not BrokerRegistrationChangeRecord:
        return version
    # Use the lowest version that can represent the record.
    needed = (
        3
        if record.cordoned_log_dirs is not None
        else 2
        if record.log_dirs
        else int(bool(record.in_controlled_shutdown))
    )
    return min(version, needed)


def encode_record(record: MetadataRecord, metadata_version: int = METADATA_VERSION) -> bytes:
    """Encode a record as a log value for a cluster at this metadata.version."""
    codec, frame = _writer(type(record), versionof(record, metadata_version))
    return codec.encode(record, frame)


@cache
def _writer(cls: type[MetadataRecord], version: int) -> tuple[MessageCodec, bytes]:
    return record_codec(cls, version, True), bytes((_FRAME_VERSION, cls.__api_key__, version))


def decode_record(value: bytes) -> MetadataRecord:
    """Decode a value of the metadata log.

    Raises:
        MalformedRecord: The value is invalid, or has an unknown record type or version.
    """
    codec, what = _reader(value[:3])
    record: MetadataRecord
    try:
        record, size = codec.decode_at(value, 3)
    except MalformedMessage as error:
        raise MalformedRecord(f"{what}: {error}") from error
    if size != len(value) - 3:
        raise MalformedRecord(f"{what} takes {size} of {len(value) - 3} bytes")
    return record


@cache
def _reader(frame: bytes) -> tuple[MessageCodec, str]:
    """Return the codec and the name of the record that starts with these three bytes, or raise `MalformedRecord`."""
    if len(frame) < 3 or frame[0] != _FRAME_VERSION or max(frame[1], frame[2]) > 0x7F:
        raise MalformedRecord(f"not a metadata record: frame {frame.hex()!r}, expected version {_FRAME_VERSION}")
    cls = RECORD_TYPES.get(frame[1])
    if cls is None:
        raise MalformedRecord(f"metadata record of unknown kind {frame[1]}: a later version of Kafka wrote it")
    if frame[2] > cls.__highest__:
        raise MalformedRecord(f"{cls.__name__} version {frame[2]} is above {cls.__highest__}")
    return record_codec(cls, frame[2], True), f"{cls.__name__} version {frame[2]}"
