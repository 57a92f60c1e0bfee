"""The next leader, replicas and in-sync replicas of one partition, as a value computation.

Everything that happens to a partition is one change of it: a broker leaves or returns, the leader proposes an ISR, an
administrator moves replicas or asks for an election. `change_partition` completes a reassignment whose new replicas are
in sync, keeps the eligible leader replicas, and finds a leader.

Eligible leader replicas (ELR, KIP-966): below min.insync.replicas nothing is acknowledged to acks=all, so whoever
leaves the ISR then has every acknowledged record and may lead without loss, unless it lost its tail in a crash. With
them the ISR may become empty; without them the last replica stays in it, and the partition waits for that one.
Source of the order in which leaders are tried: Kafka's PartitionChangeBuilder.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Collection, Iterable
from enum import Enum
from typing import Final, TypeVar

from ottla._common.frozen import frozen
from ottla.broker.metadata.core.image import PartitionRegistration
from ottla.broker.metadata.core.records import NO_LEADER, NO_LEADER_CHANGE, PartitionChangeRecord

V = TypeVar("V")

RECOVERED: Final = 0
RECOVERING: Final = 1
"""Leader recovery state of a partition whose leader was elected uncleanly (KIP-704)."""
_NO_RECOVERY_CHANGE: Final = -1


class Election(Enum):
    """How a leader is sought."""

    PREFERRED = 0
    """The first replica takes over if it is in sync and live, whoever leads now."""
    UNCLEAN = 1
    """As ONLINE, and if nobody who has all records is live, any live replica."""
    ONLINE = 2
    """A leader that is in sync and live stays, otherwise the first such replica takes over."""


@frozen
class Surroundings:
    """What a change depends on beside the partition itself.

    Attributes:
        can_lead: Whether a broker is live and has its replica in a log directory that is online.
        min_isr: The topic's min.insync.replicas, at most its number of replicas.
        has_elr: Whether eligible leader replicas are kept.
        directory_for_new_replica: The log directory of a replica that a broker gets now.
    """

    can_lead: Callable[[int], bool]
    min_isr: int
    has_elr: bool
    directory_for_new_replica: Callable[[int], uuid.UUID]


@frozen
class Target:
    """What shall become of a partition; None: as it is."""

    isr: tuple[int, ...] | None = None
    replicas: tuple[int, ...] | None = None
    adding_replicas: tuple[int, ...] | None = None
    removing_replicas: tuple[int, ...] | None = None
    leader_recovery_state: int | None = None
    crashed: int | None = None
    """A replica that may have lost its tail: it is not eligible any more."""
    renews_epoch: bool = False
    """The leader gets a new leader epoch even if it stays: it has started anew."""


def without(replicas: Iterable[int], gone: Collection[int]) -> tuple[int, ...]:
    return tuple(replica for replica in replicas if replica not in gone)


def change_partition(
    topic_id: uuid.UUID,
    partition_id: int,
    partition: PartitionRegistration,
    around: Surroundings,
    target: Target,
    *,
    election: Election = Election.ONLINE,
) -> PartitionChangeRecord | None:
    """Return what gets a partition to a target, and gives it a leader if anybody may lead. None: it is so already."""
    isr = partition.isr if target.isr is None else target.isr
    replicas = partition.replicas if target.replicas is None else target.replicas
    adding = partition.adding_replicas if target.adding_replicas is None else target.adding_replicas
    removing = partition.removing_replicas if target.removing_replicas is None else target.removing_replicas
    if adding or removing:
        stay, stay_in_sync = without(replicas, removing), without(isr, removing)
        if stay and stay_in_sync and set(stay) <= set(stay_in_sync):
            replicas, isr, adding, removing = stay, stay_in_sync, (), ()

    eligible: tuple[int, ...] = ()
    if around.has_elr and len(isr) < around.min_isr:
        had_all = dict.fromkeys((*partition.eligible_leader_replicas, *partition.isr))
        eligible = tuple(r for r in had_all if r in replicas and r not in isr and r != target.crashed)

    leader, is_clean = _elect(partition, replicas, isr, eligible, around, election)
    recovery = partition.leader_recovery_state if target.leader_recovery_state is None else target.leader_recovery_state
    if not is_clean:
        isr, eligible, recovery = (leader,), (), RECOVERING
    elif leader != NO_LEADER and leader not in isr:
        isr = (leader,)
        eligible = without(eligible, isr) if around.min_isr > 1 else ()
    elif not isr and not around.has_elr:
        isr = partition.isr  # the last replica: the partition waits for it

    is_moved = replicas != partition.replicas
    has_lost_any = is_moved and not set(partition.replicas) <= set(replicas)
    is_new_term = leader != partition.leader or target.renews_epoch or has_lost_any
    last_known = partition.last_known_elr
    if leader != NO_LEADER:
        last_known = ()
    elif around.has_elr and partition.leader != NO_LEADER and not last_known:
        last_known = (partition.leader,)
    directories = None
    if is_moved:
        known = dict(zip(partition.replicas, partition.directories, strict=False))
        directories = tuple(
            known[replica] if replica in known else around.directory_for_new_replica(replica) for replica in replicas
        )

    def news(now: V, before: V) -> V | None:
        return None if now == before else now

    news_of = {
        "isr": news(isr, partition.isr),
        "replicas": news(replicas, partition.replicas),
        "removing_replicas": news(removing, partition.removing_replicas),
        "adding_replicas": news(adding, partition.adding_replicas),
        "eligible_leader_replicas": news(eligible, partition.eligible_leader_replicas),
        "last_known_elr": news(last_known, partition.last_known_elr),
    }
    is_recovery_new = recovery != partition.leader_recovery_state
    if not (is_new_term or is_recovery_new) and all(value is None for value in news_of.values()):
        return None
    return PartitionChangeRecord(
        partition_id=partition_id,
        topic_id=topic_id,
        leader=leader if is_new_term else NO_LEADER_CHANGE,
        leader_recovery_state=recovery if is_recovery_new else _NO_RECOVERY_CHANGE,
        directories=directories,
        **news_of,
    )


def _elect(
    partition: PartitionRegistration,
    replicas: tuple[int, ...],
    isr: tuple[int, ...],
    eligible: tuple[int, ...],
    around: Surroundings,
    election: Election,
) -> tuple[int, bool]:
    """Return (leader or NO_LEADER, whether it has all acknowledged records)."""
    have_all = isr or eligible
    candidates = (partition.leader, *replicas)
    if election is Election.PREFERRED:
        candidates = (replicas[0], *candidates)
    for replica in candidates:
        if replica in have_all and around.can_lead(replica):
            return replica, True
    if around.has_elr and not have_all and len(partition.last_known_elr) == 1:
        # All have crashed. Whoever led last has the most, and waiting for anybody else could only lose more.
        last = partition.last_known_elr[0]
        if last in replicas and around.can_lead(last):
            return last, False
    if election is Election.UNCLEAN:
        for replica in replicas:
            if around.can_lead(replica):
                return replica, False
    return NO_LEADER, True
