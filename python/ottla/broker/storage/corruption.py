"""Watches the corrupt ranges of this broker's logs: logs them, and notifies other parts."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from ottla._common.lost_offsets import ACCEPT_LOST_OFFSETS
from ottla.broker.observability.event_log import EventLog

if TYPE_CHECKING:
    from ottla._native import CorruptRange, DataPlane

log = EventLog("logs")


class CorruptionWatch:
    def __init__(self, plane: DataPlane) -> None:
        self.on_changed: list[Callable[[str, int], None]] = []
        """Each is called with the topic and index of a partition whose corrupt ranges have changed."""
        self._plane = plane
        self._known: dict[tuple[str, int], list[CorruptRange]] = {}

    def check(self) -> None:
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


def _log_new(topic: str, index: int, ranges: list[CorruptRange], before: list[CorruptRange]) -> None:
    for new in ranges:
        if any(old.first_offset <= new.first_offset and new.end_offset <= old.end_offset for old in before):
            continue
        offsets = f"{new.first_offset}-{new.end_offset - 1}"
        remedy = f"if no replica has them, set {ACCEPT_LOST_OFFSETS}={index}:{offsets} on the topic to let readers pass"
        log.error("records_corrupt", topic=topic, partition=index, offsets=offsets, reason=new.reason, remedy=remedy)
