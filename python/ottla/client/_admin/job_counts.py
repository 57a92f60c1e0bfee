"""The unfinished records of a share group, by state."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from typing import TYPE_CHECKING

from ottla._common.topic_partition import TopicPartition
from ottla._protocol.messages.describe_share_group_offsets import (
    DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsRequestGroup,
    DescribeShareGroupOffsetsRequestTopic,
    ShareDeliveries,
)
from ottla._protocol.versions import ApiKey
from ottla.client._results import check

if TYPE_CHECKING:
    from ottla.client._network.network import Network


@dataclass(frozen=True, slots=True, kw_only=True)
class JobCounts:
    """The unfinished records of a share group. Markers and aborted records far ahead of the group count too.

    Attributes:
        waiting: Records that a worker could take now.
        running: Records that workers hold.
        retrying: Records that have failed, and wait for their next attempt.
        dying: Records that are finished with, except that their dead letters are not written yet.
        dead_letter_error: Why writing those fails, or `""`.
        discarded: Records that failed permanently while the group had no dead-letter topic. A new leader counts from 0.
        last_discard_age_ms: The time since the last of those, or `None`.
        oldest_age_ms: The age of the oldest unfinished record, or `None` if there is none.
        is_paused: Whether a partition delivers no new records, because `share.partition.max.record.locks` have been
            started and are not finished.
    """

    waiting: int
    running: int
    retrying: int
    dying: int
    dead_letter_error: str
    discarded: int
    last_discard_age_ms: int | None
    oldest_age_ms: int | None
    is_paused: bool


async def job_counts(network: Network, group_id: str, partitions: Collection[TopicPartition]) -> JobCounts | None:
    """See `GroupsClient.job_counts`."""
    indexes: dict[str, list[int]] = {}
    for topic, index in partitions:
        indexes.setdefault(topic, []).append(index)
    topics = (DescribeShareGroupOffsetsRequestTopic(topic_name=t, partitions=tuple(i)) for t, i in indexes.items())
    group = DescribeShareGroupOffsetsRequestGroup(group_id=group_id, topics=tuple(topics))
    request = DescribeShareGroupOffsetsRequest(groups=(group,), include_deliveries=True)

    async def once() -> list[ShareDeliveries]:
        response = await network.send_to_coordinator(group_id, ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS, request)
        (described,) = response.groups
        if described.error_code.retriable:
            network.invalidate_coordinator(group_id)
        check(described, f"group {group_id!r}")
        found: list[ShareDeliveries] = []
        for topic in described.topics:
            for row in topic.partitions:
                check(row, f"group {group_id!r} in {topic.topic_name}-{row.partition_index}")
                found += row.deliveries
        return found

    found = await network.retrying(once)
    if len(found) < len(partitions):
        return None
    return JobCounts(
        waiting=sum(part.waiting for part in found),
        running=sum(part.acquired for part in found),
        retrying=sum(part.in_backoff for part in found),
        dying=sum(part.awaiting_dead_letter for part in found),
        dead_letter_error=next((part.dead_letter_error for part in found if part.dead_letter_error), ""),
        discarded=sum(part.discarded for part in found),
        last_discard_age_ms=min((p.last_discard_age_ms for p in found if p.last_discard_age_ms >= 0), default=None),
        oldest_age_ms=max((part.oldest_age_ms for part in found if part.oldest_age_ms >= 0), default=None),
        is_paused=any(part.is_paused for part in found),
    )
