"""In which log directory each replica is, as the brokers tell it (KIP-858)."""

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
    DIRECTORY_LOST,
    DIRECTORY_MIGRATING,
    DIRECTORY_UNASSIGNED,
    BrokerRegistrationChangeRecord,
    MetadataRecord,
    PartitionChangeRecord,
)
from ottla.errors import ErrorCode, KafkaError


class DirectoryControl:
    """Keeps what brokers say of their directories."""

    def __init__(self, metadata: MetadataDelta, cluster: ClusterControl) -> None:
        self._metadata = metadata
        self._cluster = cluster

    def on_broker_registered(self, broker_id: int, log_dirs: Collection[uuid.UUID | None]) -> list[MetadataRecord]:
        """A broker that comes back without a directory which it had may have in it whatever it has not told of yet.

        Source: KIP-858, DirectoryId.LOST.
        Args: log_dirs: What it has now; the metadata has what it had before.
        """
        known = self._metadata.brokers.get(broker_id)
        if known is None or set(known.log_dirs) <= set(log_dirs):
            return []
        return [
            _assigned(topic.topic_id, index, partition, broker_id, DIRECTORY_LOST)
            for topic in self._metadata.topics.values()
            for index, partition in topic.partitions.items()
            if broker_id in partition.replicas and partition.directory_of(broker_id) == DIRECTORY_UNASSIGNED
        ]

    def change_of_directories(
        self, broker_id: int, offline: Sequence[uuid.UUID | None], cordoned: Sequence[uuid.UUID | None] | None
    ) -> BrokerRegistrationChangeRecord | None:
        """What a heartbeat says of a broker's log directories, if that is news: those that failed since it started, and
        those that shall get no new replicas (KIP-1066)."""
        broker = self._metadata.brokers[broker_id]
        online = tuple(directory for directory in broker.log_dirs if directory not in offline)
        known = set(broker.cordoned_log_dirs or ())
        is_cordoned_anew = cordoned is not None and set(cordoned) != known
        # Of a broker that has lost all of them nothing can be said: an empty list stands for no change.
        has_lost = bool(online) and online != broker.log_dirs
        if not has_lost and not is_cordoned_anew:
            return None
        return BrokerRegistrationChangeRecord(
            broker_id=broker_id,
            broker_epoch=broker.broker_epoch,
            log_dirs=online if has_lost else (),
            cordoned_log_dirs=tuple(cordoned) if is_cordoned_anew and cordoned is not None else None,
        )

    def assign(self, request: AssignReplicasToDirsRequest) -> ControllerResult[AssignReplicasToDirsResponse]:
        """Source: Kafka's ReplicationControlManager.handleAssignReplicasToDirs."""
        try:
            self._cluster.check_broker_epoch(request.broker_id, request.broker_epoch)
        except KafkaError as refused:
            return ControllerResult(response=AssignReplicasToDirsResponse(error_code=refused.code))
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
        """The change, why there is none, or None if it is known already. A null id is the all-zero one."""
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
