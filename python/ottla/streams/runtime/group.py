"""A stream thread's membership in the application's group, and its implementation for the classic protocol.

The methods run on the client thread, so heartbeats continue while the stream thread processes records.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Any, Final, NamedTuple, Protocol

import anyio

from ottla.client import TopicPartition
from ottla.client.lowlevel import Assignor, ClassicMember, Membership, Subscriptions
from ottla.errors import ErrorCode
from ottla.streams.runtime.assignment import (
    PROTOCOL,
    Assigned,
    MemberState,
    Rules,
    Share,
    assign,
    decode_assigned,
    decode_state,
    encode_assigned,
    encode_state,
    reassign,
)
from ottla.streams.runtime.client import ThreadClient
from ottla.streams.runtime.environment import Environment

ANNOUNCE_MS: Final = 30_000
"""The maximum time that a member which shuts down the application waits for the others to leave."""


class Joined(NamedTuple):
    assigned: Assigned
    is_new: bool
    """The member missed a generation since it last joined, so other members may have run its tasks."""


class Group(Protocol):
    """A group membership under either protocol. The coroutines raise KafkaError."""

    @property
    def must_join(self) -> bool:
        """Whether the thread has to commit and call `join`."""

    async def run(self) -> None:
        """Send heartbeats."""

    async def join(self) -> Joined:
        """Wait for an assignment."""

    async def identity(self, *, refresh: bool = False) -> tuple[int, str, str | None]:
        """The generation or epoch, member id and instance id for a commit. `refresh` after a rejected commit."""

    async def departed(self, transactional_ids: Collection[str]) -> list[str]:
        """The transactional ids, among those given, whose instances are no longer in the group."""

    async def leave(self, stops_application: bool) -> None: ...

    def on_released(self, share: Share) -> None:
        """The thread has closed all tasks except these."""

    def request_assignment(self) -> None:
        """Request a rebalance, because topics changed or a warm-up task has caught up."""

    def on_request_error(self, code: ErrorCode) -> None:
        """A request of the thread failed with this code."""


class ClassicGroup:
    """`group.protocol=classic`: the group's leader assigns the tasks."""

    def __init__(
        self, environment: Environment, client: ThreadClient, number: int, state: Callable[[], MemberState]
    ) -> None:
        settings = environment.settings
        self._environment = environment
        self._shares: dict[str, bytes] = {}
        self._alive: set[str] = set()
        self._identity: tuple[int, str, str | None] = (-1, "", None)
        assignor = Assignor(
            PROTOCOL,
            self._assign,
            user_data=lambda owned, generation_id: encode_state(state()),
            assigned_user_data=self._shares.get,
        )
        membership = Membership(
            group_id=settings.application_id,
            assignors=(assignor,),
            session_timeout_ms=settings.session_timeout_ms,
            rebalance_timeout_ms=settings.max_poll_interval_ms,
            heartbeat_interval_ms=settings.heartbeat_interval_ms,
            group_instance_id=f"{settings.group_instance_id}-{number}" if settings.group_instance_id else None,
        )
        self._member = ClassicMember(
            client.network,
            membership,
            idle_ms=client.idle_ms,
            max_poll_interval_ms=settings.max_poll_interval_ms,
            on_event=client.notify,
        )

    def _assign(self, subscriptions: Subscriptions, counts: Any) -> dict[str, list[TopicPartition]]:
        layout, settings = self._environment.layout, self._environment.settings
        members = {member: decode_state(s.user_data or b"") for member, s in subscriptions.items()}
        rules = Rules(
            standby_replicas=settings.standby_replicas,
            acceptable_lag=settings.acceptable_recovery_lag,
            max_warmups=settings.max_warmup_replicas,
            rack_aware_tags=settings.rack_aware_tags,
        )
        found = assign(members, layout.inputs, layout.stateful, rules)
        if settings.task_assignor is not None and not any(member.is_stopping for member in members.values()):
            found = reassign(settings.task_assignor, members, found)
        self._shares.clear()
        self._shares.update({member: encode_assigned(member, found, members) for member in found})
        return {member: [p for task in share.active for p in layout.inputs[task]] for member, share in found.items()}

    @property
    def must_join(self) -> bool:
        return not self._member.is_settled

    async def run(self) -> None:
        await self._member.run()

    async def join(self) -> Joined:
        await self._member.join()
        before, now = self._identity, self._member.identity
        self._identity = now
        assigned = self._environment.assigned = decode_assigned(self._member.user_data or b"")
        self._alive = {member.transactional_id for member in assigned.members.values()}
        # If this member missed a generation, its tasks may have run on another member in the meantime.
        return Joined(assigned, is_new=now[1] != before[1] or now[0] > before[0] + 1)

    async def identity(self, *, refresh: bool = False) -> tuple[int, str, str | None]:
        return self._identity

    async def departed(self, transactional_ids: Collection[str]) -> list[str]:
        return [each for each in transactional_ids if each not in self._alive]

    async def leave(self, stops_application: bool) -> None:
        if stops_application and self._identity[1]:
            await self._announce_stop()
        await self._member.leave()

    async def _announce_stop(self) -> None:
        """Stay in the group until the other instances have left, so that every assignment tells them to stop.

        One round is not enough, because a rebalance discards the assignment of a member that has not fetched it yet.
        Static members never leave, so the wait is bounded.
        """
        settings = self._environment.settings
        until_s = anyio.current_time() + min(settings.session_timeout_ms, ANNOUNCE_MS) / 1000
        self.request_assignment()
        while True:
            assigned = (await self.join()).assigned
            if all(member.process_id in assigned.stopped_by for member in assigned.members.values()):
                return
            await anyio.sleep(settings.heartbeat_interval_ms / 1000)
            if anyio.current_time() >= until_s:
                return

    def on_released(self, share: Share) -> None:
        """Nothing to report: every member commits before it joins."""

    def request_assignment(self) -> None:
        self._member.subscribe(self._environment.layout.topics)

    def on_request_error(self, code: ErrorCode) -> None:
        if code in (ErrorCode.REBALANCE_IN_PROGRESS, ErrorCode.UNKNOWN_MEMBER_ID, ErrorCode.ILLEGAL_GENERATION):
            self._member.on_commit_error(code)
