"""The server side of connections between nodes."""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable
from typing import Final

import trio

from ottla._auth.principals import ANONYMOUS
from ottla._common.platform import tcp_timeout_options
from ottla.broker.rpc.connection import FrameStream
from ottla.broker.rpc.frames import RequestFrame, parse_request
from ottla.broker.rpc.peer import TCP_USER_TIMEOUT_MS
from ottla.broker.rpc.tls import Stream

REQUESTS_MAX: Final = 1_000
"""Maximum requests in flight per connection. A connection that exceeds it is closed."""


class Caller:
    """The remote node of an accepted connection."""

    def __init__(self, address: tuple[str, int], frames: FrameStream) -> None:
        self.address = address
        self.peer = f"{address[0]}:{address[1]}"
        self.frames = frames
        self.listener_name = ""
        self.principal = ANONYMOUS
        self.node_id = -1
        """The node id from the handshake, or -1 before it."""
        self.is_served_in_order = False
        """Whether the latest request must complete before the next is read, as Kafka's clients expect."""
        self.close: Callable[[str], None] = frames.close


Serve = Callable[[Caller, RequestFrame], Awaitable[bytes | None] | None]
"""Called synchronously for each request, in order. Returns an awaitable for the response frame, or None."""


async def serve_nodes(
    listening: socket.socket,
    serve: Serve,
    on_closed: Callable[[Caller], None],
    *,
    wrap: Callable[[trio.SocketStream], Stream] = lambda stream: stream,
    on_opened: Callable[[Caller], None] = lambda _: None,
    connections_max: int = 4_000,
) -> None:
    """Accept and serve connections until cancelled, then close them.

    Args:
        on_opened, on_closed: Called when a connection opens and closes.
        wrap: Adds TLS to an accepted stream.
    """
    listener = trio.SocketListener(trio.socket.from_stdlib_socket(listening))
    limiter = trio.CapacityLimiter(connections_max)

    async def handle(stream: trio.SocketStream) -> None:
        if not limiter.available_tokens:
            return  # close the connection: queueing it could exhaust the file descriptors
        _keep_alive(stream)
        async with limiter:
            await _serve_one(wrap(stream), serve, on_opened, on_closed)

    await trio.serve_listeners(handle, [listener])


def _keep_alive(stream: trio.SocketStream) -> None:
    """Enable TCP keepalive to detect half-open connections, as after a power failure or a network partition.

    The listener only sends responses, so it would never notice, and would reject the restarted node as a duplicate.
    """
    stream.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in tcp_timeout_options(TCP_USER_TIMEOUT_MS, keepalive=True):
        stream.setsockopt(socket.IPPROTO_TCP, option, value)


async def _serve_one(
    stream: Stream, serve: Serve, on_opened: Callable[[Caller], None], on_closed: Callable[[Caller], None]
) -> None:
    async with trio.open_nursery() as nursery:
        in_flight = 0

        async def respond(work: Awaitable[bytes | None], done: trio.Event | None) -> None:
            nonlocal in_flight
            try:
                response = await work
            finally:
                in_flight -= 1
            if response is not None and not frames.send_nowait(response):
                frames.close("the peer is not reading its responses")
            if done is not None:
                done.set()

        def on_frame(frame: bytes) -> trio.Event | None:
            nonlocal in_flight
            work = serve(caller, parse_request(frame))
            if work is None:
                return None
            if in_flight >= REQUESTS_MAX:
                frames.close(f"the peer has more than {REQUESTS_MAX} requests in flight")
            in_flight += 1
            done = trio.Event() if caller.is_served_in_order else None
            nursery.start_soon(respond, work, done)
            return done

        frames = FrameStream(stream, on_frame)
        try:
            address = stream.socket.getpeername()
        except OSError:
            return  # the peer has disconnected already
        caller = Caller((address[0].removeprefix("::ffff:"), address[1]), frames)
        on_opened(caller)
        try:
            await frames.run()
        finally:
            on_closed(caller)
            nursery.cancel_scope.cancel()
