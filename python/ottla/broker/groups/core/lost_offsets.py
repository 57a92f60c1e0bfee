"""Committed offsets beyond the point at which an unsynced log lost its end. See docs/decisions/stored-pointers.md."""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace

from ottla.broker.coordinator.core.shard import Outcome
from ottla.broker.groups.core import records
from ottla.broker.groups.core.offset_store import OffsetStore, TopicPartition
from ottla.broker.groups.core.records import OffsetCommitValue
from ottla.broker.metadata.core.image import MetadataImage
from ottla.broker.metadata.core.loss_points import LossPoint, loss_points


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


def lower_lost(store: OffsetStore, image: MetadataImage, wall_ms: int) -> tuple[Outcome, list[Lowered]]:
    """Rewrite the offsets that `within_log` lowers, so that they no longer depend on the points or on a clock."""
    written, found = [], []
    for group_id in sorted(store.group_ids()):
        for at, value in store.items(group_id):
            if not _points(image, at, value):
                continue
            # A host without a battery for its clock starts in the past. Its earlier commits then seem to be to come.
            dated = replace(value, commit_timestamp_ms=0) if value.commit_timestamp_ms > wall_ms else value
            offset = within_log(image, at, dated).offset
            # A new record would take precedence over the offset of an open transaction.
            if offset < value.offset and not store.is_pending(group_id, *at):
                lowered = replace(value, offset=offset, leader_epoch=-1, commit_timestamp_ms=wall_ms)
                written.append(records.offset_commit(group_id, *at, lowered))
                found.append(Lowered(*at, range(offset, value.offset), group_id))
    return (Outcome().write_each(written) if written else Outcome()), found
