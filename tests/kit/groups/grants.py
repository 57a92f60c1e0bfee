"""Checks the premise of `groups.commit_grants`: a settled commit stays settled until its group is reported changed."""

from __future__ import annotations

from itertools import islice

from ottla._protocol.messages.offset_commit import OffsetCommitRequest
from ottla.broker.groups.core.caller import Caller
from ottla.broker.groups.core.machine import GroupMachine

MEMBERS_MAX = 4
CALLER = Caller(token=0, api_version=9, client_id="client", client_host="/127.0.0.1", unique_id="")


class Grants:
    """A grant for the first members of one group, and for a client that is no member."""

    def __init__(self, machine: GroupMachine, group_id: str) -> None:
        self._machine = machine
        self._group_id = group_id
        self._granted: list[OffsetCommitRequest] = []

    def on_decided(self, changed: set[str]) -> None:
        is_settled = self._machine.offsets.is_settled
        if self._group_id in changed or not self._granted:
            self._granted = [request for request in self._requests() if is_settled(request, CALLER)]
        for request in self._granted:
            assert is_settled(request, CALLER), f"{request} is still granted"

    def _requests(self) -> list[OffsetCommitRequest]:
        table, committers = self._machine.table, list[tuple[str, str | None, int]]([("", None, -1)])
        if (modern := table.get_modern(self._group_id)) is not None:
            committers += [(key, None, m.member_epoch) for key, m in islice(modern.members.items(), MEMBERS_MAX)]
        elif (group := table.groups.get(self._group_id)) is not None:
            members = islice(group.members.values(), MEMBERS_MAX)
            committers += [(m.member_id, m.group_instance_id, group.generation_id) for m in members]
        return [
            OffsetCommitRequest(
                group_id=self._group_id,
                member_id=member_id,
                group_instance_id=instance_id,
                generation_id_or_member_epoch=generation,
            )
            for member_id, instance_id, generation in committers
        ]
