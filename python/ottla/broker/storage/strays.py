"""Stray partitions: directories of partitions that are not in the metadata.

They remain if a crash interrupts a topic's deletion, or if the topic is deleted while their broker or disk is offline,
and would conflict with a new topic of the same name. As in Kafka, they are renamed rather than deleted, because the
disk may have been installed in the wrong host.
"""

from __future__ import annotations

import contextlib
import os
import uuid
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import trio

from ottla._common.topics import METADATA_TOPIC
from ottla.broker.metadata.core.image import BrokerRegistration, TopicImage
from ottla.broker.observability.event_log import EventLog
from ottla.broker.storage.data_dirs import InvalidDataDirectory
from ottla.broker.storage.partition_inventory import PartitionInventory
from ottla.broker.threads import in_thread

if TYPE_CHECKING:
    from ottla._native import DataPlane

log = EventLog("logs")

Find = Callable[[str], TopicImage | None]
COUNT_INTERVAL_S: Final = 60.0


class StrayCounts:
    """The number and size of the stray directories, which stay until an operator removes them."""

    def __init__(self, log_dirs: Sequence[str]) -> None:
        self.by_log_dir = dict.fromkeys(log_dirs, (0, 0))
        """(directories, bytes) by path."""

    def count(self, log_dir: str) -> None:
        """Update one directory's figures, and warn if there are more strays. Blocking. An error keeps the old ones."""
        with contextlib.suppress(OSError):
            with os.scandir(log_dir) as entries:  # glob is slow
                strays = [Path(e) for e in entries if e.name.endswith("-stray") and e.is_dir(follow_symlinks=False)]
            size_bytes = sum(file.stat().st_size for stray in strays for file in stray.glob("*"))
            if len(strays) > self.by_log_dir[log_dir][0]:
                remedy = "delete the directories *-stray if their records are not needed"
                log.warning("stray_partitions", log_dir=log_dir, count=len(strays), bytes=size_bytes, remedy=remedy)
            self.by_log_dir[log_dir] = len(strays), size_bytes

    def count_all(self) -> None:
        for log_dir in self.by_log_dir:
            self.count(log_dir)

    async def run(self, log_dir: str) -> None:
        """Recount a directory periodically, until cancelled."""
        while True:
            await trio.sleep(COUNT_INTERVAL_S)
            await in_thread(partial(self.count, log_dir))


def check_owner(
    directory_ids: Mapping[str, uuid.UUID], node_id: int, brokers: Mapping[int, BrokerRegistration]
) -> None:
    """Raise `InvalidDataDirectory` if a log directory is registered to another broker.

    `meta.properties` has no checksum. Under a wrong node id, `rename_strays` would delete every partition.
    """
    for broker_id, broker in brokers.items():
        for path, directory_id in directory_ids.items():
            if broker_id != node_id and directory_id in broker.log_dirs:
                raise InvalidDataDirectory(
                    f"{path} belongs to broker {broker_id}, but its meta.properties says node.id={node_id}: "
                    "correct that file, or use an empty directory for a new broker"
                )


def rename_strays(
    plane: DataPlane, find: Find, inventory: PartitionInventory, node_id: int, *, newly_added: Collection[str] = ()
) -> None:
    """Rename the partition directories that match no topic from `find`. Blocking; call it before serving.

    Replicas that were reassigned to other brokers while this one was down are deleted.

    Args:
        newly_added: The log directories that the previous run did not have. If a partition in one of them is also in
            another directory, it was created again there while its disk was away, and the old copy is a stray.

    Raises:
        InvalidDataDirectory: A partition exists in two directories, and neither is known to be obsolete.
        OSError: A directory cannot be renamed or deleted.
    """
    holders: dict[tuple[str, int], str] = {}
    for log_dir, info in sorted(enumerate(plane.log_dirs()), key=lambda each: str(each[1]["path"]) in newly_added):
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
                if str(path) in newly_added and str(other) not in newly_added:
                    _rename_stray(plane, log_dir, name, index)
                    continue
                problem = f"{name}-{index} is in two log directories, {other} and {path}: remove one of them"
                raise InvalidDataDirectory(problem)
            else:
                holders[name, index] = path


def rename_conflicting_partition(plane: DataPlane, topic: str, partition: int, *, is_alone: bool = False) -> None:
    """Rename the directory of an earlier topic of this name. Blocking. May raise `OSError`.

    If it had taken the place of this topic's log, that log then opens as corrupt, so that no other replica truncates to
    match it. A sole replica (`is_alone`) has nothing to wait for, and starts empty.
    """
    for log_dir, info in enumerate(plane.log_dirs()):
        if (topic, partition) in info["partitions"]:
            _rename_stray(plane, log_dir, topic, partition)
            if is_alone:
                plane.discard_partition(log_dir, topic, partition)


def _rename_stray(plane: DataPlane, log_dir: int, topic: str, partition: int) -> None:
    path = plane.set_partition_aside(log_dir, topic, partition)
    log.warning("stray_partition_renamed", topic=topic, partition=partition, directory=str(path))
