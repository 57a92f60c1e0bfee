"""Snapshots of the cluster metadata: batches of Kafka's metadata records."""

from __future__ import annotations

from ottla._native import build_batch, decode_batches
from ottla.broker.config import ResourceType
from ottla.broker.config.bucket import check_stored
from ottla.broker.metadata.core.delta import MetadataDelta
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.metadata.core.mirrors import PROGRESS
from ottla.broker.metadata.core.records import MalformedRecord, decode_record, encode_record


def encode_snapshot(image: MetadataImage, wall_ms: int) -> bytes:
    """Encode an image as one batch, whose checksum then covers all of it."""
    values = (encode_record(record, image.metadata_version) for record in image.records())
    return build_batch([(None, value, wall_ms, ()) for value in values], compression="zstd")


def decode_snapshot(content: bytes | memoryview) -> MetadataImage:
    """Decode the result of `encode_snapshot`. Raises `ValueError` if it is corrupt."""
    batches = decode_batches(bytes(content), expansion_limit_bytes=1 << 30)
    if len(batches) != 1:
        raise ValueError("it is truncated")
    try:
        records = [decode_record(record[3] or b"") for record in batches[0].records]
    except MalformedRecord as error:
        raise ValueError(str(error)) from None
    image = MetadataDelta().replay_all(records).image(offset=-1, epoch=-1)
    for name in image.topic_ids:
        check_stored(image.config(ResourceType.TOPIC, name))
    return image


def restorable_state(image: MetadataImage) -> object:
    """Return a value that changes only with what a restore needs, and not with leaders or brokers."""
    counts = {topic_id: len(topic.partitions) for topic_id, topic in image.topics.items()}
    configs = {resource: values for resource, values in image.configs.items() if resource.type != PROGRESS}
    return counts, configs, image.held, image.features, image.next_producer_id
