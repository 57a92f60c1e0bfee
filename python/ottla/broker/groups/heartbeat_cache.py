"""Heartbeats that the data plane answers by itself.

Nearly every heartbeat says in the same bytes that a member is still there, and gets the same answer. Once the machine
has said so of one (`is_settled`), its answer stands: the data plane gives it again on the same connection, until
something happens to the group (`GroupTable.take_changed`). When the member was heard of, the machine learns before any
of its deadlines are looked at, and whenever an answer is withdrawn.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from ottla._native import DataPlane

if TYPE_CHECKING:
    from ottla._native import CachedAnswer, Request
    from ottla.broker.coordinator.runtime import CoordinatorRuntime
    from ottla.broker.groups.core.machine import GroupMachine
    from ottla.broker.network.connection import Connection


class GroupMember(NamedTuple):
    """Whose heartbeat it is."""

    partition: int
    """Of `__consumer_offsets`."""
    group_id: str
    member_id: str


class HeartbeatCache:
    """The answers to heartbeats that stand in the data plane."""

    def __init__(self, plane: DataPlane, runtime: CoordinatorRuntime[GroupMachine]) -> None:
        self._plane = plane
        self._runtime = runtime
        self._members: dict[CachedAnswer, GroupMember] = {}
        self._of_partitions: dict[int, dict[str, set[CachedAnswer]]] = {}
        """By partition and group."""

    def __len__(self) -> int:
        return len(self._members)

    def add(self, member: GroupMember, connection: Connection, request: Request, response: bytes) -> None:
        """Have the data plane answer so whatever is the same as this request."""
        connection.evict_cached_response()
        answer = self._plane.let_stand(connection.session_id, request, response)
        self._members[answer] = member
        groups = self._of_partitions.setdefault(member.partition, {})
        groups.setdefault(member.group_id, set()).add(answer)
        connection.on_evict = partial(self._withdraw, (answer,))

    def withdraw_groups(self, partition: int, group_ids: Iterable[str]) -> None:
        """Something happens to these groups."""
        groups = self._of_partitions.get(partition)
        if groups:
            self._withdraw([answer for group_id in group_ids for answer in groups.get(group_id, ())])

    def withdraw_partition(self, partition: int) -> None:
        """The partition is not coordinated here any more, or anew."""
        self.withdraw_groups(partition, list(self._of_partitions.get(partition, ())))

    def withdraw_all(self) -> None:
        """Something happens that may concern any group."""
        self._withdraw(list(self._members))

    def hear(self, partition: int) -> None:
        """Tell the partition's machine which members were heard of."""
        for of_group in list(self._of_partitions.get(partition, {}).values()):
            for answer in list(of_group):
                heard_ms = answer.take_given()
                if heard_ms is not None:
                    self._tell(self._members[answer], heard_ms)

    def _withdraw(self, answers: Iterable[CachedAnswer]) -> None:
        for answer in answers:
            member = self._members.pop(answer, None)
            if member is None:
                continue
            heard_ms = answer.withdraw()
            groups = self._of_partitions[member.partition]
            groups[member.group_id].discard(answer)
            if not groups[member.group_id]:
                del groups[member.group_id]
                if not groups:
                    del self._of_partitions[member.partition]
            if heard_ms is not None:
                self._tell(member, heard_ms)

    def _tell(self, member: GroupMember, heard_ms: int) -> None:
        self._runtime.notify(
            member.partition, lambda machine: machine.on_heard(member.group_id, member.member_id, heard_ms)
        )
