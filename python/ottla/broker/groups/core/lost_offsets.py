"""Committed offsets beyond the point at which an unsynced log lost its end. See docs/decisions/stored-pointers.md."""

from __future__ import annotations

from typing import Final, NamedTuple

from msgspec.structs import replace

from ottla.broker.coordinator.core.shard import Outcome
from ottla.broker.groups.core import records
from ottla.broker.groups.core.offset_store import OffsetStore, TopicPartition
from ottla.broker.groups.core.records import OffsetCommitValue
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.metadata.core.loss_points import LossPoint, loss_points

STARTUP_MS: Final = 10 * 60 * 1000
"""The time from a loss point to the loading of the groups, at most."""


class Lowered(NamedTuple):
    """The offsets that a group had passed, and must read again because other records have them now."""

    topic: str
    partition: int
    lost: range
    group_id: str


def _points(image: MetadataImage, at: TopicPartition, value: OffsetCommitValue) -> tuple[LossPoint, ...]:
    topic_id = value.topic_id or image.topic_ids.get(at[0])
    return () if topic_id is None else loss_points(image.configs, topic_id, at[1])


def within_log(image: MetadataImage, at: TopicPartition, value: OffsetCommitValue) -> OffsetCommitValue:
    """Return a committed offset as clients get it: lowered to the first loss since its records were read."""
    for point in _points(image, at, value):
        if value.offset > point.offset and point.follows(value.leader_epoch, value.commit_timestamp_ms):
            value = replace(value, offset=point.offset, leader_epoch=-1)
        elif point.is_likely and 0 <= value.leader_epoch < point.leader_epoch:
            value = replace(value, leader_epoch=-1)  # Sarama would repeat it with every later offset
    return value


def precedes_despite_clock(value: OffsetCommitValue, point: LossPoint, wall_ms: int) -> bool:
    """Return whether a commit that is dated in the future was made before a point.

    A host without a battery for its clock starts in the past, so its earlier commits seem to be still to come. That
    says nothing about older points, after which the group may have read for weeks.
    """
    is_just_recorded = abs(wall_ms - point.time_ms) < STARTUP_MS
    return is_just_recorded and value.commit_timestamp_ms > wall_ms and value.leader_epoch < point.leader_epoch


def lower_lost(store: OffsetStore, image: MetadataImage, wall_ms: int) -> tuple[Outcome, list[Lowered]]:
    """Rewrite the offsets that `within_log` lowers, so that they no longer depend on the points or on a clock."""
    written, found = [], []
    for group_id in sorted(store.group_ids()):
        for at, value in store.items(group_id):
            if not (points := _points(image, at, value)):
                continue
            offset = within_log(image, at, value).offset
            if precedes_despite_clock(value, points[-1], wall_ms):
                offset = min(offset, points[-1].offset)
            # A new record would take precedence over the offset of an open transaction.
            if offset < value.offset and not store.is_pending(group_id, *at):
                lowered = replace(value, offset=offset, leader_epoch=-1, commit_timestamp_ms=wall_ms)
                written.append(records.offset_commit(group_id, *at, lowered))
                found.append(Lowered(*at, range(offset, value.offset), group_id))
    return (Outcome().write_each(written) if written else Outcome()), found
