"""Joins a group with the newest protocol that both the settings and the broker allow."""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass

import anyio

from ottla._common.topic_partition import TopicPartition
from ottla.client._consumer.core.assignors import ASSIGNORS, COOPERATIVE_STICKY, RANGE, Assignor
from ottla.client._consumer.core.consumer_membership import ConsumerMembership
from ottla.client._consumer.core.membership import Membership
from ottla.client._consumer.member import ClassicMember, ConsumerMember, Member
from ottla.client._network.network import Network
from ottla.client._network.thread import Tasks
from ottla.errors import ErrorCode, KafkaError


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupOptions:
    """Kafka's settings of the same names."""

    protocol: str
    """auto, classic or consumer."""
    assignors: tuple[Assignor, ...]
    group_instance_id: str | None
    session_timeout_ms: int
    heartbeat_interval_ms: int
    max_poll_interval_ms: int
    rack: str | None
    remote_assignor: str | None = None


def chosen_assignors(assignors: Sequence[Assignor | str] | None) -> tuple[Assignor, ...]:
    """Resolve assignor names. Raises `ValueError` for an unknown one."""
    found = []
    for assignor in assignors or (RANGE, COOPERATIVE_STICKY):
        if not isinstance(assignor, Assignor) and assignor not in ASSIGNORS:
            raise ValueError(f"no assignor {assignor!r}: {', '.join(ASSIGNORS)}")
        found.append(assignor if isinstance(assignor, Assignor) else ASSIGNORS[assignor])
    return tuple(found)


async def enter_group(
    network: Network,
    tasks: Tasks,
    group_id: str,
    topics: list[str],
    options: GroupOptions,
    *,
    idle_ms: Callable[[], int],
    on_event: Callable[[KafkaError | None], None],
    on_revoked: Callable[[Collection[TopicPartition]], Awaitable[None]],
) -> Member:
    """Create a member whose heartbeats run in `tasks`. Raises `KafkaError`."""
    member: Member
    if options.protocol != "classic":
        member = ConsumerMember(
            network,
            ConsumerMembership(
                group_id=group_id,
                member_id=str(uuid.uuid4()),
                rebalance_timeout_ms=options.max_poll_interval_ms,
                group_instance_id=options.group_instance_id,
                rack_id=options.rack,
                server_assignor=options.remote_assignor,
            ),
            idle_ms=idle_ms,
            max_poll_interval_ms=options.max_poll_interval_ms,
            on_event=on_event,
            on_revoked=on_revoked,
        )
        member.subscribe(topics)
        try:
            await member.join()
        except asyncio.CancelledError:
            # The consumer is closing. Leave the group, so that its partitions are reassigned without a session
            # timeout.
            with suppress(KafkaError), anyio.move_on_after(1):
                await member.leave()
            raise
        except KafkaError as error:
            # GROUP_ID_NOT_FOUND means a classic group that the broker cannot convert to the consumer protocol.
            is_classic = error.code in (ErrorCode.UNSUPPORTED_VERSION, ErrorCode.GROUP_ID_NOT_FOUND)
            if options.protocol != "auto" or not is_classic:
                raise
        else:
            tasks.start_soon(member.run)
            return member
    membership = Membership(
        group_id=group_id,
        assignors=options.assignors,
        session_timeout_ms=options.session_timeout_ms,
        rebalance_timeout_ms=options.max_poll_interval_ms,
        heartbeat_interval_ms=options.heartbeat_interval_ms,
        group_instance_id=options.group_instance_id,
    )
    member = ClassicMember(
        network,
        membership,
        idle_ms=idle_ms,
        max_poll_interval_ms=options.max_poll_interval_ms,
        on_event=on_event,
        on_revoked=on_revoked,
    )
    member.subscribe(topics)
    tasks.start_soon(member.run)
    return member
