"""Passes replication throttles and broker racks from the metadata to the data plane."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from ottla.broker.config import ResourceType
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.observability.event_log import EventLog

if TYPE_CHECKING:
    from ottla._native import DataPlane
    from ottla.broker.metadata.runtime import Published

log = EventLog("replication")

_MIN_ISR: Final = "min.insync.replicas"
RACK_AWARE_SELECTOR: Final = "org.apache.kafka.common.replica.RackAwareReplicaSelector"
_THROTTLES: Final = (
    (True, "leader.replication.throttled.rate", "leader.replication.throttled.replicas"),
    (False, "follower.replication.throttled.rate", "follower.replication.throttled.replicas"),
)


def configure_replication(plane: DataPlane, node_id: int, published: Published) -> None:
    """Apply what one publication changed."""
    image, delta, config = published.image, published.delta, published.config
    if delta.changed_brokers and config.text("replica.selector.class") == RACK_AWARE_SELECTOR:
        plane.set_racks({i: broker.rack for i, broker in image.brokers.items() if broker.rack and broker.is_live})
    if node_id in delta.changed_brokers and published.is_registered and image.brokers[node_id].is_live:
        given, effective = config.static.get(_MIN_ISR, "").strip(), config.text(_MIN_ISR)
        if given and given != effective:
            remedy = f"this setting is cluster-wide: ottla configs set broker '' {_MIN_ISR}={given}"
            log.warning("configuration_overridden", key=_MIN_ISR, given=given, effective=effective, remedy=remedy)
    for is_leader, rate_key, replicas_key in _THROTTLES:
        rate = config.throttle(rate_key)
        replicas = [] if rate is None else list(throttled_replicas(image, replicas_key, node_id))
        plane.set_throttle(rate or 0, replicas, is_leader=is_leader)


def throttled_replicas(image: MetadataImage, key: str, node_id: int) -> Iterator[tuple[bytes, int]]:
    """Yield topic id and partition of each local replica that topic config `key` lists (`partition:broker` or `*`)."""
    for resource, values in image.configs.items():
        if resource.type == ResourceType.TOPIC and key in values and (topic := image.topic(resource.name)):
            listed = {entry.strip() for entry in values[key].split(",")}
            for index in topic.partitions:
                if "*" in listed or f"{index}:{node_id}" in listed:
                    yield topic.topic_id.bytes, index
