"""Computation of the next leader, replicas and in-sync replicas of one partition, without side effects.

Every event that affects a partition goes through `change_partition`: a broker leaves or returns, the leader proposes an
ISR, or an administrator reassigns replicas or requests an election. The function completes a reassignment whose new
replicas are in sync, maintains the eligible leader replicas, and elects a leader.

Eligible leader replicas (ELR, KIP-966): below min.insync.replicas, no acks=all write is acknowledged. A replica that
leaves the ISR at that point has every acknowledged record and can lead without data loss, unless it lost its log tail
in a crash. With ELR, the ISR may become empty. Without ELR, the last replica stays in the ISR, and the partition waits
for it. Candidates are tried in the order of Kafka's PartitionChangeBuilder.

Replicas with a full disk leave the ISR only if enough others remain to acknowledge writes. Otherwise they stay, because
they still serve reads, and internal topics can still use their reserved space.

A corrupt replica leaves the ISR if a sound one remains, and only a comparison of logs elects it (`log_election`).
"""

from __future__ import annotations

import uuid
from collections.abc import Callable, Collection, Iterable
from enum import Enum
from typing import Final, TypeVar

from msgspec import Struct

from ottla.broker.controller.core.diskless import move_diskless
from ottla.broker.metadata.core.image import PartitionRegistration
from ottla.broker.metadata.core.records import (
    DIRECTORY_CORRUPT,
    DIRECTORY_FULL,
    NO_LEADER,
    NO_LEADER_CHANGE,
    PartitionChangeRecord,
)

V = TypeVar("V")

RECOVERED: Final = 0
RECOVERING: Final = 1
"""Leader recovery state of a partition whose leader was elected uncleanly (KIP-704)."""
_NO_RECOVERY_CHANGE: Final = -1


class Election(Enum):
    """The type of a leader election."""

    PREFERRED = 0
    """The first replica becomes the leader if it is in sync and live, even if there is a leader."""
    UNCLEAN = 1
    """Like ONLINE, but falls back to the most complete live replica if none has all acknowledged records."""
    ONLINE = 2
    """Keeps a leader that is in sync and live; otherwise elects the first such replica."""


class ChangeContext(Struct, frozen=True, kw_only=True):
    """The cluster state that a partition change depends on.

    Attributes:
        can_lead: Whether a broker is live and has its replica in an online log directory.
        min_isr: The topic's min.insync.replicas, capped at its number of replicas.
        has_elr: Whether eligible leader replicas are enabled.
        directory_for_new_replica: The log directory for a new replica on a broker.
        diskless_on: For a diskless partition, the live brokers, any of which can lead it.
    """

    can_lead: Callable[[int], bool]
    min_isr: int
    has_elr: bool
    directory_for_new_replica: Callable[[int], uuid.UUID]
    diskless_on: tuple[int, ...] | None = None


class Target(Struct, frozen=True, kw_only=True):
    """The desired state of a partition. A field that is None stays unchanged."""

    isr: tuple[int, ...] | None = None
    replicas: tuple[int, ...] | None = None
    adding_replicas: tuple[int, ...] | None = None
    removing_replicas: tuple[int, ...] | None = None
    leader_recovery_state: int | None = None
    crashed: int | None = None
    """A replica that may have lost its log tail and so is no longer eligible."""
    corrupt: int | None = None
    """A replica that has just found corruption, and so stops leading."""
    winner: int | None = None
    """The result of comparing the replicas' logs. It is elected if no sound replica is eligible."""
    bumps_epoch: bool = False
    """Whether to bump the leader epoch even if the leader stays the same, because it has restarted."""


def without(replicas: Iterable[int], gone: Collection[int]) -> tuple[int, ...]:
    return tuple(replica for replica in replicas if replica not in gone)


