"""The metrics of a cluster. Each help text names its counterpart in Kafka."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from ottla.broker.config import TOPIC_KEYS, BrokerConfig, ResourceType, topic_setting
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.observability.metrics import Family

if TYPE_CHECKING:
    from ottla.broker.metadata.runtime import Published

_GAUGES: Final = {
    "leader_partitions": "Partitions that this broker leads (LeaderCount).",
    "under_replicated_partitions": "Partitions led here with a replica out of sync (UnderReplicatedPartitions).",
    "under_min_isr_partitions": "Partitions led here that reject acks=all (UnderMinIsrPartitionCount).",
    "at_min_isr_partitions": "Partitions led here whose ISR is at the minimum size (AtMinIsrPartitionCount).",
    "reassigning_partitions": "Partitions led here that are being reassigned (ReassigningPartitions).",
    "offline_partitions": "Partitions of the cluster without a leader (OfflinePartitionsCount).",
    "preferred_replica_imbalance": "Partitions of the cluster not led by their first replica.",
    "active_brokers": "Unfenced brokers of the cluster (ActiveBrokerCount).",
    "fenced_brokers": "Fenced brokers of the cluster (FencedBrokerCount).",
}
_COUNTERS: Final = {
    "isr_shrinks": "Times that the ISR of a partition led here lost a replica (IsrShrinksPerSec).",
    "isr_expands": "Times that the ISR of a partition led here gained a replica (IsrExpandsPerSec).",
    "leader_elections": "Times that this broker took over the leadership of a partition.",
    "unclean_leader_elections": "Leader elections that may have lost records (UncleanLeaderElectionsPerSec).",
}


def count_changes(counts: Counter[str], node_id: int, published: Published) -> None:
    """Count what a publication changed in the partitions that this broker leads."""
    for topic_id, indexes in published.delta.changed_partitions.items():
        old, new = published.delta.base.topics.get(topic_id), published.image.topics[topic_id]
        if old is None:
            continue
        for (before, after), count in Counter((old.partitions.get(i), new.partitions[i]) for i in indexes).items():
            if before is not None and after.leader == node_id:
                is_elected = before.leader != node_id
                counts["isr_shrinks"] += count * (not set(before.isr) <= set(after.isr))
                counts["isr_expands"] += count * (not set(after.isr) <= set(before.isr))
                counts["leader_elections"] += count * is_elected
                counts["unclean_leader_elections"] += count * (is_elected and after.leader_recovery_state != 0)


def replication_families(
    image: MetadataImage, config: BrokerConfig, node_id: int, counts: Counter[str]
) -> Iterator[Family]:
    """Yield gauges for the current state of the partitions, and the counters from `count_changes`."""
    found = Counter("fenced_brokers" if broker.fenced else "active_brokers" for broker in image.brokers.values())
    for topic in image.topics.values():
        overrides = image.config(ResourceType.TOPIC, topic.name)
        min_isr, _ = topic_setting(TOPIC_KEYS["min.insync.replicas"], overrides, config)
        for partition, count in Counter(topic.partitions.values()).items():  # most partitions are in a few states
            found["offline_partitions"] += count * (not image.is_online(partition, partition.leader))
            found["preferred_replica_imbalance"] += count * (partition.leader != partition.preferred_leader)
            if partition.leader == node_id:
                in_sync, replicas = len(partition.isr), len(partition.replicas)
                found["leader_partitions"] += count
                found["under_replicated_partitions"] += count * (in_sync < replicas - len(partition.adding_replicas))
                found["under_min_isr_partitions"] += count * (in_sync < min(min_isr, replicas))
                found["at_min_isr_partitions"] += count * (in_sync == min(min_isr, replicas))
                found["reassigning_partitions"] += count * bool(
                    partition.adding_replicas or partition.removing_replicas
                )
    yield from (Family(f"ottla_{name}", "gauge", text).add(found[name]) for name, text in _GAUGES.items())
    yield from (Family(f"ottla_{name}_total", "counter", text).add(counts[name]) for name, text in _COUNTERS.items())


def controller_families(image: MetadataImage, node_id: int, leader_id: int) -> Iterator[Family]:
    """Yield the metrics of the quorum. `leader_id` is -1 if no active controller is known."""
    for name, text, value in (
        ("active_controller", "1 on the active controller (ActiveControllerCount).", int(leader_id == node_id)),
        ("controller_id", "The active controller, -1 for none (current-leader).", leader_id),
        ("controller_epoch", "Increases with each controller election (current-epoch).", image.epoch),
    ):
        yield Family(f"ottla_{name}", "gauge", text).add(value)


def image_families(image: MetadataImage) -> Iterator[Family]:
    partitions = sum(len(topic.partitions) for topic in image.topics.values())
    yield Family("ottla_topics", "gauge", "Topics.").add(len(image.topics))
    yield Family("ottla_partitions", "gauge", "Partitions of all topics.").add(partitions)
    yield Family("ottla_metadata_offset", "gauge", "Offset up to which the metadata is applied.").add(image.offset)
