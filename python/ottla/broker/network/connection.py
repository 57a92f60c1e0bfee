"""One client connection: its pending response, its authentication state and its closing.

No socket I/O happens here. The native I/O thread owns the socket and serves Produce and Fetch. `Network` forwards its
events for this connection: a request for another API (at most one at a time), or the closing of the connection. An idle
connection therefore has no task, and costs the event loop nothing.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Protocol

import trio

from ottla._auth.principals import ANONYMOUS, InvalidRules
from ottla._protocol.versions import ApiKey
from ottla.broker.clock import now_ms
from ottla.broker.network.pending_reply import PendingReply
from ottla.broker.network.time_slices import ClientWork
from ottla.broker.observability.event_log import EventLog

if TYPE_CHECKING:
    from ottla._native import DataPlane, Request, TlsSettings

log = EventLog("connection")

EVERYTHING: Final = 0
NOTHING: Final = -1
TOKENS: Final = -2
UNIDENTIFIED: Final = -3
"""Admission levels of a connection (`DataPlane.admit`). Other values identify principals."""

PERMISSIONS_QUERY: Final = -2
"""The data plane's pseudo API key for permission queries (`DataPlane.permit`; `AUTHORIZATION_QUERY` in Rust)."""
SMALL_QUERY_BYTES_MAX: Final = 4096
"""A longer query is decided in the worker thread."""


class Dispatch(Protocol):
    """The request dispatcher. `dispatch.Dispatcher` implements it."""

    def begin(self, connection: Connection, request: Request) -> Response | PendingReply | NeedsTask:
        """Handle a request synchronously, or return `NEEDS_TASK` if that is not possible."""

    async def __call__(self, connection: Connection, request: Request) -> Response:
        """Handle any request in a task."""


Start = Callable[..., Any]
"""`Nursery.start_soon` of the nursery in which requests are handled."""


class CloseConnection:
    """A handler result that closes the connection, because no response can be encoded or none is allowed."""

    __slots__ = ("reason",)

    def __init__(self, reason: str) -> None:
        self.reason = reason


class FinalResponse:
    """A response after which the connection is closed."""

    __slots__ = ("encoded", "reason")

    def __init__(self, response: bytes, reason: str) -> None:
        self.encoded = response
        self.reason = reason


class NeedsTask:
    """A marker for a request that must be handled in a task."""


NEEDS_TASK: Final = NeedsTask()

Response = bytes | CloseConnection | FinalResponse | None
"""Response header and body; None: the request has no response."""

PARKING: Final = frozenset({ApiKey.JOIN_GROUP, ApiKey.SYNC_GROUP, ApiKey.SHARE_FETCH})
"""Requests that may wait minutes for other clients. Their tasks are cancelled when their own client disconnects.

This must match `WAITING_FOR_OTHERS` in the Rust core, which reports a disconnect immediately only for these APIs.
"""
UNKNOWN_SOFTWARE: Final = ("unknown", "unknown")


class Identity:
    """The authenticated identity of a client."""

    __slots__ = ("by_token", "expires_wall_ms", "new_authenticator", "principal")

    def __init__(self, principal: str, *, by_token: bool = False, expires_wall_ms: int | None = None) -> None:
        self.principal = principal
        self.new_authenticator: Callable[[], Authenticator]
        """Creates the authenticator for re-authentication."""
        self.by_token = by_token
        """Whether the client used a delegation token, in which case it cannot obtain other tokens."""
        self.expires_wall_ms = expires_wall_ms
        """When the client's credential expires, in Unix ms."""


class AuthenticatingConnection(Protocol):
    """A connection whose client is authenticating."""

    peer: tuple[str, int]

    def admit(self, admission: int) -> None:
        """Set the admission level, for example to expect raw SASL tokens. May raise `AuthenticationFailed`."""

    def on_authenticated(self, identity: Identity, expires_ms: int | None) -> None:
        """Serve the client until its session ends (monotonic ms; None: never)."""


class Authenticator(Protocol):
    """Serves a connection until its client is authenticated. `security.authentication` implements it."""

    @property
    def is_late(self) -> bool: ...

    async def respond(
        self,
        connection: AuthenticatingConnection,
        request: Request,
        serve_api_versions: Callable[[], Awaitable[Response]],
    ) -> Response: ...


