"""The client side of a connection to another node, with automatic reconnection."""

from __future__ import annotations

import socket
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

import trio

from ottla._auth import sasl
from ottla._common.backoff import backoff
from ottla._common.platform import tcp_timeout_options
from ottla._protocol.errors import MalformedMessage
from ottla._protocol.header import decode_response_frame, encode_request_frame
from ottla._protocol.messages.api_versions import ApiVersionsRequest, ApiVersionsResponse
from ottla._protocol.versions import API_VERSIONS, ApiKey
from ottla.broker.rpc.connection import ConnectionLost, FrameStream
from ottla.broker.rpc.dialer import (
    CONNECT_TIMEOUT_S,
    LOGIN_TIMEOUT_S,
    SASL_VERSION,
    SESSION_SHARE,
    Credentials,
    Identity,
    dial,
)
from ottla.broker.rpc.dialer import Address as Address  # noqa: PLC0414
from ottla.broker.rpc.frames import PEER_CLIENT_ID, correlation_id_of, request_frame
from ottla.broker.rpc.tls import Stream
from ottla.errors import ErrorCode, KafkaError

BACKOFF_S_MIN: Final = 0.02
BACKOFF_S_MAX: Final = 0.5
"""Bounds of the exponential backoff between connection attempts."""
TCP_USER_TIMEOUT_MS: Final = 4_000
"""TCP_USER_TIMEOUT: how long data may stay unacknowledged before the host or network counts as down."""


class Connection:
    """One connection to a node. `closed` is set when it has ended."""

    def __init__(self, stream: Stream, name: str, address: Address) -> None:
        self.closed = trio.Event()
        self.address = address
        self._name = name
        self._frames = FrameStream(stream, self._on_frame)
        self._in_flight: dict[int, tuple[trio.Event, list[bytes]]] = {}
        self._next_correlation_id = 0
        self._held: list[bytes] | None = None
        """Frames held back during re-authentication."""
        self._versions: dict[int, tuple[int, int]] = {}

    async def run(self) -> None:
        """Send requests and receive responses until the connection closes."""
        try:
            await self._frames.run()
        finally:
            self.closed.set()
            for done, _ in self._in_flight.values():
                done.set()

    def close(self, reason: str) -> None:
        self._frames.close(reason)

    @property
    def reason(self) -> str:
        """Why the connection closed."""
        return self._frames.reason

    def _on_frame(self, frame: bytes) -> None:
        waiting = self._in_flight.get(correlation_id_of(frame))
        if waiting is not None:  # else the caller was cancelled
            waiting[1].append(frame)
            waiting[0].set()

    def send_nowait(self, key: int, body: bytes) -> bool:
        """Send a one-way message. Return False if it is dropped."""
        return self._send(request_frame(key, 0, body))

    def _send(self, frame: bytes) -> bool:
        if self._held is None:
            return self._frames.send_nowait(frame)
        self._held.append(frame)
        return True

    async def renew_session(self, credentials: Credentials, host: str, lifetime_ms: int) -> None:
        """Re-authenticate before each SASL session expires (KIP-368). A failure closes the connection."""

        async def send_request(api: ApiKey, message: Any) -> Any:
            encode = partial(encode_request_frame, api, SASL_VERSION, message, client_id=PEER_CLIENT_ID)
            frame = await self.exchange(lambda number: encode(correlation_id=number), is_login=True)
            return decode_response_frame(api, SASL_VERSION, frame).message

        try:
            while lifetime_ms > 0:
                await trio.sleep(max(SESSION_SHARE * lifetime_ms / 1000, BACKOFF_S_MIN))
                with trio.fail_after(LOGIN_TIMEOUT_S):
                    login = await credentials.begin_login(host)
                    assert login is not None
                    self._held = []
                    lifetime_ms = await sasl.log_in(self._name, *login, send_request)
                held, self._held = self._held, None
                if not all(map(self._frames.send_nowait, held)):
                    self.close("too many requests waited for the login")
        except (KafkaError, MalformedMessage, trio.TooSlowError) as error:
            self.close(f"re-authentication failed: {error}")

    async def exchange(self, build: Callable[[int], bytes], *, is_login: bool = False) -> bytes:
        """Send a request and return the response frame.

        Args:
            build: Returns the request frame for a correlation id.
            is_login: Send even while other frames are held back for re-authentication.

        Raises:
            ConnectionLost: The connection closed before the response arrived.
        """
        correlation_id = self._next_correlation_id = (self._next_correlation_id + 1) & 0x7FFFFFFF
        done, frames = trio.Event(), list[bytes]()
        self._in_flight[correlation_id] = done, frames
        try:
            send = self._frames.send_nowait if is_login else self._send
            if self.closed.is_set() or not send(build(correlation_id)):
                raise ConnectionLost(f"{self._name}: {self.reason}")
            await done.wait()
        finally:
            del self._in_flight[correlation_id]
        if not frames:
            raise ConnectionLost(f"{self._name}: {self.reason}")
        return frames[0]

    async def call(self, key: int, body: bytes) -> bytes:
        """Send an internal request and return the response body, or raise `ConnectionLost`."""
        return (await self.exchange(lambda correlation_id: request_frame(key, correlation_id, body)))[4:]

    async def request(self, api: ApiKey, message: Any, *, version: int | None = None) -> Any:
        """Send a Kafka request in the highest version that both sides support, up to `version`.

        Raises:
            ConnectionLost: The connection closed before the response arrived.
            KafkaError: UNSUPPORTED_VERSION if there is no common version.
            MalformedMessage: The response cannot be decoded.
        """
        if api is not ApiKey.API_VERSIONS and not self._versions:
            found: ApiVersionsResponse = await self.request(ApiKey.API_VERSIONS, ApiVersionsRequest(), version=0)
            self._versions = {each.api_key: (each.min_version, each.max_version) for each in found.api_keys}
        low, high = self._versions.get(api, (0, -1)) if api is not ApiKey.API_VERSIONS else (0, 0)
        chosen = min(high, API_VERSIONS[api][1], high if version is None else version)
        if chosen < max(low, API_VERSIONS[api][0]):
            raise KafkaError(ErrorCode.UNSUPPORTED_VERSION, f"{self._name} does not serve {api.name}.")
        frame = await self.exchange(
            lambda correlation_id: encode_request_frame(
                api, chosen, message, correlation_id=correlation_id, client_id=PEER_CLIENT_ID
            )
        )
        return decode_response_frame(api, chosen, frame).message


