"""One multiplexed connection to one broker, with version negotiation and authentication."""

from __future__ import annotations

import asyncio
import math
import os
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol, cast

import anyio

from ottla._protocol.codec import MalformedMessage
from ottla._protocol.messages.api_versions import ApiVersionsRequest, ApiVersionsResponse
from ottla._protocol.versions import API_VERSIONS, ApiKey
from ottla.client._network.core.wire import Wire, WireError
from ottla.client._network.errors import ConnectionLost, NotKafka, WrongBroker
from ottla.client._network.thread import client_thread, log, resolve
from ottla.errors import ErrorCode, KafkaError

if TYPE_CHECKING:
    from ottla.client._network.security import Security

NEXT_CANDIDATE_S = 0.25
"""How long to wait for one address before also trying the next, as in Happy Eyeballs (RFC 8305)."""
_VERSIONS_MIN = {ApiKey.PRODUCE: 3, ApiKey.OFFSET_FETCH: 8}
"""Earlier versions have a layout that this client does not support. OffsetFetch 8 needs Kafka 3.0."""
REAUTHENTICATE_FRACTION = 0.85
"""Re-authenticate after this fraction of the session lifetime, as Java's clients do."""
LOAN_S = 1.0
"""Interval at which a connection checks whether its borrower has a request in flight."""
IDENTITY_VERSION = 5
"""The first version of ApiVersions that names the intended broker."""
SOFTWARE_NAME, SOFTWARE_VERSION = "ottla", "0.1.0"


OnResponse = Callable[[Any], None]
"""Receives the response, or a `ConnectionLost`."""


class Borrower(Protocol):
    """Writes one request at a time to the socket of an idle connection, from any thread."""

    api: ApiKey
    version: int
    timeout_ms: int

    def begin(self, socket: int, is_encrypted: bool, header: bytes) -> None:
        """Start the loan. The borrower may write to `socket` until `end`, and uses `header` for its first request.

        If the connection is encrypted, the borrower calls `Connection.write_borrowed` instead of writing.
        """

    def take_unwritten(self, socket: int) -> bytes:
        """Return the unwritten bytes of the request in flight, which then count as written."""

    def receive(self, socket: int, data: bytes) -> OnResponse | None:
        """Consume one complete, successful response and return the follow-up callback; otherwise `None`."""

    def end(self, socket: int) -> tuple[OnResponse, float, bytes] | None:
        """End the loan. For a request in flight, return its callback, its age in seconds, and its unwritten bytes."""


async def await_response(submit: Callable[[OnResponse], None]) -> Any:
    """Submit a request and await its response. A cancellation leaves the connection intact. Raises ConnectionLost."""
    future = asyncio.get_running_loop().create_future()
    submit(lambda response: None if future.done() else future.set_result(response))
    response = await future
    if isinstance(response, ConnectionLost):
        raise response
    return response


