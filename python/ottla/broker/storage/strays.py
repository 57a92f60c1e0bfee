"""Stray partitions: directories of partitions that are not in the metadata.

They remain if a crash interrupts a topic's deletion, or if the topic is deleted while their disk is offline, and would
conflict with a new topic of the same name. As in Kafka, they are renamed rather than deleted, because the disk may have
been installed in the wrong host.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from ottla._common.topics import METADATA_TOPIC
from ottla.broker.metadata.core.image import TopicImage
from ottla.broker.observability.event_log import EventLog
from ottla.broker.storage.data_dirs import InvalidDataDirectory
from ottla.broker.storage.partition_inventory import PartitionInventory

if TYPE_CHECKING:
    from ottla._native import DataPlane

log = EventLog("logs")

Find = Callable[[str], TopicImage | None]


def rename_strays(plane: DataPlane, find: Find, inventory: PartitionInventory, node_id: int) -> None:
    """Rename the partition directories that match no topic from `find`. Blocking; call it before serving.

    Replicas that were reassigned to other brokers while this one was down are deleted.

    Raises:
        InvalidDataDirectory: A partition exists in two directories.
        OSError: A directory cannot be renamed or deleted.
    """
    holders: dict[tuple[str, int], str] = {}
    for log_dir, info in enumerate(plane.log_dirs()):
        for name, index in info["partitions"]:
            if name == METADATA_TOPIC:
                continue  # the quorum's own log, which the metadata does not list
            topic = find(name)
            path = info["path"]
            if (
                topic is None
                or index not in topic.partitions
                or not inventory.is_of(topic.topic_id.bytes, path, name, index)
            ):
                _rename_stray(plane, log_dir, name, index)
            elif node_id not in topic.partitions[index].replicas:
                log.info("reassigned_partition_deleted", topic=name, partition=index)
                plane.discard_partition(log_dir, name, index)
            elif other := holders.get((name, index)):
                problem = f"{name}-{index} is in two log directories, {other} and {path}: remove one of them"
                raise InvalidDataDirectory(problem)
            else:
                holders[name, index] = path


def rename_conflicting_partition(plane: DataPlane, topic: str, partition: int) -> None:
    """Rename the directory of an earlier topic of this name. Blocking. May raise `OSError`."""
    for log_dir, info in enumerate(plane.log_dirs()):
        if (topic, partition) in info["partitions"]:
            _rename_stray(plane, log_dir, topic, partition)


def _rename_stray(plane: DataPlane, log_dir: int, topic: str, partition: int) -> None:
    path = plane.set_partition_aside(log_dir, topic, partition)
    log.warning("stray_partition_renamed", topic=topic, partition=partition, directory=str(path))
