"""The connections of one HTTP port: their limit, their timeouts and TLS. Imports no HTTP library.

At the limit, a new connection replaces one that has no request in flight. Only a request that has passed the port's
checks counts, so clients without credentials cannot lock others out by holding connections open. A port without
a login passes everybody, so a request also stops counting while its peer does not read the response.
"""

from __future__ import annotations

import logging
import math
import socket
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Final

import trio

from ottla._http.security import PortSecurity

log = logging.getLogger("ottla.http")

WRITE_TIMEOUT_S: Final = 30.0
"""The time that a peer may take to accept `_WRITE_BYTES` of a response."""
_WRITE_BYTES: Final = 64 << 10
_ACCEPT_RETRY_S: Final = 0.1
_EVICTABLE_AFTER_S: Final = 0.1
"""A write that the socket accepts at once does not expose its connection to eviction."""


class Connection(trio.abc.HalfCloseableStream):
    """A TCP connection that is closed when it stays idle, or when its peer stops reading.

    Attributes:
        stream: The stream for HTTP: this connection, or the TLS stream on top of it.
        peer: The peer's IP address.
        has_served: Whether a request has passed the port's checks.
        stalled: How many of the requests in flight wait for the peer to accept their response.
    """

    def __init__(self, transport: trio.SocketStream, idle_timeout_s: float) -> None:
        self._transport, self._idle_timeout_s, self.socket = transport, idle_timeout_s, transport.socket
        self.stream: trio.abc.Stream = self
        self.peer: str = self.socket.getpeername()[0]
        self.scope = trio.CancelScope(deadline=trio.current_time() + idle_timeout_s)
        self.requests, self.stalled, self.has_served = 0, 0, False
        self._evictable_s = math.inf

    @property
    def is_evictable(self) -> bool:
        """Whether a new connection may replace this one."""
        return self.requests <= self.stalled or self._evictable_s <= trio.current_time()

    @property
    def idle_since_s(self) -> float:
        """When this connection became idle or evictable; infinite if it is neither."""
        return min(self.scope.deadline - self._idle_timeout_s, self._evictable_s)

    @contextmanager
    def evictable(self) -> Iterator[None]:
        """Let a new connection replace this one during a long wait, although a request is in flight."""
        self._evictable_s = trio.current_time() + _EVICTABLE_AFTER_S
        try:
            yield
        finally:
            self._evictable_s = math.inf

    @contextmanager
    def serving(self) -> Iterator[None]:
        """Mark a request as in flight, which protects the connection from eviction and from the idle timeout."""
        self.requests, self.has_served, self.scope.deadline = self.requests + 1, True, math.inf
        try:
            yield
        finally:
            self.requests -= 1
            if not self.requests:
                self.scope.deadline = trio.current_time() + self._idle_timeout_s

    @contextmanager
    def sending(self, size_bytes: int) -> Iterator[None]:
        """Limit a request's wait to send part of its response. Meanwhile, it does not prevent an eviction."""
        self.stalled += 1
        try:
            with trio.move_on_after(WRITE_TIMEOUT_S * (1 + size_bytes // (16 * _WRITE_BYTES))) as timeout:
                yield
        finally:
            self.stalled -= 1
        if timeout.cancelled_caught:
            self.abort()

    def abort(self) -> None:
        """Close the socket, which also ends a write that is shielded from cancellation, and cancel the handler."""
        self.socket.close()
        self.scope.cancel()

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        with self.evictable():
            for start in range(0, len(data), _WRITE_BYTES):
                with trio.move_on_after(WRITE_TIMEOUT_S) as timeout:
                    await self._transport.send_all(memoryview(data)[start : start + _WRITE_BYTES])
                if timeout.cancelled_caught:
                    self.abort()
                    raise trio.BrokenResourceError("the peer does not read")

    async def wait_send_all_might_not_block(self) -> None:
        await self._transport.wait_send_all_might_not_block()

    async def send_eof(self) -> None:
        await self._transport.send_eof()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        return await self._transport.receive_some(max_bytes)

    async def aclose(self) -> None:
        await self._transport.aclose()


class Port:
    """Accepts connections and runs `handler` for each. An error in a handler ends only its connection.

    Args:
        listener: A listening socket, which `run` closes.
        security: The TLS context and the connection limit.
        handler: Speaks HTTP on `Connection.stream`, and marks accepted requests with `Connection.serving`.
        idle_timeout_s: The time that a connection may spend without an accepted request in flight.
        protocols: The protocols that TLS offers (ALPN), in order of preference.
    """

    def __init__(
        self,
        listener: socket.socket,
        security: PortSecurity,
        handler: Callable[[Connection], Awaitable[None]],
        *,
        idle_timeout_s: float,
        protocols: tuple[str, ...] = ("http/1.1",),
    ) -> None:
        self._listener, self._security, self._handler = listener, security, handler
        self._idle_timeout_s, self._protocols = idle_timeout_s, protocols
        self._connections: set[Connection] = set()
        self._accepting = trio.CancelScope()

    def stop_accepting(self) -> None:
        """Close the listener. `run` returns when the remaining connections have ended."""
        self._accepting.cancel()

    async def run(self) -> None:
        """Serve until cancelled, or until the last connection has ended after `stop_accepting`."""
        with trio.socket.from_stdlib_socket(self._listener) as listening:
            async with trio.open_nursery() as background:
                background.start_soon(self._security.run)
                background.start_soon(self._abort_when_cancelled)
                async with trio.open_nursery() as handlers:
                    with self._accepting:
                        await self._accept(trio.SocketListener(listening), handlers)
                    listening.close()
                background.cancel_scope.cancel()

    async def _abort_when_cancelled(self) -> None:
        try:
            await trio.sleep_forever()
        finally:
            for connection in self._connections:
                connection.abort()

    async def _accept(self, listener: trio.SocketListener, handlers: trio.Nursery) -> None:
        while True:
            try:
                transport = await listener.accept()
            except OSError as error:  # the process has no descriptor or memory left
                log.debug("A connection cannot be accepted: %s", error)
                await trio.sleep(_ACCEPT_RETRY_S)
                continue
            try:
                connection = Connection(transport, self._idle_timeout_s)
            except OSError:  # the peer has already reset the connection
                transport.socket.close()
                continue
            if len(self._connections) < self._security.max_connections or self._evict():
                self._connections.add(connection)
                handlers.start_soon(self._serve, connection)
            else:
                connection.abort()

    def _evict(self) -> bool:
        """Close the connection that has been idle longest, and return whether there was one."""
        idle = [connection for connection in self._connections if connection.is_evictable]
        unproven = [connection for connection in idle if not connection.has_served]
        # If most idle connections have not served a request yet, treat them as a connection flood and evict one of
        # them. A few such connections are just new clients in their handshake.
        if not (candidates := unproven if 2 * len(unproven) > len(idle) else idle):
            return False
        oldest = min(candidates, key=lambda connection: connection.idle_since_s)
        self._connections.remove(oldest)
        oldest.abort()
        return True

    async def _serve(self, connection: Connection) -> None:
        try:
            with connection.scope:
                if (tls := self._security.tls) is not None:
                    context = tls.context
                    context.set_alpn_protocols(self._protocols)
                    connection.stream = trio.SSLStream(connection, context, server_side=True, https_compatible=True)
                await self._handler(connection)
        except Exception as error:  # any peer can trigger these errors, so log them only at debug level
            log.debug("The connection from %s failed: %r", connection.peer, error)
        finally:
            self._connections.discard(connection)
            connection.socket.close()
