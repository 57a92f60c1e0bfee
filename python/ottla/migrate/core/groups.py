"""The offsets that a group gets in the target."""

from __future__ import annotations

from collections.abc import Mapping

from ottla.client import OffsetAndMetadata, TopicPartition


def offsets_to_commit(
    committed: Mapping[TopicPartition, OffsetAndMetadata], copied: Mapping[TopicPartition, int]
) -> dict[TopicPartition, OffsetAndMetadata]:
    """Return a group's offsets in the source for the partitions in `copied`, which has their ends in the target.

    An offset beyond the copy would skip the records that the target gets after a forced promotion. The source's leader
    epochs mean nothing in the target.
    """
    return {
        partition: OffsetAndMetadata(min(at.offset, copied[partition]), -1, at.metadata)
        for partition, at in committed.items()
        if partition in copied
    }
