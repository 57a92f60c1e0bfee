"""Accepting the loss of a partition whose replicas are all gone: it starts again, empty, on a live broker."""

from __future__ import annotations

import uuid
from collections.abc import Mapping

from ottla.broker.controller.core.partition_change import RECOVERED, without
from ottla.broker.controller.core.result import Rejected
from ottla.broker.metadata.core.image import BrokerRegistration, PartitionRegistration, TopicImage
from ottla.broker.metadata.core.records import (
    DIRECTORY_FAILED,
    DIRECTORY_LOST,
    DIRECTORY_UNASSIGNED,
    PartitionChangeRecord,
)
from ottla.errors import ErrorCode


def has_online_log(partition: PartitionRegistration, replica: int, live: Mapping[int, BrokerRegistration]) -> bool:
    """Return whether a replica is on a live broker that has its log directory."""
    return replica in live and live[replica].has_directory(partition.directory_of(replica))


def restart_empty(topic: TopicImage, index: int, live: Mapping[int, BrokerRegistration]) -> PartitionChangeRecord:
    """Return the record that makes a live broker the leader of a new, empty log.

    A broker that is a replica is preferred, unless it is marked as lost. Any other broker replaces the first replica.
    The remaining replicas truncate their logs when they return.

    Raises:
        Rejected: ELIGIBLE_LEADERS_NOT_AVAILABLE if no broker can create the log.
    """
    partition = topic.partitions[index]
    # A broker that is still retrying a failed log would keep that log, and not create a new one.
    # That may also be true of a lost one, so it is the last resort.
    own = [r for r in partition.replicas if r in live and partition.directory_of(r) != DIRECTORY_FAILED]
    lost = [r for r in own if partition.directory_of(r) == DIRECTORY_LOST]
    others = sorted(without(live, partition.replicas))
    other = [others[index % len(others)]] if others else []
    leader = next(iter((*without(own, lost), *other, *lost)), None)
    if leader is None:
        text = f"No live broker can create {topic.name}-{index}. Restart its broker without the failed log directory."
        raise Rejected(ErrorCode.ELIGIBLE_LEADERS_NOT_AVAILABLE, text)
    replicas = partition.replicas if leader in partition.replicas else (leader, *partition.replicas[1:])

    def directory_of(replica: int) -> uuid.UUID:
        if replica != leader:
            return partition.directory_of(replica)
        # Assigning any of the broker's directories lets the broker create the log. The broker then reports the
        # directory that it actually chose.
        return next(filter(None, live[leader].log_dirs), DIRECTORY_UNASSIGNED)

    return PartitionChangeRecord(
        partition_id=index,
        topic_id=topic.topic_id,
        leader=leader,
        isr=(leader,),
        replicas=replicas,
        directories=tuple(map(directory_of, replicas)),
        adding_replicas=(),
        removing_replicas=(),
        leader_recovery_state=RECOVERED,
        eligible_leader_replicas=() if partition.eligible_leader_replicas else None,
        last_known_elr=() if partition.last_known_elr else None,
    )