def change_partition(
    topic_id: uuid.UUID,
    partition_id: int,
    partition: PartitionRegistration,
    context: ChangeContext,
    target: Target,
    *,
    election: Election = Election.ONLINE,
) -> PartitionChangeRecord | None:
    """Return the record that moves a partition to `target` and elects a leader if possible, or None for no change."""
    isr = partition.isr if target.isr is None else target.isr
    replicas = partition.replicas if target.replicas is None else target.replicas
    if context.diskless_on is not None:
        return move_diskless(
            topic_id,
            partition_id,
            partition,
            wanted=replicas[0],
            live=context.diskless_on,
            bumps_epoch=target.bumps_epoch,
            directory_of=context.directory_for_new_replica,
        )
    adding = partition.adding_replicas if target.adding_replicas is None else target.adding_replicas
    removing = partition.removing_replicas if target.removing_replicas is None else target.removing_replicas
    if adding or removing:
        stay, stay_in_sync = without(replicas, removing), without(isr, removing)
        if stay and stay_in_sync and set(stay) <= set(stay_in_sync):
            replicas, isr, adding, removing = stay, stay_in_sync, (), ()

    if DIRECTORY_FULL in partition.directories:
        writable = tuple(replica for replica in isr if partition.directory_of(replica) != DIRECTORY_FULL)
        if sum(map(context.can_lead, writable)) >= max(context.min_isr, 1):
            isr = writable
    if DIRECTORY_CORRUPT in partition.directories:
        sound = tuple(replica for replica in isr if not partition.is_corrupt(replica))
        if any(map(context.can_lead, sound)):
            isr = sound

    eligible: tuple[int, ...] = ()
    if context.has_elr and len(isr) < context.min_isr:
        had_all = dict.fromkeys((*partition.eligible_leader_replicas, *partition.isr))
        eligible = tuple(r for r in had_all if r in replicas and r not in isr and r != target.crashed)

    leader, is_clean = _elect(partition, replicas, isr or eligible, target, context, election)
    recovery = partition.leader_recovery_state if target.leader_recovery_state is None else target.leader_recovery_state
    if not is_clean:
        isr, eligible, recovery = (leader,), (), RECOVERING
    elif leader != NO_LEADER and leader not in isr:
        isr = (leader,)
        eligible = without(eligible, isr) if context.min_isr > 1 else ()
    elif not isr and not context.has_elr:
        isr = partition.isr  # keep the last replica in the ISR; the partition is offline until that replica returns

    is_moved = replicas != partition.replicas
    has_lost_any = is_moved and not set(partition.replicas) <= set(replicas)
    is_new_term = leader != partition.leader or target.bumps_epoch or has_lost_any
    last_known = partition.last_known_elr
    if leader != NO_LEADER:
        last_known = ()
    elif context.has_elr and partition.leader != NO_LEADER and not last_known:
        last_known = (partition.leader,)
    directories = None
    if is_moved:
        known = dict(zip(partition.replicas, partition.directories, strict=False))
        directories = tuple(
            known[replica] if replica in known else context.directory_for_new_replica(replica) for replica in replicas
        )

    def if_changed(now: V, before: V) -> V | None:
        return None if now == before else now

    changes = {
        "isr": if_changed(isr, partition.isr),
        "replicas": if_changed(replicas, partition.replicas),
        "removing_replicas": if_changed(removing, partition.removing_replicas),
        "adding_replicas": if_changed(adding, partition.adding_replicas),
        "eligible_leader_replicas": if_changed(eligible, partition.eligible_leader_replicas),
        "last_known_elr": if_changed(last_known, partition.last_known_elr),
    }
    is_recovery_new = recovery != partition.leader_recovery_state
    if not (is_new_term or is_recovery_new) and all(value is None for value in changes.values()):
        return None
    return PartitionChangeRecord(
        partition_id=partition_id,
        topic_id=topic_id,
        leader=leader if is_new_term else NO_LEADER_CHANGE,
        leader_recovery_state=recovery if is_recovery_new else _NO_RECOVERY_CHANGE,
        directories=directories,
        **changes,
    )


def _elect(
    partition: PartitionRegistration,
    replicas: tuple[int, ...],
    have_all: tuple[int, ...],
    target: Target,
    context: ChangeContext,
    election: Election,
) -> tuple[int, bool]:
    """Return (leader or NO_LEADER, whether it has all acknowledged records)."""
    candidates = (partition.leader, *replicas)
    if election is Election.PREFERRED:
        candidates = (replicas[0], *candidates)
    live_eligible = [replica for replica in candidates if replica in have_all and context.can_lead(replica)]
    for replica in live_eligible:
        if not partition.is_corrupt(replica):
            return replica, True
    if target.winner is not None:
        return target.winner, target.winner in have_all
    if partition.leader in live_eligible and partition.leader != target.corrupt:
        return partition.leader, True  # it was elected with its corruption, as the last resort
    if live_eligible:
        return NO_LEADER, True  # they are corrupt, and lead only if their repair fails
    # With a single candidate, there are no logs to compare.
    live = [replica for replica in replicas if context.can_lead(replica)]
    may_lose_records = election is Election.UNCLEAN or (len(replicas) == 1 and replicas == partition.last_known_elr)
    if may_lose_records and len(live) == 1 and not partition.is_corrupt(live[0]):
        return live[0], False
    return NO_LEADER, True
