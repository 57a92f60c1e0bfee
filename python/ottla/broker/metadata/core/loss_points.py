"""Where the logs of unsynced partitions may have lost their ends. See docs/decisions/stored-pointers.md.

New records reuse the offsets from such a point on, so an older position beyond it would skip them. The points are
configuration records of a resource type that no request can name, with one resource per topic.
"""

from __future__ import annotations

import uuid
from collections.abc import Iterator, Mapping, Sequence
from enum import StrEnum
from functools import lru_cache
from typing import Final, TypeAlias

import msgspec
from msgspec import Struct

from ottla.broker.metadata.core.image import ConfigResource
from ottla.broker.metadata.core.records import ConfigRecord

Configs: TypeAlias = Mapping[ConfigResource, Mapping[str, str]]

LOSS_POINTS: Final = 105
"""The resource type. Its name is a topic id, and its keys are partition indexes."""
POINTS_MAX: Final = 8
"""Points kept per partition. A coordinator rewrites its offsets as soon as it sees one, so old ones are not needed."""
RECENT_MS: Final = 24 * 3600 * 1000
"""For this long a loss is reported, and clients may still commit positions from before it."""


class LossCause(StrEnum):
    RESTART = "restart"
    """The broker did not shut down cleanly. That loses nothing, unless its disk was detached meanwhile."""
    POWER_FAILURE = "power failure"
    UNCLEAN_ELECTION = "unclean election"


class LossPoint(Struct, frozen=True, kw_only=True, array_like=True):
    """The first leader epoch and offset after a possible loss, and its time in Unix milliseconds."""

    leader_epoch: int
    offset: int
    time_ms: int
    cause: LossCause

    @property
    def is_likely(self) -> bool:
        return self.cause is not LossCause.RESTART

    def is_recent(self, wall_ms: int) -> bool:
        """Return whether a loss is likely here, and was less than `RECENT_MS` before this time."""
        return self.is_likely and wall_ms < self.time_ms + RECENT_MS

    def follows(self, leader_epoch: int, committed_ms: int) -> bool:
        """Return whether a position with this epoch (or -1), committed at this time, was read before this point."""
        if leader_epoch >= self.leader_epoch:
            return False
        if committed_ms <= self.time_ms:
            return True
        # Some clients commit every offset with one old epoch, so an epoch alone counts only for a while.
        return leader_epoch >= 0 and self.is_recent(committed_ms)


class PartitionLoss(Struct, frozen=True, kw_only=True, array_like=True):
    topic_id: uuid.UUID
    partition: int
    point: LossPoint


class LossPointsRequest(Struct, frozen=True, kw_only=True):
    """A broker's request to the controller to record these points."""

    losses: tuple[PartitionLoss, ...]


class LossPointsResponse(Struct, frozen=True, kw_only=True):
    pass


def has_loss_points(configs: Configs, topic_id: uuid.UUID) -> bool:
    return ConfigResource(LOSS_POINTS, topic_id.hex) in configs


def loss_points(configs: Configs, topic_id: uuid.UUID, index: int) -> tuple[LossPoint, ...]:
    """Return a partition's points, oldest first."""
    of_topic = configs.get(ConfigResource(LOSS_POINTS, topic_id.hex))
    stored = None if of_topic is None else of_topic.get(str(index))
    return () if stored is None else _decoded(stored)


@lru_cache(maxsize=10_000)
def _decoded(stored: str) -> tuple[LossPoint, ...]:
    return msgspec.json.decode(stored, type=tuple[LossPoint, ...])


def record_of(topic_id: uuid.UUID, index: int, points: Sequence[LossPoint]) -> ConfigRecord:
    """Return the record that replaces a partition's points."""
    value = msgspec.json.encode(points[-POINTS_MAX:]).decode() if points else None
    return ConfigRecord(resource_type=LOSS_POINTS, resource_name=topic_id.hex, name=str(index), value=value)


def removals_for(configs: Configs, topic_id: uuid.UUID) -> Iterator[ConfigRecord]:
    """Yield the records that remove the points of a deleted topic."""
    for index in configs.get(ConfigResource(LOSS_POINTS, topic_id.hex), ()):
        yield record_of(topic_id, int(index), ())
