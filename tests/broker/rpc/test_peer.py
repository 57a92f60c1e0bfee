"""Two nodes over loopback: out-of-order responses, lost connections, and silent or misbehaving peers."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

import pytest
import trio

from ottla.broker.rpc.frames import RequestFrame, response_frame
from ottla.broker.rpc.peer import Peer
from ottla.broker.rpc.server import Caller, serve_nodes
from ottla.errors import ErrorCode, KafkaError

ECHO, WAIT, NOTIFY, CLOSE = 1, 2, 3, 4


class Node:
    """Responds to requests, and records notifications."""

    def __init__(self) -> None:
        self.listening = socket.create_server(("127.0.0.1", 0))
        self.listening.setblocking(False)
        self.address = self.listening.getsockname()
        self.reported: list[bytes] = []
        self.may_respond = trio.Event()
        self.closed = 0

    def serve(self, caller: Caller, request: RequestFrame) -> Coroutine[Any, Any, bytes | None] | None:
        if request.key == NOTIFY:
            self.reported.append(request.body)
            return None
        if request.key == CLOSE:
            caller.close("asked to")
            return None
        return self._respond(request)

    async def _respond(self, request: RequestFrame) -> bytes:
        if request.key == WAIT:
            await self.may_respond.wait()
        return response_frame(request.correlation_id, request.body)

    def on_closed(self, _: Caller) -> None:
        self.closed += 1


def with_peer(work: Callable[[Node, Peer], Awaitable[None]], **options: Any) -> None:
    async def main() -> None:
        node = Node()
        peer = Peer(1, lambda: node.address, **options)
        with trio.fail_after(20):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(serve_nodes, node.listening, node.serve, node.on_closed)
                nursery.start_soon(peer.run)
                await work(node, peer)
                nursery.cancel_scope.cancel()

    trio.run(main)


def test_a_waiting_request_blocks_no_other() -> None:
    async def work(node: Node, peer: Peer) -> None:
        async with trio.open_nursery() as nursery:
            responses: list[bytes] = []

            async def send(key: int, body: bytes) -> None:
                responses.append(await peer.call(key, body, timeout_s=10))

            nursery.start_soon(send, WAIT, b"slow")
            await send(ECHO, b"quick" * 100_000)
            node.may_respond.set()
        assert [len(response) for response in responses] == [500_000, 4]

    with_peer(work)


def test_a_request_without_a_response_times_out() -> None:
    async def work(_: Node, peer: Peer) -> None:
        with pytest.raises(KafkaError) as late:
            await peer.call(WAIT, b"", timeout_s=0.05)
        assert late.value.code is ErrorCode.REQUEST_TIMED_OUT
        assert await peer.call(ECHO, b"still there", timeout_s=10) == b"still there"

    with_peer(work)


def test_a_lost_connection_is_reported_and_reestablished() -> None:
    lost: list[str] = []

    async def work(node: Node, peer: Peer) -> None:
        with pytest.raises(KafkaError) as error:
            await peer.call(CLOSE, b"", timeout_s=10)
        assert error.value.code is ErrorCode.NETWORK_EXCEPTION
        assert await peer.call(ECHO, b"again", timeout_s=10) == b"again"
        assert (lost, node.closed) == (["lost"], 1)

    with_peer(work, on_lost=lambda: lost.append("lost"))


def test_one_way_messages_arrive_in_order() -> None:
    async def work(node: Node, peer: Peer) -> None:
        assert not peer.send_nowait(NOTIFY, b"lost: there is no connection yet")
        await peer.connected()
        for number in range(1000):
            assert peer.send_nowait(NOTIFY, b"%d" % number)
        await peer.call(ECHO, b"", timeout_s=10)
        assert node.reported == [b"%d" % number for number in range(1000)]

    with_peer(work)


def test_an_unreachable_peer_reports_the_reason() -> None:
    async def main() -> None:
        with socket.create_server(("127.0.0.1", 0)) as taken:
            address = taken.getsockname()
        peer = Peer(7, lambda: address)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(peer.run)
            with pytest.raises(KafkaError, match=r"node 7 at 127\.0\.0\.1"):
                await peer.call(ECHO, b"", timeout_s=10)
            nursery.cancel_scope.cancel()

    trio.run(main)


def test_invalid_frames_close_only_that_connection() -> None:
    async def work(node: Node, peer: Peer) -> None:
        async with await trio.open_tcp_stream(*node.address) as stream:
            await stream.send_all(b"\xff\xff\xff\xff" * 4)
            with contextlib.suppress(trio.BrokenResourceError):
                assert await stream.receive_some() == b""
        assert await peer.call(ECHO, b"fine", timeout_s=10) == b"fine"

    with_peer(work)
