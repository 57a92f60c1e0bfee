"""The rules of `ottla cluster ok-to-stop`."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final

import anyio

from ottla.client import Admin, QuorumDescription, TopicPartition, TopicView
from ottla.console.formatting import counted, some

MIN_ISR: Final = "min.insync.replicas"
FETCH_WAIT_S: Final = 2.0
"""A running voter contacts the leader several times within this time."""


async def following_voters(admin: Admin, first: QuorumDescription) -> set[int]:
    """Return the voters that have contacted the leader since `first`, and have the metadata committed until then."""
    heard_ms, following = {voter.node_id: voter.last_fetch_ms for voter in first.voters}, {first.leader_id}
    deadline_s = anyio.current_time() + FETCH_WAIT_S
    while following != heard_ms.keys() and anyio.current_time() < deadline_s:
        await anyio.sleep(FETCH_WAIT_S / 10)
        following |= {
            voter.node_id
            for voter in (await admin.cluster.describe_quorum()).voters
            if voter.last_fetch_ms > heard_ms.get(voter.node_id, 0) and voter.log_end_offset >= first.high_watermark
        }
    return following


def endangered_quorum(voters: Collection[int], following: Collection[int], stopping: Collection[int]) -> Iterator[str]:
    """Yield a reason if stopping these nodes leaves no majority of voters that are up to date."""
    left = set(following) - set(stopping)
    if not set(stopping).isdisjoint(voters) and len(left) <= len(voters) // 2:
        missing = sorted(set(voters) - set(following) - set(stopping))
        cause = f" (down or lagging: {some(missing)})" if missing else ""
        yield f"the controller quorum would lose its majority: {len(left)} of {len(voters)} voters would remain{cause}"


def endangered_partitions(
    topics: Iterable[TopicView],
    min_isr: Mapping[str, int],
    running: Collection[int],
    stopping: Collection[int],
    *,
    ignore_unreplicated: bool,
    diskless: Collection[str] = (),
) -> Iterator[str]:
    """Yield reasons for the partitions that would go offline, or would reject producers with acks=all.

    Args:
        topics: The cluster's metadata. Its ISRs may still list a broker that has just failed.
        min_isr: `min.insync.replicas` by topic.
        running: The brokers that respond.
        stopping: The brokers that would stop.
        ignore_unreplicated: Skip partitions with one replica.
        diskless: The topics whose partitions any running broker can take over.
    """
    causes: dict[str, list[TopicPartition]] = {}
    has_successor = bool(set(running) - set(stopping))
    for topic in topics:
        if topic.name in diskless and has_successor:
            continue
        for index, view in topic.partitions.items():
            in_sync = set(view.isr).intersection(running)
            left, needed = in_sync - set(stopping), min(min_isr.get(topic.name, 1), len(view.replicas))
            # A replica that is catching up counts too: stopping it prolongs the outage.
            is_involved = not set(stopping).isdisjoint(set(view.replicas).intersection(running))
            if not is_involved or len(left) >= needed or (ignore_unreplicated and len(view.replicas) == 1):
                continue
            effect = f"would have fewer in-sync replicas than {MIN_ISR}={needed}" if left else "would be offline"
            if missing := sorted(set(view.replicas) - in_sync - set(stopping)):
                effect += f" until broker {some(missing)} is in sync"
            elif topic.name in diskless:
                effect += ", because no other broker could take over"
            else:
                effect += "; `ottla topics set-replicas` adds replicas"
                effect += ", and --ignore-unreplicated accepts the outage" if len(view.replicas) == 1 else ""
            causes.setdefault(effect, []).append(TopicPartition(topic.name, index))
    for effect, partitions in causes.items():
        yield f"{counted(len(partitions), 'partition')} ({some(partitions)}) {effect}"
