"""A broker repeats a request only if another controller has taken over."""

from __future__ import annotations

from dataclasses import dataclass

import pytest
import trio
from trio.testing import MockClock

from ottla.broker.controller.leader import KnownLeader
from ottla.broker.controller.link import ControllerLink
from ottla.broker.controller.messages import encode_outcome


@dataclass
class SlowController:
    node_id: int
    requested: list[int]

    async def call(self, key: int, body: bytes, *, timeout_s: float) -> bytes:
        self.requested.append(self.node_id)
        await trio.sleep(1)
        return encode_outcome(7, b"")


@pytest.mark.parametrize(("leaders", "expected"), [([-1, 2], [2]), ([1, -1, 1], [1]), ([1, -1, 2], [1, 2])])
def test_a_leader_change_while_a_request_is_in_flight(leaders: list[int], expected: list[int]) -> None:
    requested: list[int] = []

    async def main() -> None:
        leader = KnownLeader()
        link = ControllerLink({i: SlowController(i, requested) for i in (1, 2)}, leader, node_id=3, runtime=None)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(link.committed_offset)
            for node_id in leaders:
                leader.set(node_id)
                await trio.sleep(0.1)

    trio.run(main, clock=MockClock(autojump_threshold=0))
    assert requested == expected
