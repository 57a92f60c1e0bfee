"""Interaction between the group coordinator and the share coordinator."""

from __future__ import annotations

import uuid
from collections.abc import Callable
from typing import Any, cast

import trio
import trio.testing

from ottla._protocol.messages.alter_share_group_offsets import (
    AlterShareGroupOffsetsRequest,
    AlterShareGroupOffsetsResponse,
)
from ottla._protocol.messages.initialize_share_group_state import InitializeShareGroupStateResponse
from ottla.broker.coordinator.core.shard import Outcome, Reply
from ottla.broker.groups.core.caller import Caller
from ottla.broker.groups.share.core.admin import AlteredOffsets
from ottla.broker.groups.share.core.group import NamedSet
from ottla.broker.groups.share.runtime import ShareGroups

TOPIC = uuid.UUID(int=7)
RESPONSE = AlterShareGroupOffsetsResponse(throttle_time_ms=1)


class Groups:
    """A fake group coordinator and runtime in one. The test decides when requests commit."""

    def __init__(self) -> None:
        self.runtime = self.share_states = self.share_heartbeats = self
        self.initialize_states: Any = None
        self.committed = trio.Event()
        self.begun: Any = None

    def partition_for(self, group_id: str) -> int:
        return 0

    async def write(self, partition: int, decide: Callable[[Any, int, Any], Outcome]) -> object:
        outcome = decide(self, 5, None)
        (reply,) = [reply for write in outcome.writes for reply in write.replies]
        assert reply.token == 5
        if self.begun is not None:
            await self.committed.wait()
        return reply.response

    def alter(self, request: AlterShareGroupOffsetsRequest, caller: Caller) -> Outcome:
        moved = AlteredOffsets(RESPONSE, 1, {TOPIC: {0: 3}}, {TOPIC: NamedSet("t", frozenset({0}))})
        return Outcome().write((), Reply(caller.token, moved))

    def initialized(self, group_id: str, begun: Any, failed: Any) -> Outcome:
        self.begun = begun
        return Outcome().write(())


class States:
    async def ensure_topic(self) -> None:
        pass

    async def initialize_share_group_state(self, request: object) -> InitializeShareGroupStateResponse:
        return InitializeShareGroupStateResponse()


def test_alter_offsets_responds_only_after_the_change_is_committed() -> None:
    responses: list[AlterShareGroupOffsetsResponse] = []

    async def main() -> None:
        groups = Groups()
        shares = ShareGroups(
            cast(Any, None),
            cast(Any, groups),
            cast(Any, States()),
            cast(Any, None),
            image=cast(Any, None),
            on_moved=lambda *_: None,
        )

        async def alter() -> None:
            responses.append(
                await shares.alter_offsets(AlterShareGroupOffsetsRequest(group_id="g"), Caller(0, 0, "c", "/h", ""))
            )

        async with trio.open_nursery() as nursery:
            nursery.start_soon(alter)
            await trio.testing.wait_all_tasks_blocked()
            assert groups.begun == {TOPIC: NamedSet("t", frozenset({0}))}
            assert not responses
            groups.committed.set()

    trio.run(main)
    assert responses == [RESPONSE]
