"""Membership in the group of workers, through the group coordinator."""

from __future__ import annotations

import json
import logging
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

import trio

from ottla._protocol.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse
from ottla._protocol.messages.sync_group import SyncGroupRequest, SyncGroupRequestAssignment, SyncGroupResponse
from ottla.client.lowlevel import ClassicMember, Membership, MemberState, Network, Outcome, now_ms
from ottla.connect.worker.assignment import Members, decode_members
from ottla.errors import ErrorCode, KafkaError

log = logging.getLogger("ottla.connect.members")

RETRY_S = 1.0
PROTOCOL_TYPE, PROTOCOL = "connect", "ottla"


@dataclass(slots=True, kw_only=True)
class WorkerMembership(Membership):
    """A group member without partitions, whose assignment is the list of workers."""

    worker_id: str
    url: str
    members: Members | None = None

    def join_request(self) -> JoinGroupRequest:
        self.state = MemberState.JOINING
        metadata = json.dumps({"worker_id": self.worker_id, "url": self.url}).encode()
        return JoinGroupRequest(
            group_id=self.group_id,
            session_timeout_ms=self.session_timeout_ms,
            rebalance_timeout_ms=self.rebalance_timeout_ms,
            member_id=self.member_id,
            group_instance_id=None,
            protocol_type=PROTOCOL_TYPE,
            protocols=(JoinGroupRequestProtocol(name=PROTOCOL, metadata=metadata),),
        )

    def _assign(
        self, response: JoinGroupResponse, counts: Callable[[set[str]], Mapping[str, int]]
    ) -> tuple[SyncGroupRequestAssignment, ...]:
        workers = [json.loads(bytes(member.metadata)) for member in response.members]
        assignment = Members(self.worker_id, {worker["worker_id"]: worker["url"] for worker in workers}).encode()
        return tuple(SyncGroupRequestAssignment(member_id=m.member_id, assignment=assignment) for m in response.members)

    def sync_request(self) -> SyncGroupRequest:
        return SyncGroupRequest(
            group_id=self.group_id,
            generation_id=self.generation_id,
            member_id=self.member_id,
            group_instance_id=None,
            protocol_type=PROTOCOL_TYPE,
            protocol_name=PROTOCOL,
            assignments=self._assignments,
        )

    def on_sync(self, response: SyncGroupResponse) -> Outcome:
        if response.error_code is not ErrorCode.NONE:
            return self._on_error(response.error_code)
        self.members, self.state = decode_members(bytes(response.assignment)), MemberState.STABLE
        return Outcome.ASSIGNED


class _Member(ClassicMember):
    last_heartbeat_ms = 0

    async def _heartbeat(self) -> None:
        await super()._heartbeat()
        self.last_heartbeat_ms = now_ms()


async def follow_members(
    network: Network, membership: WorkerMembership, on_members: Callable[[Members | None, int], None]
) -> None:
    """Stay in the group, and report its members and generation to `on_members` after each change.

    The members are None when this worker's session may have expired.

    Raises:
        KafkaError: The group cannot be joined, for example because it has Java workers.
    """
    changed = trio.Event()
    failures: list[KafkaError] = []

    def on_event(error: KafkaError | None) -> None:
        if error is not None:
            failures.append(error)
        changed.set()

    how: dict[str, Any] = {"idle_ms": lambda: 0, "max_poll_interval_ms": 1, "on_event": on_event}
    member = _Member(network, membership, **how)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(member.run)
        try:
            while not failures:
                changed = trio.Event()
                try:
                    await member.join()
                except KafkaError as error:
                    if error.retriable:  # the brokers are unavailable: keep the tasks running, and retry
                        log.warning("the group %s cannot be joined now: %s", membership.group_id, error)
                        await trio.sleep(RETRY_S)
                        continue
                    if error.code is not ErrorCode.INCONSISTENT_GROUP_PROTOCOL:
                        raise
                    text = f"the group {membership.group_id} has workers of another kind: stop those first"
                    raise KafkaError(error.code, text) from error
                member.last_heartbeat_ms = now_ms()
                on_members(membership.members, membership.generation_id)
                is_lost = False
                while not changed.is_set():
                    with trio.move_on_after(1):
                        await changed.wait()
                    is_silent = now_ms() - member.last_heartbeat_ms > membership.session_timeout_ms
                    if is_silent != is_lost:
                        is_lost = is_silent
                        on_members(None if is_lost else membership.members, membership.generation_id)
            raise failures[0]
        finally:
            with trio.CancelScope(shield=True), trio.move_on_after(2):
                await member.leave()
            nursery.cancel_scope.cancel()
