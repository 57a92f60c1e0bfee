"""Committed offsets in a restored cluster, whose consumers may have read records that were lost.

The restored log reaches their offsets again, with other records. A group that committed such a position would skip
those, so it is lowered to the offset at which the histories part. See docs/decisions/histories.md.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeVar

from msgspec.structs import replace

from ottla._protocol.messages.offset_commit import OffsetCommitRequestPartition
from ottla._protocol.messages.offset_fetch import OffsetFetchResponsePartitions, OffsetFetchResponseTopics
from ottla._protocol.messages.txn_offset_commit import TxnOffsetCommitRequestPartition
from ottla.broker.metadata.core.history import FORK, fork_points
from ottla.broker.metadata.core.image import MetadataImage, TopicImage
from ottla.broker.metadata.core.loss_points import loss_points
from ottla.broker.observability.event_log import EventLog

log = EventLog("groups")

Commit = TypeVar("Commit", OffsetCommitRequestPartition, TxnOffsetCommitRequestPartition)

RECENT_MS: Final = 24 * 3600 * 1000
"""For this long, a position beyond the end of a log is taken to be from before the restore even without an epoch."""


def is_recent(image: MetadataImage, wall_ms: int) -> bool:
    return wall_ms < int(image.configs.get(FORK, {}).get("time.ms", "0")) + RECENT_MS


def within_shared_past(
    image: MetadataImage,
    group_id: str,
    topic: TopicImage,
    commit: Commit,
    log_end_offset: Callable[[TopicImage, int], int | None] | None = None,
) -> Commit:
    """Return a commit, or its replacement if its position is from a history that a restore has ended.

    Args:
        log_end_offset: Decides for a commit without a leader epoch. It returns None unless this broker is the leader.
    """
    index, epoch, offset = commit.partition_index, commit.committed_leader_epoch, commit.committed_offset
    later = [point.offset for point in fork_points(image.configs, topic.topic_id, index) if epoch < point.leader_epoch]
    if not later:
        return commit
    if epoch < 0:
        end_offset = None if log_end_offset is None else log_end_offset(topic, index)
        if end_offset is None or offset <= end_offset:
            return commit
        del later[:-1]
    if offset <= (shared_offset := min(later)):
        return commit
    at = {"group": group_id, "topic": topic.name, "partition": index}
    log.warning("offset_from_before_restore", **at, offset=offset, lowered_to=shared_offset)
    return replace(commit, committed_offset=shared_offset, committed_leader_epoch=-1)


def before_loss(
    image: MetadataImage,
    topic: TopicImage,
    commit: OffsetCommitRequestPartition,
    wall_ms: int,
    log_end_offset: Callable[[TopicImage, int], int | None],
) -> OffsetCommitRequestPartition:
    """Give a commit without a leader epoch one from before a recent loss, if it lies beyond the end of the log.

    Its consumer has outlived a power failure. The coordinator then treats it like any commit that names its history.
    """
    points = loss_points(image.configs, topic.topic_id, commit.partition_index)
    recent = [point for point in points if point.is_recent(wall_ms)]
    if commit.committed_leader_epoch >= 0 or not recent:
        return commit
    end_offset = log_end_offset(topic, commit.partition_index)
    if end_offset is None or commit.committed_offset <= end_offset:
        return commit
    return replace(commit, committed_leader_epoch=recent[-1].leader_epoch - 1)


def without_earlier_epochs(image: MetadataImage, fetched: OffsetFetchResponseTopics) -> OffsetFetchResponseTopics:
    """Remove the leader epochs from before a fork. Sarama repeats the one that it has fetched in every commit."""
    topic_id = image.topic_ids.get(fetched.name)

    def masked(found: OffsetFetchResponsePartitions) -> OffsetFetchResponsePartitions:
        points = [] if topic_id is None else fork_points(image.configs, topic_id, found.partition_index)
        is_earlier = bool(points) and found.committed_leader_epoch < points[-1].leader_epoch
        return replace(found, committed_leader_epoch=-1) if is_earlier else found

    return replace(fetched, partitions=tuple(map(masked, fetched.partitions)))
