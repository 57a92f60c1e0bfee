"""The latest changes of membership in one shard, with their causes (docs/decisions/member-events.md).

The history explains rebalances to people. No decision depends on it, and it is not written to the log.
"""

from __future__ import annotations

from collections import deque
from typing import Final, Protocol

from ottla._common.member_events import MemberChange
from ottla._protocol.messages.describe_groups import MemberEvent
from ottla.broker.coordinator.core.shard import Instant

EVENTS_MAX: Final = 1000
"""For all groups of a shard together."""
TEXT_LENGTH_MAX: Final = 255


class Client(Protocol):
    @property
    def client_id(self) -> str: ...
    @property
    def client_host(self) -> str: ...


class MemberHistory:
    def __init__(self) -> None:
        self._events: deque[tuple[str, MemberEvent]] = deque(maxlen=EVENTS_MAX)

    def add(
        self,
        group_id: str,
        member_id: str,
        client: Client,
        change: MemberChange,
        now: Instant,
        *,
        waited_ms: int = 0,
        reason: str | None = None,
    ) -> None:
        """Args:
        waited_ms: The timeout that ran out.
        reason: The client's own words (KIP-800).
        """
        if len(group_id) > TEXT_LENGTH_MAX:
            return  # ids may have 32 KiB, and the history outlives its groups
        event = MemberEvent(
            time_ms=now.wall_ms,
            change=change.value,
            member_id=member_id[-TEXT_LENGTH_MAX:],
            client_id=client.client_id[:TEXT_LENGTH_MAX],
            client_host=client.client_host,
            waited_ms=waited_ms,
            reason=(reason or "")[:TEXT_LENGTH_MAX],
        )
        self._events.append((group_id, event))

    def on_heartbeat(self, group_id: str, member_id: str, member_epoch: int, client: Client, now: Instant) -> None:
        """A consumer, share or streams group accepted a heartbeat: epoch 0 joins, a negative epoch leaves."""
        if member_epoch <= 0:
            self.add(group_id, member_id, client, MemberChange.LEFT if member_epoch else MemberChange.JOINED, now)

    def of_group(self, group_id: str) -> tuple[MemberEvent, ...]:
        """Oldest first."""
        return tuple(event for owner, event in self._events if owner == group_id)
