"""Watches the corrupt ranges of this broker's logs: logs them, notifies other parts, and applies an accepted loss."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

import trio

from ottla.broker.clock import wall_ms
from ottla.broker.config import ResourceType
from ottla.broker.config.lost_offsets import ACCEPT_LOST_OFFSETS, accepted_offsets
from ottla.broker.observability.event_log import EventLog
from ottla.broker.threads import in_thread
from ottla.errors import KafkaError

if TYPE_CHECKING:
    from ottla._native import CorruptRange, DataPlane, Partition
    from ottla.broker.metadata.runtime import MetadataPublisher

log = EventLog("logs")


class CorruptionWatch:
    def __init__(self, plane: DataPlane, metadata: MetadataPublisher) -> None:
        self.on_changed: list[Callable[[str, int], None]] = []
        """Each is called with the topic and index of a partition whose corrupt ranges have changed."""
        self._plane = plane
        self._metadata = metadata
        self._known: dict[tuple[str, int], list[CorruptRange]] = {}
        self._accepting: set[tuple[str, int]] = set()

    def check(self, nursery: trio.Nursery) -> None:
        """Act on what has changed since the last call. The cost follows the number of corrupt partitions."""
        for at in sorted({*self._plane.corrupt_partitions(), *self._known}):
            partition = self._plane.partition(*at)
            ranges = [] if partition is None else partition.corrupt_ranges()
            before = self._known.pop(at, [])
            if ranges:
                self._known[at] = ranges
            if ranges != before:
                _log_new(*at, ranges, before)
                for on_changed in self.on_changed:
                    on_changed(*at)
            if partition is not None and at not in self._accepting and (lost := self._accepted(*at, ranges)):
                self._accepting.add(at)
                nursery.start_soon(self._accept, partition, lost)

    def _accepted(self, topic: str, index: int, ranges: list[CorruptRange]) -> range | None:
        """Return the first corrupt offsets whose loss the operator has accepted."""
        for accepted in accepted_offsets(self._metadata.image.config(ResourceType.TOPIC, topic), index):
            for corrupt in ranges:
                if lost := range(max(accepted.start, corrupt.first_offset), min(accepted.stop, corrupt.end_offset)):
                    return lost
        return None

    async def _accept(self, partition: Partition, lost: range) -> None:
        topic, index = partition.topic, partition.partition
        offsets = f"{lost.start}-{lost.stop - 1}"
        try:
            if await in_thread(partial(partition.fill, lost.start, lost.stop, b"", wall_ms=wall_ms())):
                log.warning("loss_accepted", topic=topic, partition=index, offsets=offsets)
        except (KafkaError, OSError) as error:
            log.error("loss_not_accepted", topic=topic, partition=index, offsets=offsets, reason=str(error))
        finally:
            self._accepting.remove((topic, index))


def _log_new(topic: str, index: int, ranges: list[CorruptRange], before: list[CorruptRange]) -> None:
    for new in ranges:
        if any(old.first_offset <= new.first_offset and new.end_offset <= old.end_offset for old in before):
            continue
        offsets = f"{new.first_offset}-{new.end_offset - 1}"
        remedy = f"if no replica has them, set {ACCEPT_LOST_OFFSETS}={index}:{offsets} on the topic to let readers pass"
        log.error("records_corrupt", topic=topic, partition=index, offsets=offsets, reason=new.reason, remedy=remedy)
