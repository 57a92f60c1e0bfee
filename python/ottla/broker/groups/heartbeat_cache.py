"""Heartbeat responses that the data plane repeats without calling Python.

Nearly every heartbeat has the same bytes as the last one and gets the same response. Once the state machine reports a
member as settled (`is_settled`), the response is cached for that connection until the group changes
(`GroupTable.take_changed`). The state machine receives the time of the member's last heartbeat before it checks any
deadline, and whenever a response is evicted. The grants of `commit_grants.py` are tracked in the same way.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from ottla._native import DataPlane
from ottla._protocol.versions import ApiKey

if TYPE_CHECKING:
    from ottla._native import CachedResponseHandle, Request
    from ottla.broker.coordinator.runtime import CoordinatorRuntime
    from ottla.broker.groups.core.machine import GroupMachine
    from ottla.broker.network.connection import Connection


class GroupMember(NamedTuple):
    """The sender of a heartbeat or an offset commit."""

    partition: int
    """The group's partition of `__consumer_offsets`."""
    group_id: str
    member_id: str | None
    """None if the requests renew no session."""


class HeartbeatCache:
    """The heartbeat responses that are cached in the data plane."""

    def __init__(self, plane: DataPlane, runtime: CoordinatorRuntime[GroupMachine]) -> None:
        self._plane = plane
        self._runtime = runtime
        self._members: dict[CachedResponseHandle, GroupMember] = {}
        self._of_partitions: dict[int, dict[str, set[CachedResponseHandle]]] = {}
        """By partition and group."""

    def __len__(self) -> int:
        return len(self._members)

    def __contains__(self, cached: CachedResponseHandle) -> bool:
        return cached in self._members

    def add(self, member: GroupMember, connection: Connection, request: Request, response: bytes) -> None:
        """Have the data plane repeat `response` for identical requests on this connection."""
        connection.evict(ApiKey.HEARTBEAT)
        cached = self._plane.cache_response(connection.session_id, request, response)
        self.track(cached, member)
        connection.on_evict[ApiKey.HEARTBEAT] = partial(self.withdraw, (cached,))

    def track(self, cached: CachedResponseHandle, member: GroupMember) -> None:
        """Withdraw `cached` when the member's group changes, and report its use as heartbeats."""
        self._members[cached] = member
        groups = self._of_partitions.setdefault(member.partition, {})
        groups.setdefault(member.group_id, set()).add(cached)

    def withdraw_groups(self, partition: int, group_ids: Iterable[str]) -> None:
        """Evict the responses of groups that have changed."""
        groups = self._of_partitions.get(partition)
        if groups:
            self.withdraw([cached for group_id in group_ids for cached in groups.get(group_id, ())])

    def withdraw_partition(self, partition: int) -> None:
        """Evict the responses of a partition whose shard was stopped or restarted."""
        self.withdraw_groups(partition, list(self._of_partitions.get(partition, ())))

    def withdraw_all(self) -> None:
        """Evict all responses, after a change that may affect any group."""
        self.withdraw(list(self._members))

    def report_heartbeats(self, partition: int) -> None:
        """Report the heartbeats served from the cache to the partition's state machine."""
        for of_group in list(self._of_partitions.get(partition, {}).values()):
            for cached in list(of_group):
                heard_ms = cached.take_last_sent_ms()
                if heard_ms is not None:
                    self._report_heartbeat(self._members[cached], heard_ms)

    def withdraw(self, responses: Iterable[CachedResponseHandle]) -> None:
        """Evict these responses, unless they are evicted already."""
        for cached in responses:
            member = self._members.pop(cached, None)
            if member is None:
                continue
            heard_ms = cached.withdraw()
            groups = self._of_partitions[member.partition]
            groups[member.group_id].discard(cached)
            if not groups[member.group_id]:
                del groups[member.group_id]
                if not groups:
                    del self._of_partitions[member.partition]
            if heard_ms is not None:
                self._report_heartbeat(member, heard_ms)

    def _report_heartbeat(self, member: GroupMember, heard_ms: int) -> None:
        partition, group_id, member_id = member
        if member_id is not None:
            self._runtime.notify(partition, lambda machine: machine.on_heard(group_id, member_id, heard_ms))
