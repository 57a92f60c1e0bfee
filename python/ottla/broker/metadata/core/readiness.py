"""Whether a broker has caught up, so that another one may stop."""

from __future__ import annotations

from ottla.broker.metadata.core.image import MetadataImage, PartitionRegistration
from ottla.broker.metadata.core.records import DIRECTORIES_UNWRITABLE


def lagging_replicas(image: MetadataImage, broker_id: int) -> int:
    """Count the broker's replicas that are out of the ISR, and that will join it without any other node or operator.

    That leaves out partitions without a live leader, which in a cold start may wait for a node that starts later, and
    replicas on a failed or full disk. It also leaves out replicas that a reassignment adds: no write depends on them.
    """

    def is_lagging(partition: PartitionRegistration) -> bool:
        return (
            broker_id not in partition.adding_replicas
            and image.is_online(partition, partition.leader)
            and image.is_online(partition, broker_id)
            and partition.directory_of(broker_id) not in DIRECTORIES_UNWRITABLE
        )

    return sum(
        is_lagging(partition)
        for topic in image.topics.values()
        for partition in topic.partitions.values()
        if broker_id in partition.replicas and broker_id not in partition.isr
    )