class Listener(Protocol):
    """The security of one listener. `security.listeners.SecuredListener` implements and documents it."""

    @property
    def tls(self) -> TlsSettings | None: ...

    @property
    def admission(self) -> int: ...

    def accepts(self, host: str) -> bool: ...

    def new_authenticator(self) -> Authenticator | None: ...

    def principal_of(self, session_id: int) -> str: ...

    def attach(self, principal: str, host: str) -> int: ...

    def detach(self, principal: str, host: str) -> None: ...

    def permissions(self, client: Connection, query: bytes) -> list[tuple[int, str, bool]]: ...

    async def many_permissions(self, client: Connection, query: bytes) -> list[tuple[int, str, bool]]: ...

    def count_time(self, client: Connection, client_id: str | None, worked_ns: int) -> None: ...

    def is_node(self, principal: str, host: str) -> bool: ...


class Connection:
    """A client connection, from accept to close."""

    __slots__ = (
        "_client_id",
        "_dispatch",
        "_is_attached",
        "_is_closed",
        "_is_unidentified",
        "_listener",
        "_parked",
        "_plane",
        "_start",
        "_work",
        "authenticator",
        "expires_ms",
        "identity",
        "is_exempt",
        "is_provisional",
        "listener_name",
        "local",
        "on_evict",
        "peer",
        "principal",
        "session_id",
        "software",
    )

    def __init__(
        self,
        plane: DataPlane,
        session_id: int,
        *,
        peer: tuple[str, int],
        local: tuple[str, int],
        listener_name: str,
        dispatch: Dispatch,
        start: Start,
        listener: Listener | None = None,
    ) -> None:
        """Create the state of an accepted connection.

        Args:
            local: The address that the client connected to.
            listener: Authenticates and authorizes the client. None allows everything.
        """
        self._plane = plane
        self._dispatch = dispatch
        self._start = start
        self._is_closed = False
        self._parked: PendingReply | None = None
        """The pending response of a handler that runs without a task."""
        self._work: trio.CancelScope | None = None
        """The cancel scope of a handler that may wait for other clients."""
        self.peer = peer
        self.local = local
        self.listener_name = listener_name
        self.session_id = session_id
        self.software: tuple[str, str] = UNKNOWN_SOFTWARE
        """Name and version of the client's software (KIP-511)."""
        self.on_evict: dict[ApiKey, Callable[[], None]] = {}
        """The functions that stop the data plane from serving this client's heartbeats or offset commits."""
        self._listener = listener
        self.principal = ANONYMOUS
        """The client's principal, as `type:name`."""
        self.authenticator: Authenticator | None = None if listener is None else listener.new_authenticator()
        """Handles all requests until the client is authenticated."""
        self.identity: Identity | None = None
        """The client's authenticated identity."""
        self.expires_ms: int | None = None
        """When the client must re-authenticate, in monotonic ms."""
        self._is_unidentified = listener is not None and listener.admission == UNIDENTIFIED
        self._is_attached = False
        self.is_provisional = False
        """Whether it was accepted above a connection limit, and is closed unless it turns out to be from a node."""
        self.is_exempt = False
        """Whether it may stay above the limit with any client id, because its listener is only for nodes."""
        self._client_id: str | None = None

    def is_node(self, client_id: str | None) -> bool:
        """Return whether a request is from another node: by its client id, and by the ACLs if there are any."""
        is_named = (
            client_id is not None and client_id.startswith("broker-") and client_id.endswith(("-peer", "-fetcher"))
        )
        return is_named and self._may_be_node()

    def _may_be_node(self) -> bool:
        if self.authenticator is not None or self._is_unidentified:
            return False
        return self._listener is None or self._listener.is_node(self.principal, self.peer[0])

    def _confirm(self) -> bool:
        """Keep a provisional connection if it is from a node, or else close it. Return whether it is kept."""
        self.is_provisional = False
        if self._may_be_node() if self.is_exempt else self.is_node(self._client_id):
            self._plane.confirm_node(self.session_id)
            return True
        self._plane.reject(self.session_id, "the broker is at a connection limit")
        return False

    def on_request(self, request: Request) -> None:
        """Respond to a request now, or start handling it. An internal error closes only this connection."""
        try:
            if self._is_unidentified:
                self._identify()
            if self.is_provisional:
                self._client_id = request[4]
                if self.authenticator is None and not self._confirm():
                    return
            if request[1] == PERMISSIONS_QUERY:
                self._permit(request)
                return
            response = self._dispatch.begin(self, request)
            if isinstance(response, PendingReply):
                self._parked = response.then(partial(self._send_parked, request))
            elif isinstance(response, NeedsTask):
                self._start(self._serve, request)
            else:
                self._send(request, response)
        except InvalidRules as error:
            self._plane.reject(self.session_id, str(error))
        except Exception as error:
            self._fail(error)

    def set_provisional(self, *, is_exempt: bool) -> None:
        """Note that the connection was accepted above a limit. The data plane then passes on its first request."""
        self.is_provisional, self.is_exempt = True, is_exempt
        self._is_unidentified = self.authenticator is None

    def on_closed(self, reason: str | None) -> None:
        """Clean up after the connection has closed. A running handler continues, unless it waits for other clients.

        Args:
            reason: Why the broker closed the connection, or None if there is nothing to log.
        """
        self._is_closed = True
        if self._work is not None:
            self._work.cancel()
        if self._parked is not None:
            self._parked.cancel()
        self.evict(*self.on_evict)
        self._detach()
        if reason is not None:
            log.info("connection_closed", peer=f"{self.peer[0]}:{self.peer[1]}", reason=reason)

    def admit(self, admission: int) -> None:
        """Set the connection's admission level in the data plane."""
        self._plane.admit(self.session_id, admission)

    def mute(self, wait_ms: int) -> None:
        """Stop processing the client's requests for `wait_ms`."""
        self._plane.mute(self.session_id, now_ms() + wait_ms)

    def on_authenticated(self, identity: Identity, expires_ms: int | None) -> None:
        """Record a successful authentication, and admit the client."""
        self.identity, self.expires_ms, self.authenticator = identity, expires_ms, None
        self._attach(identity.principal)
        if self.is_provisional:
            self._confirm()

    def authenticate_again(self) -> None:
        """Require the client to re-authenticate before any other request is served."""
        if self.identity is not None and self.authenticator is None:
            self.evict(*self.on_evict)
            self.expires_ms = None
            self.authenticator = self.identity.new_authenticator()
            self.admit(NOTHING)

    def check_session(self, now: int) -> None:
        """Close the connection if authentication has timed out. Require re-authentication if the session expired."""
        if self.authenticator is not None:
            if self.authenticator.is_late:
                self._plane.reject(self.session_id, "it took too long to authenticate")
        elif self.expires_ms is not None and now >= self.expires_ms:
            self.authenticate_again()

    def _identify(self) -> None:
        """Determine the principal. A client certificate is available after the handshake, before the first request."""
        assert self._listener is not None
        self._is_unidentified = False
        self._attach(self._listener.principal_of(self.session_id))

    def _attach(self, principal: str) -> None:
        listener = None if self._is_closed else self._listener
        if listener is not None:
            self.admit(listener.attach(principal, self.peer[0]))
        self._detach()  # only now, so that a principal that re-authenticates keeps its fetch sessions
        self.principal, self._is_attached = principal, listener is not None

    def _detach(self) -> None:
        if self._is_attached and self._listener is not None:
            self._listener.detach(self.principal, self.peer[0])
        self._is_attached = False

    def _permit(self, query: Request) -> None:
        """Respond to the data plane's query for this principal's permissions."""
        if self._listener is None:
            self._plane.permit(self.session_id, [])
        elif len(query[5]) > SMALL_QUERY_BYTES_MAX:
            self._start(self._permit_many, self._listener, query)
        else:
            self._plane.permit(self.session_id, self._listener.permissions(self, query[5]))

    async def _permit_many(self, listener: Listener, query: Request) -> None:
        try:
            work = ClientWork(self.principal)
            work.is_large = True
            self._plane.permit(self.session_id, await work.run(partial(listener.many_permissions, self, query[5])))
            listener.count_time(self, query[4], work.worked_ns)
        except Exception as error:
            self._fail(error)

    def evict(self, *apis: ApiKey) -> None:
        """Stop the data plane from serving these APIs without Python. HEARTBEAT stands for all group types."""
        for api in apis:
            if (withdraw := self.on_evict.pop(api, None)) is not None:
                withdraw()

    def _send_parked(self, request: Request, get: Callable[[], Response]) -> None:
        self._parked = None
        try:
            self._send(request, get())
        except Exception as error:
            self._fail(error)

    async def _serve(self, request: Request) -> None:
        try:
            response: Response = None
            if request[1] in PARKING:
                if self._is_closed:
                    return  # the client has disconnected, so do not wait or acquire records for it
                with trio.CancelScope() as self._work:
                    response = await self._dispatch(self, request)
                self._work = None
            else:
                response = await self._dispatch(self, request)
            self._send(request, response)
        except Exception as error:
            self._fail(error)

    def _fail(self, error: Exception) -> None:
        log.error("connection_failed", peer=f"{self.peer[0]}:{self.peer[1]}", error=error)
        self._plane.reject(self.session_id, "internal error")

    def _send(self, request: Request, response: Response) -> None:
        if self._is_closed:
            return
        if isinstance(response, FinalResponse):
            self._plane.reply(self.session_id, request[0], response.encoded)
        if isinstance(response, (CloseConnection, FinalResponse)):
            self._plane.reject(self.session_id, response.reason)
        else:
            self._plane.reply(self.session_id, request[0], response)