class Peer:
    """Another node of the cluster. Start `run` in a nursery, then send requests from any task."""

    def __init__(
        self,
        node_id: int,
        address: Callable[[], Address | None],
        *,
        credentials: Credentials | None = None,
        cluster_id: str | None = None,
        greet: Callable[[Connection], Awaitable[None]] | None = None,
        on_lost: Callable[[], None] | None = None,
        keeps_connected: bool = False,
    ) -> None:
        """Create a disconnected peer.

        Args:
            address: Returns the node's current address, or None if it is unknown.
            credentials: For TLS and SASL. None means plaintext.
            cluster_id: If given, each connection is checked to lead to broker `node_id` of this cluster.
            greet: Runs a handshake on each new connection before other requests. It raises `KafkaError` to close it.
            on_lost: Called when an established connection closes.
            keeps_connected: Connect eagerly rather than on the first request.
        """
        self.node_id = node_id
        self.connection: Connection | None = None
        """The established connection, if any."""
        self.rejection: str | None = None
        """Why the last attempt to connect failed."""
        self._address = address
        self._credentials = credentials
        self._intended = None if cluster_id is None else Identity(cluster_id, node_id)
        self._greet = greet
        self._on_lost = on_lost
        self._keeps_connected = keeps_connected
        self._failures = 0
        self._wanted = trio.Event()
        self._changed = trio.Event()

    async def run(self) -> None:
        """Connect and reconnect, until cancelled."""
        delays_s = backoff(2 * BACKOFF_S_MIN, BACKOFF_S_MAX)
        while True:
            if not self._keeps_connected:
                await self._wanted.wait()
                self._wanted = trio.Event()
            was_up = await self._connect_and_serve()
            self._failures += not was_up
            self._notify()
            if was_up:
                delays_s = backoff(BACKOFF_S_MIN, BACKOFF_S_MAX)
            await trio.sleep(next(delays_s))

    async def _connect_and_serve(self) -> bool:
        """Connect, and serve until the connection closes. Return whether it was established."""
        address = self._address()
        if address is None:
            self.rejection = "its address is not known"
            return False
        name = f"node {self.node_id} at {address[0]}:{address[1]}"
        try:
            stream, lifetime_ms = await dial(address, self._credentials, self._intended)
        except ConnectionLost as error:
            self.rejection = f"{name}: {error.message}"
            return False
        for option, value in tcp_timeout_options(TCP_USER_TIMEOUT_MS, keepalive=False):
            stream.socket.setsockopt(socket.IPPROTO_TCP, option, value)
        connection = Connection(stream, name, address)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(connection.run)
                try:
                    if self._greet is not None:
                        with trio.fail_after(CONNECT_TIMEOUT_S):
                            await self._greet(connection)
                except (KafkaError, MalformedMessage, trio.TooSlowError) as error:
                    self.rejection = str(error) or f"{name} did not respond to the handshake"
                    connection.close(self.rejection)
                    return False
                self.rejection = None
                self.connection = connection
                self._notify()
                if self._credentials is not None:
                    nursery.start_soon(connection.renew_session, self._credentials, address[0], lifetime_ms)
                await connection.closed.wait()
                nursery.cancel_scope.cancel()
                return True
        finally:
            if self.connection is connection:
                self.connection = None
                if self._on_lost is not None:
                    self._on_lost()

    def _notify(self) -> None:
        self._changed.set()
        self._changed = trio.Event()

    async def connected(self) -> Connection:
        """Return the connection, waiting for at most one connection attempt, or raise `ConnectionLost`."""
        failures = self._failures
        while self.connection is None or self.connection.closed.is_set():
            if self._failures > failures:
                raise ConnectionLost(self.rejection or f"node {self.node_id} cannot be reached")
            self._wanted.set()
            await self._changed.wait()
        return self.connection

    def send_nowait(self, key: int, body: bytes) -> bool:
        """Send a one-way message if connected. Return False if it is dropped."""
        return self.connection is not None and self.connection.send_nowait(key, body)

    async def call(self, key: int, body: bytes, *, timeout_s: float) -> bytes:
        """Like `Connection.call`, but raise `KafkaError` (REQUEST_TIMED_OUT) after `timeout_s`."""
        response: bytes = await self._with_timeout(lambda connection: connection.call(key, body), timeout_s)
        return response

    async def request(self, api: ApiKey, message: Any, *, version: int | None = None, timeout_s: float) -> Any:
        """Like `Connection.request`, but raise `KafkaError` (REQUEST_TIMED_OUT) after `timeout_s`."""
        return await self._with_timeout(lambda connection: connection.request(api, message, version=version), timeout_s)

    async def _with_timeout(self, send_request: Callable[[Connection], Awaitable[Any]], timeout_s: float) -> Any:
        with trio.move_on_after(timeout_s):
            return await send_request(await self.connected())
        raise KafkaError(ErrorCode.REQUEST_TIMED_OUT, f"node {self.node_id} did not respond within {timeout_s:g} s")