class Connection(asyncio.BufferedProtocol):
    """A broker connection, created by `open_connection` on the client thread. Responses arrive in request order."""

    def __init__(self, wire: Wire, address: tuple[str, int]) -> None:
        self._wire = wire
        self.address: tuple[str, int] = address
        self._name = "{}:{}".format(*address)
        self._loop = asyncio.get_running_loop()
        self._pending: deque[tuple[ApiKey, float, OnResponse]] = deque()
        """API, time limit in milliseconds and receiver of each request."""
        self._deadline_s = math.inf
        """The deadline of the oldest request, counted from the previous response."""
        self._timer: asyncio.TimerHandle | None = None
        self.versions: dict[int, tuple[int, int]] = {}
        self._chosen: dict[tuple[ApiKey, int | None], int] = {}
        """The results of `version`."""
        self.is_closed: bool = False
        self._reason = ""
        self._response_count = 0
        """Responses received since version negotiation."""
        self._must_flush = False
        self._uses_sasl = False
        self._security: Security | None = None
        self._authenticating = asyncio.Lock()
        self._authenticate_again_s = math.inf
        """When to re-authenticate, on the event loop's clock. The broker closes an expired session (KIP-368)."""
        self._borrower: Borrower | None = None
        self._loan_timer: asyncio.TimerHandle | None = None

    def version(self, api: ApiKey, *, at_most: int | None = None) -> int:
        """The highest version that both sides speak. Raises KafkaError UNSUPPORTED_VERSION."""
        if (best := self._chosen.get((api, at_most))) is not None:
            return best
        low, high = API_VERSIONS[api]
        low = max(low, _VERSIONS_MIN.get(api, 0))
        peer_low, peer_high = self.versions.get(api, (0, -1))
        best = min(high, peer_high) if at_most is None else min(high, peer_high, at_most)
        if best < max(low, peer_low):
            text = f"{self._name} does not serve {api.name}"
            if 0 <= peer_high < low:
                text += f" in version {low} or later, only up to {peer_high}: the broker is too old"
            raise KafkaError(ErrorCode.UNSUPPORTED_VERSION, text)
        self._chosen[api, at_most] = best
        return best

    @property
    def is_ready(self) -> bool:
        """Whether `submit` may be called without `renew_session`."""
        return not self.is_closed and self._loop.time() < self._authenticate_again_s

    def submit(self, api: ApiKey, version: int, message: Any, timeout_ms: float, on_response: OnResponse) -> None:
        """Send a request. A timeout closes the connection. Raises `ConnectionLost`."""
        if self.is_closed:
            raise ConnectionLost(self._reason)
        if self._borrower is not None:
            self.reclaim()
        frame = self._wire.request(api, version, message)[1]
        self._pending.append((api, timeout_ms, on_response))
        if len(self._pending) == 1:
            self._watch_oldest()
        self._transport.write(frame)

    def lend(self, borrower: Borrower) -> None:
        """Let `borrower` write the next request, if the connection is idle.

        Any other use of the connection ends the loan, and so do bytes that the borrower does not take.
        """
        if self._pending or self._borrower or self.is_closed:
            return
        if self._security is not None and self._loop.time() + 2 * LOAN_S > self._authenticate_again_s:
            return
        self._borrower = borrower
        borrower.begin(self._socket, self._is_encrypted, self._wire.header(borrower.api, borrower.version))
        if self._loan_timer is None:
            self._loan_timer = self._loop.call_later(min(LOAN_S, borrower.timeout_ms / 1000), self._renew_loan)

    def write_borrowed(self, socket: int) -> None:
        """Write the borrower's request if `socket` is this connection's. Hold the client thread's lock."""
        if self._borrower is None or socket != self._socket:
            return
        try:
            self._transport.write(self._borrower.take_unwritten(socket))
            if self._transport.is_closing() or self._transport.get_write_buffer_size():
                client_thread().call_soon(self.reclaim)  # the client thread must wake up to do the rest
        except BaseException:  # after Ctrl-C it is unknown how much was written
            client_thread().call_soon(partial(self.close, "was disconnected, because a write was interrupted"))
            raise

    def reclaim(self) -> None:
        """End any loan. The borrower's request in flight becomes an ordinary request."""
        borrower, self._borrower = self._borrower, None
        if borrower is not None and (written := borrower.end(self._socket)) is not None:
            on_response, waited_s, rest = written
            self._wire.on_written(borrower.api, borrower.version)
            self._pending.append((borrower.api, borrower.timeout_ms, on_response))
            self._watch_oldest(waited_s)
            if rest:
                self._transport.write(rest)

    def _renew_loan(self) -> None:
        borrower, self._loan_timer = self._borrower, None
        if borrower is not None:
            self.reclaim()
            self.lend(borrower)

    async def send_without_response(self, api: ApiKey, version: int, message: Any, timeout_ms: float) -> None:
        """Send a request that has no response, and wait until the socket has taken it. Raises ConnectionLost."""
        deadline_s, self._must_flush = self._loop.time() + timeout_ms / 1000, True
        if not self.is_closed:
            self._transport.write(self._wire.request(api, version, message, expect_response=False)[1])
        while not self.is_closed and self._transport.get_write_buffer_size():
            if self._loop.time() > deadline_s:
                self._fail(f"{self._name} accepted no data within {timeout_ms} ms")
            await asyncio.sleep(0.001)
        if self.is_closed:
            raise ConnectionLost(self._reason)

    async def _request(self, api: ApiKey, message: Any, *, timeout_ms: float, version: int | None = None) -> Any:
        chosen = self.version(api) if version is None else version
        return await await_response(partial(self.submit, api, chosen, message, timeout_ms))

    async def authenticate(self, security: Security, timeout_ms: float) -> None:
        """Log in by SASL. Raises: KafkaError (AuthenticationError), ConnectionLost; the connection is closed then."""
        self._uses_sasl = True
        try:
            lifetime_ms = await security.authenticate(self._name, partial(self._request, timeout_ms=timeout_ms))
        except BaseException:
            self.close()  # the broker accepts no other request during the exchange
            raise
        self._security = security
        self._authenticate_again_s = self._loop.time() + REAUTHENTICATE_FRACTION * (lifetime_ms or math.inf) / 1000

    async def renew_session(self, timeout_ms: float) -> None:
        """Log in again if the session is about to end. Raises: as `authenticate`."""
        if self._security is not None and not self.is_ready:
            async with self._authenticating:
                if not self.is_ready:
                    await self.authenticate(self._security, timeout_ms)

    async def negotiate(self, timeout_ms: float, intended: tuple[str, int] | None = None) -> None:
        """Fetch the broker's API versions, falling back to ApiVersions 0 for old brokers.

        `intended` is the cluster id and node id that the address should lead to. Another broker responds with
        REBOOTSTRAP_REQUIRED (KIP-1242), which raises `ConnectionLost`, so that the client refreshes its metadata.
        """
        cluster_id, node_id = intended or (None, -1)
        message = ApiVersionsRequest(
            client_software_name=SOFTWARE_NAME,
            client_software_version=SOFTWARE_VERSION,
            cluster_id=cluster_id,
            node_id=node_id,
        )
        request = partial(self._request, ApiKey.API_VERSIONS, message, timeout_ms=timeout_ms)
        response: ApiVersionsResponse = await request(version=4 if intended is None else IDENTITY_VERSION)
        if response.error_code is ErrorCode.REBOOTSTRAP_REQUIRED:
            raise WrongBroker(f"{self._name} does not lead to broker {node_id} of cluster {cluster_id}")
        if response.error_code is ErrorCode.UNSUPPORTED_VERSION:
            response = await request(version=0)
        if response.error_code is not ErrorCode.NONE:
            raise KafkaError(response.error_code, f"{self._name}: ApiVersions")
        self._response_count = 0
        self.versions = {k.api_key: (k.min_version, k.max_version) for k in response.api_keys}
        if ApiKey.PRODUCE in self.versions:
            self.version(ApiKey.PRODUCE)  # rejects brokers that predate record batches (Kafka 0.11)

    @property
    def waiting_s(self) -> float:
        """How long the oldest request has waited for its response."""
        return self._loop.time() - self._deadline_s + self._pending[0][1] / 1000 if self._pending else 0.0

    def close(self, reason: str = "") -> None:
        if reason:
            self._fail(f"{self._name} {reason}")
        else:
            self._fail(f"the connection to {self._name} was closed by the client", flush=self._must_flush)

    def _fail(self, reason: str, *, flush: bool = False) -> None:
        if self.is_closed:
            return
        log.debug("%s", reason)
        self.is_closed, self._reason = True, reason
        self.reclaim()
        for timer in (self._timer, self._loan_timer):
            if timer is not None:
                timer.cancel()
        (self._transport.close if flush else self._transport.abort)()
        while self._pending:
            self._pending.popleft()[2](ConnectionLost(reason))

    def _watch_oldest(self, waited_s: float = 0.0) -> None:
        """Set the deadline of the oldest request. The shared timer is rescheduled only for an earlier deadline."""
        self._deadline_s = self._loop.time() - waited_s + self._pending[0][1] / 1000
        if self._timer is None or self._deadline_s < self._timer.when():
            if self._timer is not None:
                self._timer.cancel()
            self._timer = self._loop.call_at(self._deadline_s, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        if self._pending and self._loop.time() < self._deadline_s:
            self._timer = self._loop.call_at(self._deadline_s, self._on_timer)
        elif self._pending:
            api, timeout_ms, _ = self._pending[0]
            self._fail(f"{self._name}: {api.name} timed out after {timeout_ms} ms")

    # asyncio protocol callbacks

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._socket = transport.get_extra_info("socket").fileno()
        self._is_encrypted = transport.get_extra_info("ssl_object") is not None

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._wire.free_space()

    def buffer_updated(self, nbytes: int) -> None:
        if self._borrower is not None:
            if (then := self._borrower.receive(self._socket, self._wire.peek(nbytes))) is not None:
                self._wire.skip()
                then(None)
                return
            self.reclaim()
        try:
            responses = self._wire.on_received(nbytes)
        except (WireError, MalformedMessage) as error:
            self._fail(f"{self._name} {error}")
            return
        for _, response in responses:
            if self.is_closed:
                return
            self._response_count += 1
            on_response = self._pending.popleft()[2]
            if self._pending:
                self._watch_oldest()
            on_response(response)

    def connection_lost(self, exc: Exception | None) -> None:
        reason = "closed the connection" if exc is None else f"broke the connection: {exc}"
        if self.versions and self._pending and not self._response_count and not self._uses_sasl:
            reason += " at the first request: it may require SASL (security_protocol, sasl_mechanism)"
        self._fail(f"{self._name} {reason}")


async def first_connection(candidates: Sequence[Callable[[], Awaitable[Connection]]]) -> Connection:
    """Race the candidates with staggered starts. If all fail, raise the most informative error."""
    if len(candidates) == 1:
        return await candidates[0]()
    waiting, running = deque(candidates), set[asyncio.Future[Connection]]()
    errors: list[Exception] = []

    def discard(loser: asyncio.Future[Connection]) -> None:
        if not loser.cancelled() and loser.exception() is None:
            loser.result().close()

    try:
        while waiting or running:
            if waiting:
                running.add(asyncio.ensure_future(waiting.popleft()()))
            done, _ = await asyncio.wait(running, timeout=NEXT_CANDIDATE_S, return_when=asyncio.FIRST_COMPLETED)
            for attempt in done:
                running.remove(attempt)
                try:
                    return attempt.result()
                except (ConnectionLost, OSError) as error:
                    errors.append(error)
        # An error from a peer is more informative than a refused connection.
        raise max(reversed(errors), key=lambda error: not isinstance(error, OSError))
    finally:
        for attempt in running:
            attempt.cancel()
            attempt.add_done_callback(discard)


async def open_connection(
    host: str,
    port: int,
    *,
    client_id: str,
    timeout_ms: int,
    security: Security | None = None,
    intended: tuple[str, int] | None = None,
) -> Connection:
    """Connect, negotiate versions and authenticate. For `intended` see `Connection.negotiate`.

    Raises:
        ConnectionLost: The broker is unreachable; `NotKafka` if the peer is not a broker.
        KafkaError: TLS verification or authentication failed.
    """

    def factory() -> Connection:
        return Connection(Wire(client_id=client_id), (host, port))

    async def connect(address: str) -> Connection:
        if security is None or security.tls is None:
            return (await asyncio.get_running_loop().create_connection(factory, address, port))[1]
        from ottla.client._network.tls import connect_tls

        return await connect_tls(factory, address, host, port, security.tls.current())

    connection: Connection | None = None
    try:
        with anyio.fail_after(timeout_ms / 1000):
            connection = await first_connection([partial(connect, address) for address in await resolve(host, port)])
            try:
                await connection.negotiate(timeout_ms, intended)
            except WrongBroker as wrong:
                log.warning("%s: %s", client_id, wrong)
                raise
            except ConnectionLost as lost:
                await _explain(host, port, lost, security)
                raise
            if security is not None and security.mechanism is not None:
                await connection.authenticate(security, timeout_ms)
    except BaseException as error:
        if connection is not None:
            connection.close()
        if not isinstance(error, OSError):
            raise
        raise ConnectionLost(f"{host}:{port} cannot be reached: {_text(error)}") from error
    log.debug("%s is connected to %s:%d", client_id, host, port)
    return connection


async def _explain(host: str, port: int, lost: ConnectionLost, security: Security | None) -> None:
    """Raise a specific error if the failed first request is due to the protocol or the client certificate."""
    if security is not None and security.tls is not None:
        if "certificate" in str(lost).lower() or "unknown ca" in str(lost).lower():
            text = f"{host}:{port} does not accept the client's certificate (ssl_certificate_location): {lost}"
            raise KafkaError(ErrorCode.SASL_AUTHENTICATION_FAILED, text) from lost
        return
    from ottla.client._network.protocol_detection import detect_protocol

    if (diagnosis := await detect_protocol(host, port)) is not None:
        raise NotKafka(f"{host}:{port} {diagnosis}") from lost


def _text(error: BaseException) -> str:
    """Return the operating system's error text, which event loops replace with their own."""
    if isinstance(error, OSError) and error.strerror:
        return os.strerror(error.errno) if error.errno and error.errno > 0 else error.strerror
    return str(error) or "timed out"
