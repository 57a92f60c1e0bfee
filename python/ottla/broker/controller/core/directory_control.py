"""Assignment of replicas to log directories, as reported by the brokers (KIP-858)."""

from __future__ import annotations

import uuid
from collections.abc import Collection, Sequence

from ottla._protocol.messages.assign_replicas_to_dirs import (
    AssignReplicasToDirsRequest,
    AssignReplicasToDirsResponse,
    AssignReplicasToDirsResponseDirectoryData,
    AssignReplicasToDirsResponsePartitionData,
    AssignReplicasToDirsResponseTopicData,
)
from ottla.broker.controller.core.cluster_control import ClusterControl
from ottla.broker.controller.core.result import ControllerResult
from ottla.broker.metadata.core.delta import MetadataDelta
from ottla.broker.metadata.core.image import PartitionRegistration
from ottla.broker.metadata.core.records import (
    DIRECTORY_CORRUPT,
    DIRECTORY_FULL,
    DIRECTORY_LOST,
    DIRECTORY_MIGRATING,
    DIRECTORY_UNASSIGNED,
    BrokerRegistrationChangeRecord,
    MetadataRecord,
    PartitionChangeRecord,
)
from ottla.errors import ErrorCode, KafkaError


class DirectoryControl:
    """Handler of the brokers' log directory reports."""

    def __init__(self, metadata: MetadataDelta, cluster: ClusterControl) -> None:
        self._metadata = metadata
        self._cluster = cluster

    def on_broker_registered(self, broker_id: int, log_dirs: Collection[uuid.UUID | None]) -> list[MetadataRecord]:
        """Mark a broker's unassigned, full and corrupt replicas as lost if it registers without one of its directories.

        Those replicas may have been in the missing directory. See KIP-858 and Kafka's DirectoryId.LOST.

        Args:
            log_dirs: The broker's current directories. The metadata still has the previous ones.
        """
        known = self._metadata.brokers.get(broker_id)
        if known is None or set(known.log_dirs) <= set(log_dirs):
            return []
        return [
            _assigned(topic.topic_id, index, partition, broker_id, DIRECTORY_LOST)
            for topic in self._metadata.topics.values()
            for index, partition in topic.partitions.items()
            if broker_id in partition.replicas
            and partition.directory_of(broker_id) in (DIRECTORY_UNASSIGNED, DIRECTORY_FULL, DIRECTORY_CORRUPT)
        ]

    def change_of_directories(
        self, broker_id: int, offline: Sequence[uuid.UUID | None], cordoned: Sequence[uuid.UUID | None] | None
    ) -> BrokerRegistrationChangeRecord | None:
        """Return the record for newly failed or cordoned (KIP-1066) directories in a heartbeat, or None."""
        broker = self._metadata.brokers[broker_id]
        online = tuple(directory for directory in broker.log_dirs if directory not in offline)
        known = set(broker.cordoned_log_dirs or ())
        cordon_changed = cordoned is not None and set(cordoned) != known
        # The loss of all directories cannot be recorded: an empty list means no change.
        has_lost = bool(online) and online != broker.log_dirs
        if not has_lost and not cordon_changed:
            return None
        return BrokerRegistrationChangeRecord(
            broker_id=broker_id,
            broker_epoch=broker.broker_epoch,
            log_dirs=online if has_lost else (),
            cordoned_log_dirs=tuple(cordoned) if cordon_changed and cordoned is not None else None,
        )

    def assign(self, request: AssignReplicasToDirsRequest) -> ControllerResult[AssignReplicasToDirsResponse]:
        """Handle AssignReplicasToDirs, like Kafka's ReplicationControlManager.handleAssignReplicasToDirs."""
        try:
            self._cluster.check_broker_epoch(request.broker_id, request.broker_epoch)
        except KafkaError as rejected:
            return ControllerResult(response=AssignReplicasToDirsResponse(error_code=rejected.code))
        records: list[MetadataRecord] = []
        directories = []
        for directory in request.directories:
            topics = []
            for topic in directory.topics:
                partitions = []
                for wanted in topic.partitions:
                    index = wanted.partition_index
                    found = self._assign_one(request.broker_id, topic.topic_id, index, directory.id_)
                    error = found if isinstance(found, ErrorCode) else ErrorCode.NONE
                    records += [found] if isinstance(found, PartitionChangeRecord) else []
                    partitions.append(
                        AssignReplicasToDirsResponsePartitionData(partition_index=index, error_code=error)
                    )
                topics.append(
                    AssignReplicasToDirsResponseTopicData(topic_id=topic.topic_id, partitions=tuple(partitions))
                )
            directories.append(AssignReplicasToDirsResponseDirectoryData(id_=directory.id_, topics=tuple(topics)))
        return ControllerResult(response=AssignReplicasToDirsResponse(directories=tuple(directories)), records=records)

    def _assign_one(
        self, broker_id: int, topic_id: uuid.UUID | None, index: int, directory: uuid.UUID | None
    ) -> PartitionChangeRecord | ErrorCode | None:
        """Return the change, an error code, or None if nothing changes. A `directory` of None is the all-zero id."""
        topic = None if topic_id is None else self._metadata.topics.get(topic_id)
        if topic is None:
            return ErrorCode.UNKNOWN_TOPIC_ID
        partition = topic.partitions.get(index)
        if partition is None:
            return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        if broker_id not in partition.replicas:
            return ErrorCode.NOT_LEADER_OR_FOLLOWER
        to = directory or DIRECTORY_MIGRATING
        if partition.directory_of(broker_id) == to:
            return None
        return _assigned(topic.topic_id, index, partition, broker_id, to)


def _assigned(
    topic_id: uuid.UUID, index: int, partition: PartitionRegistration, broker_id: int, directory: uuid.UUID
) -> PartitionChangeRecord:
    directories = {broker: partition.directory_of(broker) for broker in partition.replicas}
    directories[broker_id] = directory
    return PartitionChangeRecord(partition_id=index, topic_id=topic_id, directories=tuple(directories.values()))
