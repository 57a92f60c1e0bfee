"""The latest membership changes in one shard, with their causes (docs/decisions/member-events.md).

The history helps operators to explain rebalances. No decision depends on it, and it is not written to the log.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection
from typing import Final, Protocol

from ottla._common.member_events import MemberChange
from ottla._protocol.messages.describe_groups import MemberEvent
from ottla.broker.coordinator.core.shard import Instant

EVENTS_MAX: Final = 1000
"""Maximum number of events that a shard keeps, across all of its groups."""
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
        """Append an event.

        Args:
            waited_ms: The timeout that expired.
            reason: The reason that the client gave (KIP-800).
        """
        if len(group_id) > TEXT_LENGTH_MAX:
            return  # bound the memory: a group id can be 32 KiB, and events are kept after their group has expired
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

    def remove(self, group_ids: Collection[str]) -> None:
        """Drop the events of groups that an administrator has deleted."""
        self._events = deque((event for event in self._events if event[0] not in group_ids), maxlen=EVENTS_MAX)

    def of_group(self, group_id: str) -> tuple[MemberEvent, ...]:
        """Return the events of a group, oldest first."""
        return tuple(event for owner, event in self._events if owner == group_id)
