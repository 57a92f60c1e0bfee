"""The metrics of read-only copies. Each broker reports the partitions that it leads."""

from __future__ import annotations

from ottla._common.mirrors import known_lag
from ottla.broker.config import ResourceType
from ottla.broker.config.mirror import is_read_only
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.metadata.core.mirrors import progress_of
from ottla.broker.observability.metrics import Family


def mirror_families(image: MetadataImage, node_id: int, wall_ms: int) -> list[Family]:
    """Return the metrics of copies. A lag without a recent report has no sample, so it cannot be taken for 0."""
    lag = Family("ottla_mirror_lag_offsets", "gauge", "Offsets of the source that a read-only partition lacks.")
    age = Family("ottla_mirror_report_age_seconds", "gauge", "Time since `ottla migrate` last heard from the source.")
    stalled = 0
    for topic in image.topics.values():
        if not is_read_only(image.config(ResourceType.TOPIC, topic.name)):
            continue
        for index in (index for index, partition in topic.partitions.items() if partition.leader == node_id):
            labels = {"topic": topic.name, "partition": str(index)}
            end_offset, copied_offset, reported_ms, error = progress_of(image.configs, topic.topic_id, index)
            if (offsets := known_lag(end_offset, copied_offset, reported_ms, wall_ms)) is not None:
                lag.add(offsets, labels)
            if reported_ms >= 0:
                age.add(max(wall_ms - reported_ms, 0) / 1000, labels)
            stalled += offsets is None or bool(error)
    about = "Read-only partitions led here whose copy has an error, or no recent report."
    total = Family("ottla_mirror_stalled_partitions", "gauge", about).add(stalled)
    return [lag, age, total]
