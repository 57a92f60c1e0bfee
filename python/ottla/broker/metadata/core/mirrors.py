"""What the metadata holds for `ottla migrate`, as configuration records of resource types that no request can name.

Kafka's tools can read such records, and snapshots and restores carry them. Each partition and each note is a separate
resource, because a change copies all keys of its resource.
"""

from __future__ import annotations

import uuid
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple, TypeAlias

import msgspec

from ottla.broker.metadata.core.image import ConfigResource, TopicImage
from ottla.broker.metadata.core.records import ConfigRecord

Configs: TypeAlias = Mapping[ConfigResource, Mapping[str, str]]

PROGRESS: Final = 101
"""The resource type of a partition's `Progress`, which changes every few seconds."""
EPOCHS: Final = 102
"""The resource type of a partition's source epochs: pairs of an epoch and its start offset."""
NOTES: Final = 103
"""The resource type of the command's notes. The name is the source cluster's id, a slash and the note's key."""
MIRRORS: Final = ConfigResource(104, "mirrors")
"""`PRODUCER_ID_MIN`, `BASE_EPOCH_MIN`, and a key for each source cluster for which producer ids have moved."""
PRODUCER_ID_MIN: Final = "producer.id.min"
"""Producers of a source cluster may have lower ids, so brokers discard those that they have cached."""
BASE_EPOCH_MIN: Final = "base.epoch.min"
"""Above every leader epoch of the deleted copies, whose topic ids may be used again."""
VALUE: Final = "value"


class Progress(NamedTuple):
    """A partition's latest report. See `DescribedMirrorPartition`."""

    source_end_offset: int = -1
    copied_offset: int = -1
    reported_ms: int = -1
    error: str = ""


def partition_resource(kind: int, topic_id: uuid.UUID, index: int) -> ConfigResource:
    return ConfigResource(kind, f"{topic_id.hex}-{index}")


def progress_of(configs: Configs, topic_id: uuid.UUID, index: int) -> Progress:
    stored = configs.get(partition_resource(PROGRESS, topic_id, index))
    return Progress() if stored is None else msgspec.json.decode(stored[VALUE], type=Progress)


def source_epochs_of(configs: Configs, topic_id: uuid.UUID, index: int) -> list[tuple[int, int]]:
    stored = configs.get(partition_resource(EPOCHS, topic_id, index))
    return [] if stored is None else msgspec.json.decode(stored[VALUE], type=list[tuple[int, int]])


def notes_of(configs: Configs, cluster_id: str) -> dict[str, str]:
    prefix = f"{cluster_id}/"
    own = ((name, values) for (kind, name), values in configs.items() if kind == NOTES and name.startswith(prefix))
    return {name.removeprefix(prefix): values[VALUE] for name, values in own}


def producer_id_min(configs: Configs) -> int:
    return int(configs.get(MIRRORS, {}).get(PRODUCER_ID_MIN, 0))


def base_epoch_min(configs: Configs) -> int:
    return int(configs.get(MIRRORS, {}).get(BASE_EPOCH_MIN, 0))


def record_for(resource: ConfigResource, value: str | None, *, name: str = VALUE) -> ConfigRecord:
    return ConfigRecord(resource_type=resource.type, resource_name=resource.name, name=name, value=value)


def removals_for(configs: Configs, topic: TopicImage) -> Iterator[ConfigRecord]:
    """Yield the records that remove what is stored for a topic's partitions."""
    resources = (partition_resource(kind, topic.topic_id, i) for kind in (PROGRESS, EPOCHS) for i in topic.partitions)
    return (record_for(resource, None) for resource in resources if resource in configs)
