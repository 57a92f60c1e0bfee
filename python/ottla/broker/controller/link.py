"""Routes a broker's requests to the active controller, local or remote."""

from __future__ import annotations

import sys
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final, TypeVar

import trio

from ottla._protocol.errors import MalformedMessage
from ottla.broker.controller import messages
from ottla.broker.controller.leader import KnownLeader
from ottla.broker.controller.messages import ControllerError, decode_outcome
from ottla.broker.controller.runtime import ControllerRuntime
from ottla.broker.network.forwarding import requester_of
from ottla.broker.rpc.peer import Peer
from ottla.broker.rpc.values import decode_value, encode_value
from ottla.errors import ErrorCode, KafkaError

T = TypeVar("T")

REQUEST_TIMEOUT_S: Final = 30.0
"""How long a request is retried across controllers. Most callers have a shorter timeout and cancel first."""
RETRY_S: Final = 0.02
_RETRIABLE: Final = frozenset({ErrorCode.NOT_CONTROLLER, ErrorCode.NETWORK_EXCEPTION, ErrorCode.REQUEST_TIMED_OUT})


class ControllerLink:
    """Sends requests to the active controller, and retries if leadership changes before the response arrives."""

    def __init__(
        self, peers: Mapping[int, Peer], leader: KnownLeader, *, node_id: int, runtime: ControllerRuntime | None
    ) -> None:
        """Create the link. `runtime` is the controller in this process, if there is one."""
        self._peers = peers
        self._leader = leader
        self._node_id = node_id
        self._runtime = runtime
        self._next = 0

    async def request(self, request: Any) -> tuple[Any, int]:
        """Return the response and the last offset of the resulting change (-1 if nothing changed).

        As in Kafka, a request may be executed twice if a controller fails before it responds.

        Raises:
            KafkaError: The request failed, or no controller became active in time.
        """
        runtime = self._runtime
        name = type(request).__name__
        body = name.encode() + b"\n" + encode_value(request)
        if (requester := requester_of(request)) is not None:
            body += b"\n" + encode_value(requester)
        response_class = getattr(sys.modules[type(request).__module__], name.replace("Request", "Response"))

        async def local() -> tuple[Any, int]:
            assert runtime is not None
            return await runtime.decide(request)

        async def remote(peer: Peer) -> tuple[Any, int]:
            encoded = await peer.call(messages.CONTROLLER, body, timeout_s=REQUEST_TIMEOUT_S)
            offset, response = decode_outcome(encoded)
            return decode_value(response_class, response), offset

        return await self._with_retries(local, remote)

    async def committed_offset(self) -> int:
        """Return the last committed offset of the metadata log.

        Raises:
            KafkaError: No active controller responded in time.
        """
        runtime = self._runtime

        async def local() -> int:
            assert runtime is not None
            return await runtime.committed_offset()

        async def remote(peer: Peer) -> int:
            return decode_outcome(await peer.call(messages.COMMITTED, b"", timeout_s=REQUEST_TIMEOUT_S))[0]

        return await self._with_retries(local, remote)

    async def _with_retries(self, local: Callable[[], Awaitable[T]], remote: Callable[[Peer], Awaitable[T]]) -> T:
        deadline_s = trio.current_time() + REQUEST_TIMEOUT_S
        while True:
            changed = self._leader.changed
            found = await self._attempt(local, remote)
            if not isinstance(found, KafkaError):
                return found
            if found.code not in _RETRIABLE or trio.current_time() > deadline_s:
                raise found
            with trio.move_on_after(RETRY_S):
                await changed.wait()

    async def _attempt(
        self, local: Callable[[], Awaitable[T]], remote: Callable[[Peer], Awaitable[T]]
    ) -> T | KafkaError:
        """Try one controller until it responds or another one is known to be active."""
        found: T | KafkaError = KafkaError(ErrorCode.NOT_CONTROLLER, "There is no active controller.")
        async with trio.open_nursery() as nursery:
            try:
                if self._leader.node_id == self._node_id:
                    nursery.start_soon(self._cancel_when_replaced, self._node_id, nursery.cancel_scope)
                    found = await local()
                elif (peer := self._peer()) is not None:
                    nursery.start_soon(self._cancel_when_replaced, peer.node_id, nursery.cancel_scope)
                    found = await remote(peer)
            except MalformedMessage as error:
                found = KafkaError(ErrorCode.UNKNOWN_SERVER_ERROR, str(error))
            except KafkaError as error:
                found = error
                if (
                    isinstance(error, ControllerError)
                    and error.code is ErrorCode.NOT_CONTROLLER
                    and self._runtime is None
                ):
                    self._leader.set(error.leader_id)
            nursery.cancel_scope.cancel()
        return found

    def _peer(self) -> Peer | None:
        """Return the leader. A broker-only node that knows none rotates through the controllers to discover it."""
        known = self._peers.get(self._leader.node_id)
        if known is not None or self._runtime is not None:
            return known
        self._next += 1
        return list(self._peers.values())[self._next % len(self._peers)]

    async def _cancel_when_replaced(self, target_id: int, scope: trio.CancelScope) -> None:
        """Cancel only when a different controller is active, because a retry may execute the request twice."""
        while self._leader.node_id in (-1, target_id):
            await self._leader.changed.wait()
        scope.cancel()
