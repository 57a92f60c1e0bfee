"""Fails a request early if no controller can become active, so that tools can name the cause."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping
from contextlib import suppress
from typing import Final, TypeVar

import trio

from ottla.broker.controller import messages
from ottla.broker.rpc.peer import Peer
from ottla.errors import ErrorCode, KafkaError

T = TypeVar("T")

CHECK_AFTER_S: Final = 0.25
PING_TIMEOUT_S: Final = 0.3
PINGS: Final = 2
"""A stall of this process can make one ping time out, so each voter gets a second one."""


async def unless_majority_lost(
    request: Callable[[], Awaitable[T]], node_id: int, voters: Collection[int], peers: Mapping[int, Peer]
) -> T:
    """Await `request()`. While it is slow, check that a majority of the voters responds.

    Raises:
        KafkaError: NOT_CONTROLLER with the unreachable voters, or the request's own error.
    """
    outcome: list[T | KafkaError] = []

    async def watch() -> None:
        while True:
            await trio.sleep(CHECK_AFTER_S)
            silent = await _silent_voters([voter for voter in voters if voter != node_id], peers)
            if 2 * len(silent) >= len(voters) > 0:
                text = (
                    f"There is no active controller: node {node_id} reaches {len(voters) - len(silent)} of "
                    f"{len(voters)} voters, which is not a majority. Unreachable: {', '.join(map(str, silent))}."
                )
                outcome.append(KafkaError(ErrorCode.NOT_CONTROLLER, text))
                nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch)
        try:
            outcome.insert(0, await request())
        except KafkaError as error:
            outcome.append(error)
        nursery.cancel_scope.cancel()
    if isinstance(result := outcome[0], KafkaError):
        raise result
    return result


async def _silent_voters(voters: Collection[int], peers: Mapping[int, Peer]) -> list[int]:
    silent = set(voters)

    async def ping(voter: int, peer: Peer) -> None:
        for _ in range(PINGS):
            with suppress(KafkaError):
                await peer.call(messages.VOTERS, b"", timeout_s=PING_TIMEOUT_S)
                silent.remove(voter)
                return

    async with trio.open_nursery() as nursery:
        for voter in sorted(silent & peers.keys()):
            nursery.start_soon(ping, voter, peers[voter])
    return sorted(silent)
