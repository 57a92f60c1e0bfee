"""A position in a partition that is stored outside the cluster, and the rule for resuming at it. Sans-I/O.

See docs/decisions/histories.md.
"""

from __future__ import annotations

import base64
import uuid
from typing import Final, NamedTuple

RESTORE_EPOCH_STEP: Final = 100_000
"""A restore raises each partition's leader epoch by at least this much."""
CLUSTER_REPLACED: Final = "A cluster was restored from its bucket, and has taken it over."
"""What the old cluster's brokers report as the bucket's error."""


class Position(NamedTuple):
    """The next offset to read, with the history that it belongs to. Store all four fields.

    An offset alone is ambiguous: after a restore, an unclean election or the recreation of a topic, it names another
    record.

    Attributes:
        offset: The offset after the last record that was read.
        leader_epoch: The leader epoch of that record, or -1 if unknown (KIP-320).
        topic_id: The topic's id as Kafka's tools print it, or None if unknown (KIP-516).
        cluster_id: The cluster's id, or None if unknown.
    """

    offset: int
    leader_epoch: int = -1
    topic_id: str | None = None
    cluster_id: str | None = None

    def is_in_topic(self, topic_id: str | None) -> bool:
        """Return False if this position is known to belong to another topic."""
        return not self.topic_id or not topic_id or self.topic_id == topic_id

    def contradicts(self, other: Position) -> bool:
        """Return whether two positions in one topic are from different histories. In one log, epochs never decrease."""
        earlier, later = sorted((self[:2], other[:2]))
        return 0 <= later[1] < earlier[1] or (earlier[0] == later[0] and 0 <= earlier[1] < later[1])


class Divergence(NamedTuple):
    """Why a stored position is not in a partition's history.

    Attributes:
        reason: A sentence for the user, without the remedy.
        shared_offset: The offset at which the two histories part. The records before it are the same.
        is_recreated: The topic was deleted and created again in the same cluster, so all its records are new.
    """

    reason: str
    shared_offset: int = 0
    is_recreated: bool = False


def divergence(topic: str, partition: int, stored: Position, end: Position) -> Divergence | None:
    """Compare a stored position with `end`, the position at which the partition's log ends for its leader epoch.

    The offset of `end` is -1 if the log has never had that epoch.
    """
    if not stored.is_in_topic(end.topic_id):
        if stored.cluster_id and end.cluster_id and stored.cluster_id != end.cluster_id:
            return Divergence(f"{topic} was read from the cluster {stored.cluster_id}, and this is {end.cluster_id}")
        ids = f"its id is {end.topic_id}, and the stored offsets refer to {stored.topic_id}"
        return Divergence(f"the topic {topic} was deleted and created again: {ids}", is_recreated=True)
    if stored.offset <= max(end.offset, 0):
        return None
    where = f"at offset {end.offset}" if end.offset >= 0 else f"to before the leader epoch {stored.leader_epoch}"
    reason = f"{topic}-{partition} was read up to offset {stored.offset}, and then its log was truncated or restored"
    return Divergence(f"{reason} {where}", max(end.offset, 0))


def restores_of(leader_epoch: int) -> int:
    """Return a number that grows with each restore of a partition, and with each power failure if it is not synced."""
    return max(leader_epoch, 0) // RESTORE_EPOCH_STEP


def topic_id_text(topic_id: uuid.UUID | None) -> str | None:
    """Return a topic id as Kafka's tools print it. Brokers before Kafka 2.8 have none."""
    return None if topic_id is None else base64.urlsafe_b64encode(topic_id.bytes).decode().rstrip("=")
